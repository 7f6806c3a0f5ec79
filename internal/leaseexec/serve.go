//go:build unix

package leaseexec

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Serve is the main function of the guard. args are the arguments that [Run] has added to
// [Options.ServeArgs]. The process must exit when Serve returns.
func Serve(args []string) error {
	if len(args) < 3 {
		return errors.New("expected a file descriptor, a grace period and a command")
	}

	fd, fdErr := strconv.Atoi(args[0])
	grace, graceErr := time.ParseDuration(args[1])
	if err := errors.Join(fdErr, graceErr, adoptOrphans()); err != nil {
		return err
	}

	syscall.CloseOnExec(fd)
	socket := os.NewFile(uintptr(fd), "holder")
	send := func(r report) { _ = json.NewEncoder(socket).Encode(r) } // fails only if the holder has died
	g := &guard{instructions: receive[instruction](socket), exits: make(chan os.Signal, 1), grace: grace}

	g.deadline = (<-g.instructions).Deadline
	if g.deadline <= monotonicNow() {
		send(report{Done: true, Expired: true})
		return nil
	}

	if err := g.start(args[2:]); err != nil {
		send(report{Done: true, Error: err.Error()})
		return nil
	}

	send(g.report)
	g.watch()
	send(g.report)
	return nil
}

// guard holds the state of the guard process.
type guard struct {
	instructions <-chan instruction
	exits        chan os.Signal // receives SIGCHLD
	grace        time.Duration
	deadline     time.Duration // by monotonicNow
	// holderGroup and holderSession identify the process group and the session of the holder.
	holderGroup, holderSession int
	report                     report
	hasExited                  bool // report.Status is valid
}

// start starts the command, and moves the guard to a new session.
func (g *guard) start(args []string) error {
	path, err := exec.LookPath(args[0])
	if err != nil {
		return err
	}

	g.holderGroup, _ = unix.Getpgid(0) // neither call can fail for this process
	g.holderSession, _ = unix.Getsid(0)
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: commandAttributes()}
	runtime.LockOSThread() // Linux sends the parent death signal when the starting thread exits
	signal.Notify(g.exits, syscall.SIGCHLD)
	catchSignals() // the holder decides which signals to pass on

	g.report.PID, err = syscall.ForkExec(path, args, attr)
	if errors.Is(err, syscall.ENOEXEC) { // a script without a "#!" line, which execvp also runs
		g.report.PID, err = syscall.ForkExec(shell, slices.Concat([]string{shell, path}, args[1:]), attr)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}

	// The guard needs a new session, not just a new process group. The kernel does not consider a
	// group orphaned while a member has a parent in another group of the same session. The guard is
	// the command's parent, so it would affect how the holder's group responds to Ctrl-Z and when
	// that group receives SIGHUP.
	_, _ = syscall.Setsid() // fails only for the leader of a process group
	return nil
}

// watch waits for the command to exit or the lease to end, and then ends the remaining processes.
func (g *guard) watch() {
	f := processTree{command: g.report.PID}
	if g.waitForExit() {
		f.excludesDaemons = true
		f.session = g.holderSession
	}
	f.end(min(monotonicNow(), g.deadline)+g.grace, g.reap)
	g.report.Done = true
}

// waitForExit executes the holder's instructions. It reports whether the command exited while the
// lease was held.
func (g *guard) waitForExit() bool {
	for !g.hasExited {
		select {
		case <-g.exits:
			g.reap()
		case <-time.After(g.deadline - monotonicNow()):
			g.report.Expired = true
			return false
		case o, ok := <-g.instructions:
			switch {
			case !ok || o.End:
				return false
			case o.Signal != 0:
				g.forward(o)
			default:
				g.deadline = o.Deadline
			}
		}
	}

	return true
}

// forward sends a signal to the command, unless the command has already received it as a member of
// the holder's process group.
func (g *guard) forward(o instruction) {
	target := g.report.PID
	group, _ := unix.Getpgid(target) // cannot fail, because the command has not been reaped
	if o.SentToGroup && group == g.holderGroup {
		return
	}
	if o.SentToGroup && group == target {
		target = -group
	}
	_ = syscall.Kill(target, o.Signal) // fails if the command has changed its user
}

func (g *guard) reap() {
	if status, ok := reapChildren(g.report.PID); ok {
		g.report.Status, g.hasExited = status, true
	}
}
