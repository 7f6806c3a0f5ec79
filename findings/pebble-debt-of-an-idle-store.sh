#!/usr/bin/env bash
# cockroachdb/pebble v2.1.7: an idle database reports compaction debt that it never pays.
#
# Seen: 40 MB are written and compacted, and Metrics().Compact.EstimatedDebt is 0. After one more row
# of a few bytes and a flush it is the size of the whole base level, here all 40 MB. Ten seconds later no
# compaction has begun, and the debt is the same: one table in level 0 is not worth compacting, but the
# estimate charges for merging it with all of the next level, whether they overlap or not.
# A guess would be: the debt is work that the engine is going to do, and so falls to 0 at rest.
# So: do not wait for it to vanish, or alert or throttle on a small one. Go by the sublevels of level 0.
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

const rows = 40_000

func main() {
	db, err := pebble.Open("db", &pebble.Options{Logger: quiet{}})
	check(err)
	defer db.Close()
	value := make([]byte, 1000)
	for i := range rows {
		rand.Read(value)
		check(db.Set(key(i), value, pebble.NoSync))
	}
	check(db.Compact(context.Background(), key(0), key(rows), false))
	before := db.Metrics().Compact
	check(db.Set(key(rows), []byte("x"), pebble.NoSync))
	check(db.Flush())
	time.Sleep(10 * time.Second)
	after := db.Metrics().Compact
	begun := after.Count - before.Count + after.NumInProgress
	fmt.Printf("debt: %d bytes when compacted, %d ten seconds after one more row; %d compactions since\n", before.EstimatedDebt, after.EstimatedDebt, begun)
	if before.EstimatedDebt != 0 || after.EstimatedDebt < rows*1000 || begun != 0 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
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
