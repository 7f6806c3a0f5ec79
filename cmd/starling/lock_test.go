//go:build unix

package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"starling/client"
)

type onWrite func()

func (f onWrite) Write(b []byte) (int, error) {
	f()
	return len(b), nil
}

// supervise returns only when the pipe is closed, which the child's child holds too.
func TestLostLeaseKillsCommandThatIgnoresSIGTERM(t *testing.T) {
	lease, lose := context.WithCancelCause(t.Context())
	child := exec.Command("sh", "-c", `trap "" TERM; sleep 3600 & echo running; wait`)
	child.Stdout = onWrite(func() { lose(client.ErrLeaseLost) })
	setProcessGroup(child)
	if err := supervise(lease, child, time.Millisecond); exitCode(err) != exitPrecondition {
		t.Errorf("got %v", err)
	}
}

func TestLockReturnsCommandExitCode(t *testing.T) {
	for script, want := range map[string]int{"exit 42": 42, "kill -9 $$": 137} {
		exit, ok := errors.AsType[*exec.ExitError](supervise(t.Context(), exec.Command("sh", "-c", script), 0))
		if !ok || exitCode(commandError{exit}) != want {
			t.Errorf("%s: %v, want the exit code %d", script, exit, want)
		}
	}
}

func TestLockTerminatesLeftoverChildren(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	child := exec.Command("sh", "-c", `trap "" TERM; (sleep 60; echo alive) &`)
	child.Stdout = w
	setProcessGroup(child)
	err = errors.Join(supervise(t.Context(), child, time.Millisecond), w.Close())
	if said, _ := io.ReadAll(r); err != nil || len(said) > 0 {
		t.Errorf("%q, %v", said, err)
	}
}
