package store

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

var healSeeds = flag.Int("store.healseeds", 8, "random patterns of damage in TestRepairRestoresDamagedTables")

// The stores of these tests have healPartitions partitions with healKeys keys each.
const healPartitions, healKeys = 12, 60

// healValue returns the value of a key. Every seventh key is deleted, every eleventh also has a
// hint, and every fifth expires.
func healValue(p uint32, i int) string { return string(noise(uint64(p)<<8|uint64(i), 700)) }

func healOptions(fs vfs.FS) Options {
	o := hinting(fs)
	o.tuneEngine = withBlockSize(2 << 10)
	return o
}

// healStore fills a store so that it has overlapping tables on several levels.
func healStore(t *testing.T) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, healOptions(fs))
	for round := range 3 {
		for p := range uint32(healPartitions) {
			for i := round; i < healKeys; i += 3 {
				ref := testRef(p, key(i))
				o := foreign(version.Actor(p+1), uint64(i+1), healValue(p, i))
				if i%5 == 0 {
					o.Siblings[0].ExpiresMS = int64(1000 + i)
				}

				mustMerge(t, s, ref, o)
				if i%7 == 0 {
					mustDelete(t, s, ref, int64(i))
				}
				if i%11 == 0 {
					mustMergeHint(t, s, hintName{testTarget(1 + i%2), ref}, foreign(9, 1, healValue(p, i)))
				}
			}
		}

		if err := s.meta.Save("map", []byte(strings.Repeat("map", 1000))); err != nil {
			t.Fatal(err)
		}
		if err := s.flush(); err != nil {
			t.Fatal(err)
		}
		if round == 0 {
			if err := s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
				t.Fatal(err)
			}
		}
	}

	mustClose(t, s)
	return copyFS(fs)
}

// Tables are corrupted at arbitrary positions. After a repair from an intact replica, the damage
// must not recur and every key must be present.
func TestRepairRestoresDamagedTables(t *testing.T) {
	skiptest.Slow(t)

	whole := healStore(t)
	intact := openFor(t, healOptions(copyFS(whole)))
	for seed := range uint64(*healSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testHeal(t, copyFS(whole), intact, rand.New(rand.NewPCG(seed, 15)))
		})
	}
}

// The other replicas lack a key that this replica cannot read. If the key had no live value, they
// have purged it, and nothing is lost.
func TestRepairOfAKeyThatOtherReplicasLack(t *testing.T) {
	for name, c := range map[string]struct {
		expiresMS         int64
		actors            int
		confirmed, isLost bool
	}{
		"expired":                   {expiresMS: 1000, actors: 1, confirmed: true},
		"expired, without a quorum": {expiresMS: 1000, actors: 1, isLost: true},
		"live":                      {actors: 1, confirmed: true, isLost: true},
		"live, with a TTL":          {expiresMS: 1 << 60, actors: 1, confirmed: true, isLost: true},
		"live, with a long vector":  {actors: pruneEntries + 1, confirmed: true, isLost: true},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			s := mustOpen(t, healOptions(fs))

			// Large neighbours keep the damaged key in a block of its own.
			for i := range 3 {
				o := foreign(1, 1, string(noise(uint64(i), 4<<10)))
				o.Siblings[0].ExpiresMS = c.expiresMS
				for actor := range c.actors {
					o.Vector = o.Vector.With(version.Dot{Actor: version.Actor(actor + 1), Seq: 1})
				}
				mustMerge(t, s, testRef(1, key(i)), o)
			}

			if err := s.flush(); err != nil {
				t.Fatal(err)
			}

			table := newestTable(t, s, keys.KindData)
			mustClose(t, s)
			damage(t, fs, table, 6<<10)
			s = openFor(t, healOptions(fs))
			_, err := s.Get(testRef(1, key(1)))
			wantError(t, err, ErrCorrupt)

			healAll(t, s, []uint32{1}, func(object.Ref) RecoveredObject {
				return RecoveredObject{Confirmed: c.confirmed}
			})

			if lost, _ := s.lost.List(); (len(lost) > 0) != c.isLost {
				t.Errorf("the lost keys are %v", lost)
			}
		})
	}
}

