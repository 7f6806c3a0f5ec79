package store

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

const testDir = "data"

// lockedReader is one random source for all stores of a test, so that no two
// draw the same actor.
type lockedReader struct {
	mu  sync.Mutex
	rng *rand.ChaCha8
}

func (r *lockedReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rng.Read(p)
}

func newRand(seed uint64) io.Reader {
	var b [32]byte
	b[0], b[1] = byte(seed), byte(seed>>8)
	return &lockedReader{rng: rand.NewChaCha8(b)}
}

// small returns options for a store on an in-memory file system. The store flushes only on request,
// so that tests know which tables and logs they corrupt. Memtables count against the cache, so a
// smaller cache would hold no blocks.
func small(fs vfs.FS) Options {
	return Options{Dir: testDir, FS: fs, MemtableBytes: DefaultMemtableBytes}
}

// withBlockSize sets the size of data blocks. Tests of corruption use small blocks, because Pebble
// tries flipping every bit of a damaged block. Index blocks shrink too, so that small tables have
// the two-level index of large ones.
func withBlockSize(bytes int) func(*pebble.Options) {
	return func(o *pebble.Options) {
		for i := range o.Levels {
			o.Levels[i].BlockSize = bytes
			o.Levels[i].IndexBlockSize = max(bytes/8, 256)
		}
	}
}

// disableCompactions is for tests that need a certain set of tables.
func disableCompactions(o *pebble.Options) { o.DisableAutomaticCompactions = true }

