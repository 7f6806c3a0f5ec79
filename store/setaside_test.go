package store

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/datatype"
	"starling/store/internal/keys"
	"starling/store/object"
)

// These tests state that a read error loses nothing, however long it lasts.
// Source: docs/runbooks/KeysLost.md.

func noneDropped(string) bool { return false }

// storeWithSetAsideRows fills a store, makes the block that contains bad unreadable, and repairs
// the store from source. It returns the store after a restart and a failed reread.
func storeWithSetAsideRows(
	t *testing.T, bad []byte, source func(object.Ref) RecoveredObject, fill func(*Store),
) (*Store, *sectorFS) {
	fs := &sectorFS{FS: vfs.NewMem()}
	s := mustOpen(t, healOptions(fs))
	fill(s)
	mustClose(t, s)

	fs.failAt(bad)
	s = mustOpen(t, healOptions(fs))
	scrubAll(t, s)
	time.Sleep(time.Minute)
	for _, group := range s.repairer.Damaged() {
		mustSucceed(t, repair(t, s, group, source, nil))
	}
	mustClose(t, s)

	s = openFor(t, healOptions(fs))
	if err := s.repairer.RereadLostKeys(t.Context(), noneDropped); err == nil || !s.lost.HasSetAsideRows(1) {
		t.Fatalf("no rows are reported as set aside, and rereading returns %v", err)
	}
	return s, fs
}

func endReadError(t *testing.T, s *Store, fs *sectorFS, isDropped func(string) bool) {
	t.Helper()
	fs.bad.Store(nil)
	mustSucceed(t, s.repairer.RereadLostKeys(t.Context(), isDropped))

	files := fmt.Sprint(filesWith(t, fs, ""))
	if s.lost.HasRereadable() || strings.Contains(files, beforeRepairPrefix) {
		t.Errorf("rows are still set aside in %s", files)
	}
}

func storeWithSetAsideHint(t *testing.T) (*Store, *sectorFS) {
	return storeWithSetAsideRows(t, sectorValue(2)[100:120], noCopy, func(s *Store) {
		for i := range sectorKeys {
			mustMergeHint(t, s, hintName{testTarget(1), testRef(1, key(i))}, foreign(9, 1, string(sectorValue(i))))
		}
	})
}

func TestHintsReturnWhenAReadErrorPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, fs := storeWithSetAsideHint(t)
		delivered := testRef(1, key(0))
		if !s.lost.MayReread(testRef(1, key(2))) || s.lost.MayReread(delivered) || s.lost.HasSetAsideRows(2) {
			t.Error("exactly the keys in the damaged range must be protected from purges")
		}

		hash := foreign(9, 1, string(sectorValue(0))).Hash(delivered.Bucket, delivered.Key)
		if dropped, err := s.hints.Drop(testTarget(1), delivered, hash); !dropped {
			t.Fatal("failed to drop a readable hint:", err)
		}

		endReadError(t, s, fs, noneDropped)
		if n := len(checkHints(t, s)); n != sectorKeys-1 {
			t.Errorf("%d hints are left", n)
		}
	})
}

func TestDiscardedHintsDoNotReturn(t *testing.T) {
	for _, isDropped := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, fs := storeWithSetAsideHint(t)
			readable := len(checkHints(t, s))

			// The cluster must remember a drop for as long as the bucket's hints may return.
			_, err := s.BucketNames()
			wantError(t, err, ErrCorrupt)
			if !isDropped {
				mustSucceed(t, s.lost.Accept())
			}

			endReadError(t, s, fs, func(string) bool { return isDropped })
			if n := len(checkHints(t, s)); n != readable {
				t.Errorf("%d hints became %d", readable, n)
			}
		})
	}
}

func TestHintsThatOpenCannotReadReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		ref := testRef(1, key(0))
		s := mustOpen(t, healOptions(mem))
		mustMergeHint(t, s, hintName{testTarget(1), ref}, foreign(9, 1, "v"))
		mustClose(t, s)

		var isFailing atomic.Bool
		isFailing.Store(true)
		s = openFor(t, healOptions(failing(mem, &isFailing, syscall.EIO, func(op errorfs.Op) bool {
			return onTable(op) && op.Kind == errorfs.OpFileReadAt
		})))
		if !s.lost.HasSetAsideHints() || !s.lost.MayReread(ref) {
			t.Error("the hint is not reported as set aside")
		}

		isFailing.Store(false)
		mustSucceed(t, s.repairer.RereadLostKeys(t.Context(), noneDropped))
		if n := len(checkHints(t, s)); n != 1 || s.lost.MayReread(ref) {
			t.Errorf("%d hints are left", n)
		}
	})
}

