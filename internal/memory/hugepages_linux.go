package memory

import (
	"errors"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// disableHugePages disables transparent huge pages for this process, even if the kernel enables
// them by default. The unused parts of a huge page count towards the control group's limit, but the
// Go runtime does not account for them.
func disableHugePages() {
	_ = unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) // fails only on kernels without huge page support
}

// UseHugePages advises Linux to back the next bytes of heap growth with huge pages. The store's
// memtables and caches live on the heap and are accessed at random, so with small pages nearly
// every access misses the TLB. It returns an error if huge pages cannot or should not be used.
//
// Go has no setting for this, and madvise applies only to memory that is already mapped. So
// UseHugePages grows the heap by allocating blocks that it never touches, which take no physical
// memory. The runtime reuses their addresses before it maps new ones, and never unmaps them.
func UseHugePages(bytes int64) error {
	mode, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	switch {
	case err != nil:
		return err
	case !strings.Contains(string(mode), "[madvise]"):
		return fmt.Errorf("transparent huge pages are not in madvise mode: %s", strings.TrimSpace(string(mode)))
	case debug.SetMemoryLimit(-1) != math.MaxInt64:
		return errors.New("GOMEMLIMIT is set, and the runtime would not count the unused parts of huge pages")
	case bytes > math.MaxInt/4:
		return errors.New("the address space is too small")
	}

	// The runtime crashes if it cannot map memory, so first check that a larger mapping succeeds.
	trial, err := syscall.Mmap(-1, 0, 2*int(bytes),
		syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err == nil {
		err = syscall.Munmap(trial)
	}
	if err != nil {
		return fmt.Errorf("mapping %d bytes: %w", 2*bytes, err)
	}
	defer debug.FreeOSMemory()

	// Allocate many small blocks instead of a large one, because the runtime zeroes an entire block
	// if any of its pages was used before.
	const blockBytes = 8 << 20
	blocks := make([][]byte, bytes/blockBytes)
	for i := range blocks {
		blocks[i] = make([]byte, blockBytes)
		if err := syscall.Madvise(blocks[i], syscall.MADV_HUGEPAGE); err != nil {
			return os.NewSyscallError("madvise", err)
		}
	}

	runtime.KeepAlive(blocks)
	return nil
}
