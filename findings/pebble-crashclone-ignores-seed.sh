#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: MemFS.CrashClone leaves different files each time, although its generator is seeded.
#
# Seen: eight files that were written and not synced, cloned 50 times with UnsyncedDataPercent 50 and a new generator of
# one seed. The clones have several different sets of files, because the draws go to the files in the order of a map.
# A guess would be: the RNG in CrashCloneCfg is there so that a failing crash test can be repeated.
# So: keep the clone of a failing run, not its seed; or use 0 and 100 percent; or make the order of maps repeat as well.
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

	"github.com/cockroachdb/pebble/v2/vfs"
)

func main() {
	fs := vfs.NewCrashableMem()
	for i := range 8 {
		f, err := fs.Create(fmt.Sprint(i), vfs.WriteCategoryUnspecified)
		if err == nil {
			_, err = f.Write([]byte("unsynced"))
		}
		if err != nil {
			log.Fatal(err)
		}
	}
	seen := map[string]bool{}
	for range 50 {
		seen[fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(1, 1))}).String()] = true
	}
	fmt.Println(len(seen), "different disks from 50 clones with one seed")
	if len(seen) == 1 {
		log.Fatal("no longer so")
	}
}
EOF
go mod tidy 2>/dev/null
go run .
