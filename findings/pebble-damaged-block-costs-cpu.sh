#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: reading a damaged block costs thousands of times what an intact one costs, each time.
#
# Seen: eight bytes of a block have changed on the disk. Every read of a key in it fails, as it should, but only after
# Pebble has flipped each bit of the first 40 KiB in turn and taken the checksum of the whole block each time, to say in
# the error whether a single bit was the cause. The larger the block, the worse: 6 ms of CPU time with blocks of
# 4 KiB, a third of a second with 32 KiB, and 3.5 s with 256 KiB, which is a usual size for blocks of the index.
# Nothing remembers the result: the next read of the block does it all again.
# A guess would be: a checksum that does not match is as cheap to find as one that does.
# So: after the first such error keep readers away from the table until it is replaced, and mind the size of blocks.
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
	"path/filepath"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const keys, valueBytes = 2000, 1000

func main() {
	changed := false
	for _, blockBytes := range []int{4 << 10, 32 << 10, 256 << 10} {
		intact, damaged, again := measure(fmt.Sprint("db-", blockBytes), blockBytes)
		fmt.Printf("blocks of %3d KiB: intact %v, damaged %v, the same once more %v\n", blockBytes>>10, intact, damaged, again)
		changed = changed || min(damaged, again) < 20*intact
	}
	if changed {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

// measure gives the CPU time of one read of an intact block and of two reads of a damaged one.
func measure(dir string, blockBytes int) (intact, damaged, again time.Duration) {
	open := func() *pebble.DB {
		options := &pebble.Options{
			Logger: quiet{}, DisableAutomaticCompactions: true,
			EventListener: &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}, // the default ends the process
		}
		for i := range options.Levels {
			options.Levels[i].BlockSize = blockBytes
		}
		db, err := pebble.Open(dir, options)
		check(err)
		return db
	}
	db := open()
	random := rand.NewChaCha8([32]byte{1})
	for i := range keys {
		value := make([]byte, valueBytes)
		random.Read(value)
		check(db.Set(key(i), value, pebble.NoSync))
	}
	check(db.Flush())
	check(db.Compact(context.Background(), key(0), key(keys), false))
	check(db.Close())

	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	check(err)
	for _, table := range tables {
		f, err := os.OpenFile(table, os.O_RDWR, 0)
		check(err)
		info, err := f.Stat()
		check(err)
		_, err = f.WriteAt([]byte("damaged!"), info.Size()/2)
		check(err)
		check(f.Close())
	}

	db = open()
	defer db.Close()
	_, err = get(db, 0) // opens the table
	check(err)
	intact, err = get(db, keys-1)
	check(err)
	for i := range keys {
		if took, err := get(db, i); err != nil {
			if damaged == 0 {
				damaged = took
				continue
			}
			return intact, damaged, took
		}
	}
	panic("no damage was met twice")
}

func get(db *pebble.DB, i int) (took time.Duration, err error) {
	began := cpuTime()
	_, closer, err := db.Get(key(i))
	if err == nil {
		err = closer.Close()
	}
	return max(cpuTime()-began, time.Microsecond), err
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func key(i int) []byte { return fmt.Appendf(nil, "%08d", i) }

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
