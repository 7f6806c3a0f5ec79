//go:build unix

package main

import (
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// ownGroup has signals reach the children of a command too.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// sendSignal signals a command, and reports whether anything of it was still there.
func sendSignal(cmd *exec.Cmd, s syscall.Signal) bool {
	if cmd.SysProcAttr != nil {
		return syscall.Kill(-cmd.Process.Pid, s) == nil
	}
	return cmd.Process.Signal(s) == nil
}

// refuseSuspension keeps Ctrl-Z from stopping the renewals of a command that it does not reach.
func refuseSuspension(cmd *exec.Cmd) (undo func()) {
	ignored := make(chan os.Signal, 1)
	if cmd.SysProcAttr != nil {
		signal.Notify(ignored, syscall.SIGTSTP)
	}
	return func() { signal.Stop(ignored) }
}
