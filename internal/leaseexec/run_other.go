//go:build !unix

package leaseexec

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
)

// Run runs a command, and kills it if the lease is lost. The error is then the cause of the
// lease's context.
func Run(lease Lease, o Options) (Exit, error) {
	cmd := exec.CommandContext(lease.Context(), o.Args[0], o.Args[1:]...)
	cmd.Env = o.Env
	cmd.Stdin = o.Stdin
	cmd.Stdout = o.Stdout
	cmd.Stderr = o.Stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		return Exit{}, fmt.Errorf("%w: %w", ErrNotStarted, err)
	}

	return Exit{Code: cmd.ProcessState.ExitCode()}, context.Cause(lease.Context())
}

// Serve fails, because this platform has no guard.
func Serve([]string) error { return errors.ErrUnsupported }

// Raise does nothing, because this platform has no signals.
func (Exit) Raise() {}
