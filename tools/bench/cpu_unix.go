//go:build unix

package main

import (
	"syscall"
	"time"
)

// ownCPUSeconds returns the CPU time of this process.
func ownCPUSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It cannot fail with these arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
