// Package local embeds the local cluster script, so that the binary can run it without the source tree.
package local

import _ "embed"

// Script holds the contents of cluster.sh.
//
//go:embed cluster.sh
var Script []byte
