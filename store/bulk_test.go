package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

func mergeTransferred(s *Store, ref object.Ref, o object.Object) error {
	w := Write{Ref: ref, Object: o, Transferred: true}
	s.Apply([]*Write{&w})
	return w.Err
}

// addOne is an UpdateFunc that adds one to a decimal value.
func addOne(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
	n := 0
	if len(o.Siblings) > 0 {
		n, _ = strconv.Atoi(string(o.Siblings[0].Value))
	}
	return o.Vector, object.Sibling{Value: []byte(strconv.Itoa(n + 1))}, nil
}

// randomWrite returns a write that may succeed, change nothing or fail.
func randomWrite(rng *rand.Rand) Write {
	n := rng.IntN(150)
	w := Write{Ref: testRef(uint32(n%2), key(n))}
	value := strings.Repeat("v", []int{1, 1, 1, 300, 100 << 10}[rng.IntN(5)])
	switch rng.IntN(8) {
	case 0:
		w.Ref.Key = ""
	case 1:
		w.Update = func(object.Object, version.Dot) (version.Vector, object.Sibling, error) {
			return nil, object.Sibling{}, errStop
		}
	case 2, 3, 4:
		sib := object.Sibling{Value: []byte(value), ExpiresMS: int64(rng.IntN(2)) << 50}
		if rng.IntN(4) == 0 {
			sib = object.Sibling{Tombstone: true}
		}
		w.Op = op(rng.IntN(4)) // Some writes are retries.
		w.Update = func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
			return o.Vector, sib, nil
		}
	default:
		seq := 1 + rng.IntN(4)
		w.Object = foreign(version.Actor(1+rng.IntN(2)), uint64(seq), strconv.Itoa(seq))
	}

	return w
}

func TestApplyMatchesSingleWrites(t *testing.T) {
	single := openFor(t, small(vfs.NewMem()))
	bulk := openFor(t, small(vfs.NewMem()))
	setJournal(single, 1, time.Hour)
	setJournal(bulk, 1, time.Hour)

	describe := func(w object.WriteResult, err error) string {
		var sizes []int
		for _, s := range w.Object.Siblings {
			sizes = append(sizes, len(s.Value))
		}
		slices.Sort(sizes)
		return fmt.Sprint(w.Changed, w.Dot.Seq > 0, w.Base.Absent(), sizes, err)
	}

	var changes []string
	bulk.OnChange(func(ref object.Ref) { changes = append(changes, ref.Key) })
	rng := rand.New(rand.NewPCG(1, 2))
	for round := range 6 {
		writes := make([]*Write, 1+rng.IntN(300))
		for i := range writes {
			writes[i] = new(randomWrite(rng))
		}

		bulk.Apply(writes)
		for i, w := range writes {
			var want string
			if w.Update != nil {
				want = describe(single.Update(w.Ref, w.Op, w.Update))
			} else {
				want = describe(single.Merge(w.Ref, w.Object))
			}
			if got := describe(w.Result, w.Err); got != want {
				t.Fatalf("round %d, write %d of %q: got %s, want %s", round, i, w.Ref.Key, got, want)
			}
		}

		checkPartition(t, bulk, 0)
		checkPartition(t, bulk, 1)
		evictCachedRows(bulk)
	}

	want, _ := readJournal(t, single, Position{})
	got, _ := readJournal(t, bulk, Position{})
	slices.Sort(want)
	if !slices.Equal(slices.Sorted(slices.Values(got)), want) || !slices.Equal(got, changes) {
		t.Errorf("%d journal entries and %d calls of OnChange, want %d of each", len(got), len(changes), len(want))
	}
}

func evictCachedRows(s *Store) {
	for i := range s.stripes {
		s.stripes[i].cache.EvictRows()
	}
}

// Groups that lock the same stripes in different orders must neither deadlock nor lose an update,
// and a concurrent Prefetch must not cache an outdated row.
func TestConcurrentGroups(t *testing.T) {
	const keys, writers, rounds = 100, 4, 30
	s := openFor(t, small(vfs.NewMem()))
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for range rounds {
				var writes []*Write
				for _, i := range rand.Perm(keys) {
					writes = append(writes, &Write{Ref: testRef(0, key(i)), Update: addOne})
				}
				evictCachedRows(s)
				s.Apply(writes)
			}
		})
	}

	wg.Wait()
	for i := range keys {
		wantValues(t, mustGet(t, s, testRef(0, key(i))), strconv.Itoa(writers*rounds))
	}
	checkPartition(t, s, 0)
}

// Only some writes of a group may need a sync, or be allowed on a full disk.
func TestWritesOfAGroupAreIndependent(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.Durability = None
	s := openFor(t, o)
	setJournal(s, 1, time.Hour)
	synced := &Write{Ref: testRef(0, "synced"), Update: addOne}
	s.Apply([]*Write{synced, {Ref: object.Ref{Bucket: "other", Key: "k"}, Update: addOne}})
	if err := errors.Join(synced.Err, synced.Result.Wait()); err != nil {
		t.Fatal(err)
	}
	wantValues(t, mustGet(t, openFor(t, small(crash(fs, 0, 1))), synced.Ref), "1")

	s.engine.space.RecordFull(ErrDiskFull)
	put := &Write{Ref: testRef(0, "put"), Update: addOne}
	del := &Write{Ref: synced.Ref, Update: constantUpdate(synced.Result.Object.Vector, object.Sibling{Tombstone: true})}
	s.Apply([]*Write{put, del})
	if !errors.Is(put.Err, ErrDiskFull) || del.Err != nil {
		t.Errorf("on a full disk, the put returned %v and the delete returned %v", put.Err, del.Err)
	}
	wantJournal(t, s, Position{}, "synced", "synced")
	checkPartition(t, s, 0)
}

func TestPrefetchCachesRows(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	var refs []object.Ref
	for _, i := range rand.Perm(50) {
		refs = append(refs, testRef(uint32(i%3), key(i)))
		if i%5 != 0 {
			mustPut(t, s, refs[len(refs)-1], nil, key(i))
		}
	}

	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	s.Prefetch(refs)
	if n := len(s.uncachedRows(refs)); n != 10 {
		t.Errorf("%d rows are not cached, want only the 10 absent ones", n)
	}

	for p := range uint32(3) {
		checkPartition(t, s, p)
	}
}
