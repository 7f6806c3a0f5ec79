package store

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/internal/skiptest"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A crashed store has flushedKeys keys in a table, and loggedKeys more only in its log.
const flushedKeys, loggedKeys = 10, 150

// crashedStore returns the files of a store that lost power, and the path of its live log.
func crashedStore(t *testing.T, value string) (fs *vfs.MemFS, log string, id Identity) {
	t.Helper()

	// Virtual time skips the wait for disk.PositionsSyncInterval.
	synctest.Test(t, func(t *testing.T) { fs, id = fillAndCrash(t, value) })
	return fs, slices.Max(filesWith(t, fs, ".log")), id
}

func fillAndCrash(t *testing.T, value string) (fs *vfs.MemFS, id Identity) {
	live := vfs.NewCrashableMem()
	mustClose(t, mustOpen(t, small(live))) // leaves the clean-shutdown marker in a table
	s := mustOpen(t, small(live))
	defer mustClose(t, s)

	for i := range flushedKeys + loggedKeys {
		if i == flushedKeys {
			if err := errors.Join(s.flush(), s.meta.Save("map", []byte("latest"))); err != nil {
				t.Fatal(err)
			}
		}
		mustPut(t, s, testRef(1, key(i)), nil, strings.Repeat(value, 1000))
	}

	if err := s.meta.Save("map", []byte("latest")); err != nil {
		t.Fatal(err)
	}

	return crashWithPositions(live), s.meta.Identity()
}

// crashWithPositions cuts the power once the positions of the logs are on disk. It must run in
// virtual time.
func crashWithPositions(fs *vfs.MemFS) *vfs.MemFS {
	time.Sleep(2 * disk.PositionsSyncInterval)
	synctest.Wait()
	return crash(fs, 0, 1)
}

func replaceFile(t *testing.T, fs vfs.FS, path string, b []byte) {
	t.Helper()
	if err := disk.WriteFile(fs, path, b); err != nil {
		t.Fatal(err)
	}
}

