//go:build unix

package leaseexec

import (
	"encoding/json"
	"io"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An instruction is a message from the holder to the guard. It sets one of Deadline, Signal and
// End. The first instruction sets Deadline.
type instruction struct {
	// Deadline is a reading of monotonicNow. It is an absolute time, because a duration would
	// extend the deadline if the message were delayed.
	Deadline time.Duration
	// Signal is a signal that the holder has received. SentToGroup is set if the other members of
	// the holder's process group have received it too.
	Signal      syscall.Signal
	SentToGroup bool
	// End is set if the lease was lost.
	End bool
}

// A report is a message from the guard to the holder. The guard sends one when it has started the
// command, and one before it exits.
type report struct {
	PID int
	// Done is set once the command and its descendants are gone.
	Done   bool
	Status syscall.WaitStatus
	// Expired is set if the guard ended the command because the deadline had passed.
	Expired bool
	// Error is the reason why the command could not be executed.
	Error string
}

// receive decodes messages from the other process, and closes the channel when that process exits.
func receive[T any](socket io.Reader) <-chan T {
	messages := make(chan T)
	go func() {
		defer close(messages)
		for d := json.NewDecoder(socket); ; {
			var m T
			if d.Decode(&m) != nil {
				return
			}
			messages <- m
		}
	}()

	return messages
}

// monotonicNow reads a clock that is never set and, unlike the monotonic clock of package time, is
// the same in all processes.
func monotonicNow() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // fails only for an unknown clock
	return time.Duration(t.Nano())
}
