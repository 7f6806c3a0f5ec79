#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: memtables are paid out of the block cache.
#
# Seen: with a cache of 8 MiB and a memtable of 1 MiB, 1,000 rows that fit are read from the cache,
# each time. With a memtable of 16 MiB that is nearly full, the cache holds nothing: every read misses,
# "Size" is 0, and no error, log line or metric says why.
# A guess would be: Options.Cache is for blocks, and MemTableSize comes on top of it.
# So: make the cache several times as large as all memtables that may exist at once.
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
	"math/rand/v2"
	"os"

	"github.com/cockroachdb/pebble/v2"
)

const rows = 1000

func main() {
	small, large := hits(1<<20, 0), hits(16<<20, 14<<20)
	fmt.Printf("of %d reads of rows that were read before, the cache has %d beside a memtable of 1 MiB, and %d beside one of 16 MiB\n", rows, small, large)
	if small < rows || large > 0 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

// hits is how many of the reads of some rows the cache of 8 MiB has, when they were read before and the
// memtable holds so many bytes of others.
func hits(memtable uint64, others int) int64 {
	cache := pebble.NewCache(8 << 20)
	defer cache.Unref()
	db := must(pebble.Open(must(os.MkdirTemp(".", "db")), &pebble.Options{Cache: cache, MemTableSize: memtable, Logger: quiet{}}))
	defer db.Close()
	put := func(i int) {
		value := make([]byte, 1024)
		for j := range value {
			value[j] = byte(rand.Uint32())
		}
		check(db.Set(key(i), value, pebble.NoSync))
	}
	for i := range rows {
		put(i)
	}
	check(db.Flush())
	check(db.Compact(context.Background(), key(0), key(rows), false))
	for i := range others / 1100 {
		put(rows + i)
	}
	read := func() {
		for i := range rows {
			_, closer, err := db.Get(key(i))
			check(err)
			check(closer.Close())
		}
	}
	read()
	before := db.Metrics().BlockCache
	read()
	after := db.Metrics().BlockCache
	reads := after.Hits + after.Misses - before.Hits - before.Misses
	return (after.Hits - before.Hits) * rows / reads
}

func key(i int) []byte { return fmt.Appendf(nil, "%08d", i) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

type quiet struct{}

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}
func (quiet) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
EOF
go mod tidy 2>/dev/null
go run .
