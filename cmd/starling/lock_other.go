//go:build !unix

package main

import (
	"os/exec"
	"syscall"
)

func setProcessGroup(*exec.Cmd) {}

// sendSignal kills the command, because this platform does not support other signals.
func sendSignal(cmd *exec.Cmd, _ syscall.Signal) bool { return cmd.Process.Kill() == nil }

func ignoreSuspend(*exec.Cmd) (undo func()) { return func() {} }
