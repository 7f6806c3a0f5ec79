package leaseexec

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// executable returns a path of this program that works even after an upgrade has replaced its file.
func executable() (string, error) { return "/proc/self/exe", nil }

// adoptOrphans makes this process the parent of every descendant whose own parent exits.
func adoptOrphans() error {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return errors.New(
			"cannot track the command's processes: /proc is not mounted, or belongs to another PID namespace")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("cannot track the command's processes: become a subreaper: %w", err)
	}
	return nil
}

// commandAttributes makes the kernel kill the command when the guard dies. This covers the case in
// which the holder has died too.
func commandAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// members returns the process IDs of the process tree, including zombies, with parents before their
// children.
func (t processTree) members() []int {
	children := map[int][]int{}
	entries, _ := os.ReadDir("/proc") // adoptOrphans has checked it
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || slices.Contains(t.excluded, pid) {
			continue
		}
		if parent, session, ok := readStat(pid); ok && (!t.excludesDaemons || session == t.session) {
			children[parent] = append(children[parent], pid)
		}
	}

	found := []int{os.Getpid()}
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i]]...)
		delete(children, found[i]) // the entries were not read at one instant, so they could form a cycle
	}

	return found[1:]
}

// readStat returns the parent and the session of a process. ok is false if the process is gone.
func readStat(pid int) (parent, session int, ok bool) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	var state string
	var group int
	// The fields follow the name of the process, which is in parentheses and may contain any byte.
	_, err := fmt.Sscan(string(stat[bytes.LastIndexByte(stat, ')')+1:]), &state, &parent, &group, &session)
	return parent, session, err == nil
}