func removeFiles(t *testing.T, fs vfs.FS, part string) {
	t.Helper()
	for _, path := range filesWith(t, fs, "") {
		if strings.Contains(path, part) {
			if err := fs.Remove(path); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestLostLog(t *testing.T) {
	intact, log, id := crashedStore(t, "v")
	other, otherLog, _ := crashedStore(t, "w")
	whole := content(t, intact, log)
	const all = flushedKeys + loggedKeys

	for name, c := range map[string]struct {
		harm        func(fs vfs.FS)
		least, most int // bounds on the number of surviving keys
	}{
		"missing": {func(fs vfs.FS) { removeFiles(t, fs, ".log") }, flushedKeys, flushedKeys},
		"empty":   {func(fs vfs.FS) { replaceFile(t, fs, log, nil) }, flushedKeys, flushedKeys},
		"zeroed": {
			func(fs vfs.FS) { replaceFile(t, fs, log, make([]byte, len(whole))) }, flushedKeys, flushedKeys,
		},
		"shortened":         {func(fs vfs.FS) { replaceFile(t, fs, log, whole[:100_000]) }, 80, 110},
		"damaged at first":  {func(fs vfs.FS) { damage(t, fs, log, 1) }, all - 35, all - 1},
		"damaged in middle": {func(fs vfs.FS) { damage(t, fs, log, 70_000) }, all - 35, all - 1},
		"damaged at end": {
			func(fs vfs.FS) { damage(t, fs, log, int64(strings.LastIndex(string(whole), "vvvv"))) },
			all - 1,
			all - 1,
		},
		"replaced": {
			func(fs vfs.FS) { replaceFile(t, fs, log, content(t, other, otherLog)) }, flushedKeys, flushedKeys,
		},
		"no positions": {func(fs vfs.FS) { removeFiles(t, fs, disk.PositionsName) }, all, all},
	} {
		t.Run(name, func(t *testing.T) {
			fs := copyFS(intact)
			c.harm(fs)
			for boot := id.Boot + 1; boot <= id.Boot+3; boot++ {
				s := mustOpen(t, small(fs))
				if acknowledged := boot == id.Boot+3; (s.LogLoss() == "") != acknowledged {
					t.Errorf("boot %d reports the loss %q", boot, s.LogLoss())
				}
				if got := s.meta.Identity(); got.ID != id.ID || got.Boot != boot || got.Clean && s.LogLoss() != "" {
					t.Errorf("boot %d has the identity %+v", boot, got)
				}
				if b, _ := s.meta.Load("map"); string(b) != "latest" {
					t.Errorf("the record is %q", b)
				}
				if n := len(checkPartition(t, s, 1)); n < c.least || n > c.most {
					t.Errorf("%d keys are left, want %d to %d", n, c.least, c.most)
				}

				if boot == id.Boot+2 {
					if err := s.AcknowledgeLogLoss(); err != nil {
						t.Fatal(err)
					}
				}
				mustClose(t, s)
			}
		})
	}
}

// lockedReuseFS keeps ReuseForWrite from running during a crash clone. In Pebble 2.1.7 the two
// deadlock, because MemFS.ReuseForWrite takes the read side of the clone's lock twice.
type lockedReuseFS struct {
	vfs.FS
	mu *sync.Mutex
}

func (fs lockedReuseFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.FS.ReuseForWrite(old, name, c)
}

// atEveryWrite runs use, and returns what a power failure before each of its writes would leave.
func atEveryWrite(t *testing.T, mem *vfs.MemFS, use func(vfs.FS)) (moments []*vfs.MemFS) {
	var mu sync.Mutex
	use(errorfs.Wrap(lockedReuseFS{mem, &mu}, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose {
			mu.Lock()
			defer mu.Unlock()
			n := len(moments)
			moments = append(moments, crash(mem, [...]int{0, 50, 100}[n%3], uint64(n)))
		}
		return nil
	})))

	return distinctStates(t, moments)
}

// distinctStates removes each file system that has the same files as an earlier one. Many writes
// do not change what survives a power failure, and opening a store costs more than hashing it.
func distinctStates(t *testing.T, states []*vfs.MemFS) []*vfs.MemFS {
	var h maphash.Hash
	seen := make(map[uint64]bool)

	return slices.DeleteFunc(states, func(fs *vfs.MemFS) bool {
		h.Reset()
		writeTree(t, &h, fs, "/")

		isDuplicate := seen[h.Sum64()]
		seen[h.Sum64()] = true
		return isDuplicate
	})
}

// writeTree writes the names and contents of all files and directories under path to w.
func writeTree(t *testing.T, w io.Writer, fs vfs.FS, path string) {
	info, err := fs.Stat(path)
	mustSucceed(t, err)
	fmt.Fprintln(w, path, info.IsDir(), info.Size())

	if !info.IsDir() {
		_, err := w.Write(content(t, fs, path))
		mustSucceed(t, err)
		return
	}

	names, err := fs.List(path)
	mustSucceed(t, err)
	slices.Sort(names)
	for _, name := range names {
		writeTree(t, w, fs, fs.PathJoin(path, name))
	}
}

func TestPowerFailureDuringRecoveryKeepsTheLoss(t *testing.T) {
	fs, log, _ := crashedStore(t, "v")
	replaceFile(t, fs, log, content(t, fs, log)[:20_000])
	want := 0
	moments := atEveryWrite(t, fs, func(fs vfs.FS) {
		s := mustOpen(t, small(fs))
		want = len(checkPartition(t, s, 1))
		mustClose(t, s)
	})

	for i, after := range moments {
		s := mustOpen(t, small(after))
		if n := len(checkPartition(t, s, 1)); s.LogLoss() == "" || n != want {
			t.Errorf("moment %d: loss %q and %d keys, want a loss and %d keys", i, s.LogLoss(), n, want)
		}
		mustClose(t, s)
	}
}

func TestPowerFailureIsNotReportedAsLogLoss(t *testing.T) {
	skiptest.Slow(t)

	for durability := range None + 1 {
		moments := atEveryWrite(t, vfs.NewCrashableMem(), func(fs vfs.FS) {
			for range 2 {
				o := small(fs)
				o.Durability = durability
				o.MemtableBytes = MinMemtableBytes
				s := mustOpen(t, o)
				for i := range 12 { // enough to rotate and reuse logs
					mustPut(t, s, testRef(1, fmt.Sprint(s.meta.Identity().Boot, i)), nil, strings.Repeat("v", 20_000))
				}
				mustClose(t, s)
			}
		})

		for i, after := range moments {
			s := mustOpen(t, small(after))
			if s.LogLoss() != "" || s.Stats().Corruptions > 0 {
				t.Errorf("%v, moment %d: loss %q, %d corruptions", durability, i, s.LogLoss(), s.Stats().Corruptions)
			}
			mustClose(t, s)
		}
	}
}

func TestLostManifest(t *testing.T) {
	intact, _, _ := crashedStore(t, "v")
	other, _, _ := crashedStore(t, "wx")
	newest := func(fs vfs.FS) string {
		return slices.Max(slices.DeleteFunc(filesWith(t, fs, ""), func(p string) bool {
			return !strings.Contains(p, "/"+disk.ManifestPrefix)
		}))
	}

	manifest := newest(intact)
	whole := content(t, intact, manifest)
	harms := []func(fs vfs.FS){
		func(fs vfs.FS) { removeFiles(t, fs, "/"+disk.ManifestPrefix) },
		func(fs vfs.FS) { removeFiles(t, fs, disk.ManifestPrefix) }, // with the marker
		func(fs vfs.FS) { removeFiles(t, fs, disk.MirrorPrefix) },
		func(fs vfs.FS) { replaceFile(t, fs, manifest, content(t, other, newest(other))) },
	}

	for at := 0; at < len(whole); at += 17 {
		harms = append(harms,
			func(fs vfs.FS) { damage(t, fs, manifest, int64(at)) },
			func(fs vfs.FS) { replaceFile(t, fs, manifest, whole[:at]) })
	}

	for i, harm := range harms {
		fs := copyFS(intact)
		harm(fs)
		s := mustOpen(t, small(fs))
		if n := len(checkPartition(t, s, 1)); n != flushedKeys+loggedKeys || s.LogLoss() != "" {
			t.Errorf("case %d: %d keys, loss %q", i, n, s.LogLoss())
		}
		mustClose(t, s)
	}

	fs := copyFS(intact)
	damage(t, fs, manifest, int64(len(whole)-1))
	removeFiles(t, fs, disk.MirrorPrefix)
	before := filesWith(t, fs, "")

	_, err := Open(small(fs))
	wantError(t, err, ErrCorrupt)
	if after := filesWith(t, fs, ""); !slices.Equal(before, after) {
		t.Errorf("a refused start changed the files %v to %v", before, after)
	}
}

// A store with replicas that loses both manifests starts empty with its identity and records, and
// deletes no table, even if the power fails at any point of that start.
func TestLostManifestWithReplicas(t *testing.T) {
	broken := vfs.NewCrashableMem()
	s := mustOpen(t, small(broken))
	mustPut(t, s, testRef(1, "k"), nil, "v")
	if err := s.meta.Save("map", []byte("peers")); err != nil {
		t.Fatal(err)
	}

	before := s.meta.Identity()
	mustClose(t, s)
	removeFiles(t, broken, disk.MirrorPrefix)

	for _, name := range filesWith(t, broken, "") {
		if strings.HasPrefix(broken.PathBase(name), disk.ManifestPrefix) {
			damage(t, broken, name, 10)
		}
	}

	if err := disk.SyncDir(broken, testDir); err != nil { // or a power failure would bring the mirror back
		t.Fatal(err)
	}

	tables := filesWith(t, broken, ".sst")
	options := func(fs vfs.FS) Options {
		o := small(fs)
		o.HasReplicas = func(record func(string) []byte) bool {
			return string(record("map")) == "peers" && record("other") == nil
		}
		return o
	}

	fs := copyFS(broken)
	var mu sync.Mutex
	var crashes []*vfs.MemFS
	s = mustOpen(t, options(errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			mu.Lock()
			defer mu.Unlock()
			crashes = append(crashes, crash(fs, 0, 1), copyFS(fs))
		}
		return nil
	}))))

	mustClose(t, s)
	for i, fs := range distinctStates(t, crashes) {
		s := mustOpen(t, options(fs))
		record, _ := s.meta.Load("map")
		id := s.meta.Identity()
		if id.ID != before.ID || id.Boot <= before.Boot || string(record) != "peers" ||
			!strings.Contains(s.LogLoss(), disk.SetAsidePrefix) {
			t.Fatalf("crash %d: identity %+v, record %q, loss %q", i, id, record, s.LogLoss())
		}
		wantValues(t, mustGet(t, s, testRef(1, "k")))

		names, _ := fs.List(s.opts.Dir)
		aside := names[slices.IndexFunc(names, func(name string) bool {
			return strings.HasPrefix(name, disk.SetAsidePrefix)
		})]

		for _, table := range tables {
			if _, err := fs.Stat(fs.PathJoin(s.dir.Path(aside), fs.PathBase(table))); err != nil {
				t.Fatalf("crash %d: %v", i, err)
			}
		}
		mustClose(t, s)
	}
}

