package store

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/document"
	"starling/store/index"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

var byTag = index.Config{Bucket: "b", Fields: `["/tags"]`}

// indexedPartitions is the number of partitions that the tests of indexes use.
const indexedPartitions = 4

func tagged(tags ...any) string {
	return strings.ReplaceAll(fmt.Sprintf(`{"tags":%v}`, tags), " ", ",")
}

func docRef(i int) object.Ref { return testRef(uint32(i%indexedPartitions), key(i)) }

// replaceValues replaces all values of a key, without waiting for a sync.
func replaceValues(t testing.TB, s *Store, ref object.Ref, sib object.Sibling) {
	t.Helper()
	if _, err := s.Put(ref, mustGet(t, s, ref).Vector, sib); err != nil {
		t.Fatal(err)
	}
}

func putDoc(t testing.TB, s *Store, i int, value string) {
	t.Helper()
	replaceValues(t, s, docRef(i), object.Sibling{Value: []byte(value)})
}

// withIndexes returns a registry that declares the given indexes.
func withIndexes(configs ...index.Config) (g bucket.Registry) {
	byBucket := map[string]map[string]index.Fields{}
	for i, c := range configs {
		if byBucket[c.Bucket] == nil {
			byBucket[c.Bucket] = map[string]index.Fields{}
		}
		l, _ := c.Layout()
		byBucket[c.Bucket][fmt.Sprint(i)] = l.Fields
	}

	for _, name := range slices.Sorted(maps.Keys(byBucket)) {
		set, _ := index.NewSet(byBucket[name])
		g = append(g, bucket.Record{Name: name, Declared: true, Properties: bucket.Properties{Indexes: set}})
	}
	return g
}

func mustBuild(t testing.TB, s *Store, configs ...index.Config) {
	t.Helper()
	s.indexes.Configure(withIndexes(configs...))
	if err := s.indexes.Build(func() error { return nil }); err != nil {
		t.Fatal(err)
	}
}

func wholeIndex() EntryScan {
	return EntryScan{Index: byTag, Prefixes: []string{""}, Partitions: []uint32{0, 1, 2, 3}}
}

// checkEntries checks that the store has exactly the entries of byTag that its rows yield, and
// returns their number.
func checkEntries(t testing.TB, s *Store) int {
	t.Helper()
	layout, _ := byTag.Layout()

	var want []string
	for p := range uint32(indexedPartitions) {
		for e, err := range s.Scan(p, object.Ref{}) {
			if err != nil {
				t.Fatal(err)
			}
			for _, entry := range layout.Entries(e.Ref.Key, index.ValuesOf(byTag.Mode, e.Object)) {
				want = append(want, entry.Terms+e.Ref.Key)
			}
		}
	}
	slices.Sort(want)

	got, err := s.indexes.Scan(t.Context(), wholeIndex(), math.MaxInt, math.MaxInt)
	if err != nil || !slices.Equal(got.Positions, want) {
		t.Fatalf("the index has %d entries and the error %v, but the rows yield %d", len(got.Positions), err, len(want))
	}
	if n := entryRows(t, s); n != len(want)+1 {
		t.Fatalf("the store has %d rows for a header and %d entries", n, len(want))
	}
	return len(want)
}

func entryRows(t testing.TB, s *Store) (n int) {
	t.Helper()
	if err := s.engine.visitKind(keys.KindEntry, func(_, _ []byte) error { n++; return nil }); err != nil {
		t.Fatal(err)
	}
	return n
}

// changeRandomly changes one of the first n keys in one of the ways in which a row can change.
func changeRandomly(t *testing.T, s *Store, rng *rand.Rand, n int) {
	t.Helper()
	ref, value := docRef(rng.IntN(n)), tagged(rng.IntN(5), rng.IntN(5))
	old := mustGet(t, s, ref)

	var err error
	switch rng.IntN(7) {
	case 0:
		replaceValues(t, s, ref, object.Sibling{Tombstone: true})
	case 1: // a concurrent value
		_, err = s.Merge(ref, foreign(version.Actor(1+rng.Uint32()), 1, value))
	case 2: // a replica's write, which could skip reading the row
		next := foreign(version.Actor(1+rng.Uint32()), 1, value)
		next.Vector = version.Merge(next.Vector, old.Vector)
		w := Write{Ref: ref, Object: next, Base: old.WithoutValues()}
		s.Apply([]*Write{&w})
		err = w.Err
	case 3:
		_, _, err = s.Purge(ref, old.Hash(ref.Bucket, ref.Key))
	case 4:
		replaceValues(t, s, ref, object.Sibling{Value: []byte(value + strings.Repeat(" ", 200)), ExpiresMS: 1000})
		err = s.DropExpired(2000, func(int, []object.Ref) error { return nil })
	default:
		replaceValues(t, s, ref, object.Sibling{Value: []byte(value)})
	}

	if err != nil {
		t.Fatal(err)
	}
}

