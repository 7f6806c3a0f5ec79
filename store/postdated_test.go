package store

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

func TestPostdatedTombstoneAgesFromItsArrival(t *testing.T) {
	const startMS, dayMS = 1_800_000_000_000, 86_400_000

	for name, tt := range map[string]struct{ arrivalMS, stampMS, wantMS int64 }{
		"postdated":               {startMS, startMS + 14*dayMS, startMS},
		"slightly ahead":          {startMS, startMS + 2000, startMS + 2000},
		"postdated, time unknown": {0, startMS + 14*dayMS, startMS + 1000},
		"correct, time unknown":   {0, startMS, startMS},
	} {
		t.Run(name, func(t *testing.T) {
			var nowMS atomic.Int64
			nowMS.Store(tt.arrivalMS)
			opts := small(vfs.NewMem())
			opts.Now = func() time.Time { return time.UnixMilli(nowMS.Load()) }
			s, ref := openFor(t, opts), testRef(1, "k")

			wantDue := func(beforeMS int64, want bool) {
				t.Helper()
				got := false
				for c, err := range s.Candidates(1, object.Ref{}, beforeMS) {
					if err != nil {
						t.Fatal(err)
					}
					got = c.Delete
				}
				if got != want {
					t.Errorf("due before %d: got %v, want %v", beforeMS, got, want)
				}
			}

			mustDelete(t, s, ref, tt.stampMS)
			wantDue(tt.wantMS, false)
			nowMS.Store(startMS + 1000)
			wantDue(tt.wantMS, false)
			nowMS.Store(startMS + dayMS)
			wantDue(tt.wantMS+1, true)

			// Another delete restarts the wait.
			mustDelete(t, s, ref, startMS+14*dayMS)
			wantDue(startMS+dayMS, false)
			wantDue(startMS+dayMS+1, true)
		})
	}
}

// A tombstone must outlive the retries of the put that it deletes, even if a wrong clock dated it.
// Source: "Minimum age" in docs/design/deletes.md.
func TestBackdatedTombstoneIsNotDueEarly(t *testing.T) {
	const startMS, dayMS = 1_800_000_000_000, 86_400_000

	for name, tt := range map[string]struct{ putMS, arrivalMS, wantMS int64 }{
		"time unknown":         {startMS - 2*dayMS, 0, startMS},
		"older than the value": {startMS - 1000, startMS, startMS - 1000},
		"value is postdated":   {startMS + dayMS, startMS, startMS},
		"delivered late":       {startMS - 2*dayMS, startMS, startMS - dayMS},
	} {
		t.Run(name, func(t *testing.T) {
			var nowMS atomic.Int64
			nowMS.Store(tt.arrivalMS)
			opts := small(vfs.NewMem())
			opts.Now = func() time.Time { return time.UnixMilli(nowMS.Load()) }
			s, ref := openFor(t, opts), testRef(1, "k")

			value := foreign(9, 1, "v")
			value.Siblings[0].ModifiedMS = tt.putMS
			mustMerge(t, s, ref, value)
			mustDelete(t, s, ref, startMS-dayMS)

			// Another backdated delete must not shorten the wait.
			nowMS.Store(startMS)
			mustDelete(t, s, ref, startMS-dayMS)
			nowMS.Store(startMS + dayMS)

			for c, err := range s.Candidates(1, object.Ref{}, tt.wantMS) {
				t.Errorf("%v is due early (error: %v)", c.Ref, err)
			}

			gotMS, err := s.DeadSinceMS(ref, mustGet(t, s, ref).Hash(ref.Bucket, ref.Key))
			if gotMS != tt.wantMS || err != nil {
				t.Errorf("the key is dead since %d (error: %v), want %d", gotMS, err, tt.wantMS)
			}
		})
	}
}

// dueFromMS is like DeadSinceMS, and also checks that a scan agrees.
func dueFromMS(t *testing.T, s *Store, ref object.Ref) int64 {
	t.Helper()
	ms, err := s.DeadSinceMS(ref, mustGet(t, s, ref).Hash(ref.Bucket, ref.Key))
	mustSucceed(t, err)

	for beforeMS, want := range map[int64]bool{ms: false, ms + 1: true} {
		list := candidates(t, s, ref.Partition, beforeMS)
		if got := len(list) == 1 && list[0].Delete; got != want {
			t.Errorf("due before %d: got %v, want %v", beforeMS, got, want)
		}
	}
	return ms
}

func TestBackdatedTombstoneIsNotDueEarlyInAnyObject(t *testing.T) {
	const startMS, dayMS = 1_800_000_000_000, 86_400_000
	backdated := tombstone(startMS - dayMS)

	// A fallback node has dated both the put and the delete.
	hinted := siblings(backdated)
	hinted.Replaced = []object.Replaced{{Op: object.OpID{1}, ModifiedMS: backdated.ModifiedMS}}

	for name, tt := range map[string]struct {
		o                 object.Object
		arrivalMS, wantMS int64
	}{
		"many actors":   {wide(9, backdated), 0, startMS},
		"expired value": {siblings(backdated, expiring(1, startMS-dayMS)), 0, startMS},
		"live value":    {siblings(backdated, expiring(1, startMS+2*dayMS)), 0, startMS + 2*dayMS},
		"from a hint":   {hinted, startMS, startMS},
	} {
		t.Run(name, func(t *testing.T) {
			var nowMS atomic.Int64
			nowMS.Store(tt.arrivalMS)
			opts := small(vfs.NewMem())
			opts.Now = func() time.Time { return time.UnixMilli(nowMS.Load()) }
			s, ref := openFor(t, opts), testRef(1, "k")

			mustMerge(t, s, ref, tt.o)
			nowMS.Store(startMS)
			if got := dueFromMS(t, s, ref); got != tt.wantMS {
				t.Errorf("the key is dead since %d, want %d", got, tt.wantMS)
			}

			// A change of the vector neither shortens nor restarts the wait.
			nowMS.Store(startMS + dayMS)
			tt.o.Vector = tt.o.Vector.With(version.Dot{Actor: 77, Seq: 1})
			mustMerge(t, s, ref, tt.o)
			if got := dueFromMS(t, s, ref); got != tt.wantMS {
				t.Errorf("after a merge, the key is dead since %d, want %d", got, tt.wantMS)
			}
		})
	}
}

func TestRepairDoesNotMakeABackdatedTombstoneDue(t *testing.T) {
	const startMS, dayMS = 1_800_000_000_000, 86_400_000
	opts := small(vfs.NewMem())
	opts.Now = func() time.Time { return time.UnixMilli(startMS) }
	s, ref := openFor(t, opts), testRef(1, "k")

	put := object.Sibling{Op: object.OpID{1}, Attempt: object.AttemptRetry, ModifiedMS: startMS}
	mustMerge(t, s, ref, siblings(put))
	mustDelete(t, s, ref, startMS-dayMS)

	s.losses.recordLoss(loss{partitions: []uint32{1}})
	mustSucceed(t, repair(t, s, []uint32{1}, noCopy, nil))
	if got := dueFromMS(t, s, ref); got != startMS {
		t.Errorf("the key is dead since %d, want %d", got, startMS)
	}
}
