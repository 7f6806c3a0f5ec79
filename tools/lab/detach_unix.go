//go:build unix

package lab

import "syscall"

// detached starts a process in its own session, so that it does not receive the terminal's signals.
var detached = &syscall.SysProcAttr{Setsid: true}
