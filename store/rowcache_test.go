package store

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

func TestEveryChangeReachesTheRowCache(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	carryOn := func(int) error { return nil }
	var ref object.Ref
	var old object.Object
	put := func(size int) error {
		_, err := s.Put(ref, old.Vector, object.Sibling{Value: make([]byte, size)})
		return err
	}

	for name, change := range map[string]func() error{
		"put":            func() error { return put(1) },
		"large put":      func() error { return put(64 << 10) },
		"merge":          func() error { _, err := s.Merge(ref, foreign(8, 1, "x")); return err },
		"prune":          func() error { _, _, err := s.Prune(ref, version.Vector{{Actor: 7, Seq: 1}}); return err },
		"purge":          func() error { _, _, err := s.Purge(ref, old.Hash(ref.Bucket, ref.Key)); return err },
		"expiry":         func() error { return s.DropExpired(2000, keepDropping) },
		"drop bucket":    func() error { return s.DropBucket(ref.Partition, ref.Bucket, carryOn) },
		"drop partition": func() error { return s.DropPartition(ref.Partition) },
	} {
		ref = testRef(1, name)
		seen := mustMerge(t, s, ref, foreign(7, 1, "first")).Object.Vector
		if _, err := s.Put(ref, seen, object.Sibling{
			Value:     []byte(strings.Repeat("v", 200)),
			ExpiresMS: 1000,
		}); err != nil {
			t.Fatal(err)
		}

		old = mustGet(t, s, ref)
		if again := mustGet(t, s, ref); &again.Siblings[0].Value[0] != &old.Siblings[0].Value[0] {
			t.Fatalf("%s: the row is not cached", name)
		}

		hash := old.Hash(ref.Bucket, ref.Key)
		if !s.HasCachedHash(ref, hash) {
			t.Fatalf("%s: the hash is not cached", name)
		}

		if err := change(); err != nil {
			t.Fatalf("%s: changing the cached row: %v", name, err)
		}
		if s.HasCachedHash(ref, hash) {
			t.Errorf("after %s the old hash is still cached", name)
		}

		want, _, err := s.engine.read(keys.AppendData(nil, ref))
		if err != nil || bytes.Equal(want.Append(nil), old.Append(nil)) {
			t.Fatalf("%s did not change the row: %v", name, err)
		}
		if got := mustGet(t, s, ref); !bytes.Equal(got.Append(nil), want.Append(nil)) {
			t.Errorf("after %s Get returns %+v, but the row holds %+v", name, got, want)
		}
	}
}

// Anti-entropy reads the engine first and then calls Get, which must not return an older version.
func TestGetNeverReturnsStaleCachedRow(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	if err := s.filter.Build(t.Context()); err != nil {
		t.Fatal(err)
	}

	for i, value := range []string{"unknown to the filter", "unknown to the cache"} {
		mustGet(t, s, ref)
		r, err := s.lock(ref)
		if err != nil {
			t.Fatal(err)
		}

		b := s.engine.db.NewBatch()
		if err := s.prepare(b, r, foreign(7, uint64(i+1), value)); err != nil {
			t.Error(err)
		} else {
			seq := s.engine.applyNoSync(b)
			wantValues(t, mustGet(t, s, ref), value)
			s.endCommit(r, seq, r.staged.change)
		}
		s.release(r)
	}
}

// A node that drops a partition or a bucket keeps serving the other keys from its cache.
func TestDropsLeaveOtherKeysCached(t *testing.T) {
	for name, drop := range map[string]func(*Store, object.Ref) error{
		"partition": func(s *Store, ref object.Ref) error { return s.DropPartition(ref.Partition) },
		"bucket": func(s *Store, ref object.Ref) error {
			return s.DropBucket(ref.Partition, ref.Bucket, func(int) error { return nil })
		},
	} {
		s := openFor(t, small(vfs.NewMem()))
		o := foreign(7, 1, "v")
		dropped := testRef(1, "k")
		kept := object.Ref{Partition: 2, Bucket: "other"}
		stripeOf := func(ref object.Ref) uint64 { return keys.NameHash(keys.AppendData(nil, ref)) % stripeCount }
		for i := 0; kept.Key == "" || stripeOf(kept) != stripeOf(dropped); i++ {
			kept.Key = key(i)
		}

		recalled := func(ref object.Ref) bool { return s.HasCachedHash(ref, o.Hash(ref.Bucket, ref.Key)) }
		mustMerge(t, s, kept, o)
		mustGet(t, s, kept)

		cached := &mustGet(t, s, kept).Siblings[0].Value[0]
		for range 2 { // a partition may come back, with the same objects
			mustMerge(t, s, dropped, o)
			if !recalled(dropped) {
				t.Fatalf("%s: the new hash is not cached", name)
			}
			if err := drop(s, dropped); err != nil {
				t.Fatal(err)
			}
			if recalled(dropped) || !recalled(kept) {
				t.Errorf("%s: the dropped key is cached: %v, the other key: %v",
					name, recalled(dropped), recalled(kept))
			}
			if name == "bucket" && &mustGet(t, s, kept).Siblings[0].Value[0] != cached {
				t.Error("the row of another bucket has left the cache")
			}
		}
	}
}
