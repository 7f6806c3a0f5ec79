//go:build unix && !linux

package leaseexec

import (
	"os"
	"syscall"
)

func executable() (string, error) { return os.Executable() }

// adoptOrphans does nothing, because only Linux has subreapers.
func adoptOrphans() error { return nil }

// commandAttributes gives the command its own process group, unless there is a controlling
// terminal. A command in a separate group could not read from the terminal.
func commandAttributes() *syscall.SysProcAttr {
	terminal, err := os.Open("/dev/tty")
	if err == nil {
		_ = terminal.Close() // nothing was written to it
	}
	return &syscall.SysProcAttr{Setpgid: err != nil}
}

// members returns the ID to pass to kill(2): the negated ID of the command's process group, or the
// command's process ID if it has no group of its own. The result is empty if the processes have
// exited.
func (t processTree) members() []int {
	for _, target := range []int{-t.command, t.command} {
		if target != 0 && syscall.Kill(target, 0) == nil {
			return []int{target}
		}
	}
	return nil
}
