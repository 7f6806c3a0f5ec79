package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/internal/keys"
	"starling/store/object"
)

// setJournal gives the test bucket a journal with the given ID, or stops its journal if the ID
// is 0.
func setJournal(s *Store, id uint64, retention time.Duration) {
	configs := map[string]JournalConfig{}
	if id != 0 {
		configs["b"] = JournalConfig{ID: id, Retention: retention}
	}
	s.journals.Configure(configs, func(string) bool { return false })
}

// readJournal reads journal 1 of the test bucket from a position to its end. It returns the keys of
// the entries, and the last page.
func readJournal(t *testing.T, s *Store, after Position) (keys []string, page JournalPage) {
	t.Helper()
	for hasGap := false; ; after = page.Next {
		var err error
		page, _, err = s.journals.Read(JournalQuery{Bucket: "b", ID: 1, After: after, Limit: MaxJournalPage})
		if err != nil {
			t.Fatal(err)
		}

		for _, e := range page.Entries {
			keys = append(keys, e.Key)
		}

		hasGap = hasGap || page.HasGap
		if page.Next == page.Tail {
			page.HasGap = hasGap
			return keys, page
		}
	}
}

// wantJournal checks the keys that follow a position, and returns the end of the journal.
func wantJournal(t *testing.T, s *Store, after Position, want ...string) Position {
	t.Helper()
	keys, page := readJournal(t, s, after)
	if !slices.Equal(keys, want) || page.HasGap {
		t.Fatalf("the journal has %q (gap: %v), want %q", keys, page.HasGap, want)
	}
	return page.Tail
}

func wantGap(t *testing.T, s *Store, after Position) {
	t.Helper()
	if keys, page := readJournal(t, s, after); !page.HasGap {
		t.Fatalf("the journal has %d entries and no gap after %v", len(keys), after)
	}
}

// expiringAfter returns an object whose only value expires after the duration d.
func expiringAfter(seq uint64, d time.Duration) object.Object {
	o := foreign(1, seq, "short")
	o.Siblings[0].ExpiresMS = time.Now().Add(d).UnixMilli()
	return o
}

// advanceTime lets d pass in virtual time, and waits for the store's background work.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestJournalRecordsOnlyChanges(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	mustPut(t, s, testRef(0, "before"), nil, "v")
	setJournal(s, 1, time.Hour)
	w := mustPut(t, s, testRef(0, "put"), nil, "v")
	mustMerge(t, s, testRef(1, "merged"), foreign(1, 1, "v"))
	mustMerge(t, s, testRef(0, "put"), w.Object) // changes nothing
	mustPut(t, s, object.Ref{Bucket: "other", Key: "k"}, nil, "v")
	mustMergeHint(t, s, hintName{testTarget(1), testRef(0, "hint")}, foreign(1, 1, "v"))
	if err := mergeTransferred(s, testRef(2, "moved"), foreign(1, 1, "v")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Purge(testRef(0, "put"), w.Object.Hash("b", "put")); err != nil {
		t.Fatal(err)
	}

	end := wantJournal(t, s, Position{}, "put", "merged")

	if err := errors.Join(
		s.journals.AddKeys([]object.Ref{testRef(0, "named"), {Bucket: "other", Key: "k"}}), s.journals.AddPartition(2),
	); err != nil {
		t.Fatal(err)
	}
	wantJournal(t, s, end, "named", "moved")

	page, _, err := s.journals.Read(JournalQuery{Bucket: "b", ID: 1, Prefix: "m", Limit: 1})
	if err != nil || len(page.Entries) != 1 ||
		page.Entries[0].Hash != foreign(1, 1, "v").Hash("b", "merged") || page.Next != end {
		t.Errorf("the first entry with the prefix is %+v, %v", page, err)
	}
}

func TestJournalOmitsTheLocksOfTransactions(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	setJournal(s, 1, time.Hour)

	var stored object.Object
	take := func(action register.Action, version register.Ballot) register.Ballot {
		p, _ := register.NewProposal(stored, register.BallotsOf(stored.Vector).Accepted+1, 1000)
		call := &register.Call{Value: object.Sibling{Op: object.OpID{1}, Value: []byte("v")}}
		call.Step = &register.Step{Action: action, Attempt: register.Attempt{ID: 1}, Version: version}
		r := p.Apply(call)

		stored = register.Accept(p).Request.Merge
		mustMerge(t, s, testRef(0, "k"), stored)
		return r.Progress.Intent
	}

	take(register.Lock, 0)
	take(register.Resolve, 0) // It discards the intent.
	intent := take(register.Lock, 0)
	wantJournal(t, s, Position{})

	take(register.Resolve, intent)
	wantJournal(t, s, Position{}, "k")
}

