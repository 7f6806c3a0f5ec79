package store

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

// Whichever table is missing, and wherever the power fails while the store replaces it, the store
// starts, and a read returns either the latest version of a key or ErrCorrupt.
func TestMissingTableNeverYieldsOldData(t *testing.T) {
	// In real time, each Close could wait for tableStatsRetryDelay.
	synctest.Test(t, testMissingTable)
}

func testMissingTable(t *testing.T) {
	options := func(fs vfs.FS) Options {
		o := small(fs)
		o.tuneEngine = disableCompactions
		o.HasReplicas = func(func(string) []byte) bool { return true }
		return o
	}

	live := vfs.NewCrashableMem()
	s := mustOpen(t, options(live))
	old := testRef(1, "old")
	overwritten := testRef(1, "overwritten")
	purged := testRef(2, "purged")

	refs := []object.Ref{old, overwritten, purged}
	for _, ref := range refs {
		mustPut(t, s, ref, nil, "first")
	}

	if err := errors.Join(s.flush(), s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)); err != nil {
		t.Fatal(err)
	}

	mustPut(t, s, overwritten, nil, "second")

	// The newer table holds the Pebble tombstone that the purge leaves.
	_, _, err := s.Purge(purged, mustGet(t, s, purged).Hash(purged.Bucket, purged.Key))
	if err := errors.Join(err, s.flush()); err != nil {
		t.Fatal(err)
	}

	intact := crash(live, 100, 1)
	mustClose(t, s)
	tables := filesWith(t, intact, ".sst")
	if len(tables) < 2 {
		t.Fatalf("the tables are %v, want several", tables)
	}

	siblings := []int{1, 2, 0}
	for _, table := range slices.Sorted(slices.Values(tables)) {
		fs := crash(intact, 100, 1)
		if err := errors.Join(fs.Remove(table), disk.SyncDir(fs, testDir)); err != nil {
			t.Fatal(err)
		}

		moments := atEveryWrite(t, fs, func(fs vfs.FS) { mustClose(t, mustOpen(t, options(fs))) })
		for i, after := range append(moments, fs) {
			s := mustOpen(t, options(after))
			for k, ref := range refs {
				if o, err := s.Get(ref); ignoreCorrupt(err) != nil || err == nil && len(o.Siblings) != siblings[k] {
					t.Errorf("without %s, moment %d: %s reads %v, %v", table, i, ref.Key, o, err)
				}
			}
			mustClose(t, s)
		}
	}
}

// Pebble 2.1.7 retries to load the statistics of an unreadable table without a pause, and reports
// every attempt as a background error (table_stats.go).
func TestUnreadableTableDoesNotFloodTheLog(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	o := small(fs)
	o.HasReplicas = func(func(string) []byte) bool { return true }
	s := mustOpen(t, o)
	mustPut(t, s, testRef(1, "k"), nil, "v")
	mustClose(t, s)
	removeFiles(t, fs, ".sst")

	var log strings.Builder
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s = mustOpen(t, o)
	waittest.Eventually(t, "Pebble to retry", func() bool { return s.counts.backgroundErrors.Load() > 10 })

	mustClose(t, s)
	if lines := strings.Count(log.String(), "level=ERROR"); lines > 10 {
		t.Errorf("the log has %d errors, and begins:\n%.2000s", lines, &log)
	}
}

// A missing table must not cause the loss of hints in newer tables. It must not bring back a hint
// that was delivered either, although an older table still has that hint.
func TestMissingTableKeepsNewerHints(t *testing.T) {
	t.Parallel()
	o := small(vfs.NewMem())
	o.HintsMaxBytes = 1 << 20
	o.HintsMaxTargetBytes = 1 << 20
	o.tuneEngine = disableCompactions
	o.HasReplicas = func(func(string) []byte) bool { return true }

	s := mustOpen(t, o)
	target := [16]byte{7}
	putHint := func(name string) object.Object {
		result, err := s.hints.Put(target, testRef(1, name), nil, object.Sibling{Value: []byte(name)})
		if err != nil {
			t.Fatal(err)
		}
		return result.Object
	}

	ref := testRef(1, "delivered")
	delivered := putHint(ref.Key)
	if err := errors.Join(s.flush(), s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)); err != nil {
		t.Fatal(err)
	}
	if dropped, err := s.hints.Drop(target, ref, delivered.Hash(ref.Bucket, ref.Key)); err != nil || !dropped {
		t.Fatal(dropped, err)
	}

	putHint("a lost hint")
	putHint("the other lost hint")
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	missing := newestTable(t, s, keys.KindHint)
	putHint("newer")
	mustClose(t, s)
	if err := o.FS.Remove(missing); err != nil {
		t.Fatal(err)
	}

	s = mustOpen(t, o)
	defer mustClose(t, s)

	waittest.Eventually(t, "the damage to be found", func() bool { return len(s.repairer.Damaged()) > 0 })
	for _, group := range s.repairer.Damaged() {
		if err := s.repairer.Repair(t.Context(), group, nil); err != nil {
			t.Fatal(err)
		}
	}

	var hinted []string
	for hint, err := range s.hints.Scan(target, object.Ref{}) {
		if err != nil {
			t.Fatal(err)
		}
		hinted = append(hinted, hint.Ref.Key)
	}

	if counted := s.hints.forTarget(target).hints; !slices.Equal(hinted, []string{"newer"}) || counted != 1 {
		t.Errorf("the hints are %q and %d are counted, want only the newer hint", hinted, counted)
	}
}
