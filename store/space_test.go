package store

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/internal/disk"
	"starling/store/object"
	"starling/store/version"
)

// TestFreeSpaceFloorRejectsWrites lowers and raises the free space around the floor.
func TestFreeSpaceFloorRejectsWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floor = 1 << 30
		fs := vfs.NewMem()
		free := func(bytes uint64) {
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: bytes, TotalBytes: 10 * floor})
			time.Sleep(disk.SpaceCheckInterval)
			synctest.Wait()
		}

		free(2 * floor)
		o := small(fs)
		o.FreeFloorBytes = floor
		s := mustOpen(t, o)
		defer mustClose(t, s)

		ref := testRef(1, "k")
		mustMerge(t, s, testRef(1, "wide"), wide(9, object.Sibling{}))
		first, err := s.Put(ref, nil, object.Sibling{Value: []byte("v"), Op: op(1)})
		if err != nil {
			t.Fatal(err)
		}

		refused := func() bool {
			t.Helper()
			_, err := s.Put(ref, nil, object.Sibling{Value: []byte("new")})
			_, err2 := s.Merge(testRef(1, "other"), foreign(9, uint64(time.Now().Unix()), "m"))
			if errors.Is(err, ErrDiskFull) != errors.Is(err2, ErrDiskFull) {
				t.Errorf("a put returned %v and a merge returned %v", err, err2)
			}
			return errors.Is(err, ErrDiskFull)
		}

		for _, step := range []struct {
			bytes uint64
			full  bool
		}{
			{floor, false}, {floor - 1, true}, {floor + floor/8, true}, {floor + floor/4, false},
			{floor + floor/8, false}, {0, true}, {5 * floor, false},
		} {
			free(step.bytes)
			if got := refused(); got != step.full {
				t.Errorf("at %d bytes full is %v", step.bytes, got)
			}
		}

		free(floor / 2)
		// Operations that add no data or that free space still succeed.
		if _, err := s.Get(ref); err != nil {
			t.Error(err)
		}
		if w, err := s.Put(ref, nil, object.Sibling{Op: op(1)}); err != nil || w.Dot != first.Dot {
			t.Errorf("a retry got %v, %v", w.Dot, err)
		}
		if _, err := s.Merge(ref, first.Object); err != nil {
			t.Error(err)
		}

		many := wide(9, object.Sibling{})
		if _, _, err := s.Prune(testRef(1, "wide"), nil); err != nil {
			t.Error(err)
		}
		if pruned, _, err := s.Prune(testRef(1, "wide"), many.Vector[:1]); !pruned || err != nil {
			t.Errorf("pruned %v, %v", pruned, err)
		}
		if purged, _, err := s.Purge(ref, mustGet(t, s, ref).Hash("b", "k")); !purged || err != nil {
			t.Errorf("purged %v, %v", purged, err)
		}
		if err := errors.Join(s.meta.Save("map", []byte("m")), s.DropPartition(1)); err != nil {
			t.Error(err)
		}
		free(2 * floor)
	})
}

// Deletes from clients and from other replicas are accepted below the floor, until only the reserve
// is left.
func TestDeletesMayUseSpaceBelowFloor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floor = 1 << 30
		fs := vfs.NewMem()
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 2 * floor, TotalBytes: 10 * floor})
		o := hinting(fs)
		o.FreeFloorBytes = floor
		s := mustOpen(t, o)
		defer mustClose(t, s)

		for i, step := range []struct {
			before, bytes uint64
			want          error
		}{
			{floor, floor - 1, nil}, {floor, disk.SpaceReserve, nil}, {floor, disk.SpaceReserve - 1, ErrDiskFull},
			{1, disk.SpaceReserve + disk.SpaceReserve/8, ErrDiskFull},
			{1, disk.SpaceReserve + disk.SpaceReserve/4, nil},
		} {
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 2 * floor, TotalBytes: 10 * floor})
			time.Sleep(disk.SpaceCheckInterval)
			synctest.Wait()
			put, merged := testRef(1, key(i)), testRef(2, key(i))
			seen := mustPut(t, s, put, nil, "v").Object.Vector
			old := mustMerge(t, s, merged, foreign(9, 1, "v")).Object

			gone, err := old.Update(old.Vector,
				object.Sibling{Dot: version.Dot{Actor: 9, Seq: 2}, Tombstone: true}, object.Limits{})
			if err != nil {
				t.Fatal(err)
			}

			for _, bytes := range []uint64{step.before, step.bytes} {
				fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: bytes, TotalBytes: 10 * floor})
				time.Sleep(disk.SpaceCheckInterval)
				synctest.Wait()
			}

			_, err = s.Put(put, nil, object.Sibling{Value: []byte("new")})
			wantError(t, err, ErrDiskFull)
			_, err = s.Put(put, seen, object.Sibling{Tombstone: true})
			_, err2 := s.Merge(merged, gone)
			_, err3 := s.hints.Merge(testTarget(1), merged, gone)
			_, err4 := s.records.Update(put, []uint64{1}, func(int, []byte) []byte { return []byte{1} })

			for way, err := range map[string]error{"put": err, "merge": err2, "hint": err3, "record": err4} {
				if !errors.Is(err, step.want) {
					t.Errorf("with %d bytes free, the %s of a delete returned %v, want %v",
						step.bytes, way, err, step.want)
				}
			}

			var record []byte
			_, err = s.records.Update(put, []uint64{1}, func(_ int, r []byte) []byte { record = r; return nil })
			if written := len(record) > 0; err != nil || written != (step.want == nil) {
				t.Errorf("with %d bytes free, a record is read as %v, %v", step.bytes, record, err)
			}
		}
	})
}

