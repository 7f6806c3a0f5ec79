package memory

import "golang.org/x/sys/unix"

// disableHugePages disables transparent huge pages for this process, even if the kernel enables
// them by default. The unused parts of a huge page count towards the control group's limit, but the
// Go runtime does not account for them.
func disableHugePages() {
	_ = unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) // fails only on kernels without huge page support
}