func TestJournalHidesEntriesAfterAnUncommittedOne(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	setJournal(s, 1, time.Hour)
	slow := s.journals.newBatch(s.engine.db.NewBatch())
	slow.add(s.journals.find("b"), JournalEntry{Key: "first"})
	mustPut(t, s, testRef(0, "second"), nil, "v")
	end := wantJournal(t, s, Position{})
	_, grown, _ := s.journals.Read(JournalQuery{Bucket: "b", ID: 1})
	slow.commit()
	<-grown
	wantJournal(t, s, end, "first", "second")
}

func TestJournalDoesNotSkipEntriesAfterACrash(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	setJournal(s, 1, time.Hour)
	mustPut(t, s, testRef(0, "synced"), nil, "v")
	crashed := crash(fs, 0, 1)

	for i := range 10 {
		mustPut(t, s, testRef(0, key(i)), nil, "v")
	}

	_, page := readJournal(t, s, Position{})

	s = openFor(t, small(crashed))
	mustPut(t, s, testRef(0, "new"), nil, "v")
	wantJournal(t, s, page.Tail, "new")
	wantJournal(t, s, Position{}, "synced", "new")
}

func TestBucketWithJournalSyncsUnderEveryDurability(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.Durability = None
	s := openFor(t, o)
	setJournal(s, 1, time.Hour)
	mustPut(t, s, testRef(0, "acknowledged"), nil, "v")
	wantJournal(t, openFor(t, small(crash(fs, 0, 1))), Position{}, "acknowledged")

	ref := testRef(0, "read")
	if _, err := s.Merge(ref, foreign(1, 1, "v")); errors.Join(err, s.WaitDurable(ref)) != nil {
		t.Fatal(err)
	}
	wantValues(t, mustGet(t, openFor(t, small(crash(fs, 0, 1))), ref), "v")
}

func TestJournalAgesOnlyWhileTheStoreIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		s := mustOpen(t, small(fs))
		setJournal(s, 1, time.Minute)
		mustPut(t, s, testRef(0, "old"), nil, "v")
		afterOld := wantJournal(t, s, Position{}, "old")
		advanceTime(50 * time.Second)
		mustPut(t, s, testRef(0, "new"), nil, "v")
		mustClose(t, s)
		advanceTime(24 * time.Hour)

		s = openFor(t, small(fs))
		advanceTime(5 * time.Second)
		end := wantJournal(t, s, Position{}, "old", "new")
		advanceTime(20 * time.Second)
		wantGap(t, s, Position{})
		wantJournal(t, s, afterOld, "new")

		advanceTime(time.Minute)
		wantGap(t, s, afterOld)
		wantJournal(t, s, end) // A reader that has read everything never falls behind.

		q := JournalQuery{Bucket: "b", ID: 1, NotBeforeMS: time.Now().Add(-time.Minute).UnixMilli()}
		if page, _, err := s.journals.Read(q); err != nil || page.HasGap {
			t.Errorf("a reader that starts after the deleted entries got %+v, %v", page, err)
		}
	})
}

func TestJournalIsLimitedInSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem())
		o.JournalMaxBytes = 4096
		s := openFor(t, o)
		setJournal(s, 1, time.Hour)

		for i := range 200 {
			mustPut(t, s, testRef(0, key(i)), nil, "v")
		}

		advanceTime(2 * journalInterval)
		keys, page := readJournal(t, s, Position{})
		size := s.journals.find("b").size()
		if size > 4096 || size < 3072 || !page.HasGap || keys[len(keys)-1] != key(199) {
			t.Errorf("the journal has %d bytes in %d entries (gap: %v)", size, len(keys), page.HasGap)
		}
	})
}