func mustOpen(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// openFor opens a store that is closed when the test ends.
func openFor(t testing.TB, o Options) *Store {
	t.Helper()
	s := mustOpen(t, o)
	t.Cleanup(func() { mustClose(t, s) })
	return s
}

func mustClose(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

func testRef(partition uint32, key string) object.Ref {
	return object.Ref{Partition: partition, Bucket: "b", Key: key}
}

func op(n int) object.OpID { return object.OpID{1, byte(n), byte(n >> 8), byte(n >> 16)} }

// mustPut puts a value durably.
func mustPut(t testing.TB, s *Store, ref object.Ref, c version.Vector, value string) object.WriteResult {
	t.Helper()
	w, err := s.Put(ref, c, object.Sibling{Value: []byte(value)})
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

func mustMerge(t testing.TB, s *Store, ref object.Ref, o object.Object) object.WriteResult {
	t.Helper()
	w, err := s.Merge(ref, o)
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

func mustGet(t testing.TB, s *Store, ref object.Ref) object.Object {
	t.Helper()
	o, err := s.Get(ref)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// values returns the sorted values of an object's siblings.
func values(o object.Object) []string {
	out := make([]string, 0, len(o.Siblings))
	for _, s := range o.Siblings {
		out = append(out, string(s.Value))
	}
	slices.Sort(out)
	return out
}

func wantValues(t testing.TB, o object.Object, want ...string) {
	t.Helper()
	if got := values(o); !slices.Equal(got, want) {
		t.Errorf("values %q, want %q", got, want)
	}
}

func wantError(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("error %v, want %v", err, want)
	}
}

// foreign returns an object with one sibling that another replica wrote.
func foreign(actor version.Actor, seq uint64, value string) object.Object {
	d := version.Dot{Actor: actor, Seq: seq}
	return object.Object{
		Vector:   version.Vector{d},
		Siblings: []object.Sibling{{Dot: d, Value: []byte(value)}},
	}
}

// checkPartition checks invariants 2, 11, 12 and 14: a partition's Merkle leaves, root, index rows,
// candidates and counts must all match its objects. It returns the objects.
func checkPartition(t testing.TB, s *Store, partition uint32) map[object.Ref]object.Object {
	t.Helper()
	objects := make(map[object.Ref]object.Object)
	want := make([]merkle.Node, merkle.Leaves)
	byLeaf := make(map[uint16][]object.Ref)
	for e, err := range s.Scan(partition, object.Ref{}) {
		if err != nil {
			t.Fatal(err)
		}

		objects[e.Ref] = e.Object
		if got := mustGet(t, s, e.Ref); !bytes.Equal(got.Append(nil), e.Object.Append(nil)) {
			t.Errorf("%v: Get returns %+v, but the row holds %+v", e.Ref, got, e.Object)
		}

		leaf := merkle.LeafOf(keys.NameHash(keys.AppendData(nil, e.Ref)))
		want[leaf] = want[leaf].Plus(merkle.Node{Sum: e.Object.Hash(e.Ref.Bucket, e.Ref.Key), Keys: 1})
		byLeaf[leaf] = append(byLeaf[leaf], e.Ref)
	}

	got, err := s.Leaves(partition)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(got, want) {
		t.Errorf("partition %d: the leaves are not the sums over the objects", partition)
	}

	var sum merkle.Node
	for _, l := range want {
		sum = sum.Plus(l)
	}

	if root, err := s.Root(partition); err != nil || root != sum {
		t.Errorf("partition %d: the root is %+v, %v, want %+v", partition, root, err, sum)
	}
	checkPurge(t, s, partition, objects)

	indexed := 0
	for leaf := range uint16(merkle.Leaves) {
		if want[leaf].Keys == 0 && got[leaf].Keys == 0 {
			continue
		}
		refs := leafKeys(t, s, partition, leaf)
		indexed += len(refs)
		if !slices.Equal(refs, byLeaf[leaf]) {
			t.Errorf("partition %d leaf %d: index has %v, want %v", partition, leaf, refs, byLeaf[leaf])
		}
	}

	if n := rowCount(t, s, keys.KindIndex, partition); n != indexed {
		t.Errorf("partition %d: %d index rows, want %d", partition, n, indexed)
	}
	return objects
}

func leafKeys(t testing.TB, s *Store, partition uint32, leaf uint16) []object.Ref {
	t.Helper()
	var refs []object.Ref
	for ref, err := range s.LeafKeys(partition, leaf) {
		if err != nil {
			t.Fatal(err)
		}
		refs = append(refs, ref)
	}

	return refs
}

func rowCount(t testing.TB, s *Store, kind byte, partition uint32) int {
	t.Helper()
	n := 0
	start, end := keys.PartitionRange(kind, partition)
	s.engine.scan(partition, start, end, func(_, _ []byte) error { n++; return nil }, func(err error) { t.Fatal(err) })
	return n
}

// copyFS returns a copy of the file system after a crash that loses no data.
func copyFS(fs *vfs.MemFS) *vfs.MemFS { return crash(fs, 100, 1) }

// crash returns a copy of the file system after a power loss that preserves some unsynced data.
// The seed does not determine which data, because Pebble visits the files in the order of a map.
func crash(fs *vfs.MemFS, keptPercent int, seed uint64) *vfs.MemFS {
	return fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keptPercent, RNG: rand.New(rand.NewPCG(seed, 7))})
}

// filesWith lists the files of the data directory with a suffix.
func filesWith(t testing.TB, fs vfs.FS, suffix string) []string {
	t.Helper()
	names, err := fs.List(testDir)
	if err != nil {
		t.Fatal(err)
	}

	var out []string
	for _, name := range names {
		if len(name) > len(suffix) && name[len(name)-len(suffix):] == suffix {
			out = append(out, fs.PathJoin(testDir, name))
		}
	}

	slices.Sort(out)
	return out
}

// newestTable returns the path of the newest table whose range includes the rows of a kind.
func newestTable(t testing.TB, s *Store, kind byte) string {
	t.Helper()
	levels, err := s.engine.db.SSTables()
	check(t, err)

	var names []string
	for _, table := range slices.Concat(levels...) {
		if table.Smallest.UserKey[0] <= kind && kind <= table.Largest.UserKey[0] {
			names = append(names, table.BackingSSTNum.String()+".sst")
		}
	}
	return s.engine.dir.Path(slices.Max(names))
}

// damage flips bits of one byte of a file.
func damage(t testing.TB, fs vfs.FS, name string, at int64) {
	t.Helper()
	flipBits(t, fs, name, at, 0x55)
}

// flipBits inverts the bits of mask in one byte of a file.
func flipBits(t testing.TB, fs vfs.FS, name string, at int64, mask byte) {
	t.Helper()
	f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}

	var b [1]byte
	if _, err := f.ReadAt(b[:], at); err != nil {
		t.Fatal(err)
	}

	b[0] ^= mask
	_, err = f.WriteAt(b[:], at)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

func size(t testing.TB, fs vfs.FS, name string) int64 {
	t.Helper()
	info, err := fs.Stat(name)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

func key(i int) string { return fmt.Sprintf("key-%04d", i) }

// LeafKeys iterates over the keys in one Merkle leaf of a partition, ordered by bucket and key. It
// uses a snapshot from the start of the iteration, and stops at the first error.
func (s *Store) LeafKeys(partition uint32, leaf uint16) iter.Seq2[object.Ref, error] {
	start, end := keys.LeafRange(partition, leaf, object.Ref{})
	return func(yield func(object.Ref, error) bool) {
		s.engine.scan(partition, start, end, func(key, _ []byte) error {
			ref, err := keys.ParseIndex(key)
			if err != nil {
				return err
			}
			if !yield(ref, nil) {
				return errStop
			}
			return nil
		}, func(err error) { yield(object.Ref{}, err) })
	}
}

// Checkpoint writes a snapshot of the store to dir, which must not exist and must be on the same
// file system. Files are hard-linked where possible. A store opened from the checkpoint has the
// same ID and appears to have shut down uncleanly, so it uses new actors. There must be no
// concurrent writes, or the copied log may have a hole.
func (s *Store) Checkpoint(dir string) error {
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	if err := s.engine.db.Checkpoint(dir, pebble.WithFlushedWAL()); err != nil {
		return base.Wrap("writing a checkpoint", err)
	}

	s.meta.mu.Lock()
	defer s.meta.mu.Unlock()

	// Create the store's own files as for a new database, and move them beside Pebble's.
	fs := s.opts.FS
	empty := disk.NewDir(disk.Options{FS: fs, Path: dir + "-empty", Logger: s.log})
	if err := empty.Lock(); err != nil {
		return err
	}

	_, err := empty.OpenDatabase(func() error { return nil }, nil)
	err = errors.Join(err, empty.OpenRecords(), empty.SaveRecords(s.meta.encodeRecords()), empty.Close())

	names, listErr := fs.List(empty.Path(""))
	for _, name := range names {
		err = errors.Join(err, fs.Rename(empty.Path(name), fs.PathJoin(dir, name)))
	}
	return errors.Join(err, listErr, disk.SyncDir(fs, dir))
}

// Put assigns a new dot to sib and stores it, superseding the siblings that the context c covers.
func (s *Store) Put(ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.Update(ref, sib.Op, constantUpdate(c, sib))
}

// flush flushes the memtables to sstables.
func (s *Store) flush() error { return s.engine.db.Flush() }
