package disk

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/base"
)

// A large volume of writes triggers a measurement of the free space before the next tick.
func TestFreeSpaceIsMeasuredBetweenTicks(t *testing.T) {
	const floor = 1 << 30
	fs := vfs.NewMem()
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 2 * floor, TotalBytes: 10 * floor})

	s := NewSpace(testDataDir(fs), floor, nil)
	for i, asks := range []bool{false, true, false, true} {
		s.RecordWrite(maxMeasureBytes / 2)
		asked := false
		select {
		case <-s.kick:
			asked = true
		default:
		}

		if asked != asks {
			t.Errorf("after %d writes a measurement is asked for: %v", i+1, asked)
		}
	}

	s.RecordWrite(maxMeasureBytes)
	s.RecordWrite(maxMeasureBytes) // must not block without a receiver
}

// Right after a write has hit a full disk, writes stay rejected even if the measured free space is
// ample or unknown.
func TestDiskFullStatePersistsDuringCooldown(t *testing.T) {
	for _, avail := range []uint64{0, 1 << 40} { // 0 means unknown.
		synctest.Test(t, func(t *testing.T) {
			fs := vfs.NewMem()
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: avail})
			s := NewSpace(testDataDir(fs), 0, nil)
			s.RecordFull(base.ErrDiskFull)

			for range 3 {
				s.Measure()
				if err := s.Check(); !errors.Is(err, base.ErrDiskFull) {
					t.Errorf("got %v, want %v", err, base.ErrDiskFull)
				}
				time.Sleep(FullCooldown / 4)
			}

			time.Sleep(FullCooldown / 4)
			s.Measure()
			if err := s.Check(); err != nil {
				t.Errorf("after the cooldown: %v", err)
			}
		})
	}
}

// Deletes continue while a compaction borrows from the reserve. Once deletes are rejected, a
// compaction must not let them use the reserve again.
func TestReserveDuringCompaction(t *testing.T) {
	fs := vfs.NewMem()
	s := NewSpace(testDataDir(fs), 1<<30, nil)
	s.AddCompactions(1)

	for i, step := range []struct {
		free uint64
		want error
	}{
		{SpaceReserve / 2, nil}, {SpaceReserve / 8, base.ErrDiskFull},
		{SpaceReserve / 2, base.ErrDiskFull}, {SpaceReserve + SpaceReserve/4, nil},
	} {
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: step.free, TotalBytes: 10 << 30})
		s.Measure()
		if err := s.CheckDelete(); !errors.Is(err, step.want) {
			t.Errorf("step %d, %d bytes free: got %v, want %v", i, step.free, err, step.want)
		}
	}
}

func testDataDir(fs vfs.FS) *Dir {
	return NewDir(Options{FS: fs, Path: "/", Logger: slog.New(slog.DiscardHandler)})
}
