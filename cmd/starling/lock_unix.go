//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// ownGroup has signals reach the children of a command too.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// sendSignal signals a command, if it still runs.
func sendSignal(cmd *exec.Cmd, s syscall.Signal) {
	if cmd.SysProcAttr != nil {
		_ = syscall.Kill(-cmd.Process.Pid, s)
	} else {
		_ = cmd.Process.Signal(s)
	}
}
