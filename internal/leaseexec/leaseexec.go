package leaseexec

import (
	"context"
	"errors"
	"io"
	"syscall"
	"time"
)

var (
	// ErrExpired is returned if the guard ended the command because the deadline had passed.
	ErrExpired = errors.New("it was not renewed in time")
	// ErrNotStarted is wrapped by the error for a command that could not be executed.
	ErrNotStarted = errors.New("failed to execute the command")
)

// A Lease is the permission to run a command for a limited time.
type Lease interface {
	// Context returns a context that is canceled when the lease is lost.
	Context() context.Context
	// Deadline returns the time at which the command must be told to end, and a channel that is
	// closed when that time changes.
	Deadline() (deadline time.Time, extended <-chan struct{})
}

// Options describe the command that [Run] runs.
type Options struct {
	// Args holds the name of the command, which is looked up in $PATH, and its arguments.
	Args []string
	// Env is the complete environment of the command.
	Env            []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Grace is the time between SIGTERM and SIGKILL.
	Grace time.Duration
	// ServeArgs are the arguments that make this program call [Serve] with all further arguments.
	ServeArgs []string
}

// Exit describes how a command ended.
type Exit struct {
	// Code is the exit code as a shell reports it: 128 plus the signal's number if a signal ended
	// the command.
	Code int
	// Signal is the signal that ended the command if the holder received it too, and otherwise 0.
	Signal syscall.Signal
}
