//go:build unix && !linux

package guard

import (
	"os"
	"syscall"
)

func executable() (string, error) { return os.Executable() }

// adoptOrphans does nothing, because only Linux has subreapers.
func adoptOrphans() error { return nil }

// commandAttributes gives the command its own process group, unless there is a terminal, which the
// command could then not read.
func commandAttributes() *syscall.SysProcAttr {
	terminal, err := os.Open("/dev/tty")
	if err == nil {
		_ = terminal.Close() // nothing was written to it
	}
	return &syscall.SysProcAttr{Setpgid: err != nil}
}

// members returns the argument of kill(2) for the command's process group or, if it has none, for
// the command itself. The result is empty if neither exists any more.
func (f family) members() []int {
	for _, target := range []int{-f.command, f.command} {
		if target != 0 && syscall.Kill(target, 0) == nil {
			return []int{target}
		}
	}
	return nil
}