// Table writes fail for lack of space until the store rejects writes. Once space is freed, the
// store accepts writes again by itself, and has lost nothing.
func TestDiskFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		var failures atomic.Int64
		o := small(failing(vfs.NewMem(), &on, syscall.ENOSPC, func(op errorfs.Op) bool {
			full := onTable(op) && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpFileWrite)
			if full && on.Load() {
				failures.Add(1)
			}
			return full
		}))

		o.MemtableBytes = MinMemtableBytes
		s := mustOpen(t, o)
		defer mustClose(t, s)

		put := func(i int) error {
			w, err := s.Put(testRef(1, key(i)), nil, object.Sibling{Value: make([]byte, 2000)})
			if err != nil {
				return err
			}
			return w.Wait()
		}

		on.Store(true)
		taken := 0
		for ; taken < 10_000; taken++ {
			if err := put(taken); err != nil {
				wantError(t, err, ErrDiskFull)
				break
			}
			synctest.Wait() // Let a running flush fail.
		}

		if taken == 0 || taken == 10_000 {
			t.Fatalf("%d writes were accepted", taken)
		}

		before := failures.Load()
		const minute = 60
		time.Sleep(minute * time.Second)
		if n := failures.Load() - before; n == 0 || n > minute*40 {
			t.Errorf("the engine tried %d times in a minute: want some, but no hot loop", n)
		}
		wantError(t, put(taken), ErrDiskFull)

		for i := range taken {
			if o := mustGet(t, s, testRef(1, key(i))); o.Absent() {
				t.Errorf("key %d is gone", i)
			}
		}

		on.Store(false)
		time.Sleep(disk.FullCooldown + 2*disk.SpaceCheckInterval)
		for i := range 100 {
			if err := put(taken + i); err != nil {
				t.Fatalf("after space came back: %v", err)
			}
		}

		if n := len(checkPartition(t, s, 1)); n != taken+100 {
			t.Errorf("%d keys, want %d", n, taken+100)
		}
	})
}

// TestCloseOnFullDisk closes a store that cannot flush: it must not hang, and
// the acknowledged writes are in the log.
func TestCloseOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		mem := vfs.NewMem()
		o := small(failing(mem, &on, syscall.ENOSPC, onTable))
		o.MemtableBytes = MinMemtableBytes
		s := mustOpen(t, o)
		on.Store(true)

		taken := 0
		for ; taken < 10_000; taken++ {
			w, err := s.Put(testRef(1, key(taken)), nil, object.Sibling{Value: make([]byte, 2000)})
			if err == nil {
				err = w.Wait()
			}
			if err != nil {
				wantError(t, err, ErrDiskFull)
				break
			}
			synctest.Wait() // Let a running flush fail.
		}

		mustClose(t, s)
		s = mustOpen(t, small(mem))
		if n := len(checkPartition(t, s, 1)); n != taken || s.meta.Identity().Clean {
			t.Errorf("%d keys of %d, clean %v", n, taken, s.meta.Identity().Clean)
		}
		mustClose(t, s)
	})
}

// The memtables fill up before the store detects the full disk, so a write blocks in Pebble. No
// other call may block because of it.
func TestStalledWriteDoesNotBlockOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		reached := make(chan struct{})
		o := small(failing(vfs.NewMem(), &on, syscall.ENOSPC, func(op errorfs.Op) bool {
			if onTable(op) && op.Kind == errorfs.OpCreate {
				<-reached // The first flush is delayed before it fails.
			}
			return onTable(op)
		}))

		o.MemtableBytes = MinMemtableBytes
		s := mustOpen(t, o)
		mustPut(t, s, testRef(2, "k"), nil, "v")
		on.Store(true)

		hung := make(chan error)
		go func() {
			for i := 0; ; i++ {
				w, err := s.Put(testRef(1, key(i)), nil, object.Sibling{Value: make([]byte, 2000)})
				if err == nil {
					err = w.Wait()
				}
				if err != nil {
					hung <- err
					return
				}
			}
		}()

		synctest.Wait()
		if !s.counts.isStalled() {
			t.Fatal("the writer is not blocked")
		}

		close(reached)
		synctest.Wait()
		wantValues(t, mustGet(t, s, testRef(2, "k")), "v")

		_, err := s.Put(testRef(2, "k"), nil, object.Sibling{})
		wantError(t, err, ErrDiskFull)
		_, _, err = s.Purge(testRef(2, "k"), mustGet(t, s, testRef(2, "k")).Hash("b", "k"))
		wantError(t, err, ErrDiskFull)

		for _, err := range []error{
			s.meta.Save("m", nil), s.meta.SetCluster([16]byte{1}), s.DropPartition(2), s.Close(),
		} {
			wantError(t, err, ErrDiskFull)
		}

		on.Store(false) // Release the writer, which would otherwise end with the process.
		wantError(t, <-hung, ErrClosed)
		if err := s.engine.close(); err != nil {
			t.Error(err)
		}
	})
}

func TestOpenOnFullDisk(t *testing.T) {
	fs := vfs.NewMem()
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: disk.MinFreeBytes - 1, TotalBytes: 1 << 40})
	_, err := Open(small(fs))
	wantError(t, err, ErrDiskFull)

	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: disk.MinFreeBytes, TotalBytes: 1 << 40})
	s := openFor(t, small(fs))
	_, err = s.Put(testRef(1, "k"), nil, object.Sibling{})
	wantError(t, err, ErrDiskFull) // The store opens although it is below the default floor.
}
