package store

import (
	"encoding/hex"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

// large returns a value that is worth dropping once it has expired.
func large(seed uint64) []byte { return noise(seed, 300) }

func keepDropping(int, []object.Ref) error { return nil }

func mustDropExpired(t testing.TB, s *Store, beforeMS int64) (dropped int) {
	t.Helper()
	if err := s.DropExpired(beforeMS, func(n int, _ []object.Ref) error { dropped += n; return nil }); err != nil {
		t.Fatal(err)
	}
	if left, err := s.readExpiryKeys([]byte{keys.KindExpiry}, beforeMS, 1); err != nil || len(left) > 0 {
		t.Errorf("expired values are left: %x, %v", left, err)
	}
	return dropped
}

// expiryRows returns the keys of the store's actual and expected expiry rows, in hexadecimal.
func expiryRows(t testing.TB, s *Store) (got, want map[string]bool) {
	t.Helper()
	got, want = map[string]bool{}, map[string]bool{}
	visitKind(t, s, keys.KindExpiry, func(key, _ []byte) { got[hex.EncodeToString(key)] = true })

	for _, kind := range []byte{keys.KindData, keys.KindHint} {
		visitKind(t, s, kind, func(key, value []byte) {
			o, err := object.Decode(value)
			if err != nil {
				t.Fatal(err)
			}

			last := int64(0)
			worth := false
			for _, sib := range o.Siblings {
				last = max(last, sib.DeadAtMS())
				worth = worth || !sib.Tombstone && len(sib.Value) >= 128
			}

			if worth && last != maxTimeMS {
				want[hex.EncodeToString(appendExpiryKey(nil, last, key))] = true
			}
		})
	}

	return got, want
}

// A key's values are dropped once all of them have expired. Nothing is dropped while one is live.
func TestDropExpired(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	expires := func(ms int64) object.Sibling {
		return object.Sibling{
			Op:          op(int(ms)),
			Attempt:     object.AttemptFirst,
			ModifiedMS:  5,
			ExpiresMS:   ms,
			ContentType: "a/b",
			Value:       large(uint64(ms)),
		}
	}

	ref, other := testRef(1, "k"), testRef(1, "other")
	before := siblings(expires(20), expires(30), tombstone(25), expiring(5, 20))
	mustMerge(t, s, ref, before)
	mustMerge(t, s, other, siblings(expires(20), object.Sibling{Value: large(1)}))
	mustMergeHint(t, s, hintName{testTarget(1), ref}, siblings(expires(20)))
	root := mustRoot(t, s, 1)
	due := candidates(t, s, 1, maxTimeMS)

	for _, tt := range []struct {
		beforeMS int64
		keys     int
		left     []int // the siblings that keep their values
	}{{20, 0, []int{0, 1}}, {21, 1, []int{0, 1}}, {30, 0, []int{0, 1}}, {31, 1, nil}, {1000, 0, nil}} {
		if n := mustDropExpired(t, s, tt.beforeMS); n != tt.keys {
			t.Errorf("before %d: %d keys changed, want %d", tt.beforeMS, n, tt.keys)
		}

		o := mustGet(t, s, ref)
		var left []int
		for i, sib := range o.Siblings {
			was := before.Siblings[i]
			if len(sib.Value) > 0 {
				left = append(left, i)
			}
			if sib.Dot != was.Dot || sib.Op != was.Op || sib.Attempt != was.Attempt ||
				sib.ModifiedMS != was.ModifiedMS || sib.ExpiresMS != was.ExpiresMS {
				t.Errorf("%+v became %+v", was, sib)
			}
		}

		if !slices.Equal(left, tt.left) {
			t.Errorf("before %d: the siblings %v have values, want %v", tt.beforeMS, left, tt.left)
		}
		if live := o.Live(0); len(live) > 0 != (len(tt.left) > 0) {
			t.Errorf("before %d: a reader with a slow clock sees %d values", tt.beforeMS, len(live))
		}
		if sib := mustGet(t, s, other).Siblings[0]; len(sib.Value) == 0 {
			t.Errorf("before %d: a value was dropped although a sibling is live", tt.beforeMS)
		}
		if now := mustRoot(t, s, 1); now != root || o.Hash("b", "k") != before.Hash("b", "k") {
			t.Errorf("before %d: replicas would compare unequal", tt.beforeMS)
		}

		if got, want := expiryRows(t, s); !maps.Equal(got, want) {
			t.Errorf("before %d: expiry rows %v, want %v", tt.beforeMS, got, want)
		}
		checkPartition(t, s, 1)
		checkHints(t, s)
	}

	if now := candidates(t, s, 1, maxTimeMS); len(now) != len(due) {
		t.Errorf("the candidates are %v, were %v", now, due)
	}

	// A merge does not restore the dropped value.
	mustMerge(t, s, ref, before)
	mustMerge(t, s, ref, object.Merge(before, foreign(9, 1, "new")))

	for _, sib := range mustGet(t, s, ref).Siblings {
		if sib.ExpiresMS != 0 && len(sib.Value) > 0 {
			t.Errorf("%+v is back", sib)
		}
	}
}

// After random changes, exactly the expiring objects have expiry rows.
func TestExpiryRows(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, hinting(fs))
	rng := rand.New(rand.NewPCG(7, 7))
	dropped := 0
	for i := range 3000 {
		ref := testRef(uint32(rng.IntN(3)), key(rng.IntN(5)))
		target := testTarget(1 + rng.IntN(2))
		nowMS := int64(i)
		sib := object.Sibling{ModifiedMS: nowMS, Value: noise(uint64(i), rng.IntN(300))}
		if rng.IntN(3) > 0 {
			sib.ExpiresMS = nowMS + 1 + rng.Int64N(200)
		}

		var seen version.Vector
		if rng.IntN(3) > 0 {
			seen = mustGet(t, s, ref).Vector
		}

		var err error
		switch rng.IntN(8) {
		case 0, 1, 2:
			_, err = s.Put(ref, seen, sib)
		case 3:
			_, err = s.hints.Put(target, ref, nil, sib)
		case 4:
			_, err = s.hints.Drop(target, ref, hintOf(t, s, hintName{target, ref}).Hash(ref.Bucket, ref.Key))
		case 5:
			if o := mustGet(t, s, ref); !o.Absent() {
				_, err = s.hints.Merge(target, ref, o)
			}
		case 6:
			dropped += mustDropExpired(t, s, nowMS)
		case 7:
			_, _, err = s.Purge(ref, mustGet(t, s, ref).Hash(ref.Bucket, ref.Key))
		}

		if err != nil && !errors.Is(err, object.ErrTooManySiblings) {
			t.Fatal(err)
		}
		if i%250 == 0 { // Deleted rows slow down scans until they are compacted.
			if err := s.flush(); err != nil {
				t.Fatal(err)
			}
		}
		if got, want := expiryRows(t, s); !maps.Equal(got, want) {
			t.Fatalf("after %d changes there are the expiry rows %v, want %v", i, got, want)
		}
	}

	if dropped < 100 {
		t.Errorf("%d keys lost a value", dropped)
	}

	after := openFor(t, hinting(crash(fs, 50, 3)))
	if got, want := expiryRows(t, after); !maps.Equal(got, want) {
		t.Errorf("after a crash there are the expiry rows %v, want %v", got, want)
	}
}

// The expiry rows of a dropped partition are deleted when they become due, and do not affect new
// keys with the same names.
func TestExpiriesOfDroppedPartition(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := testRef(1, "k")
	put := func(expiresMS int64) {
		if _, err := s.Put(ref, nil, object.Sibling{Value: large(1), ExpiresMS: expiresMS}); err != nil {
			t.Fatal(err)
		}
	}

	put(20)
	if err := s.DropPartition(1); err != nil {
		t.Fatal(err)
	}

	put(40)
	mustDropExpired(t, s, 30)
	if len(mustGet(t, s, ref).Live(30)) != 1 {
		t.Error("a live value was dropped")
	}
	if got, want := expiryRows(t, s); !maps.Equal(got, want) || len(want) != 1 {
		t.Errorf("expiry rows %v, want %v", got, want)
	}
}