// Writes covered by Persist must survive the loss of the log, or deleted values would return.
func TestPersist(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, hinting(fs))
	ref := testRef(1, "k")
	hint := hintName{testTarget(1), testRef(2, "k")}
	hinted := foreign(9, 1, "v")
	mustPut(t, s, ref, nil, "v")
	mustMergeHint(t, s, hint, hinted)

	persist := func(refs ...object.Ref) *Store {
		var keys []PersistKey
		for _, ref := range refs {
			keys = append(keys, PersistKey{Ref: ref})
		}
		if err := s.Persist(t.Context(), keys); err != nil {
			t.Fatal(err)
		}
		after := copyFS(fs)
		removeFiles(t, after, ".log")
		return openFor(t, hinting(after))
	}

	purge := func(ref object.Ref) {
		if purged, _, err := s.Purge(ref, mustGet(t, s, ref).Hash(ref.Bucket, ref.Key)); !purged || err != nil {
			t.Fatalf("Purge returned %v and %v", purged, err)
		}
	}

	persist(ref)
	mustDelete(t, s, ref, 1)
	if o := mustGet(t, persist(ref), ref); !onlyTombstones(o) {
		t.Errorf("the deleted value is back: %v", o)
	}
	if _, err := s.hints.Drop(hint.target, hint.ref, hinted.Hash(hint.ref.Bucket, hint.ref.Key)); err != nil {
		t.Fatal(err)
	}
	if hints := checkHints(t, persist()); len(hints) > 0 {
		t.Errorf("the deleted hint is back: %v", hints)
	}

	// A node that no longer owns a key purges its value. If that request fails before its flush,
	// the next round finds no key here that it could name.
	stale := testRef(3, "k")
	mustPut(t, s, stale, nil, "v")
	persist(stale)
	purge(stale)
	if o := mustGet(t, persist(), stale); !o.Absent() {
		t.Errorf("the purged value is back: %v", o)
	}

	// A tombstone may safely return after it was purged.
	flushes := s.engine.db.Metrics().Flush.Count
	purge(ref)
	if persist(); s.engine.db.Metrics().Flush.Count != flushes {
		t.Error("Persist flushed for a purged tombstone")
	}

	mustPut(t, s, testRef(1, "other"), nil, "v")
	persist(stale)
	if s.engine.db.Metrics().Flush.Count != flushes {
		t.Error("Persist flushed although the key was in a table already")
	}
}

