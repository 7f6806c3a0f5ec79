//go:build !unix

package main

import (
	"os/exec"
	"syscall"
)

func ownGroup(*exec.Cmd) {}

// sendSignal can only kill a command here.
func sendSignal(cmd *exec.Cmd, _ syscall.Signal) bool { return cmd.Process.Kill() == nil }

func refuseSuspension(*exec.Cmd) (undo func()) { return func() {} }
