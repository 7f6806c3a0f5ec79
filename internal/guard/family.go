//go:build unix

package guard

import (
	"syscall"
	"time"
)

// The interval at which end looks for remaining processes grows from minPoll to maxPoll.
const (
	minPoll = time.Millisecond
	maxPoll = 100 * time.Millisecond
)

// A family is a command together with its descendants.
type family struct {
	command int // the process ID, or 0 if it is unknown
	// spared lists descendants of this process that do not belong to the family.
	spared []int
	// If sparesDaemons is set, the family includes only the processes in session.
	sparesDaemons bool
	session       int
}

// end sends SIGTERM to the members of the family, and SIGKILL to those that remain at the time
// killAt, by monotonicNow. It returns when none is left. reap must collect the children of this
// process that have exited.
func (f family) end(killAt time.Duration, reap func()) {
	for pause, isFirst := minPoll, true; ; pause, isFirst = min(2*pause, maxPoll), false {
		// Children are reaped only between two searches. A process that forks and exits during a
		// search is thus found as a zombie, even if its new child is missed.
		reap()
		members := f.members()
		if len(members) == 0 {
			return
		}
		switch left := killAt - monotonicNow(); {
		case left <= 0:
			signalAll(members, syscall.SIGKILL)
		case isFirst:
			signalAll(members, syscall.SIGTERM)
			signalAll(members, syscall.SIGCONT) // a stopped process cannot handle SIGTERM
		case left < pause:
			time.Sleep(left)
			pause = minPoll
			continue
		}
		time.Sleep(pause)
	}
}

func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s) // a process that remains is found again
	}
}

// reapChildren collects all children that have exited. If pid is one of them, it returns its status.
func reapChildren(pid int) (status syscall.WaitStatus, found bool) {
	for {
		var s syscall.WaitStatus
		child, _ := syscall.Wait4(-1, &s, syscall.WNOHANG, nil) // fails if there are no children
		if child <= 0 {
			return status, found
		}
		if child == pid {
			status, found = s, true
		}
	}
}
