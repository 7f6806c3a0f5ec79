#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: a checkpoint that is restricted to a span has deleted keys in it, alive.
#
# Seen: 1,000 keys, of which 100 are deleted. A checkpoint with WithRestrictToSpans for 200 others opens without an
# error and has all 1,000 keys: tables go in whole, and the table with the deletes does not, since it has no part in the span.
# A guess would be: a restricted checkpoint has the keys of the span, or some more, each as it is in the store.
# So: after opening such a checkpoint, delete or ignore everything outside its spans before anybody reads.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'EOF'
module finding
go 1.27.0
require github.com/cockroachdb/pebble/v2 v2.1.7
EOF
cat >main.go <<'EOF'
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/cockroachdb/pebble/v2"
)

func main() {
	db, err := pebble.Open("db", &pebble.Options{Logger: quiet{}})
	check(err)
	for i := range 1000 {
		check(db.Set(key(i), []byte("v"), pebble.NoSync))
	}
	check(db.Flush())
	check(db.Compact(context.Background(), key(0), key(1000), false))
	for i := 100; i < 200; i++ {
		check(db.Delete(key(i), pebble.Sync))
	}
	check(db.Flush())
	check(db.Checkpoint("copy", pebble.WithFlushedWAL(), pebble.WithRestrictToSpans([]pebble.CheckpointSpan{{Start: key(400), End: key(600)}})))
	copied, err := pebble.Open("copy", &pebble.Options{Logger: quiet{}})
	check(err)
	has, undeleted := count(db, 0, 1000), count(copied, 100, 200)
	fmt.Printf("the store has %d keys; its checkpoint of 400 to 600 has %d, with %d that were deleted\n", has, count(copied, 0, 1000), undeleted)
	check(copied.Close())
	check(db.Close())
	if has != 900 || undeleted != 100 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

func count(db *pebble.DB, from, to int) (n int) {
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: key(from), UpperBound: key(to)})
	check(err)
	for ok := it.First(); ok; ok = it.Next() {
		n++
	}
	check(it.Close())
	return n
}

func key(i int) []byte { return fmt.Appendf(nil, "%08d", i) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

type quiet struct{}

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}
func (quiet) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
EOF
go mod tidy 2>/dev/null
go run .
