//go:build unix

package leaseexec

import (
	"syscall"
	"time"
)

// While [processTree.end] waits for processes to exit, its polling interval grows from minPoll to
// maxPoll.
const (
	minPoll = time.Millisecond
	maxPoll = 100 * time.Millisecond
)

// A processTree is a command together with its descendants.
type processTree struct {
	command int // the process ID, or 0 if it is unknown
	// excluded lists descendants of this process that do not belong to the process tree.
	excluded []int
	// If excludesDaemons is set, the process tree includes only the processes whose session ID
	// equals session.
	excludesDaemons bool
	session         int
}

// end sends SIGTERM to the members of the process tree, and SIGKILL to any that are still running
// at killAt, which is a reading of monotonicNow. It returns when all members have exited. reap must
// collect the children of this process that have exited.
func (t processTree) end(killAt time.Duration, reap func()) {
	for pause, isFirst := minPoll, true; ; pause, isFirst = min(2*pause, maxPoll), false {
		// Reap children only between searches for members. If a process forks and exits during a
		// search, the search may miss the new child, but it still finds the parent as a zombie, and
		// so the loop continues.
		reap()

		members := t.members()
		if len(members) == 0 {
			return
		}

		switch remaining := killAt - monotonicNow(); {
		case remaining <= 0:
			signalAll(members, syscall.SIGKILL)
		case isFirst:
			signalAll(members, syscall.SIGTERM)
			signalAll(members, syscall.SIGCONT) // a stopped process cannot handle SIGTERM
		case remaining < pause:
			time.Sleep(remaining)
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

// reapChildren collects all children that have exited. If pid is one of them, it returns its
// status.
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