func TestRestartedJournalReportsAGap(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	setJournal(s, 1, time.Hour)
	mustMerge(t, s, testRef(0, "k"), expiringAfter(1, time.Hour))
	end := wantJournal(t, s, Position{}, "k")
	setJournal(s, 1, 2*time.Hour)
	wantJournal(t, s, Position{}, "k")

	_, grown, _ := s.journals.Read(JournalQuery{Bucket: "b", ID: 1})
	setJournal(s, 0, 0)
	<-grown
	_, _, err := s.journals.Read(JournalQuery{Bucket: "b", ID: 1})
	wantError(t, err, ErrNoJournal)
	if err := s.engine.visitRange([]byte{keys.KindJournal}, []byte{keys.KindTimer + 1}, func(key, _ []byte) error {
		return fmt.Errorf("row %q remains", key)
	}); err != nil {
		t.Error(err)
	}

	setJournal(s, 1, time.Hour) // Concurrent changes of a bucket can bring back the same feed.
	wantGap(t, s, end)
}

func TestJournalReportsLogLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		s := openFor(t, small(fs))
		setJournal(s, 1, time.Hour)

		lost := crashWithPositions(fs)
		removeFiles(t, lost, ".log")
		for range 2 { // The loss is still reported after it has been acknowledged.
			s := mustOpen(t, small(lost))
			if _, page := readJournal(t, s, Position{}); page.LogLossBoot != 2 {
				t.Errorf("boot %d reports a loss in boot %d, want 2", s.meta.Identity().Boot, page.LogLossBoot)
			}
			if err := s.AcknowledgeLogLoss(); err != nil {
				t.Error(err)
			}
			mustClose(t, s)
		}
	})
}

func TestTimersJournalEveryExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, small(vfs.NewMem()))
		mustMerge(t, s, testRef(0, "long expired"), expiringAfter(1, -time.Minute))
		mustMerge(t, s, testRef(1, "older than the journal"), expiringAfter(1, 10*time.Second))
		setJournal(s, 1, time.Hour)

		// Let the scan of existing values finish. If it overlapped the renewal below, it could
		// recreate the replaced timer, which repeats a key as the feed is allowed to.
		synctest.Wait()
		mustMerge(t, s, testRef(0, "renewed"), expiringAfter(1, 10*time.Second))
		mustMerge(t, s, testRef(0, "renewed"), expiringAfter(2, time.Hour))
		mustMerge(t, s, testRef(0, "sibling"), object.Merge(expiringAfter(1, 20*time.Second), foreign(2, 1, "lasting")))

		purged := expiringAfter(1, 30*time.Second)
		mustMerge(t, s, testRef(0, "purged"), purged)
		if err := mergeTransferred(s, testRef(0, "moved"), expiringAfter(1, 40*time.Second)); err != nil {
			t.Fatal(err)
		}

		end := wantJournal(t, s, Position{}, "renewed", "renewed", "sibling", "purged")
		if _, _, err := s.Purge(testRef(0, "purged"), purged.Hash("b", "purged")); err != nil {
			t.Fatal(err)
		}

		advanceTime(10*time.Second + timerMargin - time.Millisecond)
		wantJournal(t, s, end)
		for _, key := range []string{"older than the journal", "sibling", "purged", "moved"} {
			advanceTime(2 * time.Second)
			end = wantJournal(t, s, end, key)
			advanceTime(8 * time.Second)
		}
		wantJournal(t, s, end)
	})
}

func TestTimersWaitUntilTheTimeIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem())
		known := time.Now().Add(time.Minute)
		o.Now = func() time.Time {
			if time.Now().Before(known) {
				return time.Unix(0, 0)
			}
			return time.Now()
		}

		s := openFor(t, o)
		s.journals.Configure(
			map[string]JournalConfig{"b": {ID: 1, Mode: datatype.Redis, Retention: time.Hour}},
			func(string) bool { return false },
		)

		mustMerge(t, s, testRef(0, "k"), expiringAfter(1, time.Second))
		advanceTime(50 * time.Second)
		end := wantJournal(t, s, Position{}, "k")
		if s.journals.TimersFiredThrough(time.Now().Add(-time.Minute / 2).UnixMilli()) {
			t.Error("timers are reported as fired")
		}

		advanceTime(20 * time.Second)
		wantJournal(t, s, end, "k")
	})
}

