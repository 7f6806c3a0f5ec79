//go:build !unix || aix || solaris

package conns

import "net"

// These platforms lack the system calls used in socket_unix.go, so a shutdown is more likely to
// reset connections that were established just before it.

func hasInput(net.Conn) bool { return false }

func acceptBacklog(net.Listener) []net.Conn { return nil }
