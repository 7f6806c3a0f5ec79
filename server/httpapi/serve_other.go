//go:build !unix || aix || solaris

package httpapi

import "net"

// What serve_unix.go asks the system is not asked here: a stop resets more of the
// connections that are established in the last moment.

func hasInput(net.Conn) bool { return false }

func acceptBacklog(net.Listener) []net.Conn { return nil }
