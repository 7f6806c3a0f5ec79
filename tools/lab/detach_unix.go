//go:build unix

package lab

import "syscall"

// detached keeps the terminal's signals from a process.
var detached = &syscall.SysProcAttr{Setsid: true}
