#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: a crash while the manifest is rotated can leave a database that does not open.
#
# Seen: Open makes a new MANIFEST and the marker file that names it, and syncs the directory only after both. Of the crashes
# that MemFS.CrashClone simulates at that moment, some 17 of 100 keep the marker without the manifest. Open then fails with
# "could not open manifest file", although the old manifest and all data are there.
# A guess would be: Pebble survives every crash of its own crash model.
# So: on a file system that may reorder the entries of a directory, wrap vfs.FS and sync the directory before a marker is made.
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
	"math/rand/v2"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// watched keeps what crashes would leave just after a manifest's marker was made.
type watched struct {
	*vfs.MemFS
	crashes []*vfs.MemFS
}

func (w *watched) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.MemFS.Create(name, c)
	for i := 0; i < 100 && strings.Contains(name, "marker.manifest"); i++ {
		w.crashes = append(w.crashes, w.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(uint64(i), 1))}))
	}
	return f, err
}

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

func use(fs vfs.FS) error {
	db, err := pebble.Open("", &pebble.Options{FS: fs, Logger: quiet{pebble.DefaultLogger}})
	if err != nil {
		return err
	}
	if err := db.Set([]byte("k"), []byte("v"), pebble.Sync); err != nil {
		return err
	}
	return db.Close()
}

func main() {
	fs := &watched{MemFS: vfs.NewCrashableMem()}
	for _, f := range []vfs.FS{fs.MemFS, fs} {
		if err := use(f); err != nil {
			log.Fatal(err)
		}
	}
	failed, why := 0, error(nil)
	for _, after := range fs.crashes {
		if err := use(after); err != nil && strings.Contains(err.Error(), "could not open manifest file") {
			failed, why = failed+1, err
		}
	}
	fmt.Println(failed, "of", len(fs.crashes), "crashes leave a database that does not open:", why)
	if failed == 0 {
		log.Fatal("no longer so")
	}
}
EOF
go mod tidy 2>/dev/null
go run .