// In a small table one block holds both the counts and the rows that they are rebuilt from.
func TestRepairRestoresSmallTable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, healOptions(fs))
	defer mustClose(t, s)

	ref := testRef(1, "k")
	mustMerge(t, s, ref, foreign(1, 1, "v"))
	mustDelete(t, s, ref, 1)
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	damage(t, fs, newestTable(t, s, keys.KindData), 0)
	_, err := s.Tombstones()
	wantError(t, err, ErrCorrupt)
	waittest.Eventually(t, "the damage to be examined", func() bool { return len(s.repairer.Damaged()) > 0 })
	if err := repair(t, s, []uint32{1}, noCopy, nil); err != nil {
		t.Fatal(err)
	}
	if n, err := s.Tombstones(); n != 0 || err != nil {
		t.Errorf("%d tombstones, %v", n, err)
	}
}

// A repair restarts the builds of the affected indexes before it has removed the damaged table, so
// their first step may fail. They must not have to wait for a periodic retry.
func TestIndexBuildResumesWhenARepairEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		s := mustOpen(t, healOptions(fs))
		defer mustClose(t, s)

		ref := testRef(1, "k")
		mustMerge(t, s, ref, foreign(1, 1, `{"a":1}`))
		if err := s.flush(); err != nil {
			t.Fatal(err)
		}

		damage(t, fs, newestTable(t, s, keys.KindData), 0)
		s.indexes.Configure(withIndexes(index.Config{Bucket: ref.Bucket, Fields: `["/a"]`}))

		done := make(chan struct{})
		defer close(done)
		go func() {
			for {
				select {
				case <-s.indexes.Unbuilt():
					_ = s.indexes.Build(func() error { return nil }) // It fails until the repair has ended.
				case <-done:
					return
				}
			}
		}()

		waittest.Eventually(t, "the damage to be examined", func() bool { return len(s.repairer.Damaged()) > 0 })
		if err := repair(t, s, s.repairer.Damaged()[0], noCopy, nil); err != nil {
			t.Fatal(err)
		}
		waittest.Eventually(t, "the index to be built", func() bool { return len(s.indexes.unready()) == 0 })
	})
}

func testHeal(t *testing.T, fs *vfs.MemFS, intact *Store, rng *rand.Rand) {
	tables := filesWith(t, fs, ".sst")
	for range 1 + rng.IntN(3) {
		table := tables[rng.IntN(len(tables))]
		damage(t, fs, table, rng.Int64N(size(t, fs, table)))
	}

	s, err := Open(healOptions(fs))
	if err != nil {
		wantError(t, err, ErrCorrupt) // The store's metadata is damaged.
		return
	}
	defer func() { mustClose(t, s) }()

	// Read and compact everything, as the store eventually would. Both stop at the first damage.
	damagedIn, repaired := make(map[uint32]bool), make(map[uint32]bool)
	for round := 0; ; round++ {
		before := s.counts.corruptions.Load()
		maps.Copy(damagedIn, touchAll(s))
		err := s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)
		if err == nil && s.counts.corruptions.Load() == before {
			break
		}
		if round == 8 {
			t.Fatal("the damage keeps recurring")
		}

		waittest.Eventually(t, "the damage to be examined", func() bool {
			s.losses.mu.Lock()
			defer s.losses.mu.Unlock()
			return len(s.losses.suspects) == 0
		})

		for _, group := range s.repairer.Damaged() {
			for _, p := range group {
				repaired[p] = true
			}

			source := func(ref object.Ref) RecoveredObject {
				return RecoveredObject{Object: mustGet(t, intact, ref), Confirmed: true}
			}

			names := func(p uint32) []object.Ref { return slices.Collect(maps.Keys(checkPartition(t, intact, p))) }
			if err := repair(t, s, group, source, names); err != nil {
				t.Logf("repairing %v: %v", group, err)
			}
		}
	}

	for p := range damagedIn {
		if !repaired[p] {
			t.Errorf("partition %d lost rows but was not reported", p)
		}
	}

	// Apart from compactions that were already running, nothing encounters the damage again, before
	// or after a restart.
	waittest.Eventually(t, "compactions end", func() bool { return s.engine.db.Metrics().Compact.NumInProgress == 0 })

	for again := range 2 {
		before := s.counts.corruptions.Load()
		if left := touchAll(s); len(left) > 0 {
			t.Errorf("run %d: rows of %v cannot be read", again, slices.Sorted(maps.Keys(left)))
		}
		if err := s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
			t.Errorf("run %d: %v", again, err)
		}
		if n := s.counts.corruptions.Load() - before; n > 0 {
			t.Errorf("run %d: the damage recurred %d times", again, n)
		}
		checkHealed(t, s)
		if t.Failed() {
			return
		}

		mustClose(t, s)
		s = mustOpen(t, hinting(fs))
	}
}