func TestEntriesFollowEveryChangeOfARow(t *testing.T) {
	s, rng := openFor(t, small(vfs.NewMem())), rand.New(rand.NewPCG(1, 1))
	mustBuild(t, s, byTag)

	for range 400 {
		changeRandomly(t, s, rng, 12)
		checkEntries(t, s)
	}

	for p := range uint32(indexedPartitions) {
		if err := s.DropBucket(p, "b", func(int) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if n := checkEntries(t, s); n != 0 {
		t.Errorf("the dropped bucket has %d entries", n)
	}
}

func TestBuildSurvivesWritesAndCrashes(t *testing.T) {
	const n = 6 * buildRows
	fs, rng := vfs.NewCrashableMem(), rand.New(rand.NewPCG(2, 2))
	s := mustOpen(t, small(fs))
	defer func() { mustClose(t, s) }()

	for i := range n {
		putDoc(t, s, i, tagged(i%5))
		mustMerge(t, s, object.Ref{Partition: 5 + uint32(i%3), Bucket: "other", Key: key(i)}, foreign(1, 1, tagged(1)))
	}

	errInterrupted := errors.New("interrupted")
	for steps := 0; ; steps++ {
		s.indexes.Configure(withIndexes(byTag))
		if s.indexes.Build(func() error { return errInterrupted }) == nil {
			break
		}
		if steps > 2*n/buildRows {
			t.Fatal("the build starts over after each crash")
		}

		// The crash loses some of the writes that follow the sync.
		for i := range 40 {
			if changeRandomly(t, s, rng, n); i == 20 {
				s.engine.syncLog()
			}
		}

		fs = crash(fs, rng.IntN(100), rng.Uint64())
		mustClose(t, s)
		s = mustOpen(t, small(fs))
	}

	checkEntries(t, s)
}

func TestBuildPausesBeforeWritesFailAndResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floor = 1 << 30
		fs := vfs.NewMem()
		setFree := func(bytes uint64) {
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: bytes, TotalBytes: 10 * floor})
			time.Sleep(disk.SpaceCheckInterval)
			synctest.Wait()
		}

		setFree(floor * 5 / 4)
		o := small(fs)
		o.FreeFloorBytes = floor
		s := openFor(t, o)
		for i := range 400 {
			putDoc(t, s, i, fmt.Sprintf(`{"tags":"%2000d"}`, i))
		}

		s.indexes.Configure(withIndexes(byTag))
		wantError(t, s.indexes.Build(func() error { return nil }), ErrDiskFull)
		if paused := s.indexes.Paused(); !slices.Equal(paused, []PausedIndex{{byTag, PausedByDisk}}) {
			t.Errorf("the paused indexes are %v", paused)
		}
		putDoc(t, s, 400, tagged(1))

		setFree(2 * floor)
		mustBuild(t, s, byTag)
		if n, paused := checkEntries(t, s), s.indexes.Paused(); n != 401 || paused != nil {
			t.Errorf("the index has %d entries, and the paused indexes are %v", n, paused)
		}
	})
}

func TestIndexIsNotServedUntilItIsBuilt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, small(vfs.NewMem()))
		putDoc(t, s, 1, tagged(1))

		_, err := s.indexes.Scan(t.Context(), wholeIndex(), 1, 1)
		wantError(t, err, ErrIndexNotReady)

		s.indexes.Configure(withIndexes(byTag))
		_, err = s.indexes.Count(t.Context(), wholeIndex(), nil, byTag.Mode)
		wantError(t, err, ErrIndexNotReady)

		// An index that is dropped and declared again is built again, and a scan waits briefly.
		mustBuild(t, s)
		putDoc(t, s, 1, tagged(2))
		s.indexes.Configure(withIndexes(byTag))
		time.AfterFunc(shortBuild/2, func() { mustBuild(t, s, byTag) })
		checkEntries(t, s)
	})
}

