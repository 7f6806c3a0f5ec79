package gc

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/antientropy/purge"
	"starling/gossip/clock"
	"starling/ring"
	"starling/store/object"
	"starling/store/storetest"
)

// A node that has not verified its clock may date a delete weeks ahead.
func TestPostdatedTombstoneIsPurgedAfterMinAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTrimWorld(t, 1, func(*CollectorOptions) {})
		tombstone := storetest.Tombstone(1, 1)
		tombstone.ModifiedMS = time.Now().Add(14 * 24 * time.Hour).UnixMilli()
		o := storetest.Written(t, tombstone)
		w.replicate(o)

		s := w.owners[0].server
		k := purge.Key{Ref: w.ref, Hash: o.Hash(w.ref.Bucket, w.ref.Key), Action: purge.Delete, Vector: o.Vector}
		wantState := func(want purge.State) {
			t.Helper()
			if got, _ := s.verifyKey(true, &k, s.cutoffMS(), nil); got != want {
				t.Errorf("got state %v, want %v", got, want)
			}
		}

		time.Sleep(s.opts.MinAge - time.Second)
		wantState(purge.TooRecent)
		time.Sleep(2 * time.Second)
		wantState(purge.Agreed)
	})
}

// The leader may consider a backdated tombstone old, so every owner must check its age.
func TestOwnerRejectsEarlyPurgeOfBackdatedTombstone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTrimWorld(t, 1, func(*CollectorOptions) {})
		value := storetest.Tombstone(1, 1)
		value.Tombstone, value.ModifiedMS = false, time.Now().UnixMilli()
		w.replicate(storetest.Written(t, value))

		tombstone := storetest.Tombstone(1, 2)
		tombstone.ModifiedMS = time.Now().Add(-14 * 24 * time.Hour).UnixMilli()
		o := storetest.Written(t, tombstone)
		o.Vector = o.Vector.With(value.Dot)
		w.replicate(o)

		s := w.owners[0].server
		k := purge.Key{Ref: w.ref, Hash: o.Hash(w.ref.Bucket, w.ref.Key), Action: purge.Delete, Vector: o.Vector}
		for _, want := range []purge.State{purge.TooRecent, purge.Agreed} {
			time.Sleep(s.opts.MinAge/2 + time.Second)
			if got, _ := s.verifyKey(true, &k, s.cutoffMS(), nil); got != want {
				t.Errorf("got state %v, want %v", got, want)
			}
		}
	})
}

// Tombstones and idempotency records identify retries, so a clock step must not shorten their life.
func TestClockStepDeletesNothingEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var behind atomic.Int64
		behind.Store(int64(time.Hour))
		c := clock.New(clock.Options{
			Wall:   func() time.Time { return time.Now().Add(-time.Duration(behind.Load())) },
			Peers:  func() []ring.NodeID { return nil },
			Logger: slog.New(slog.DiscardHandler),
		})

		w := newTrimWorld(t, 1, func(o *CollectorOptions) { o.Local.opts.SteadyNow = c.SteadyNow })
		w.Run(c.Run)
		time.Sleep(time.Hour)

		tombstone := storetest.Tombstone(1, 1)
		tombstone.ModifiedMS = c.Now().UnixMilli()
		w.replicate(storetest.Written(t, tombstone))
		w.keepRecords(w.ref, time.Since(c.Now()), 1)
		behind.Store(0)

		s := w.owners[0].server
		wantCandidates := func(want int) {
			t.Helper()
			keys, _, err := s.candidates(t.Context(), []uint32{w.ref.Partition}, object.Ref{}, 7, 1000, unitWeight)
			if err != nil || len(keys) != want {
				t.Errorf("got %d purge candidates and error %v, want %d", len(keys), err, want)
			}
		}

		wantCandidates(0)
		time.Sleep(s.opts.MinAge - time.Second)
		wantCandidates(0)
		time.Sleep(2 * time.Second)
		wantCandidates(1)

		afterTrims(int(dedupWindow/trimInterval) - 1)
		w.wantRecords(1)
		afterTrims(3)
		w.wantRecords()
	})
}
