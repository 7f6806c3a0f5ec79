package uring

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"starling/internal/skiptest"

	"golang.org/x/sys/unix"
)

func writerOf(t *testing.T, f *os.File, slow func(time.Duration)) *Writer {
	t.Helper()
	w, err := NewWriter(f.Fd(), slow)
	if errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported) {
		skiptest.Missing(t,
			"io_uring (allow it in the container's seccomp profile and in kernel.io_uring_disabled): %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := errors.Join(w.Close(), f.Close()); err != nil {
			t.Error(err)
		}
	})

	return w
}

func create(t *testing.T) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestStructLayoutsMatchKernel(t *testing.T) {
	got := [...]uintptr{unsafe.Sizeof(params{}), unsafe.Sizeof(submission{}), unsafe.Sizeof(completion{})}
	if want := [...]uintptr{120, 64, 16}; got != want {
		t.Errorf("the sizes are %v, want %v", got, want)
	}
}

func TestWriteAtUsesOffset(t *testing.T) {
	f := create(t)
	w := writerOf(t, f, func(time.Duration) {})
	var want []byte
	for i := range 20 { // enough to wrap around the queues several times
		p := bytes.Repeat(fmt.Append(nil, i), i*300)
		if n, err := w.WriteAt(p, int64(len(want))); n != len(p) || err != nil {
			t.Fatalf("write %d: %d of %d bytes, %v", i, n, len(p), err)
		}
		want = append(want, p...)
	}

	if got, err := io.ReadAll(f); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has %d bytes, %v; want %d others", len(got), err, len(want))
	}
}

// The test queries the kernel for the file's number of dirty pages.
func TestWritesAreDurable(t *testing.T) {
	f := create(t)
	w := writerOf(t, f, func(time.Duration) {})
	dirty := func() uint64 {
		var stat unix.Cachestat_t
		if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &stat, 0); err != nil {
			skiptest.Missing(t, "the cachestat system call (Linux 6.5 or later): %v", err)
		}
		return stat.Dirty + stat.Writeback
	}

	page := make([]byte, os.Getpagesize())
	if _, err := f.Write(page); err != nil {
		t.Fatal(err)
	}
	if dirty() == 0 {
		skiptest.Missing(t, "a file system that reports dirty pages (set TMPDIR to a directory on ext4 or XFS)")
	}
	if _, err := w.WriteAt(page, 0); err != nil || dirty() > 0 {
		t.Errorf("%d pages are not on disk; %v", dirty(), err)
	}
}

func TestBypassCache(t *testing.T) {
	f := create(t)
	w := writerOf(t, f, func(time.Duration) {})
	switch err := w.BypassCache(f.Name()); {
	case errors.Is(err, syscall.EINVAL):
		skiptest.Missing(t, "a file system with O_DIRECT (set TMPDIR to a directory on ext4 or XFS): %v", err)
	case err != nil:
		t.Fatal(err)
	}

	want := bytes.Repeat([]byte("x"), 64<<10)
	if _, err := w.WriteAt(want, 0); err != nil || w.uncached == nil {
		t.Fatalf("whole pages went through the cache; %v", err)
	}

	// The file system may reject this unaligned write, which must then use the fallback path.
	if _, err := w.WriteAt([]byte("odd"), 1); err != nil {
		t.Fatal(err)
	}

	copy(want[1:], "odd")
	if got, err := io.ReadAll(f); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has %d bytes, %v; want %d others", len(got), err, len(want))
	}
}

func TestWriteErrorsAreReturned(t *testing.T) {
	f, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		skiptest.Missing(t, "the device /dev/full: %v", err)
	}

	w := writerOf(t, f, func(time.Duration) {})
	for range 3 {
		if _, err := w.WriteAt([]byte("x"), 0); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a write to a full device: %v", err)
		}
	}
}

// A pipe without a reader simulates a hung disk.
func TestSlowWritesAreReportedAndAwaited(t *testing.T) {
	r, f, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	room, err := unix.FcntlInt(f.Fd(), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write(make([]byte, room)); err != nil {
		t.Fatal(err)
	}

	read := sync.OnceFunc(func() { _, err = io.ReadFull(r, make([]byte, room)) })
	reports := 0
	w := writerOf(t, f, func(time.Duration) {
		reports++
		if reports >= 3 {
			read()
		}
	})

	w.slowInterval = time.Millisecond
	if n, failure := w.WriteAt([]byte("x"), 0); n != 1 || failure != nil || err != nil || reports < 3 {
		t.Errorf("%d bytes after %d reports: %v, %v", n, reports, failure, err)
	}
}