func TestDropOfAPartitionRemovesItsEntries(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)
	for i := range indexedPartitions * 200 {
		putDoc(t, s, i, tagged(i))
	}

	for after, isFirst := (object.Ref{}), true; isFirst || after != (object.Ref{}); isFirst = false {
		var err error
		if after, err = s.DropIndexedRows(0, after); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.DropPartition(0); err != nil || checkEntries(t, s) != 600 {
		t.Fatalf("the drop returned %v, or has left entries", err)
	}

	// Without DropIndexedRows, the index must be built again.
	if err := s.DropPartition(1); err != nil || len(s.indexes.unready()) != 1 {
		t.Fatalf("the drop returned %v, or has kept the index", err)
	}
	if mustBuild(t, s, byTag); checkEntries(t, s) != 400 {
		t.Error("the dropped partition has entries")
	}
}

// Whichever block is damaged, the entries match the rows after the repair, even if the other
// replicas have another value for a key.
func TestRepairRebuildsIndexes(t *testing.T) {
	whole := vfs.NewCrashableMem()
	s := mustOpen(t, healOptions(whole))
	mustBuild(t, s, byTag)
	for i := range 60 {
		putDoc(t, s, i, fmt.Sprintf(`{"tags":"%x"}`, noise(uint64(i), 100)))
	}
	mustSucceed(t, s.flush())
	tables := map[string]string{"rows": newestTable(t, s, keys.KindData), "entries": newestTable(t, s, keys.KindEntry)}
	mustClose(t, s)

	for name, table := range tables {
		t.Run(name, func(t *testing.T) {
			fs := copyFS(whole)
			damage(t, fs, table, size(t, fs, table)/2)
			s := openFor(t, healOptions(fs))

			_, scanErr := s.indexes.Scan(t.Context(), wholeIndex(), 100, 100)
			isDamaged := s.engine.isDamaged(keys.KindData)
			if isDamaged != (name == "rows") || isDamaged == (scanErr != nil) {
				t.Fatalf("the damage is elsewhere: the scan of the index returned %v", scanErr)
			}

			waittest.Eventually(t, "the damage is examined", func() bool { return len(s.repairer.Damaged()) > 0 })
			newer := func(object.Ref) RecoveredObject {
				return RecoveredObject{Object: foreign(9, 1, tagged(9)), Confirmed: true}
			}
			if err := repair(t, s, s.repairer.Damaged()[0], newer, nil); err != nil {
				t.Fatal(err)
			}

			if err := s.indexes.Build(func() error { return nil }); err != nil || checkEntries(t, s) != 60 {
				t.Errorf("the build returned %v, or keys are missing", err)
			}
		})
	}
}

func TestDroppedIndexGivesItsSpaceBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		s := openFor(t, small(fs))

		// The index that stays is ten times as large as the one that is dropped.
		byFirstTags := byTag
		byFirstTags.Fields = `["/first"]`
		mustBuild(t, s, byTag, byFirstTags)

		// Each entry repeats a long key.
		for i := range 50 {
			tags := make([]any, 500)
			for j := range tags {
				tags[j] = 50*j + i
			}

			value, _ := json.Marshal(map[string]any{"tags": tags, "first": tags[:50]})
			mustPut(t, s, testRef(0, string(noise(uint64(i), 1000))), nil, string(value))
		}
		if err := s.flush(); err != nil {
			t.Fatal(err)
		}

		before := filesBytes(t, fs, ".sst")
		mustBuild(t, s, byTag)
		time.Sleep(time.Minute)
		if after := filesBytes(t, fs, ".sst"); before-after < 2<<20 || entryRows(t, s) != 1+50*500 {
			t.Errorf("a minute after the drop, the tables have gone from %d to %d bytes", before, after)
		}
	})
}

// Pebble 2.1.7 steps over every deleted row before the first live one. Scans that keep doing so,
// as in front of a queue, make the store compact the entries.
func TestScansCompactRemovedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const closed = 5000
		s := openFor(t, small(vfs.NewMem()))
		mustBuild(t, s, byTag)

		for i := range closed + 1 {
			if putDoc(t, s, i, tagged(`"open"`)); i < closed {
				putDoc(t, s, i, tagged(`"shut"`))
			}
		}

		skipped := func() int {
			res, err := s.indexes.Scan(t.Context(), wholeIndex(), 1, 100)
			if err != nil || len(res.Positions) != 1 {
				t.Fatalf("the scan returned %+v and %v", res, err)
			}
			return res.Skipped
		}

		if n := skipped(); n < closed {
			t.Errorf("the scan reports %d skipped entries, want at least %d", n, closed)
		}
		waittest.Eventually(t, "the scans skip few entries", func() bool { return skipped() < 10 },
			waittest.Within(time.Minute), waittest.Every(100*time.Millisecond))
	})
}

