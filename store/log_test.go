package store

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"strings"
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
	if (offset|int64(len(p)))%pageBytes != 0 {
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
	if (uintptr(offset)|uintptr(len(p))|uintptr(unsafe.Pointer(&p[0])))%pageBytes != 0 {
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
	g := &guardedFS{
		fatal:   fatal,
		serving: new(atomic.Bool),
		direct:  func(string, vfs.File) (durableWriter, error) { return modelWriter{m}, nil },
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

	if m.directWrites == 0 || len(want) < 2*zeroStep {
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

	if m.directWrites != syncs || len(m.disk) < 2*zeroStep {
		t.Errorf("%d syncs took %d direct writes and left %d bytes", syncs, m.directWrites, len(m.disk))
	}
}

func TestFailedDirectWriteIsFatal(t *testing.T) {
	var fatal error
	log, _ := modelLog(t, func() error { return syscall.EIO }, func(err error) { fatal = err })
	_ = log.SyncData()
	_, _ = log.Write([]byte("x"))
	_ = log.SyncData()
	wantError(t, fatal, syscall.EIO)
}

// On the machine's file system, logs are padded, and are reused with the stale end of an older one.
func TestRealLogsAreReplayed(t *testing.T) {
	dir := t.TempDir()
	s := openFor(t, Options{Dir: filepath.Join(dir, "data"), MemtableBytes: 512 << 10})
	value := func(i int) string { return strings.Repeat(key(i), 1<<(i%15)) }
	for n := 1; n <= 400; n++ {
		mustPut(t, s, testRef(1, key(n)), nil, value(n))
		if n%67 > 0 {
			continue
		}

		copied := filepath.Join(dir, key(n))
		if err := s.Checkpoint(copied); err != nil {
			t.Fatal(err)
		}

		after := openFor(t, Options{Dir: copied})
		for i := 1; i <= n; i++ {
			wantValues(t, mustGet(t, after, testRef(1, key(i))), value(i))
		}
	}
}
