#!/usr/bin/env bash
# hashicorp/memberlist v0.7.0: with a Label, a connection whose first write fails is never closed.
#
# Seen: ten joins over connections that the other end has closed. Without a label memberlist closes all ten, with one
# none of them. The garbage collector hides that, unless the transport keeps track of its connections.
# A guess would be: whoever dials a connection closes it, on every path.
# So: have the transport close a connection when a write to it fails.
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
	"net"
	"os"
	"time"

	"github.com/hashicorp/memberlist"
)

func main() {
	plain, labelled := leftOpen(""), leftOpen("cluster")
	fmt.Printf("of 10 connections, left open without a label: %d; with one: %d\n", plain, labelled)
	if plain != 0 || labelled != 10 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}

func leftOpen(label string) int {
	t := &transport{Transport: new(memberlist.MockNetwork).NewTransport("a")}
	config := memberlist.DefaultLANConfig()
	config.Name, config.Label, config.Transport, config.LogOutput = "a", label, t, io.Discard
	m, err := memberlist.Create(config)
	if err != nil {
		panic(err)
	}
	for range 10 {
		m.Join([]string{"127.0.0.1:1"}) // it fails
	}
	m.Shutdown()
	return t.open
}

type transport struct {
	memberlist.Transport
	open int
}

func (t *transport) DialTimeout(string, time.Duration) (net.Conn, error) {
	near, far := net.Pipe()
	t.open++
	return conn{near, t}, far.Close()
}

type conn struct {
	net.Conn
	t *transport
}

func (c conn) Close() error {
	c.t.open--
	return c.Conn.Close()
}
EOF
go mod tidy 2>/dev/null
go run .
