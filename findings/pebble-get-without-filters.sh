#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: DB.Get does not ask the Bloom filters of the last level.
#
# Seen: a store with filters on all levels, compacted as every store is in the long run. 10,000 lookups of keys
# that are absent ask no filter and read some 30,000 blocks. An iterator with UseL6Filters and SeekPrefixGE asks a filter
# each time, and skips the table for 99 % of the keys.
# A guess would be: with Levels[i].FilterPolicy set, looking up an absent key costs a filter and no block. That holds for
# the upper levels alone, where a tenth of the rows are.
# So: look keys up that are often absent with such an iterator.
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
	"errors"
	"fmt"
	"os"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
)

const lookups = 10_000

func main() {
	options := &pebble.Options{Logger: quiet{}}
	for i := range options.Levels {
		options.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	db, err := pebble.Open("db", options)
	check(err)
	defer db.Close()
	for i := range lookups {
		check(db.Set(key(2*i), make([]byte, 100), pebble.NoSync))
	}
	check(db.Flush())
	check(db.Compact(context.Background(), key(0), key(2*lookups), false))

	asked, _, blocks := cost(db, func(k []byte) {
		if _, _, err := db.Get(k); !errors.Is(err, pebble.ErrNotFound) {
			panic(err)
		}
	})
	fmt.Printf("DB.Get: %d absent keys, %d questions to filters, %d blocks\n", lookups, asked, blocks)

	it, err := db.NewIter(&pebble.IterOptions{UseL6Filters: true})
	check(err)
	iterAsked, skipped, iterBlocks := cost(db, func(k []byte) {
		if it.SeekPrefixGE(k) {
			panic("found")
		}
	})
	check(it.Close())
	fmt.Printf("iterator: %d absent keys, %d questions to filters, %d tables skipped, %d blocks\n", lookups, iterAsked, skipped, iterBlocks)
	if asked != 0 || blocks < lookups || skipped < lookups*9/10 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

// cost looks up keys that are absent, and says how often a filter was asked, how often it saved a table, and how many
// blocks were read.
func cost(db *pebble.DB, lookUp func([]byte)) (asked, skipped, blocks int64) {
	before := db.Metrics()
	for i := range lookups {
		lookUp(key(2*i + 1))
	}
	after := db.Metrics()
	skipped = after.Filter.Hits - before.Filter.Hits
	asked = skipped + after.Filter.Misses - before.Filter.Misses
	return asked, skipped, after.BlockCache.Hits + after.BlockCache.Misses - before.BlockCache.Hits - before.BlockCache.Misses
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
