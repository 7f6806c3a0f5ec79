package capacity

import "testing"

// A node that follows its plan has room to spare for errors in the estimates, and one that has
// paused can still hand over its partitions.
func TestLimitsAreOrdered(t *testing.T) {
	for used := int64(1); used < 1<<40; used *= 2 {
		s := Space{Total: 1 << 50, Free: 1 << 45, Floor: 1 << 30, Used: used}
		if tolerance := s.RoomForTransfers() - s.RoomForPlans(); tolerance < max(minTolerance, used/50) {
			t.Errorf("a store of %d bytes has a tolerance of %d bytes", used, tolerance)
		}

		room := s.RoomForTransfers()
		if after := s.Grow(SafeTransferBytes(room) * (1 + MaxStorageRatio)); after.RoomForTransfers() < 0 {
			t.Errorf("a safe transfer exhausts the room of a store of %d bytes", used)
		}

		s.Free -= room + 1
		if s.RoomForTransfers() >= 0 || s.IsNearlyFull() || s.Free-s.Floor < writeReserve-1 {
			t.Errorf("a store of %d bytes pauses with %d bytes above its floor", used, s.Free-s.Floor)
		}
	}
}
