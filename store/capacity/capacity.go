// Package capacity decides how much more data a disk can receive from transfers. Plans and running
// nodes share this rule, so a plan predicts whether its transfers will pause. The package does no
// I/O.
package capacity

// Transfers leave a reserve above the floor, which has two parts.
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

// RoomForTransfers returns the free space above the floor and the reserve. While the result is
// negative, the node should receive no partitions. The space must be known.
func (s Space) RoomForTransfers() int64 {
	used := min(s.Used, s.Total-s.Free) // Used is an estimate, and can be too high.
	return s.Free - s.Floor - writeReserve - max(min(used, compactionReserve), used/10)
}

// IsShort reports whether the disk is so close to pausing transfers that background work should
// free space at once, instead of saving writes by freeing it in larger batches.
func (s Space) IsShort() bool { return s.IsKnown() && s.RoomForTransfers() < shortMargin }

// Grow returns the space after the store has grown by the given bytes, which may be negative.
func (s Space) Grow(bytes int64) Space {
	bytes = max(bytes, -s.Used)
	s.Used += bytes
	s.Free = min(s.Free-bytes, s.Total)
	return s
}