// touchAll reads all rows and returns the partitions in which a read failed. It skips the rest of
// such a partition, because Pebble spends about 100 ms searching a damaged block for a flipped bit
// on every read.
func touchAll(s *Store) map[uint32]bool {
	bad := make(map[uint32]bool)
	for p := range uint32(healPartitions) {
		for _, kind := range [...]byte{keys.KindData, keys.KindIndex, keys.KindLeaf} {
			start, end := keys.PartitionRange(kind, p)
			if !bad[p] {
				s.engine.scan(p, start, end, func(_, _ []byte) error { return nil }, func(error) { bad[p] = true })
			}
		}

		for i := 0; i < healKeys && !bad[p]; i++ {
			if _, err := s.Get(testRef(p, key(i))); err != nil {
				bad[p] = true
			}
		}
	}

	return bad
}

// checkHealed checks that the store has all its keys.
func checkHealed(t *testing.T, s *Store) {
	t.Helper()
	tombstones := int64(0)
	for p := range uint32(healPartitions) {
		objects := checkPartition(t, s, p)
		if len(objects) != healKeys {
			t.Errorf("partition %d has %d keys of %d, and lost none", p, len(objects), healKeys)
		}

		for i := range healKeys {
			o := objects[testRef(p, key(i))]
			if i%7 == 0 {
				tombstones++
			} else if len(o.Siblings) != 1 || string(o.Siblings[0].Value) != healValue(p, i) {
				t.Errorf("partition %d: key %d has changed", p, i)
			}
		}
	}

	wantTombstones(t, s, tombstones)
	checkHints(t, s)
	if b, err := s.meta.Load("map"); err != nil || !bytes.Equal(b, []byte(strings.Repeat("map", 1000))) {
		t.Errorf("the record is %d bytes, %v", len(b), err)
	}
}

// The metadata records of a damaged table are rewritten from memory, so all of them must be kept in
// memory.
func TestAllMetadataRecordsAreKeptInMemory(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	if err := errors.Join(
		s.meta.SetCluster([16]byte{1}),
		s.meta.Save("b", []byte("two")),
		s.meta.Save("a", nil),
		s.meta.Save("b", []byte("three")),
	); err != nil {
		t.Fatal(err)
	}

	mustPut(t, s, testRef(1, "k"), nil, "v") // reserves sequence numbers
	var stored []keyValue
	err := s.engine.visitRange([]byte{keys.KindMeta}, []byte{keys.KindMeta + 1}, func(key, value []byte) error {
		stored = append(stored, keyValue{bytes.Clone(key), bytes.Clone(value)})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	same := func(a, b keyValue) bool { return bytes.Equal(a.key, b.key) && bytes.Equal(a.value, b.value) }
	if got := s.meta.rows(); !slices.EqualFunc(got, stored, same) {
		t.Errorf("in memory are %q, on disk %q", got, stored)
	}
}

// A damaged index is read table by table, in no particular order.
func TestPagesOfKeysAddUpToThePartition(t *testing.T) {
	for _, isDamaged := range []bool{false, true} {
		s := openFor(t, small(vfs.NewMem()))
		for i := range 50 {
			mustPut(t, s, testRef(1, key(i)), nil, "v")
		}
		mustSucceed(t, s.lost.Add([]object.Ref{testRef(1, key(3)), testRef(1, "lost"), testRef(2, "lost")}, nil))

		if isDamaged {
			s.losses.add(loss{gaps: []gap{{[]byte{keys.KindIndex}, []byte{keys.KindIndex + 1}}}})
		}

		var got []object.Ref
		for after := (object.Ref{Partition: 1}); ; after = got[len(got)-1] {
			page, complete, err := s.repairer.ListKeysAfter(t.Context(), after, 7)
			if !complete || len(page) > 7 {
				t.Fatalf("got %d keys (complete: %v, error: %v)", len(page), complete, err)
			}
			if got = append(got, page...); len(page) < 7 {
				break
			}
		}

		slices.SortFunc(got, CompareRefs)
		if len(got) != 51 || len(slices.Compact(got)) != 51 {
			t.Errorf("the pages list %v", got)
		}
	}
}
