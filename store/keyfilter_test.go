package store

import (
	"context"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
)

func excluded(s *Store, i int) bool {
	return s.filter.excludes(nameHash(appendDataKey(nil, testRef(1, key(i)))))
}

func TestKeyFilterIsBuiltAfterManyMisses(t *testing.T) {
	o := small(vfs.NewMem())
	s := mustOpen(t, o)
	mustPut(t, s, testRef(1, key(0)), nil, "before the restart")
	mustClose(t, s)

	s = openFor(t, o)
	for range firstFilterMisses {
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
		s.filter.missesUntilBuild.CompareAndSwap(int64(s.filter.words), 1)
		mustGet(t, s, testRef(1, key(0)))
		return excluded(s, 0)
	})
}

func TestKeyFilterLosesNoKeyWrittenDuringABuild(t *testing.T) {
	s := openFor(t, Options{Dir: testDir, FS: vfs.NewMem(), CacheBytes: 1 << 20, Durability: None})
	ctx, cancel := context.WithCancel(t.Context())
	var builder sync.WaitGroup
	defer builder.Wait()
	defer cancel()

	builder.Go(func() {
		for s.buildFilter(ctx) == nil && ctx.Err() == nil {
			continue
		}
	})

	for i := range firstFilterMisses / 2 {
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
	if err := s.engine.db.Set([]byte{kindIndex}, nil, nil); err != nil {
		t.Fatal(err)
	}
	wantError(t, s.buildFilter(t.Context()), ErrCorrupt)
	wantValues(t, mustGet(t, s, testRef(1, key(0))), "v")
}
