package store

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
)

func mustPutExpiring(t *testing.T, s *Store, ref object.Ref, expiresMS int64) {
	t.Helper()
	if _, err := s.Put(ref, nil, object.Sibling{Value: large(1), ExpiresMS: expiresMS}); err != nil {
		t.Fatal(err)
	}
}

func TestDueFloorKeepsWritesThatOverlapAScan(t *testing.T) {
	var f dueFloor
	wantFloor := func(want int64) {
		t.Helper()
		if f.ms != want {
			t.Fatalf("the floor is %d, want %d", f.ms, want)
		}
	}

	_, raise := f.beginScan()
	f.lower(70)
	raise(100)
	wantFloor(70)

	// The second scan has cleared the record of the write, which the first scan may have missed.
	_, first := f.beginScan()
	f.lower(80)
	_, second := f.beginScan()
	first(100)
	wantFloor(70)

	second(80)
	wantFloor(80)
}

func TestDropExpiredResumesWhereItEnded(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	mustPutExpiring(t, s, testRef(1, "first"), 100)
	if n := mustDropExpired(t, s, 1000); n != 1 {
		t.Fatalf("dropped %d values, want 1", n)
	}

	// This row takes the place of the deleted rows, whose cost is invisible.
	unannounced := appendExpiryKey(nil, 500, keys.AppendData(nil, testRef(1, "gone")))
	mustSucceed(t, s.engine.db.Set(unannounced, nil, pebble.NoSync))
	mustSucceed(t, s.DropExpired(2000, func(int, []object.Ref) error {
		return errors.New("the call has read the times that the previous call had passed")
	}))

	// A replica or hint can arrive long after its expiry.
	mustPutExpiring(t, s, testRef(1, "late"), 200)
	if n := mustDropExpired(t, s, 2000); n != 2 {
		t.Errorf("visited %d rows after a late replica, want 2", n)
	}

	_, err := s.hints.Put(testTarget(1), testRef(1, "hint"), nil, object.Sibling{Value: large(1), ExpiresMS: 300})
	if n := mustDropExpired(t, s, 2000); n != 1 || err != nil {
		t.Errorf("visited %d rows after a late hint, want 1 (error: %v)", n, err)
	}
}

func TestDropExpiredDoesNotPassUnfinishedWork(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	register, expired := testRef(1, "register"), proposalOf(1)
	expired.Siblings[0].Value, expired.Siblings[0].ExpiresMS = large(1), 5000
	mustMerge(t, s, register, expired)

	for i := range 2 * dropExpiredRows {
		mustPutExpiring(t, s, testRef(2, key(i)), int64(100+i))
	}

	interruption := errors.New("interrupted")
	wantError(t, s.DropExpired(9000, func(int, []object.Ref) error { return interruption }), interruption)

	for _, want := range []int{dropExpiredRows + 1, 1, 1} {
		visited, due := 0, []object.Ref{}
		mustSucceed(t, s.DropExpired(9000, func(n int, registers []object.Ref) error {
			visited, due = visited+n, append(due, registers...)
			return nil
		}))

		if visited != want || !slices.Equal(due, []object.Ref{register}) {
			t.Fatalf("visited %d rows and the registers %v, want %d rows and %v", visited, due, want, register)
		}
	}
}

// Every key with a TTL is a candidate, long before it is due.
func TestCandidatesAreScannedOnlyIfOneIsDue(t *testing.T) {
	scans := 0
	o := small(vfs.NewMem())
	o.TestHook = func(call Call, _ object.Ref) error {
		if call == CallScan {
			scans++
		}
		return nil
	}

	s := openFor(t, o)
	want := func(dueBeforeMS int64, wantFound, wantScans int) {
		t.Helper()
		scans = 0
		if found := len(candidates(t, s, 1, dueBeforeMS)); found != wantFound || scans != wantScans {
			t.Fatalf("before %d: %d candidates in %d scans, want %d in %d",
				dueBeforeMS, found, scans, wantFound, wantScans)
		}
	}

	mustPutExpiring(t, s, testRef(1, "a"), 2000)
	mustPutExpiring(t, s, testRef(1, "b"), 1000)
	want(500, 0, 1)
	want(1000, 0, 0)

	// Neither of these scans sees the earliest key.
	for range s.Candidates(1, object.Ref{}, 3000) {
		break
	}
	for range s.Candidates(1, testRef(1, "b"), 3000) {
	}
	want(1001, 1, 1)

	mustPutExpiring(t, s, testRef(1, "c"), 700)
	want(700, 0, 0)
	want(701, 1, 1)

	mustMerge(t, s, testRef(1, "promise"), promiseOf(1))
	s.promises.listPromises()
	want(1, 1, 1)
}
