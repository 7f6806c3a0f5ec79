package store

import (
	"errors"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/disk"
	"starling/store/object"
)

func unthrottled(int) error { return nil }

// scrubAll verifies all table files, and returns how many are damaged.
func scrubAll(t *testing.T, s *Store) (damaged int) {
	t.Helper()
	files, err := s.repairer.TableFiles()
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range files {
		bad, err := s.repairer.VerifyTable(f.Number, unthrottled)
		if err != nil {
			t.Fatal(err)
		}
		if bad {
			damaged++
		}
	}

	return damaged
}

// largestTable compacts a store, so that nothing else reads its tables, and describes the largest.
func largestTable(t *testing.T, s *Store) (TableFile, *sstable.Layout) {
	t.Helper()
	err := s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)
	files, listErr := s.repairer.TableFiles()
	if err := errors.Join(err, listErr); err != nil {
		t.Fatal(err)
	}

	f := slices.MaxFunc(files, func(a, b TableFile) int { return int(a.Bytes - b.Bytes) })
	r, err := s.engine.openTable(s.engine.tableFilePath(f.Number))
	if err != nil {
		t.Fatal(err)
	}

	layout, err := r.Layout()
	if err := errors.Join(err, r.Close()); err != nil {
		t.Fatal(err)
	}
	return f, layout
}

// repairFrom repairs all known damage from an intact store, and checks that nothing is left or
// lost.
func repairFrom(t *testing.T, s, intact *Store) {
	t.Helper()
	source := func(ref object.Ref) RecoveredObject {
		return RecoveredObject{Object: mustGet(t, intact, ref), Confirmed: true}
	}

	names := func(p uint32) []object.Ref { return slices.Collect(maps.Keys(checkPartition(t, intact, p))) }
	waittest.Eventually(t, "the damage to be repaired", func() bool {
		for _, group := range s.repairer.Damaged() {
			if err := repair(t, s, group, source, names); err != nil {
				t.Log(err)
			}
		}
		return !s.losses.any.Load()
	})

	if n := scrubAll(t, s); n > 0 {
		t.Errorf("after the repair the scrub finds %d damaged files", n)
	}
	checkHealed(t, s)
}

// The scrub finds damage in every kind of block, although the engine has the block in its cache.
// After the repair it finds none, although the damaged block may still be in the file.
func TestScrubFindsDamageInEveryKindOfBlock(t *testing.T) {
	whole := healStore(t)
	intact := openFor(t, healOptions(copyFS(whole)))
	middle := func(l *sstable.Layout) uint64 { return l.Data[len(l.Data)/2].Offset }
	for name, offsets := range map[string]func(*sstable.Layout) []uint64{
		"first data":      func(l *sstable.Layout) []uint64 { return []uint64{0} },
		"middle data":     func(l *sstable.Layout) []uint64 { return []uint64{middle(l) + 9} },
		"checksum":        func(l *sstable.Layout) []uint64 { return []uint64{middle(l) - 1} },
		"last data":       func(l *sstable.Layout) []uint64 { return []uint64{l.Data[len(l.Data)-1].Offset} },
		"index":           func(l *sstable.Layout) []uint64 { return []uint64{l.Index[0].Offset} },
		"filter":          func(l *sstable.Layout) []uint64 { return []uint64{l.Filter[0].Offset} },
		"data and filter": func(l *sstable.Layout) []uint64 { return []uint64{middle(l), l.Filter[0].Offset} },
		"properties":      func(l *sstable.Layout) []uint64 { return []uint64{l.Properties.Offset} },
		"metaindex":       func(l *sstable.Layout) []uint64 { return []uint64{l.MetaIndex.Offset} },
		"footer":          func(l *sstable.Layout) []uint64 { return []uint64{l.Footer.Offset + 30} },
	} {
		t.Run(name, func(t *testing.T) {
			fs := copyFS(whole)
			s := openFor(t, healOptions(fs))
			f, layout := largestTable(t, s)
			touchAll(s)
			if n := scrubAll(t, s); n > 0 {
				t.Fatalf("an intact store has %d damaged files", n)
			}

			for _, at := range offsets(layout) {
				damage(t, fs, s.engine.tableFilePath(f.Number), int64(at))
			}

			if n := scrubAll(t, s); n != 1 || len(s.repairer.Damaged()) == 0 || s.Stats().Corruptions == 0 {
				t.Fatalf("the scrub finds %d damaged files, and the store lists %v", n, s.repairer.Damaged())
			}
			repairFrom(t, s, intact)
		})
	}
}

