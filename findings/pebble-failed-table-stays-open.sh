#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: a table that fails on a full disk is removed, but not closed, and so keeps its space.
#
# Seen: when a write to a table fails, Pebble closes it through vfs.NewSyncingFile, whose Close syncs first. If that fails too, as
# it may on a full disk, Close returns without closing the file. After 3 such flushes, 3 removed tables are open, also after
# DB.Close. Only the garbage collector closes them, and an idle process may run none for two minutes.
# A guess would be: Close releases the descriptor whatever it returns, as that of os.File does.
# So: wrap vfs.FS, and have a table close itself when its sync fails.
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
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

var made, open atomic.Int64

// disk is full for the first three tables.
type disk struct{ vfs.FS }

type table struct {
	vfs.File
	err error
}

func (d disk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	open.Add(1)
	if made.Add(1) <= 3 {
		return table{f, syscall.ENOSPC}, nil
	}
	return table{f, nil}, nil
}

func (t table) Write(p []byte) (int, error) {
	n, _ := t.File.Write(p)
	return n, t.err
}
func (t table) SyncData() error { return t.err }
func (t table) Close() error    { open.Add(-1); return t.File.Close() }

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}

func main() {
	db, err := pebble.Open("", &pebble.Options{FS: disk{vfs.NewMem()}, Logger: quiet{pebble.DefaultLogger}})
	if err != nil {
		log.Fatal(err)
	}
	for range 1000 {
		err = errors.Join(err, db.Set([]byte(rand.Text()), []byte(rand.Text()), pebble.NoSync))
	}
	if err := errors.Join(err, db.Flush(), db.Close()); err != nil {
		log.Fatal(err)
	}
	fmt.Println("of", made.Load(), "tables,", open.Load(), "are open after Close")
	if open.Load() != 3 {
		log.Fatal("no longer so")
	}
}
EOF
go mod tidy 2>/dev/null
go run .
