#!/usr/bin/env bash
# minio/minio-go v7.1.0: ListObjectsIter ends without an error when its context ends between two pages.
#
# Seen: a server always says that more follows. The context is canceled while the first page is read, and the
# loop ends as if the listing were whole: no ObjectInfo has Err.
# A guess would be: a last element with the context's error.
# So: check ctx.Err() after the loop, above all before deleting what a listing does not mention.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding
go 1.27.0
require github.com/minio/minio-go/v7 v7.4.1
END
cat >main.go <<'END'
package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/minio/minio-go/v7"
)

func main() {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>more</NextContinuationToken>`+
			`<Contents><Key>a</Key></Contents></ListBucketResult>`)
	}))
	client, err := minio.New(server.Listener.Addr().String(), &minio.Options{Region: "r"})
	if err != nil {
		panic(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n := 0
	for o := range client.ListObjectsIter(ctx, "bucket", minio.ListObjectsOptions{}) {
		n, err = n+1, o.Err
		cancel()
	}
	fmt.Printf("an endless listing ended after %d element with the error %v\n", n, err)
	if err != nil {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}
END
go mod tidy 2>/dev/null
go run .
