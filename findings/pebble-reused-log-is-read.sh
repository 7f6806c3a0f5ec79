#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7 on Linux: synced writes to a reused log read that log from the disk.
#
# Seen: Pebble writes over old log files, and a sync rarely ends at the end of a page. Once the system has dropped such a file
# from its cache, it reads each page before it changes a part of it. 500 synced writes of 2,000 bytes read nothing from the disk
# while the old logs are cached, and about a megabyte, as much as they wrote, when they are not.
# A guess would be: a log is only ever written, and reusing its file makes syncs cheaper.
# So: where memory is short, wrap vfs.FS and write the log in whole pages. The temporary folder has to be on a disk.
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
	"fmt"
	"log"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// write returns how many bytes the process read from the disk meanwhile.
func write(db *pebble.DB) int64 {
	var before, after syscall.Rusage
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &before))
	for range 500 {
		must(db.Set([]byte("k"), make([]byte, 2000), pebble.Sync))
	}
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &after))
	must(db.Flush())
	return 512 * (after.Inblock - before.Inblock)
}

func main() {
	db, err := pebble.Open("db", &pebble.Options{})
	must(err)
	var cached int64
	for range 10 {
		cached = write(db)
	}
	logs, err := filepath.Glob("db/*.log")
	must(err)
	for _, name := range logs { // as the system does when it needs the memory
		f, err := os.Open(name)
		must(err)
		must(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	}
	dropped := write(db)
	fmt.Println("bytes read while the old logs are cached:", cached, "and once they are not:", dropped)
	if cached > 100_000 || dropped < 500_000 {
		log.Fatal("no longer so")
	}
}
EOF
go mod tidy 2>/dev/null
go run .
