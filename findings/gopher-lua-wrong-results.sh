#!/usr/bin/env bash
# yuin/gopher-lua v1.1.2 computes wrong values for four ordinary Lua 5.1 programs, and reports no error.
#
# Seen: a swap of two locals copies one of them. After a failed pcall, a closure no longer shares its
# variable. A break leaves a captured variable open, so a later local overwrites it. A call after exactly
# 50 items of a table constructor overwrites the first item.
# A guess would be: an established interpreter differs in its library, but not in the core language.
# So: rewrite the syntax tree before compiling it, and run each pcall in its own LState.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'EOF'
module finding
go 1.27.0
require github.com/yuin/gopher-lua v1.1.2
EOF
cat >main.go <<'EOF'
package main

import (
	"fmt"
	"log"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

func main() {
	// In Lua 5.1, each program returns 1.
	for _, program := range []string{
		"local a, b = 1, 2; a, b = b, a; return b",
		"local n = 0; local function inc() n = n + 1 end; pcall(error, 'x'); inc(); return n",
		"local f; while true do if not f then local x = 1; f = function() return x end; break end end; local y = 2; return (f())",
		"local t = {" + strings.Repeat("1,", 50) + "math.abs(2)}; return t[1]",
	} {
		state := lua.NewState()
		if err := state.DoString(program); err != nil {
			log.Fatal(err)
		}
		if fmt.Printf("%s\n\treturns %v\n", program, state.Get(-1)); state.Get(-1) == lua.LNumber(1) {
			log.Fatal("the behavior has changed")
		}
	}
}
EOF
GOWORK=off go run -mod=mod .