// On a real file system the scrub reads every byte once, in bounded reads, without using the block
// cache.
func TestScrubReadsEveryByte(t *testing.T) {
	s := openFor(t, Options{Dir: t.TempDir(), Durability: None, FreeFloorBytes: -1})
	// With two tables, the compaction drops the tombstones that Open wrote. A single table would
	// only be moved, and Pebble would rewrite it in the background during the test.
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	for i, bytes := range []int{10, 5000, 3 * disk.ScrubChunkBytes, 70_000} {
		mustPut(t, s, testRef(1, key(i)), nil, string(noise(uint64(i), bytes)))
	}

	f, layout := largestTable(t, s)
	var end int64
	for _, e := range disk.ExtentsOf(layout, nil) {
		if e.Start != end {
			t.Errorf("bytes %d to %d belong to no block", end, e.Start)
		}
		end = e.End
	}

	var read int64
	damaged, err := s.repairer.VerifyTable(f.Number, func(n int) error {
		read += int64(n)
		return nil
	})
	if damaged || err != nil || end != f.Bytes || read != f.Bytes {
		t.Errorf("damaged %v, %v; the file has %d bytes, its blocks %d, and %d were read",
			damaged, err, f.Bytes, end, read)
	}

	stop := errors.New("stop")
	_, err = s.repairer.VerifyTable(f.Number, func(int) error { return stop })
	wantError(t, err, stop)

	// Damage the block that takes several reads. After a checksum mismatch Pebble searches the
	// block for a flipped bit, and computes the whole checksum for each candidate. With any damage
	// other than one bit near the start, that search takes many seconds.
	long := slices.MaxFunc(disk.ExtentsOf(layout, nil), func(a, b disk.Extent) int {
		return int((a.End - a.Start) - (b.End - b.Start))
	})
	if long.End-long.Start < 3*disk.ScrubChunkBytes {
		t.Fatalf("the longest block has only %d bytes", long.End-long.Start)
	}

	flipBits(t, vfs.Default, s.engine.tableFilePath(f.Number), long.Start, 1)
	if n := scrubAll(t, s); n != 1 {
		t.Errorf("the scrub finds %d damaged files", n)
	}
}

func TestScrubSkipsOnlyFilesThatAreOutOfUse(t *testing.T) {
	fs := healStore(t)
	s := openFor(t, healOptions(fs))
	f, _ := largestTable(t, s)
	if damaged, err := s.repairer.VerifyTable(f.Number+1000, unthrottled); damaged || err != nil {
		t.Errorf("a file that is not in use: damaged %v, %v", damaged, err)
	}
	if err := fs.Remove(s.engine.tableFilePath(f.Number)); err != nil {
		t.Fatal(err)
	}
	if damaged, err := s.repairer.VerifyTable(f.Number, unthrottled); !damaged && err == nil {
		t.Error("a missing file counts as verified")
	}
}

// rottenFS is a file system in which one byte of one file can be bad.
type rottenFS struct {
	vfs.FS
	bad atomic.Pointer[rot]
}

// rot is a bad byte. If it is cached, only direct reads see it, as a flipped bit, and a write
// repairs it. Otherwise all reads of it fail.
type rot struct {
	path   string
	offset int64
	cached bool
}

type rottenFile struct {
	vfs.File
	fs     *rottenFS
	path   string
	direct bool
}

func (r *rottenFS) Open(path string, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := r.FS.Open(path)
	return rottenFile{f, r, path, false}, err
}

func (r *rottenFS) OpenReadWrite(path string, c vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := r.FS.OpenReadWrite(path, c)
	return rottenFile{f, r, path, false}, err
}

func (r *rottenFS) OpenDirect(path string, _ []byte) disk.DirectReader {
	f, err := r.FS.Open(path)
	if err != nil {
		return nil
	}
	return rottenFile{f, r, path, true}
}

func (r *rottenFS) Evict(string) {}

func (rottenFile) WithEvicted(cached io.ReaderAt) io.ReaderAt { return cached }

func (f rottenFile) rotIn(p []byte, offset int64) *rot {
	bad := f.fs.bad.Load()
	if bad != nil && bad.path == f.path && offset <= bad.offset && bad.offset < offset+int64(len(p)) {
		return bad
	}
	return nil
}

func (f rottenFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	switch bad := f.rotIn(p, offset); {
	case bad == nil:
	case !bad.cached:
		return 0, syscall.EIO
	case f.direct:
		p[bad.offset-offset] ^= 1
	}

	return n, err
}

func (f rottenFile) WriteAt(p []byte, offset int64) (int, error) {
	if f.rotIn(p, offset) != nil {
		f.fs.bad.Store(nil)
	}
	return f.File.WriteAt(p, offset)
}

func TestScrubRestoresBlocksFromThePageCache(t *testing.T) {
	fs := &rottenFS{FS: healStore(t)}
	s := openFor(t, healOptions(fs))
	f, layout := largestTable(t, s)
	for _, at := range []uint64{100, layout.Index[0].Offset, layout.Footer.Offset} {
		fs.bad.Store(&rot{s.engine.tableFilePath(f.Number), int64(at), true})
		if n := scrubAll(t, s); n != 1 || fs.bad.Load() != nil || len(s.repairer.Damaged()) > 0 {
			t.Errorf("offset %d: %d damaged files, %v is left on the disk, and %v need a repair",
				at, n, fs.bad.Load(), s.repairer.Damaged())
		}
	}
	repairFrom(t, s, s)
}

func TestScrubRepairsABadSector(t *testing.T) { synctest.Test(t, testScrubRepairsABadSector) }

func testScrubRepairsABadSector(t *testing.T) {
	whole := healStore(t)
	intact := openFor(t, healOptions(copyFS(whole)))
	fs := &rottenFS{FS: whole}
	s := openFor(t, healOptions(fs))
	f, _ := largestTable(t, s)
	fs.bad.Store(&rot{s.engine.tableFilePath(f.Number), f.Bytes / 2, false})
	if n := scrubAll(t, s); n != 1 {
		t.Fatalf("the scrub finds %d damaged files", n)
	}
	repairFrom(t, s, intact)
}
