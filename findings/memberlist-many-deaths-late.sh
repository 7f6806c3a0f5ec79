#!/usr/bin/env bash
# hashicorp/memberlist v0.7.0: the more nodes die at once, the later the others know of each.
#
# Seen: nine nodes with the defaults for a LAN. When one ends without a word, all others have dropped it after
# 6 to 9 seconds. When six end at once, as with a rack, the last three take half a minute and more to drop them all: a
# suspicion runs for up to six times as long until others confirm it, and those who could are dead.
# A guess would be: every death is noticed within the same few seconds.
# So: have requests judge the peers that they call by themselves, and leave the rest to memberlist.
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
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hashicorp/memberlist"
)

const nodes = 9

func main() {
	one, many := untilDropped(1), untilDropped(6)
	fmt.Printf("of %d nodes one died: all others have dropped it after %.0f s; six died: after %.0f s\n", nodes, one.Seconds(), many.Seconds())
	if many < 2*one {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

// untilDropped is how long it takes until every node that is left knows none of those that died at once.
func untilDropped(dead int) time.Duration {
	var all []*memberlist.Memberlist
	for i := range nodes {
		config := memberlist.DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort, config.LogOutput = fmt.Sprint("n", i), "127.0.0.1", 0, io.Discard
		m, err := memberlist.Create(config)
		check(err)
		all = append(all, m)
		_, err = m.Join([]string{all[0].LocalNode().Address()})
		check(err)
	}
	await(all, nodes)
	for _, m := range all[:dead] {
		check(m.Shutdown()) // it tells nobody
	}
	died := time.Now()
	await(all[dead:], nodes-dead)
	took := time.Since(died)
	for _, m := range all[dead:] {
		check(m.Shutdown())
	}
	return took
}

func await(all []*memberlist.Memberlist, members int) {
	for _, m := range all {
		for m.NumMembers() != members {
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
EOF
go mod tidy 2>/dev/null
go run .
