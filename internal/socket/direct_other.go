//go:build !linux

package socket

import "net"

func direct(c net.Conn) net.Conn { return c }
