package uring

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Constants of the kernel ABI. See io_uring_setup(2) and io_uring_enter(2).
const (
	opWrite  = 23
	sqeAsync = 1 << 4 // run the operation on a kernel thread, so that submitting never blocks
	// featNativeWorkers means that worker threads belong to the process, and exit before its files
	// are closed.
	featNativeWorkers = 1 << 9
	enterGetEvents    = 1
	offsetOfEntries   = 0x10000000
)

type params struct {
	sqEntries, cqEntries uint32
	_                    [3]uint32
	features             uint32
	_                    [4]uint32
	sq                   struct {
		head, tail uint32
		_          [4]uint32
		array      uint32
		_          [3]uint32
	}
	cq struct {
		head, tail uint32
		_          [3]uint32
		entries    uint32
		_          [4]uint32
	}
}

type submission struct {
	op, flags       uint8
	_               uint16
	fd              int32
	offset, address uint64
	length, rwFlags uint32
	_               [4]uint64
}

type completion struct {
	_      uint64
	result int32
	_      uint32
}

// slowReportInterval is the interval at which a slow write is reported.
const slowReportInterval = 5 * time.Second

// Writer writes to one file. It is not safe for concurrent use.
type Writer struct {
	fd       int32
	uncached *os.File // the same file, opened with O_DIRECT; may be nil
	slow     func(time.Duration)

	ring   *os.File
	ringFD uintptr
	poller syscall.RawConn
	layout params
	// queues and entries are memory shared with the kernel. There is a single submission entry. The
	// submission queue's index array is zero-initialized, so it always refers to that entry.
	queues, entries []byte
	slowInterval    time.Duration
}

// NewWriter returns a writer for the open file fd, which must stay open until the writer is closed.
// slow is called every five seconds while a write is pending. An error means that io_uring is
// unavailable.
func NewWriter(fd uintptr, slow func(elapsed time.Duration)) (*Writer, error) {
	w := &Writer{fd: int32(fd), slow: slow, slowInterval: slowReportInterval}
	ringFD, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&w.layout)), 0)
	if errno != 0 {
		return nil, os.NewSyscallError("io_uring_setup", errno)
	}

	err := unix.SetNonblock(int(ringFD), true) // makes package os register the descriptor with the poller
	w.ringFD, w.ring = ringFD, os.NewFile(ringFD, "io_uring")
	if err == nil {
		err = w.mapQueues()
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}

	return w, nil
}

func (w *Writer) mapQueues() (err error) {
	l := &w.layout
	if l.features&featNativeWorkers == 0 {
		return fmt.Errorf("%w: io_uring requires Linux 5.12 or later", errors.ErrUnsupported)
	}

	mmap := func(offset int64, size uintptr) ([]byte, error) {
		b, err := unix.Mmap(int(w.ringFD), offset, int(size),
			unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
		return b, os.NewSyscallError("mmap", err)
	}

	size := max(uintptr(l.sq.array+4*l.sqEntries),
		uintptr(l.cq.entries)+uintptr(l.cqEntries)*unsafe.Sizeof(completion{}))
	if w.queues, err = mmap(0, size); err != nil {
		return err
	}
	if w.entries, err = mmap(offsetOfEntries, unsafe.Sizeof(submission{})); err != nil {
		return err
	}
	if w.poller, err = w.ring.SyscallConn(); err != nil {
		return err
	}

	return w.ring.SetReadDeadline(time.Time{}) // fails unless the ring is registered with the poller
}

// BypassCache reopens the file, whose path is name, with O_DIRECT so that writes bypass the page
// cache. The address, length and offset of a direct write must be multiples of the file system's
// block size. Once the file system rejects a direct write, the Writer reverts to cached writes.
func (w *Writer) BypassCache(name string) (err error) {
	w.uncached, err = os.OpenFile(name, os.O_WRONLY|syscall.O_DIRECT, 0)
	return err
}

// WriteAt behaves like pwrite(2) on a file opened with O_DSYNC. A nil error means that p is
// durable, but other parts of the file may not be. After an error, any part of p may have been
// written, and none of it is guaranteed to be durable.
func (w *Writer) WriteAt(p []byte, offset int64) (int, error) {
	if w.uncached != nil {
		n, err := w.write(int32(w.uncached.Fd()), p, offset)
		if !errors.Is(err, syscall.EINVAL) {
			return n, err
		}
		_ = w.uncached.Close() // it has no buffered data
		w.uncached = nil
	}

	return w.write(w.fd, p, offset)
}

func (w *Writer) write(fd int32, p []byte, offset int64) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}

	var pinner runtime.Pinner
	pinner.Pin(&p[0])
	defer pinner.Unpin()

	*(*submission)(unsafe.Pointer(&w.entries[0])) = submission{
		op:      opWrite,
		flags:   sqeAsync,
		fd:      fd,
		rwFlags: unix.RWF_DSYNC,
		offset:  uint64(offset),
		address: uint64(uintptr(unsafe.Pointer(&p[0]))),
		length:  uint32(min(len(p), math.MaxInt32)),
	}

	if err := w.submit(); err != nil {
		return 0, err
	}

	switch n := int(w.await()); {
	case n < 0:
		return 0, os.NewSyscallError("write", syscall.Errno(-n))
	case n < len(p):
		return n, io.ErrShortWrite
	default:
		return n, nil
	}
}

// submit submits the entry to the kernel. If it returns an error, the entry was not submitted.
func (w *Writer) submit() error {
	head, tail := w.counter(w.layout.sq.head), w.counter(w.layout.sq.tail)
	next := tail.Add(1)
	_, _, errno := unix.RawSyscall6(unix.SYS_IO_URING_ENTER, w.ringFD, 1, 0, 0, 0, 0)
	if head.Load() != next {
		tail.Store(next - 1)
		return os.NewSyscallError("io_uring_enter", errno)
	}
	return nil
}

// await waits for the submitted entry to complete and returns its result. It cannot time out,
// because the kernel is still using the caller's buffer.
func (w *Writer) await() int32 {
	head, tail := w.counter(w.layout.cq.head), w.counter(w.layout.cq.tail)
	completed := func(uintptr) bool { return head.Load() != tail.Load() }
	for began := time.Now(); !completed(0); {
		_ = w.ring.SetReadDeadline(time.Now().Add(w.slowInterval)) // mapQueues has verified that deadlines work
		if err := w.poller.Read(completed); errors.Is(err, os.ErrDeadlineExceeded) {
			if !completed(0) {
				w.slow(time.Since(began))
			}
		} else if err != nil {
			// The loop condition checks the result.
			_, _, _ = unix.Syscall6(unix.SYS_IO_URING_ENTER, w.ringFD, 0, 1, enterGetEvents, 0, 0)
		}
	}
	defer head.Add(1)

	all := unsafe.Slice((*completion)(unsafe.Pointer(&w.queues[w.layout.cq.entries])), w.layout.cqEntries)
	return all[head.Load()%w.layout.cqEntries].result
}

func (w *Writer) counter(offset uint32) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&w.queues[offset]))
}

// Close releases the ring. It does not close the file passed to NewWriter.
func (w *Writer) Close() error {
	err := w.ring.Close()
	if w.uncached != nil {
		err = errors.Join(err, w.uncached.Close())
	}

	for _, shared := range [][]byte{w.queues, w.entries} {
		if shared != nil {
			err = errors.Join(err, unix.Munmap(shared))
		}
	}

	w.queues, w.entries = nil, nil
	return err
}
