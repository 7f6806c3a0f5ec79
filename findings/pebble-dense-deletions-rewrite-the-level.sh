#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: deletions in one small key range make Pebble rewrite unrelated rows.
#
# Seen: a database holds 50 MB of rows under the prefix "d". One memtable then adds 1.5 MB of such
# rows, and writes and deletes the entries of a small queue under the prefix "e". With the default
# options, the flush is followed by a compaction that rewrites all 50 MB, although level 0 has a
# single table and no deletion covers a row of any other table. A tenth of the table's blocks are
# dense with deletions, and that allows a compaction of up to 40 times the table's size. With
# TombstoneDenseCompactionThreshold set to -1, nothing is compacted.
# A guess would be: a compaction for deletions rewrites only the range that they are in.
# So: if a database mixes a queue or an expiry index with large data, measure with this option off.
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
	"crypto/rand"
	"fmt"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const rows = 50_000

func main() {
	byDefault, disabled := rewritten("default", 0), rewritten("disabled", -1)
	fmt.Printf("compactions wrote %d bytes by default, and %d with the option off\n", byDefault, disabled)
	if byDefault < rows*1000 || disabled != 0 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

// rewritten returns the bytes that compactions write after one small flush.
func rewritten(name string, threshold float64) uint64 {
	o := &pebble.Options{Logger: quiet{}, MemTableSize: 64 << 20}
	o.TargetFileSizes[0] = 8 << 20
	o.Experimental.TombstoneDenseCompactionThreshold = threshold
	db, err := pebble.Open(name, o)
	check(err)
	defer db.Close()

	put := func(i int) {
		value := make([]byte, 1000)
		rand.Read(value)
		check(db.Set(fmt.Appendf(nil, "d%08d", i), value, pebble.NoSync))
	}
	for i := range rows {
		put(i)
	}
	check(db.Compact(context.Background(), []byte("a"), []byte("z"), false))
	before := db.Metrics().Total().TableBytesCompacted

	for i := range 1500 {
		put(i * rows / 1500)
	}
	for range 15_000 {
		entry := []byte("e" + rand.Text())
		check(db.Set(entry, nil, pebble.NoSync))
		check(db.Delete(entry, pebble.NoSync))
	}
	check(db.Flush())

	time.Sleep(10 * time.Second)
	return db.Metrics().Total().TableBytesCompacted - before
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

type quiet struct{}

func (quiet) Infof(string, ...any)              {}
func (quiet) Errorf(string, ...any)             {}
func (quiet) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
EOF
go mod tidy 2>/dev/null
go run .
