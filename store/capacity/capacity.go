// Package capacity decides how much more data a disk can receive from transfers. Plans and running
// nodes share these rules, so a plan predicts whether its transfers will finish. The package does
// no I/O.
//
// There are three limits. A plan must stay within the strictest, [Space.RoomForPlans]. A node stops
// copying partitions at [Space.RoomForTransfers], and stops handing over the partitions that it has
// copied only when [Space.IsNearlyFull].
package capacity

// A membership change leaves a reserve above the floor, which has two parts.
const (
	// writeReserve is for client writes, and for the pages that are in flight when transfers pause.
	writeReserve = 16 << 20
	// compactionReserve is for the compactions that follow a transfer, which keep their input until
	// they end. They can rewrite all of a store up to this size. A large store reserves a tenth of
	// its size instead.
	compactionReserve = 512 << 20
)

// shortMargin exceeds the space that a store with room leaves unreclaimed to save writes.
const shortMargin = 128 << 20

// A plan works with estimated sizes, and cannot foresee the store's logs. Transfers may therefore
// exceed a plan by a tolerance, which is 1/toleranceShare of the reserve for compactions. A plan
// adds the difference if that is less than minTolerance.
const (
	toleranceShare = 4
	minTolerance   = 4 << 20
)

// A partial replica is nearly complete if it lacks at most 1/remainderShare of its partition, or at
// most smallRemainder bytes.
const (
	remainderShare = 8
	smallRemainder = 1 << 20
)

// Space describes a store's disk in bytes.
type Space struct {
	// Free and Total are -1 if unknown. New values are rejected when Free is below Floor.
	Free, Total, Floor int64
	// Used is the size of all of the store's files.
	Used int64
	// Tables is the size of the live tables, and Memtables is an upper bound on the data that is
	// not in a table yet. Both are 0 if they were not measured.
	Tables, Memtables int64
}

// IsKnown reports whether the file system has reported plausible sizes.
func (s Space) IsKnown() bool { return s.Total > 0 && s.Free >= 0 && s.Free <= s.Total }

// RoomForPlans returns the free space above the floor and the whole reserve. A membership change
// fits if the result is never negative when the node copies a partition. The space must be known.
func (s Space) RoomForPlans() int64 {
	return s.RoomForTransfers() - max(s.reserveForCompactions()/toleranceShare, minTolerance)
}

// IsShort reports whether the disk is so close to pausing transfers that background work should
// free space at once, instead of saving writes by freeing it in larger batches.
func (s Space) IsShort() bool { return s.IsKnown() && s.RoomForTransfers() < shortMargin }

// RoomForTransfers is like [Space.RoomForPlans], but includes the tolerance. While the result is
// negative, the node should copy no partitions.
func (s Space) RoomForTransfers() int64 {
	reserve := s.reserveForCompactions()
	return s.Free - s.Floor - writeReserve - (reserve - reserve/toleranceShare)
}

func (s Space) reserveForCompactions() int64 {
	used := min(s.Used, s.Total-s.Free) // Used is an estimate, and can be too high.
	return max(min(used, compactionReserve), used/10)
}

// IsNearlyFull reports whether the store rejects new values, or may soon do so. The node should
// then receive nothing from transfers, and join no further quorums. The space must be known.
func (s Space) IsNearlyFull() bool { return s.Free-s.Floor < writeReserve/2 }

// IsNearlyCopied reports whether a node that holds the given bytes of a partition of the given size
// may complete it without room for transfers. The remainder usually consists of the client writes
// since the copy, and completing the partition lets another node drop its replica.
func IsNearlyCopied(held, size int64) bool {
	return held > 0 && size-held <= max(size/remainderShare, smallRemainder)
}

// MaxStorageRatio limits the assumed size of a replica on disk, relative to its size in a transfer.
// Index rows explain at most this much. The rest is deleted data, which no transfer copies.
const MaxStorageRatio = 3

// SafeTransferBytes returns how many bytes a transfer can bring without exhausting the given room.
// It assumes the worst case: each byte is in a log and in a table, and enlarges the reserve.
func SafeTransferBytes(room int64) int64 { return room / (2 * (1 + MaxStorageRatio)) }

// Grow returns the space after the store has grown by the given bytes, which may be negative.
func (s Space) Grow(bytes int64) Space {
	bytes = max(bytes, -s.Used)
	s.Used += bytes
	s.Free = min(s.Free-bytes, s.Total)
	return s
}