// A node without a majority of other clocks follows its own clock, also when it is set back.
func TestTimersFireAfterTheClockWentBack(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var offset atomic.Int64
			o := small(vfs.NewMem())
			o.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
			s := openFor(t, o)
			setJournal(s, 1, time.Hour)
			synctest.Wait() // The scan of existing values must not overlap the write and the jump of the clock.
			mustMerge(t, s, testRef(0, "revived"), expiringAfter(1, 10*time.Second))
			offset.Store(int64(time.Minute))
			advanceTime(2 * journalInterval)

			end := wantJournal(t, s, Position{}, "revived", "revived")
			if restarts {
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}

			offset.Store(0)
			if restarts {
				s = openFor(t, o)
			}

			advanceTime(15 * time.Second)
			end = wantJournal(t, s, end, "revived")

			// The clock is behind so briefly that only a write sees it.
			offset.Store(int64(-time.Minute))
			mustMerge(t, s, testRef(0, "brief"), expiringAfter(1, -30*time.Second))
			offset.Store(0)
			advanceTime(2 * journalInterval)
			wantJournal(t, s, end, "brief", "brief")
		})
	}
}

// A reader must either receive every entry after its position, or be told that there is a gap.
func TestRepairKeepsTheTailOfADamagedJournal(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, healOptions(fs))
	setJournal(s, 1, time.Hour)

	var refs []object.Ref
	for i := range 2000 {
		refs = append(refs, testRef(0, fmt.Sprintf("%x", noise(uint64(i), 16))))
	}

	if err := errors.Join(s.journals.AddKeys(refs), s.flush()); err != nil {
		t.Fatal(err)
	}

	table := newestTable(t, s, keys.KindJournal)
	damage(t, fs, table, size(t, fs, table)/2)
	end := Position{s.meta.Identity().Boot, s.journals.find("b").size()}
	mustPut(t, s, testRef(0, "last"), nil, "v")

	first, limit := []byte{keys.KindJournal}, []byte{keys.KindJournal + 1}
	err := s.engine.visitRange(first, limit, func(_, _ []byte) error { return nil })
	if !errors.Is(err, ErrCorrupt) {
		t.Fatalf("reading the journal: got %v, want corruption", err)
	}
	waittest.Eventually(t, "the damage to be found", func() bool { return len(s.repairer.Damaged()) > 0 })
	if err := repair(t, s, s.repairer.Damaged()[0], noCopy, nil); err != nil {
		t.Fatal(err)
	}
	wantGap(t, s, Position{})
	wantJournal(t, s, end, "last")
}

// A reader that could not reach this node starts at a time instead of a position. Entries that were
// deleted before that time are no gap for it, even if the node did not know the time when it
// deleted them.
func TestJournalDatesItsGapOnceTheTimeIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isTimeKnown atomic.Bool
		o := small(vfs.NewMem())
		o.Now = func() time.Time {
			if !isTimeKnown.Load() {
				return time.Unix(0, 0)
			}
			return time.Now()
		}

		s := mustOpen(t, o)
		setJournal(s, 2, time.Hour)
		setJournal(s, 1, time.Hour) // As at a restart after the feed was turned off and on.
		synctest.Wait()
		isTimeKnown.Store(true)
		advanceTime(time.Minute)
		mustClose(t, s)

		q := JournalQuery{Bucket: "b", ID: 1, NotBeforeMS: time.Now().UnixMilli()}
		s = openFor(t, o)
		if page, _, err := s.journals.Read(q); err != nil || page.HasGap {
			t.Errorf("after the journal was replaced: got %+v, %v", page, err)
		}

		setJournal(s, 1, time.Minute)
		mustPut(t, s, testRef(0, "old"), nil, "v")
		isTimeKnown.Store(false)
		advanceTime(time.Minute)
		q.NotBeforeMS = time.Now().UnixMilli()
		advanceTime(20 * time.Second)
		isTimeKnown.Store(true)
		advanceTime(2 * time.Second)
		if page, _, err := s.journals.Read(q); err != nil || page.HasGap || s.journals.find("b").size() > 0 {
			t.Errorf("after an entry has aged: got %+v, %v", page, err)
		}
	})
}

// The second write has returned, so a checkpoint must not claim to cover it before its entry is
// readable.
func TestWaitForJournalWaitsOnlyForHiddenEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, small(vfs.NewMem()))
		setJournal(s, 1, time.Hour)
		slow := s.journals.newBatch(s.engine.db.NewBatch())
		slow.add(s.journals.find("b"), JournalEntry{Key: "first"})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := s.journals.Wait(ctx, "b"); err != nil {
			t.Fatal(err)
		}

		mustPut(t, s, testRef(0, "second"), nil, "v")
		wantError(t, s.journals.Wait(ctx, "b"), context.DeadlineExceeded)
		time.AfterFunc(time.Second, slow.commit)
		if err := s.journals.Wait(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		wantJournal(t, s, Position{}, "first", "second")
	})
}