// After a write with w=1, a read quorum of the other replicas may hold only the previous value.
func TestUnreplicatedWriteReturnsUnlessItWasDeleted(t *testing.T) {
	ref := testRef(1, key(1))
	newer := foreign(9, 2, string(sectorValue(9)))
	source := func(object.Ref) RecoveredObject {
		return RecoveredObject{Object: foreign(9, 1, "old"), Confirmed: true}
	}

	for _, isDeleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, fs := storeWithSetAsideRows(t, sectorValue(9)[100:120], source, func(s *Store) {
				mustPut(t, s, testRef(1, key(0)), nil, string(sectorValue(0)))
				mustPut(t, s, testRef(1, key(2)), nil, string(sectorValue(2)))
				_, err := s.Merge(ref, newer)
				mustSucceed(t, err)
			})

			wantValues(t, mustGet(t, s, ref), "old")
			wantError(t, s.DropPartition(1), ErrCorrupt)

			want := newer
			if isDeleted {
				w, err := s.Put(ref, newer.Vector, object.Sibling{Tombstone: true})
				mustSucceed(t, err)

				want = w.Object
				_, _, err = s.Purge(ref, want.Hash(ref.Bucket, ref.Key))
				mustSucceed(t, err)
			}

			endReadError(t, s, fs, noneDropped)
			wantValues(t, mustGet(t, s, ref), values(want)...)
		})
	}
}

// noisyRefs returns keys that fill several blocks, and bytes that occur only in the middle key.
func noisyRefs() (refs []object.Ref, middle []byte) {
	for i := range 21 {
		name := bytes.ReplaceAll(noise(uint64(i), 1000), []byte{0}, []byte{1})
		refs = append(refs, testRef(1, string(rune('a'+2*i))+string(name)))
	}
	return refs, []byte(refs[10].Key[100:120])
}

func TestRecordsReturnWhenAReadErrorPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refs, bad := noisyRefs()
		record := datatype.Record{ChangedMS: 1}.Append(nil)
		s, fs := storeWithSetAsideRows(t, bad, noCopy, func(s *Store) {
			mustPut(t, s, testRef(1, key(0)), nil, "v")
			for _, ref := range refs {
				_, err := s.records.Update(ref, []uint64{7}, func(int, []byte) []byte { return record })
				mustSucceed(t, err)
			}
		})

		_, err := s.records.Get(refs[10], 7)
		wantError(t, err, ErrCorrupt)
		if _, err := s.records.Get(refs[0], 8); err != nil || len(s.repairer.Damaged()) > 0 {
			t.Errorf("another record returns %v, and %v are damaged", err, s.repairer.Damaged())
		}

		wantError(t, s.records.CheckComplete(1), ErrCorrupt)
		mustSucceed(t, s.records.CheckComplete(2))

		endReadError(t, s, fs, noneDropped)
		mustSucceed(t, s.records.CheckComplete(1))
		for i, ref := range refs {
			if got, err := s.records.Get(ref, 7); !bytes.Equal(got, record) {
				t.Errorf("record %d is %x, %v", i, got, err)
			}
		}
	})
}

func TestJournalEntriesReturnUnlessTheJournalWasReplaced(t *testing.T) {
	for _, isReplaced := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			refs, bad := noisyRefs()
			s, fs := storeWithSetAsideRows(t, bad, noCopy, func(s *Store) {
				setJournal(s, 1, time.Hour)
				mustSucceed(t, s.journals.AddKeys(refs))
			})
			wantGap(t, s, Position{})

			want := len(refs)
			if isReplaced {
				setJournal(s, 0, 0)
				setJournal(s, 1, time.Hour)
				want = 0
			}

			endReadError(t, s, fs, noneDropped)
			if keys, page := readJournal(t, s, Position{}); len(keys) != want || page.HasGap != isReplaced {
				t.Errorf("the journal has %d entries (gap: %v), want %d", len(keys), page.HasGap, want)
			}
		})
	}
}

// A declaration replaces a bucket that seems empty, after which its keys would never be restored.
func TestBucketWithUnreadableKeysDoesNotSeemEmpty(t *testing.T) {
	ref := testRef(1, "k")

	for name, hide := range map[string]func(*lostList){
		"key":       func(l *lostList) { l.add(ref, object.Object{}) },
		"partition": func(l *lostList) { l.unnamed[1] = true },
		"range":     func(l *lostList) { l.setAside = []gap{partitionRows(keys.KindData, 1)} },
	} {
		s, hidden := openFor(t, small(vfs.NewMem())), newLostList()
		hide(hidden)
		mustSucceed(t, s.lost.save(rereadRecordPrefix+beforeRepairPrefix+"1", hidden.encode()))

		if names, err := s.hints.Buckets(); err == nil && !names[ref.Bucket] {
			t.Errorf("the bucket of an unreadable %s is not reported", name)
		}
	}
}