// pouchdb-find 9.0.0 looks up every value that a field has ever had, in each update.
func TestWriteChangesOnlyTheEntriesThatDiffer(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)
	for i := range 100 {
		putDoc(t, s, 0, tagged(-1, i))
	}

	// A new member also changes the links of its neighbor.
	old := mustGet(t, s, docRef(0))
	for value, want := range map[string]uint32{tagged(99, -1): 0, tagged(-1, 100): 3, tagged(): 2} {
		b := s.engine.db.NewBatch()
		s.indexes.rowChanged(b, &row{ref: docRef(0), old: loadedObject{Object: old}}, foreign(9, 1, value))
		if b.Count() != want {
			t.Errorf("a write of %s changes %d entries, want %d", value, b.Count(), want)
		}
	}
}

// cr-sqlite 0.16.0 drops a value during a merge, because of an index. Here, the limit on entries
// applies only to a client's write.
func TestLimitOnEntriesSparesMergesAndBuilds(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	withTags := func(n int) object.Object {
		tags := make([]any, n)
		for i := range tags {
			tags[i] = i
		}
		return foreign(1, 1, tagged(tags...))
	}

	large, suffix := withTags(11_000), strings.Repeat("k", 1000)
	mustMerge(t, s, testRef(0, "before"+suffix), large)
	mustBuild(t, s, byTag)

	var writes []*Write
	for i := range 3 {
		writes = append(writes, &Write{Ref: testRef(0, key(i)+suffix), Object: large})
	}
	s.Apply(writes)

	// Each of these keys has a single entry, however many members its array has.
	res, err := s.indexes.Scan(t.Context(), wholeIndex(), 10, 10)
	if err != nil || len(res.Oversized) != 4 || len(res.Positions) != 0 || entryRows(t, s) != 1+4 {
		t.Errorf("the scan returned %d oversized keys, %d positions and %v",
			len(res.Oversized), len(res.Positions), err)
	}

	ref := writes[0].Ref
	wantError(t, s.indexes.CheckWrite(ref, object.Object{}, large.Siblings[0]), index.ErrTooManyEntries)
	if err := s.indexes.CheckWrite(ref, large, withTags(10_999).Siblings[0]); err != nil {
		t.Errorf("a write that removes entries is refused: %v", err)
	}

	for i := range (index.Layout{}).MaxOversized() {
		mustMerge(t, s, testRef(0, "more"+key(i)+suffix), large)
	}
	_, err = s.indexes.Scan(t.Context(), wholeIndex(), 10, 10)
	wantError(t, err, index.ErrTooManyEntries)
	if status, _ := s.indexes.Status("b"); status[0].IsReady || status[0].Pause != PausedByOversized {
		t.Errorf("the index that refuses queries has the status %+v", status[0])
	}
}

func TestListOfObjectsThatTheLegacyLayoutAcceptsStaysWritable(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, index.Config{Bucket: "b", Fields: `["/items/sku"]`})

	value := []byte(`{"items":[{}`)
	for i := range 11_000 {
		value = fmt.Appendf(value, `,{"sku":%d}`, i)
	}

	ref, next := testRef(0, strings.Repeat("k", 1000)), object.Sibling{Value: append(value, "]}"...)}
	if err := s.indexes.CheckWrite(ref, object.Object{}, next); err != nil {
		t.Error(err)
	}
}

func TestLargeCountIsExtrapolated(t *testing.T) {
	const docs, tagsPerDoc = 300, 1000
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)

	rng := rand.New(rand.NewPCG(3, 3))
	for i := range docs {
		tags := make([]any, tagsPerDoc)
		for j := range tags {
			tags[j] = rng.Int64()
		}
		putDoc(t, s, i, tagged(tags...))
	}
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	res, err := s.indexes.Count(t.Context(), wholeIndex(), nil, byTag.Mode)
	share := float64(res.Counts[0]) / (docs * tagsPerDoc / indexedPartitions)
	if err != nil || !res.IsEstimated || res.Read > 2*countSampleRows || share < 0.9 || share > 1.1 {
		t.Errorf("the count returned %+v and %v", res, err)
	}
}

func countKeys(t *testing.T, s *Store, q index.Query, mode datatype.Mode, nowMS int64) (n uint64) {
	t.Helper()
	scan := wholeIndex()
	q.Layout, _ = byTag.Layout()
	scan.Prefixes, scan.NowMS = q.Prefixes(), nowMS

	res, err := s.indexes.Count(t.Context(), scan, &q, mode)
	if err != nil || res.IsEstimated {
		t.Fatalf("the count returned %+v and %v", res, err)
	}
	for _, keys := range res.Counts {
		n += keys
	}
	return n
}