// Purge rounds keep arriving while the hints for a node that has returned are deleted.
func TestCallsOfPersistShareFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, hinting(vfs.NewMem()))
		hint, hinted := hintName{testTarget(1), testRef(2, "k")}, foreign(9, 1, "v")
		before := s.engine.db.Metrics().Flush.Count

		var calls sync.WaitGroup
		for range 20 {
			mustMergeHint(t, s, hint, hinted)
			if _, err := s.hints.Drop(hint.target, hint.ref, hinted.Hash(hint.ref.Bucket, hint.ref.Key)); err != nil {
				t.Fatal(err)
			}

			calls.Go(func() {
				if err := s.Persist(t.Context(), nil); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(removalFlushInterval / 40)
		}
		calls.Wait()

		if flushes := s.engine.db.Metrics().Flush.Count - before; flushes != 2 {
			t.Errorf("the calls caused %d flushes, want one for the first call and one for the others", flushes)
		}
	})
}

// The keys of busy counters are never all in sstables. A round for them must neither wait for a
// timer nor flush for each of its calls.
func TestPersistOfABusyKeyDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ref := openFor(t, small(vfs.NewMem())), testRef(1, "k")
		before, began := s.engine.db.Metrics().Flush.Count, time.Now()

		var calls sync.WaitGroup
		for range 2 {
			s.engine.persistFlushes.lock <- struct{}{}
			for range 5 {
				mustPut(t, s, ref, mustGet(t, s, ref).Vector, "v")
				calls.Go(func() {
					if err := s.Persist(t.Context(), []PersistKey{{Ref: ref}}); err != nil {
						t.Error(err)
					}
				})
				synctest.Wait()
			}

			<-s.engine.persistFlushes.lock
			calls.Wait()
		}

		flushes, took := s.engine.db.Metrics().Flush.Count-before, time.Since(began)
		if flushes != 2 || took >= removalFlushInterval {
			t.Errorf("two waves of calls caused %d flushes and took %v", flushes, took)
		}
	})
}

