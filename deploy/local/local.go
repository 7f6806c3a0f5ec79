// Package local has the script of the local cluster, so that the binary can run one without the source tree.
package local

import _ "embed"

// Script is cluster.sh.
//
//go:embed cluster.sh
var Script []byte
