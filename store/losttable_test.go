package store

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
)

// Whichever table is missing, and wherever the power fails while the store replaces it, the store
// starts, and a read returns either the latest version of a key or ErrCorrupt.
func TestMissingTableNeverYieldsOldData(t *testing.T) {
	t.Parallel()
	options := func(fs vfs.FS) Options {
		o := small(fs)
		o.HasReplicas = func(func(string) []byte) bool { return true }
		return o
	}
	live := vfs.NewCrashableMem()
	s := mustOpen(t, options(live))
	old, overwritten, purged := testRef(1, "old"), testRef(1, "overwritten"), testRef(2, "purged")
	refs := []object.Ref{old, overwritten, purged}
	for _, ref := range refs {
		mustPut(t, s, ref, nil, "first")
	}
	if err := errors.Join(s.flush(), s.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)); err != nil {
		t.Fatal(err)
	}
	mustPut(t, s, overwritten, nil, "second")
	// The newer table holds the Pebble tombstone that a purge would leave.
	if err := errors.Join(s.db.Delete(appendDataKey(nil, purged), nil), s.flush()); err != nil {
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
		if err := errors.Join(fs.Remove(table), syncDir(fs, testDir)); err != nil {
			t.Fatal(err)
		}
		moments := atEveryWrite(fs, func(fs vfs.FS) { mustClose(t, mustOpen(t, options(fs))) })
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
