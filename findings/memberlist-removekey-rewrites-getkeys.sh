#!/usr/bin/env bash
# hashicorp/memberlist v0.7.0: Keyring.RemoveKey rewrites the slice that an earlier GetKeys returned.
#
# Seen: a ring of the keys a, b, c and d. A loop over GetKeys()[1:] that removes each key visits b, d, d, gets no error, and
# leaves a and c.
# A guess would be: GetKeys, which takes the ring's lock, returns a snapshot, as it is after AddKey and UseKey.
# So: copy the slice first, or remove keys from the end, which moves nothing under other readers either.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'EOF'
module finding
go 1.27.0
require github.com/hashicorp/memberlist v0.7.0
EOF
cat >main.go <<'EOF'
package main

import (
	"bytes"
	"fmt"
	"os"

	"github.com/hashicorp/memberlist"
)

func main() {
	key := func(letter string) []byte { return bytes.Repeat([]byte(letter), 16) }
	ring, err := memberlist.NewKeyring([][]byte{key("b"), key("c"), key("d")}, key("a"))
	if err != nil {
		panic(err)
	}
	var visited, left []byte
	for _, k := range ring.GetKeys()[1:] {
		visited = append(visited, k[0])
		if err := ring.RemoveKey(k); err != nil {
			panic(err)
		}
	}
	for _, k := range ring.GetKeys() {
		left = append(left, k[0])
	}
	fmt.Printf("the loop visited %s, and the ring has %s\n", visited, left)
	if string(visited) != "bdd" || string(left) != "ac" {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}
EOF
go mod tidy 2>/dev/null
go run .
