package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// modelDisk is a file that tracks which of its bytes are durable. It is also its own durableWriter.
type modelDisk struct {
	vfs.File
	cached, disk []byte
	fail         func() error // fails a direct write halfway
	directWrites int
}

func writeInto(file *[]byte, p []byte, offset int64) {
	*file = append(*file, make([]byte, max(0, int(offset)+len(p)-len(*file)))...)
	copy((*file)[offset:], p)
}

func (m *modelDisk) WriteAt(p []byte, offset int64) (int, error) {
	if (offset|int64(len(p)))%PageBytes != 0 {
		return 0, fmt.Errorf("%d bytes at %d would need a read", len(p), offset)
	}
	writeInto(&m.cached, p, offset)
	return len(p), nil
}

func (m *modelDisk) Stat() (vfs.FileInfo, error) { return sized{bytes: int64(len(m.cached))}, nil }

type sized struct {
	vfs.FileInfo
	bytes int64
}

func (s sized) Size() int64 { return s.bytes }

func (m *modelDisk) SyncData() error {
	m.disk = append(m.disk[:0], m.cached...)
	return nil
}

type modelWriter struct{ *modelDisk }

func (m modelWriter) WriteAt(p []byte, offset int64) (int, error) {
	if (uintptr(offset)|uintptr(len(p))|uintptr(unsafe.Pointer(&p[0])))%PageBytes != 0 {
		return 0, fmt.Errorf("%w: %d bytes from %p at %d are not whole pages", syscall.EIO, len(p), p, offset)
	}
	if err := m.fail(); err != nil {
		writeInto(&m.cached, p[:len(p)/2], offset)
		return 0, err
	}

	m.directWrites++
	writeInto(&m.cached, p, offset)
	writeInto(&m.disk, p, offset)
	return len(p), nil
}

func modelLog(t *testing.T, fail func() error, fatal func(error)) (vfs.File, *modelDisk) {
	t.Helper()
	f, err := vfs.NewMem().Create("1.log", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}

	m := &modelDisk{File: f, fail: fail}
	g := &GuardedFS{
		opts:   GuardOptions{OnFatal: fatal, Serving: new(atomic.Bool)},
		direct: func(string, vfs.File) (durableWriter, error) { return modelWriter{m}, nil },
	}
	return g.newLog("1.log", m), m
}

// After a sync, the log and its zero padding are on disk, for any mix of direct and buffered
// writes.
func TestDirectAndOrdinaryWritesMix(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	outcomes := []error{nil, nil, nil, nil, syscall.ENOSPC, syscall.ECANCELED, io.ErrShortWrite}
	log, m := modelLog(t, func() error { return outcomes[r.IntN(len(outcomes))] }, func(err error) { t.Fatal(err) })
	var want []byte
	for i := range 200 {
		for range r.IntN(3) {
			p := bytes.Repeat([]byte{byte(1 + i)}, 1+r.IntN(1<<r.IntN(17)))
			if _, err := log.Write(p); err != nil {
				t.Fatal(err)
			}
			want = append(want, p...)
		}

		if err := log.SyncData(); err != nil || !bytes.HasPrefix(m.disk, want) || !bytes.Equal(m.disk, m.cached) {
			t.Fatalf("after sync %d the disk has %d bytes, the cache %d, and the log %d; %v",
				i, len(m.disk), len(m.cached), len(want), err)
		}
		if rest := bytes.Trim(m.disk[len(want):], "\x00"); len(rest) > 0 {
			t.Fatalf("after sync %d the log is followed by %d bytes that are not zeros", i, len(rest))
		}
	}

	if m.directWrites == 0 || len(want) < 2*ZeroStep {
		t.Errorf("vacuous test: only %d direct writes and %d bytes", m.directWrites, len(want))
	}
}

func TestDirectWritesIncludeZeroFill(t *testing.T) {
	log, m := modelLog(t, func() error { return nil }, func(err error) { t.Fatal(err) })
	const syncs, each = 300, 1000
	_ = log.SyncData()

	for range syncs {
		_, _ = log.Write(make([]byte, each))
		_ = log.SyncData()
	}

	if m.directWrites != syncs || len(m.disk) < 2*ZeroStep {
		t.Errorf("%d syncs took %d direct writes and left %d bytes", syncs, m.directWrites, len(m.disk))
	}
}

func TestFailedDirectWriteIsFatal(t *testing.T) {
	var fatal error
	log, _ := modelLog(t, func() error { return syscall.EIO }, func(err error) { fatal = err })
	_ = log.SyncData()
	_, _ = log.Write([]byte("x"))
	_ = log.SyncData()
	if err := fatal; !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want %v", err, syscall.EIO)
	}
}

func TestLogZeroFillConditions(t *testing.T) {
	for name, tt := range map[string]struct{ reused, syncs, each, want int }{
		"short":        {syncs: 7, each: ZeroStep / 8, want: ZeroStep / 8 * 7},
		"busy":         {syncs: 17, each: ZeroStep / 8, want: 3 * ZeroStep},
		"large writes": {syncs: 4, each: 2 * smallSync, want: 8 * smallSync},
		"reused":       {reused: ZeroStep + 1, syncs: 8, each: ZeroStep / 8, want: ZeroStep + 1},
	} {
		f, err := vfs.NewMem().Create("1.log", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}

		_, err = f.WriteAt(make([]byte, tt.reused), 0)
		log := guardedLog{File: f}
		for range tt.syncs {
			_, writeErr := log.Write(make([]byte, tt.each))
			err = errors.Join(err, writeErr, log.SyncData())
		}

		info, statErr := f.Stat()
		if err := errors.Join(err, statErr); err != nil {
			t.Fatal(err)
		}
		if info.Size() != int64(tt.want) {
			t.Errorf("%s: the file has %d bytes, want %d", name, info.Size(), tt.want)
		}
	}
}
