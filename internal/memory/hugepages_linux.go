package memory

import "golang.org/x/sys/unix"

// disableHugePages turns transparent huge pages off for this process, also where the kernel would
// use them unasked. The kernel fills the free parts of a huge page with memory that the control
// group counts and the Go runtime does not.
func disableHugePages() {
	_ = unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) // a kernel without the option has no huge pages
}
