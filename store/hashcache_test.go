package store

import (
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

func TestHashesAreCachedAfterWriteOrRead(t *testing.T) {
	o := small(vfs.NewMem())
	ref := testRef(1, "k")
	s := mustOpen(t, o)
	hash := mustPut(t, s, ref, nil, "v").Object.Hash(ref.Bucket, ref.Key)
	if !s.HasCachedHash(ref, hash) ||
		s.HasCachedHash(ref, hash+1) ||
		s.HasCachedHash(testRef(2, "k"), hash) ||
		s.HasCachedHash(testRef(MaxPartitions, "k"), hash) {
		t.Error("after a put, the cache does not match exactly the new hash")
	}

	mustClose(t, s)
	if s.HasCachedHash(ref, hash) {
		t.Error("a closed store reports a cache hit")
	}

	s = openFor(t, o)
	mustGet(t, s, ref)
	if !s.HasCachedHash(ref, hash) {
		t.Error("a read did not cache the hash")
	}
}

// Otherwise the store would acknowledge a write to a partition that it cannot read.
func TestDamagedStoreIgnoresHashCache(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, healOptions(fs))
	ref := testRef(1, key(0))
	o := foreign(7, 1, healValue(1, 0))

	for i := range 40 {
		mustMerge(t, s, testRef(1, key(i)), foreign(7, 1, healValue(1, i)))
	}

	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	damage(t, fs, newestTable(t, s, keys.KindData), 100)
	_, err := s.Get(ref)
	wantError(t, err, ErrCorrupt)

	_, err = s.MergeOver(ref, foreign(7, 2, "next"), o.WithoutValues())
	wantError(t, err, ErrCorrupt)
	waittest.Eventually(t, "the damage is found", func() bool { return len(s.repairer.Damaged()) > 0 })
	if s.HasCachedHash(ref, o.Hash(ref.Bucket, ref.Key)) {
		t.Error("the hash of a lost row is still cached")
	}

	waittest.Eventually(t, "the hash cache to work again after the repair", func() bool {
		for _, partitions := range s.repairer.Damaged() {
			if err := repair(t, s, partitions, noCopy, nil); err != nil {
				t.Fatal(err)
			}
		}

		mustSucceed(t, s.lost.Accept())
		mustMerge(t, s, ref, o)
		return s.HasCachedHash(ref, o.Hash(ref.Bucket, ref.Key))
	})
}

// rowsOf returns all rows of a store except its metadata.
func rowsOf(t *testing.T, s *Store) map[string]string {
	t.Helper()
	rows := map[string]string{}
	if err := s.engine.visitRange([]byte{0}, []byte{keys.KindMeta}, func(key, value []byte) error {
		rows[string(key)] = string(value)
		return nil
	}); err != nil {
		t.Fatal(err)
	}

	return rows
}

// Two replicas receive the same objects late, twice or never. Only one replica also receives their
// bases.
func TestMergeOverMatchesMerge(t *testing.T) {
	open := func() *Store {
		o := small(vfs.NewMem())
		o.Durability, o.IndexHashes = None, true
		o.Now = func() time.Time { return time.Unix(1e9, 0) } // A late tombstone's row has its arrival time.
		return openFor(t, o)
	}

	writers := []*Store{open(), open()}
	reading := open()
	recalling := open()
	r := rand.New(rand.NewPCG(3, 4))
	oneIn := func(n int) bool { return r.IntN(n) == 0 }
	type message struct {
		ref object.Ref
		object.WriteResult
	}

	var sent []message
	for i := range 1500 {
		ref := testRef(1, key(i/50+r.IntN(3)))
		writer := writers[r.IntN(2)]
		sib := object.Sibling{Op: op(i), ModifiedMS: int64(i), Tombstone: oneIn(12), Attempt: object.Attempt(r.IntN(2))}
		if !sib.Tombstone {
			sib.Value, sib.ExpiresMS = make([]byte, r.IntN(256)), 1000*r.Int64N(3) // some are too small to be dropped
		}
		if oneIn(60) {
			sib.Op = op(i - 1 - r.IntN(3))
			sib.Attempt = object.AttemptRetry
		}

		var seen version.Vector
		if !oneIn(10) {
			seen = mustGet(t, writer, ref).Vector
		}

		w, err := writer.Put(ref, seen, sib)
		if err != nil {
			t.Fatal(err)
		}

		sent = append(sent, message{ref, w})
		m := sent[len(sent)-1]
		if oneIn(8) {
			m = sent[max(0, len(sent)-2-r.IntN(5))]
		}

		mustMerge(t, writers[0], m.ref, m.Object)
		mustMerge(t, writers[1], m.ref, m.Object)
		want := mustMerge(t, reading, m.ref, m.Object)
		got, err := recalling.MergeOver(m.ref, m.Object, m.Base)
		if err != nil || got.Changed != want.Changed ||
			string(got.Object.Append(nil)) != string(want.Object.Append(nil)) {
			t.Fatalf("step %d: MergeOver gives %+v, %v; Merge %+v", i, got.Object, err, want.Object)
		}

		for _, s := range []*Store{reading, recalling} {
			if i%10 == 0 {
				if err := s.DropExpired(1500, keepDropping); err != nil {
					t.Fatal(err)
				}
			}
		}

		if i%7 == 0 && !maps.Equal(rowsOf(t, recalling), rowsOf(t, reading)) {
			t.Fatalf("step %d: the rows differ", i)
		}
	}

	if !maps.Equal(opsOf(recalling), opsOf(reading)) {
		t.Error("the stores remember different puts")
	}
	if got, want := recalling.garbage.total(), reading.garbage.total(); got != want {
		t.Errorf("%d bytes count as deleted, want %d", got, want)
	}
	if n := recalling.counts.hashCacheHits.Load(); n < 200 {
		t.Errorf("only %d reads were saved", n)
	}
}

// opsOf returns the superseded puts that a store remembers.
func opsOf(s *Store) map[object.OpID]bool {
	ops := map[object.OpID]bool{}
	for id := range s.recent.dots {
		ops[id.op] = true
	}
	return ops
}

// A base has no values, so it must not substitute for a row whose value survives the merge,
// whatever a peer sends.
func TestMergeOverKeepsValues(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	base := mustMerge(t, s, ref, foreign(7, 1, "mine")).Object.WithoutValues()
	if _, err := s.MergeOver(ref, foreign(8, 1, "theirs"), base); err != nil {
		t.Fatal(err)
	}
	wantValues(t, mustGet(t, s, ref), "mine", "theirs")
}

// The hash does not cover whether a replaced put may have been a retry.
func TestMergeOverKeepsRetryState(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	mine := foreign(7, 1, "old")
	base := foreign(7, 1, "")
	next := foreign(7, 2, "new")
	mine.Replaced = []object.Replaced{{Op: op(1), Retried: true}}
	base.Replaced = []object.Replaced{{Op: op(1)}}
	next.Replaced = base.Replaced
	mustMerge(t, s, ref, mine)
	if w, err := s.MergeOver(ref, next, base); err != nil || !w.Object.Replaced[0].Retried {
		t.Errorf("the row has %+v, %v", w.Object.Replaced, err)
	}
}
