#!/usr/bin/env bash
# redis/go-redis v9.24.1 sends a whole pipeline again if its first reply is a TRYAGAIN error.
#
# Seen: a pipeline has one command that fails with TRYAGAIN, and one INCR that succeeds. If the
# failure comes first, the INCR runs four times. If it comes second, the INCR runs once.
# A guess would be: a command whose successful reply has arrived is never sent again.
# So: a server that rejects single commands must avoid the error prefixes that go-redis retries.
#
# This script uses Debian's package redis-server.
set -euo pipefail
dir=$(mktemp -d)
cd "$dir"
redis-server --port 0 --unixsocket "$dir/socket" --save '' >log &
server=$!
trap 'kill "$server"; rm -rf "$dir"' EXIT
until [ -S socket ]; do
  kill -0 "$server"
  sleep 0.1
done

cat >go.mod <<'END'
module finding
go 1.27.0
require github.com/redis/go-redis/v9 v9.24.1
END
cat >main.go <<'END'
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/redis/go-redis/v9"
)

const reject = "return redis.error_reply('TRYAGAIN later')"

func main() {
	ctx := context.Background()
	db := redis.NewClient(&redis.Options{Network: "unix", Addr: "socket"})

	p := db.Pipeline()
	p.Eval(ctx, reject, nil)
	after := p.Incr(ctx, "after")
	p.Exec(ctx)

	before := p.Incr(ctx, "before")
	p.Eval(ctx, reject, nil)
	p.Exec(ctx)

	fmt.Printf("go-redis %s\n%v\n%v\n", redis.Version(), after, before)
	if after.Val() != 4 || before.Val() != 1 {
		fmt.Println("CHANGED")
		os.Exit(1)
	}
}
END
go mod tidy 2>/dev/null
go run .
