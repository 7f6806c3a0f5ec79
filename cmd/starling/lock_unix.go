//go:build unix

package main

import (
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// setProcessGroup makes cmd start in its own process group, so that signals also reach its
// children.
func setProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// sendSignal sends s to the command, or to its process group if it has its own. It reports whether
// any process received the signal.
func sendSignal(cmd *exec.Cmd, s syscall.Signal) bool {
	if cmd.SysProcAttr != nil {
		return syscall.Kill(-cmd.Process.Pid, s) == nil
	}
	return cmd.Process.Signal(s) == nil
}

// ignoreSuspend ignores SIGTSTP (Ctrl-Z) if cmd runs in its own process group. The signal would
// otherwise suspend lease renewal while the command keeps running.
func ignoreSuspend(cmd *exec.Cmd) (undo func()) {
	ignored := make(chan os.Signal, 1)
	if cmd.SysProcAttr != nil {
		signal.Notify(ignored, syscall.SIGTSTP)
	}
	return func() { signal.Stop(ignored) }
}
