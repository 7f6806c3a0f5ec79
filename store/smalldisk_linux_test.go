package store

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/store/object"
)

// smallDisk mounts an in-memory file system of the given size.
func smallDisk(t *testing.T, size string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		skiptest.Missing(t, "the right to mount a file system (run as root): %v", err)
	}

	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// The store and another program fill a small file system completely. The test then follows the
// DiskFull runbook.
func TestRecoveryFromFullDisk(t *testing.T) {
	skiptest.Slow(t)

	disk := smallDisk(t, "64m")
	o := Options{
		Dir:            filepath.Join(disk, "data"),
		FreeFloorBytes: 24 << 20,
		CacheBytes:     8 << 20,
		MemtableBytes:  1 << 20,
		FS:             vfs.Default,
		OnFatal:        func(err error) { panic(err) }, // A full disk must not be fatal.
	}

	s := mustOpen(t, o)
	values := make(map[int][]byte) // A rejected put is repeated thousands of times.
	put := func(i int) error {
		if values[i] == nil {
			values[i] = noise(uint64(i), 100_000)
		}

		w, err := s.Put(testRef(uint32(i%16), key(i)), nil, object.Sibling{Value: values[i]})
		if err == nil {
			err = w.Wait()
		}
		return err
	}

	remove := func(i int) error {
		ref := testRef(uint32(i%16), key(i))
		w, err := s.Put(ref, mustGet(t, s, ref).Vector, object.Sibling{Tombstone: true})
		if err == nil {
			err = w.Wait()
		}
		return err
	}

	// settled reports whether compactions have stopped changing the free space.
	settled := func() bool {
		m := s.engine.db.Metrics()
		return m.Compact.NumInProgress == 0 && m.Table.ObsoleteCount == 0
	}

	// Each check writes, and so drives the store towards the condition.
	often := waittest.Every(time.Millisecond)
	keys := 0
	waittest.Eventually(t, "the disk is full of values", func() bool {
		quiet := settled()
		err := put(keys)
		if err == nil {
			keys++
			return false
		}
		wantError(t, err, ErrDiskFull)
		usage, err := o.FS.GetDiskUsage(disk)
		return quiet && err == nil && usage.AvailBytes < uint64(o.FreeFloorBytes)*5/4
	}, often)

	if keys < 100 {
		t.Fatalf("%d values of 100 kB were accepted", keys)
	}

	// Another program takes the remaining space. All writes now fail, and all reads still succeed.
	other, err := os.Create(filepath.Join(disk, "other"))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	const little = 14 << 20
	var taken int64
	waittest.Eventually(t, "deletes are rejected too", func() bool {
		quiet := settled()
		n, err := io.Copy(other, endless{}) // including any space that the store frees
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		taken += n
		// A delete issued before the store has measured the space would block until this test frees
		// some.
		return quiet && n == 0 && s.engine.space.CheckDelete() != nil && taken > little
	}, often)

	wantError(t, remove(0), ErrDiskFull)
	wantError(t, put(keys), ErrDiskFull)

	// The other program frees enough space for deletes but not for puts. The deletes then free
	// space for puts.
	if err := other.Truncate(taken - little); err != nil {
		t.Fatal(err)
	}
	waittest.Eventually(t, "deletes to be accepted", func() bool { return remove(0) == nil }, often)
	wantError(t, put(keys), ErrDiskFull)

	for i := range keys {
		if i%4 == 0 {
			continue
		}
		if err := remove(i); err != nil {
			t.Fatalf("delete %d of %d: %v", i, keys, err)
		}
	}

	waittest.Eventually(t, "puts to be accepted", func() bool { return put(keys) == nil }, often,
		waittest.Reason(func() string {
			return fmt.Sprintf("%d keys, %d bytes of garbage\n%v", keys, s.garbage.total(), s.engine.db.Metrics())
		}))

	mustClose(t, s)
	s = mustOpen(t, o)
	defer mustClose(t, s)

	for i := 4; i < keys; i += 4 {
		got := mustGet(t, s, testRef(uint32(i%16), key(i)))
		if len(got.Siblings) != 1 || string(got.Siblings[0].Value) != string(noise(uint64(i), 100_000)) {
			t.Errorf("key %d has changed", i)
		}
	}
}

// endless is a source of zeros.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }
