package main

import (
	"errors"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
)

// useHugePages asks Linux to back the next so many bytes of the heap with huge pages. The
// store's memtables and caches lie there and are accessed at random, so that with small
// pages nearly every access misses the TLB. The error says why nothing was asked for.
//
// Go has no setting for this, and the advice holds only for memory that is already mapped.
// So the heap is grown by blocks that are never touched, and thus take no memory. The
// runtime reuses their addresses before it maps others, and never unmaps them.
func useHugePages(bytes int64) error {
	mode, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	switch {
	case err != nil:
		return err
	case !strings.Contains(string(mode), "[madvise]"):
		return fmt.Errorf("the kernel takes no advice: %s", strings.TrimSpace(string(mode)))
	case debug.SetMemoryLimit(-1) != math.MaxInt64:
		return errors.New("GOMEMLIMIT is set, and the runtime would not count the unused parts of huge pages")
	case bytes > math.MaxInt/4:
		return errors.New("the address space is too small")
	}
	// The runtime ends the process if a mapping is refused, so try a larger one first.
	trial, err := syscall.Mmap(-1, 0, 2*int(bytes), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err == nil {
		err = syscall.Munmap(trial)
	}
	if err != nil {
		return fmt.Errorf("mapping %d bytes: %w", 2*bytes, err)
	}
	defer debug.FreeOSMemory()
	// Not one large block: the runtime clears all of a block if any of its pages was used before.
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
