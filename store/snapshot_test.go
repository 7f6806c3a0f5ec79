package store

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

func mustSnapshot(t *testing.T, s *Store) *Snapshot {
	t.Helper()
	p, err := s.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func compactAll(t *testing.T, s *Store) {
	t.Helper()
	wantError(t, errors.Join(s.flush(), s.engine.db.Compact(t.Context(), nil, []byte{0xff}, false)), nil)
}

func readFirst(v View, ref object.Ref) (o object.Object, err error) {
	for o, err = range v.Objects([]object.Ref{ref}) {
		break
	}
	return o, err
}

func TestSnapshotIgnoresLaterChanges(t *testing.T) {
	s := openFor(t, healOptions(vfs.NewMem()))
	refs := []object.Ref{testRef(1, "root in memory"), testRef(2, "root on disk"), testRef(3, "dropped")}
	hinted := foreign(9, 1, "hinted")
	var hashes []uint64
	for _, ref := range refs {
		mustPut(t, s, ref, mustPut(t, s, ref, nil, "its index row is stale").Object.Vector, "old")
		mustMergeHint(t, s, hintName{testTarget(1), ref}, hinted)
		hashes = append(hashes, mustGet(t, s, ref).Hash(ref.Bucket, ref.Key))
	}

	_, err := s.Root(1)
	wantError(t, err, nil)
	p := mustSnapshot(t, s)

	for _, ref := range refs {
		mustPut(t, s, ref, mustGet(t, s, ref).Vector, "new")
		mustPut(t, s, testRef(ref.Partition, "added"), nil, "new")
		_, err := s.hints.Drop(testTarget(1), ref, hinted.Hash(ref.Bucket, ref.Key))
		wantError(t, err, nil)
	}
	wantError(t, s.DropPartition(3), nil)
	compactAll(t, s)

	for i, ref := range refs {
		o, err := readFirst(p.View, ref)
		wantError(t, err, nil)
		wantValues(t, o, "old")

		if root, err := p.Root(ref.Partition); err != nil || root != (merkle.Node{Sum: hashes[i], Keys: 1}) {
			t.Errorf("%s: the root is %v, with the error %v", ref.Key, root, err)
		}

		var listed []KeyHash
		_, err = p.KeyHashes(ref.Partition, new([merkle.Leaves]uint64), 0, func(l LeafHashes) bool {
			listed = append(listed, l.Keys...)
			return true
		})
		if err != nil || !slices.Equal(listed, []KeyHash{{ref, hashes[i]}}) {
			t.Errorf("%s: the keys are %v, with the error %v", ref.Key, listed, err)
		}

		if _, got, err := p.HintedKeys(ref.Partition, [16]byte{}, object.Ref{}, 9); !slices.Equal(got, refs[i:i+1]) {
			t.Errorf("%s: the hinted keys are %v, with the error %v", ref.Key, got, err)
		}
	}

	for o, err := range p.MergedHints(refs) {
		wantError(t, err, nil)
		wantValues(t, o, "hinted")
	}

	p.Close()
	_, err = readFirst(p.View, refs[0])
	wantError(t, err, ErrSnapshotEnded)
	mustSnapshot(t, s) // The store must close although it is open.
}

// Pebble would show the replaced range of a table as empty.
func TestRepairEndsSnapshots(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, healOptions(fs))
	ref := testRef(1, "k")
	mustMerge(t, s, ref, foreign(1, 1, "v"))
	mustDelete(t, s, ref, 1)
	wantError(t, s.flush(), nil)
	p := mustSnapshot(t, s)

	damage(t, fs, newestTable(t, s, keys.KindData), 0)
	_, err := s.Tombstones()
	wantError(t, err, ErrCorrupt)
	waittest.Eventually(t, "the damage to be examined", func() bool { return len(s.repairer.Damaged()) > 0 })
	wantError(t, repair(t, s, []uint32{1}, noCopy, nil), nil)

	_, err = readFirst(p.View, ref)
	wantError(t, err, errSnapshotRepair)
	mustSnapshot(t, s)
}

func TestSnapshotEndsBeforeItFillsTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floor, keys, valueBytes = 1 << 30, 64, 64 << 10
		fs := vfs.NewMem()
		setRoom := func(bytes uint64) {
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: floor + bytes, TotalBytes: 10 * floor})
			time.Sleep(2 * reclaimInterval)
		}

		setRoom(1 << 20)
		o := small(fs)
		o.FreeFloorBytes = floor
		s := mustOpen(t, o)
		defer mustClose(t, s)

		overwrite := func(seed uint64) {
			for i := range keys {
				ref := testRef(1, key(i))
				mustPut(t, s, ref, mustGet(t, s, ref).Vector, string(noise(seed+uint64(i), valueBytes)))
			}
			compactAll(t, s)
		}
		wantState := func(p *Snapshot, want error) {
			t.Helper()
			_, err := readFirst(p.View, testRef(1, key(0)))
			wantError(t, err, want)
		}

		// A snapshot that pins nothing stays, however little room there is.
		overwrite(0)
		p := mustSnapshot(t, s)
		setRoom(0)
		wantState(p, nil)

		setRoom(2 * keys * valueBytes)
		overwrite(keys)
		setRoom(2 * keys * valueBytes)
		wantState(p, nil)

		setRoom(keys * valueBytes / 2)
		wantState(p, ErrSnapshotTooLarge)
		if _, size, err := s.engine.pinnedBytes(); err != nil || size > keys*valueBytes*5/4 {
			t.Errorf("after the snapshot, the tables have %d bytes, with the error %v", size, err)
		}
	})
}

func TestErasureRemovesWhatASnapshotHasKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		o := small(fs)
		o.tuneEngine = func(o *pebble.Options) { // No later write overlaps the table with the value.
			for i := range o.TargetFileSizes {
				o.TargetFileSizes[i] = 8 << 10
			}
		}
		s := mustOpen(t, o)
		defer mustClose(t, s)

		for i := range 200 {
			mustPut(t, s, testRef(uint32(i%4), key(i)), nil, string(noise(uint64(100+i), 500)))
		}

		ref, secret := testRef(1, "old"), string(noise(1, 40))
		mustPut(t, s, ref, nil, secret)
		p := mustSnapshot(t, s)
		mustPut(t, s, ref, mustGet(t, s, ref).Vector, "replaced")
		wantError(t, s.Erase(), nil)
		compactAll(t, s)

		if time.Sleep(time.Minute); !s.ErasureStatus().IsRunning {
			t.Error("the erasure has ended although a snapshot keeps the value")
		}
		p.Close()
		wantErased(t, s, fs, secret)
	})
}