// The engine deletes every table that its manifest does not list, so it must not be opened without
// a manifest, or with the manifest of another store.
func TestTablesOutliveAnUnknownManifest(t *testing.T) {
	intact, _, _ := crashedStore(t, "v")
	other := vfs.NewMem()
	for range 12 { // every start begins a manifest with a higher number
		mustClose(t, mustOpen(t, small(other)))
	}

	for name, harm := range map[string]func(fs vfs.FS){
		"no marker and no positions": func(fs vfs.FS) {
			removeFiles(t, fs, "marker.manifest")
			removeFiles(t, fs, disk.PositionsName)
		},
		"only tables": func(fs vfs.FS) {
			for _, part := range []string{
				"marker.", disk.ManifestPrefix, disk.MirrorPrefix, disk.PositionsName, disk.RecordsName,
				".log", "OPTIONS",
			} {
				removeFiles(t, fs, part)
			}
		},
		"another manifest with its marker": func(fs vfs.FS) {
			removeFiles(t, fs, disk.ManifestPrefix)
			for _, path := range filesWith(t, other, "") {
				if strings.Contains(path, disk.ManifestPrefix) {
					replaceFile(t, fs, path, content(t, other, path))
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			fs := copyFS(intact)
			harm(fs)
			before := filesWith(t, fs, "")
			s, err := Open(small(fs))
			if err == nil {
				mustClose(t, s)
			}

			if after := filesWith(t, fs, ""); !slices.Equal(before, after) {
				t.Errorf("the start changed the files %v to %v", before, after)
			}
			wantError(t, err, ErrCorrupt)
		})
	}
}

// In a small store, the store's own records share a block with everything else.
func TestDamagedRecordsAreRestoredFromTheirCopy(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	mustPut(t, s, testRef(1, "k"), nil, "v")
	if err := errors.Join(s.meta.Save("map", []byte("peers")), s.flush()); err != nil {
		t.Fatal(err)
	}

	before := s.meta.Identity()
	mustClose(t, s)
	for _, table := range filesWith(t, fs, ".sst") {
		damage(t, fs, table, 20)
	}

	for range 2 {
		s = mustOpen(t, small(fs))
		record, _ := s.meta.Load("map")
		if id := s.meta.Identity(); id.ID != before.ID || id.Boot <= before.Boot || string(record) != "peers" {
			t.Fatalf("the identity is %+v, and the record %q", id, record)
		}
		_, err := s.Get(testRef(1, "k"))
		wantError(t, err, ErrCorrupt)
		before = s.meta.Identity()
		mustClose(t, s)
	}
}

// rowPerBlock returns options for a store that writes each row to a block of its own. Compactions
// are disabled, because they could leave a second copy of a row in an obsolete table.
func rowPerBlock(fs vfs.FS) Options {
	o := hinting(fs)
	o.tuneEngine = func(o *pebble.Options) {
		withBlockSize(1)(o)
		disableCompactions(o)
	}
	return o
}

// damageRows damages the rows with the given keys in a closed store that uses rowPerBlock.
func damageRows(t *testing.T, s *Store, keys ...[]byte) {
	t.Helper()

	// All rows are located first, because a damaged table cannot be read to its end.
	tables, offsets := make([]string, len(keys)), make([]int64, len(keys))
	for i, key := range keys {
		tables[i], offsets[i] = blockOf(t, s, key)
	}

	for i, table := range tables {
		damage(t, s.opts.FS, table, offsets[i])
	}
}

// blockOf locates a row for damageRows. Searching the files for the key would be unreliable: keys
// are compressed, and a short prefix may also occur in a random actor ID or in a checksum.
func blockOf(t *testing.T, s *Store, key []byte) (table string, offset int64) {
	t.Helper()
	for _, path := range filesWith(t, s.opts.FS, ".sst") {
		r, err := s.engine.openTable(path)
		mustSucceed(t, err)
		layout, err := r.Layout()
		mustSucceed(t, err)
		it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
		mustSucceed(t, err)

		for i, kv := 0, it.First(); kv != nil; i, kv = i+1, it.Next() {
			if block := layout.Data[i]; bytes.Equal(kv.K.UserKey, key) {
				table, offset = path, int64(block.Offset)
			}
		}
		mustSucceed(t, errors.Join(it.Close(), r.Close()))
	}

	if table == "" {
		t.Fatalf("no table has the key %q", key)
	}
	return table, offset
}

func TestDamagedHintTotalsAreRecounted(t *testing.T) {
	t.Parallel()
	o := rowPerBlock(vfs.NewMem())

	s := mustOpen(t, o)
	target := [16]byte{7}
	for i := range 3 {
		if _, err := s.hints.Put(target, testRef(1, key(i)), nil, object.Sibling{Value: []byte("v")}); err != nil {
			t.Fatal(err)
		}
	}

	want := s.hints.Totals()
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	mustClose(t, s)
	damageRows(t, s, keys.Totals(target))

	var log strings.Builder
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s = mustOpen(t, o)
	got := s.hints.Totals()
	mustClose(t, s)
	if !slices.Equal(got, want) || !strings.Contains(log.String(), "have been recomputed") {
		t.Errorf("the totals are %v, want %v; the log has:\n%s", got, want, &log)
	}
}

func TestReadableHintsSurviveDamageToOtherHintsAndTheirTotals(t *testing.T) {
	t.Parallel()
	o := rowPerBlock(vfs.NewMem())
	s := mustOpen(t, o)
	target := [16]byte{7}

	// An iterator that moves backwards reads one row ahead, so it misses the row next to the
	// damage.
	for i, value := range []string{"before", "in a damaged block", "next to it", "after"} {
		if _, err := s.hints.Put(target, testRef(1, key(i)), nil, object.Sibling{Value: []byte(value)}); err != nil {
			t.Fatal(err)
		}
	}

	mustClose(t, s)
	damageRows(t, s, keys.Totals(target), keys.AppendHint(nil, target, testRef(1, key(1))))

	s = mustOpen(t, o)
	defer mustClose(t, s)

	if got := s.hints.forTarget(target).hints; got != 3 {
		t.Errorf("%d hints are counted, want 3", got)
	}
}
