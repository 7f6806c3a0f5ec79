package store

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/cache"
	"starling/store/internal/keys"
	"starling/store/object"
)

func excluded(s *Store, i int) bool {
	return s.filter.Excludes(keys.NameHash(keys.AppendData(nil, testRef(1, key(i)))))
}

func TestKeyFilterIsBuiltAfterManyMisses(t *testing.T) {
	o := Options{Dir: testDir, FS: vfs.NewMem(), CacheBytes: 1 << 20} // A small filter is rebuilt soon.
	s := mustOpen(t, o)
	mustPut(t, s, testRef(1, key(0)), nil, "before the restart")
	mustClose(t, s)

	s = openFor(t, o)
	for range cache.FirstFilterMisses {
		mustGet(t, s, testRef(1, key(1)))
	}
	waittest.Eventually(t, "an absent key is excluded", func() bool { return excluded(s, 1) })

	mustPut(t, s, testRef(1, key(1)), nil, "after the build")
	wantValues(t, mustGet(t, s, testRef(1, key(0))), "before the restart")
	wantValues(t, mustGet(t, s, testRef(1, key(1))), "after the build")

	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}

	waittest.Eventually(t, "a rebuilt filter to exclude a deleted key", func() bool {
		for range cache.FirstFilterMisses {
			mustGet(t, s, testRef(1, key(0)))
		}
		return excluded(s, 0)
	})
}

func TestObjectsBuildsAndUsesKeyFilter(t *testing.T) {
	s := openFor(t, Options{Dir: testDir, FS: vfs.NewMem(), CacheBytes: 1 << 20})
	present, absent := testRef(1, key(0)), testRef(1, key(1))
	mustPut(t, s, present, nil, "v")

	read := func(refs ...object.Ref) (found int) {
		for o, err := range s.Current().Objects(refs) {
			if err != nil {
				t.Fatal(err)
			}
			found += len(o.Siblings)
		}
		return found
	}

	read(slices.Repeat([]object.Ref{absent}, cache.FirstFilterMisses)...)
	waittest.Eventually(t, "an absent key to be excluded", func() bool { return excluded(s, 1) })

	// A lookup would fail on this row, which bypasses the filter.
	if err := s.engine.db.Set(keys.AppendData(nil, absent), []byte{0xff}, nil); err != nil {
		t.Fatal(err)
	}
	if found := read(absent, present); found != 1 {
		t.Errorf("found %d values, want 1", found)
	}
}

func TestKeyFilterLosesNoKeyWrittenDuringABuild(t *testing.T) {
	s := openFor(t, Options{Dir: testDir, FS: vfs.NewMem(), CacheBytes: 1 << 20, Durability: None})
	ctx, cancel := context.WithCancel(t.Context())
	var builder sync.WaitGroup
	defer builder.Wait()
	defer cancel()

	builder.Go(func() {
		for s.filter.Build(ctx) == nil && ctx.Err() == nil {
			continue
		}
	})

	for i := range cache.FirstFilterMisses / 2 {
		mustPut(t, s, testRef(1, key(i)), nil, "v")
		for j := max(0, i-20); j <= i; j++ {
			if excluded(s, j) {
				t.Fatalf("key %d is excluded after key %d was written", j, i)
			}
		}
	}
}

func TestUnfinishedKeyFilterExcludesNothing(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustPut(t, s, testRef(1, key(0)), nil, "v")
	if err := s.engine.db.Set([]byte{keys.KindIndex}, nil, nil); err != nil {
		t.Fatal(err)
	}
	wantError(t, s.filter.Build(t.Context()), ErrCorrupt)
	wantValues(t, mustGet(t, s, testRef(1, key(0))), "v")
}
