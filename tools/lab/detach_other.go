//go:build !unix

package lab

import "syscall"

var detached *syscall.SysProcAttr
