//go:build unix

package leaseexec

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// processName is the name of the guard in a list of processes. It differs from the holder's name so
// that a command such as "pkill -9 starling" does not kill both.
const processName = "lease-guard"

// Run runs a command until it exits or the lease ends, and passes signals on to it. When Run
// returns, the command and its descendants are gone.
//
// If the command was ended because of the lease, the error is [ErrExpired] or the cause of the
// lease's context. If the command could not be executed, the error wraps [ErrNotStarted].
func Run(lease Lease, o Options) (Exit, error) {
	if err := adoptOrphans(); err != nil {
		return Exit{}, err
	}

	// This process may already have children that it inherited from a shell, as in "tail -f log &
	// exec starling lock ...".
	unrelated := processTree{}.members()
	signals := catchSignals()
	defer signal.Stop(signals)

	w := startWitness()
	g, err := startGuard(o)
	if err != nil {
		w.stop()
		return Exit{}, fmt.Errorf("start the process that guards the command: %w", err)
	}

	last, received := g.supervise(lease, o.Grace, signals, w)
	w.stop()
	if !last.Done {
		processTree{command: last.PID, excluded: unrelated}.end(monotonicNow(), func() { reapChildren(0) })
	}

	waitErr := g.wait()
	switch {
	case last.Error != "":
		return Exit{}, fmt.Errorf("%w: %s", ErrNotStarted, last.Error)
	case lease.Context().Err() != nil:
		return Exit{}, context.Cause(lease.Context())
	case last.Expired:
		return Exit{}, ErrExpired
	case !last.Done:
		killedErr := errors.New("the command was killed because the process that guards it has died")
		return Exit{}, errors.Join(killedErr, waitErr)
	case !last.Status.Signaled():
		return Exit{Code: last.Status.ExitStatus()}, nil
	}

	exit := Exit{Code: 128 + int(last.Status.Signal())}
	if slices.Contains(received, os.Signal(last.Status.Signal())) {
		exit.Signal = last.Status.Signal()
	}
	return exit, nil
}

// Raise ends this process with e.Signal, if that is SIGHUP, SIGINT or SIGTERM. An exit code cannot
// replace the signal: after Ctrl-C, bash abandons a script only if the running command died of
// SIGINT.
func (e Exit) Raise() {
	if s := e.Signal; s == syscall.SIGHUP || s == syscall.SIGINT || s == syscall.SIGTERM {
		_ = syscall.Kill(os.Getpid(), s) // a process can always signal itself
		time.Sleep(time.Second)          // another thread may be the one that handles the signal
	}
}

// guardProcess is the holder's handle on the guard.
type guardProcess struct {
	cmd    *exec.Cmd
	socket *os.File
}

func startGuard(o Options) (*guardProcess, error) {
	program, err := executable()
	if err != nil {
		return nil, err
	}

	// Let the guard inherit its end of the socket under the descriptor number that the socket
	// already has. Cmd.ExtraFiles would overwrite descriptor 3, which the user may have opened for
	// the command.
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = syscall.Close(fds[1]) }() // nothing was written to it

	syscall.CloseOnExec(fds[0])
	g := &guardProcess{
		socket: os.NewFile(uintptr(fds[0]), "guard"),
		cmd: &exec.Cmd{
			Path: program,
			Args: slices.Concat([]string{processName}, o.ServeArgs,
				[]string{strconv.Itoa(fds[1]), o.Grace.String()}, o.Args),
			Env:    o.Env,
			Stdin:  o.Stdin,
			Stdout: o.Stdout,
			Stderr: o.Stderr,
		},
	}

	if err := g.cmd.Start(); err != nil {
		return nil, errors.Join(err, g.socket.Close())
	}
	return g, nil
}

// supervise sends deadlines and signals to the guard until the guard exits. It returns the guard's
// last report, and the signals that this process has received.
func (g *guardProcess) supervise(
	lease Lease, grace time.Duration, signals <-chan os.Signal, w *witness,
) (last report, received []os.Signal) {
	reports := receive[report](g.socket)
	extended := g.sendDeadline(lease)
	lost := lease.Context().Done()
	var overdue <-chan time.Time

	for {
		select {
		case <-extended:
			extended = g.sendDeadline(lease)
		case s := <-signals:
			if !slices.Contains(received, s) {
				received = append(received, s)
			}
			g.send(instruction{Signal: s.(syscall.Signal), SentToGroup: w.hasReceived(s.(syscall.Signal))})
		case <-lost:
			g.send(instruction{End: true})
			lost = nil
			overdue = time.After(grace + grace/4)
		case <-overdue: // the guard may have been stopped
			_ = g.cmd.Process.Kill() // fails only if it has just exited
		case r, ok := <-reports:
			if !ok {
				return last, received
			}
			last = r
		}
	}
}

// sendDeadline sends the lease's deadline, and returns a channel that is closed when it changes.
func (g *guardProcess) sendDeadline(lease Lease) <-chan struct{} {
	deadline, extended := lease.Deadline()
	// Read the clocks in this order, so that a pause between the two readings makes the deadline
	// earlier rather than later.
	now := monotonicNow()
	g.send(instruction{Deadline: now + time.Until(deadline)})
	return extended
}

func (g *guardProcess) send(o instruction) {
	_ = json.NewEncoder(g.socket).Encode(o) // fails only if the guard has exited, which supervise detects
}

// wait releases the resources of a guard that has exited.
func (g *guardProcess) wait() error {
	err := g.cmd.Wait()
	if errors.Is(err, syscall.ECHILD) { // reapChildren has already collected it
		err = nil
	}
	return errors.Join(err, g.socket.Close())
}
