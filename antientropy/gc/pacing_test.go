package gc

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// longFlushInterval is the flush interval of a large store.
const longFlushInterval = 8 * time.Minute

// roundsIn is the number of the collector's intervals in d.
func roundsIn(d time.Duration) int { return int(d / DefaultCollectInterval) }

// flushingEvery returns options with a flush interval that the test can change.
func flushingEvery(interval *atomic.Int64) func(*CollectorOptions) {
	interval.Store(int64(longFlushInterval))
	return func(o *CollectorOptions) {
		o.FlushInterval = func() time.Duration { return time.Duration(interval.Load()) }
	}
}

func TestPurgeWaitsForTheFlushIntervalWhileDisksHaveRoom(t *testing.T) {
	var interval atomic.Int64
	inPurgeWorld(t, 3, flushingEvery(&interval), func(w *purgeWorld) {
		wantCopies := func(n, want int, when string) {
			t.Helper()
			if got := w.traces(purgeRef(n)); got != want {
				t.Errorf("%d copies of the tombstone %s, want %d", got, when, want)
			}
		}

		w.afterRounds(1)
		w.deleted(purgeRef(0))
		w.afterRounds(roundsIn(untilNextMultiple(longFlushInterval)) - 1)
		wantCopies(0, 3, "before the end of the interval")
		w.afterRounds(1)
		wantCopies(0, 0, "after the interval")

		w.deleted(purgeRef(1))
		w.afterRounds(5)
		wantCopies(1, 3, "while the disks have room")
		interval.Store(0)
		w.afterRounds(1)
		wantCopies(1, 0, "on a disk that is short of space")
	})
}

// One blocked key must not make the purge of the other keys flush in every round.
func TestBlockedScansBackOffToTheFlushInterval(t *testing.T) {
	var interval atomic.Int64
	inPurgeWorld(t, 3, flushingEvery(&interval), func(w *purgeWorld) {
		blocked := purgeRef(0)
		w.deleted(blocked)
		leader := w.nodes[w.leads(blocked)]
		hint := leader.keepHint(blocked)

		callsIn := func(d time.Duration) int {
			before := len(w.calls)
			w.afterRounds(roundsIn(d))
			return len(w.calls) - before
		}

		perScan := callsIn(DefaultCollectInterval)
		if calls := callsIn(DefaultCollectInterval); calls < perScan {
			t.Errorf("%d calls followed a blocked scan of %d calls, want a prompt retry", calls, perScan)
		}

		callsIn(2 * longFlushInterval)
		if calls := callsIn(3 * longFlushInterval); calls != 3*perScan {
			t.Errorf("%d calls in three intervals, want three scans of %d", calls, perScan)
		}

		leader.RemoveHint(hint)
		if callsIn(longFlushInterval); w.traces(blocked) > 0 {
			t.Error("the key was not purged within an interval after its hint was delivered")
		}
	})
}

func TestTrimOfRecordsWaitsForTheFlushInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds = 4
		var interval atomic.Int64
		w := newTrimWorld(t, 3, flushingEvery(&interval))
		time.Sleep(untilNextMultiple(longFlushInterval) + longFlushInterval/2)

		// Each minute, one record becomes old enough to be deleted.
		minutes := int(rounds * longFlushInterval / time.Minute)
		for i := range minutes {
			w.keepRecords(w.ref, dedupWindow-longFlushInterval-time.Duration(i)*time.Minute, uint64(i+1))
		}

		for range rounds + 2 {
			time.Sleep(longFlushInterval)
			if overdue, _ := w.trimmers[w.owners[0]].OverdueRecords(); overdue > 0 {
				t.Errorf("%d bytes of records became overdue between two rounds", overdue)
			}
		}

		w.wantRecords()
		w.wantEpochs(rounds + 1)
	})
}
