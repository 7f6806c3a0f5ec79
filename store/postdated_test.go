package store

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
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