func TestCountOmitsAValueThatHasLost(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)
	mustMerge(t, s, docRef(0), foreign(1, 1, tagged(1)))
	mustMerge(t, s, docRef(0), foreign(2, 1, tagged(2)))

	one, _ := document.ParseTerm([]byte("1"))
	for mode, want := range map[datatype.Mode]uint64{datatype.Siblings: 1, datatype.LWW: 0} {
		if n := countKeys(t, s, index.Query{Equal: [][]document.Term{{one}}}, mode, 0); n != want {
			t.Errorf("in mode %v, the count is %d, want %d", mode, n, want)
		}
	}
}

func TestRenewalWritesNoEntry(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)
	expiring := func(atMS int64) object.Sibling { return object.Sibling{Value: []byte(tagged(1, 2)), ExpiresMS: atMS} }
	replaceValues(t, s, docRef(0), expiring(1000))

	b, old := s.engine.db.NewBatch(), loadedObject{Object: mustGet(t, s, docRef(0))}
	s.indexes.rowChanged(b, &row{ref: docRef(0), old: old}, object.Object{Siblings: []object.Sibling{expiring(3000)}})
	if b.Count() != 0 {
		t.Errorf("a renewal changes %d entries", b.Count())
	}

	for _, expiresMS := range []int64{3000, 500} {
		replaceValues(t, s, docRef(0), expiring(expiresMS))
		before := countKeys(t, s, index.Query{}, byTag.Mode, expiresMS-1)
		if after := countKeys(t, s, index.Query{}, byTag.Mode, expiresMS); before != 1 || after != 0 {
			t.Errorf("the count is %d before the time %d, and then %d", before, expiresMS, after)
		}
	}
}

func TestStatusCountsSkippedValues(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustBuild(t, s, byTag)
	for i, value := range []string{tagged(1), `{}`, `{"tags":NaN}`, `{"tags":[1]`, `text`} {
		putDoc(t, s, i, value)
	}
	putDoc(t, s, 4, tagged(2))

	if status, err := s.indexes.Status("b"); err != nil || status[0].Skipped != 2 {
		t.Errorf("the status is %+v and %v, want 2 skipped keys", status, err)
	}
}

func TestLegacyIndexServesUntilItIsRetired(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	legacy := wholeIndex()
	legacy.Index.IsLegacy = true

	s.indexes.PreferLegacy(true)
	putDoc(t, s, 0, tagged(0))
	mustBuild(t, s, byTag)

	s.indexes.PreferLegacy(false)
	s.indexes.Configure(withIndexes(byTag))
	mustPut(t, s, docRef(1), nil, tagged(1))

	s = openFor(t, small(copyFS(fs)))
	s.indexes.Configure(withIndexes(byTag))
	s.indexes.Retire(legacy.Index) // It must wait for the build.

	for _, serving := range []index.Config{legacy.Index, byTag} {
		res, err := s.indexes.Scan(t.Context(), legacy, 10, 10)
		if got := s.indexes.Serving(byTag); err != nil || len(res.Positions) != 2 || got != serving {
			t.Fatalf("the store serves %+v, and the legacy index has %q and %v", got, res.Positions, err)
		}
		mustBuild(t, s, byTag)
	}

	s.indexes.Retire(s.indexes.Superseded()[0])
	checkEntries(t, s)
}

func TestPlannedIndexIsMeasuredBeforeItHasEntries(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	putDoc(t, s, 0, tagged(0))

	g := withIndexes(byTag)
	g[0].Properties.MaxBytes = 1
	s.indexes.Configure(g)
	s.meters.Configure(g)
	putDoc(t, s, 1, tagged(1, 2))
	mustCount(t, s)

	s.indexes.Admit(byTag, false)
	mustSucceed(t, s.indexes.Build(func() error { return nil }))
	planned := meterBytes(s, PlannedBytes)
	if paused := s.indexes.Paused(); entryRows(t, s) != 1 || len(paused) != 1 || meterBytes(s, EntryBytes) != 0 {
		t.Fatalf("the index has %d rows, and the paused indexes are %+v", entryRows(t, s), paused)
	}

	s.indexes.Admit(byTag, true)
	mustSucceed(t, s.indexes.Build(func() error { return nil }))
	mustCount(t, s)
	if got := meterBytes(s, EntryBytes); checkEntries(t, s) != 3 || got != planned || got == 0 {
		t.Errorf("the entries take %d bytes, but %d were planned", got, planned)
	}
}
