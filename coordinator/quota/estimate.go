package quota

import (
	"encoding/binary"
	"slices"
)

// A meter counts the bytes in this node's store. It is implemented by [store.Meter].
type meter interface {
	Bytes(partition uint32) int64
	Added() int64
}

// A report holds the sizes of the partitions that one member owns. For each partition, in ascending
// order, it has two uvarints: the distance from the previous partition, and the size in bytes.
type report []byte

func newReport(m meter, isOwned []bool) (r report) {
	previous := 0
	for p := range isOwned {
		if isOwned[p] {
			r = binary.AppendUvarint(r, uint64(p-previous))
			r = binary.AppendUvarint(r, uint64(m.Bytes(uint32(p))))
			previous = p
		}
	}
	return r
}

// maxPartitionBytes keeps the sum of all partitions from overflowing.
const maxPartitionBytes = 1 << 46

// raise raises the elements of sizes to the reported sizes. It ignores the rest of the report after
// a malformed entry.
func (r report) raise(sizes []int64) {
	for p := uint64(0); len(r) > 0; {
		distance, n := binary.Uvarint(r)
		if n <= 0 || distance >= uint64(len(sizes))-p {
			return
		}

		size, m := binary.Uvarint(r[n:])
		if m <= 0 {
			return
		}

		p += distance
		sizes[p] = max(sizes[p], int64(min(size, maxPartitionBytes)))
		r = r[n+m:]
	}
}

// unknown is the size of a partition that no owner has reported.
const unknown = -1

// An estimate is the size of one replica of the data that a meter counts.
type estimate struct {
	own     meter
	isOwned []bool
	// reported holds the size of each partition according to the other members, or unknown.
	reported []int64
	// median stands for the size of a partition that is neither owned nor reported.
	median int64
	// initialBytes and initialAdded are the results of bytes and own.Added at the time of the poll.
	initialBytes, initialAdded int64
	// countedPolls is the number of polls in a row that have found the meter counted.
	countedPolls int
}

func (e *estimate) countUnknown() (n int) {
	for p := range e.reported {
		if e.sizeOf(p) == unknown {
			n++
		}
	}
	return n
}

// newEstimate combines the reports of one poll. previous is nil for the first poll.
func newEstimate(own meter, isOwned []bool, reports []report, previous *estimate) *estimate {
	e := &estimate{
		own:          own,
		isOwned:      isOwned,
		reported:     slices.Repeat([]int64{unknown}, len(isOwned)),
		initialAdded: own.Added(),
	}

	for _, r := range reports {
		r.raise(e.reported)
	}

	for p, size := range e.reported {
		// An owned partition must follow this node's replica, or deletes would free no space.
		if size == unknown && !isOwned[p] && previous != nil {
			e.reported[p] = previous.reported[p]
		}
	}

	e.median = e.medianSize()
	e.initialBytes = e.bytes()
	return e
}

// sizeOf returns the size of a partition, or unknown.
func (e *estimate) sizeOf(partition int) int64 {
	if e.isOwned[partition] {
		return max(e.reported[partition], e.own.Bytes(uint32(partition)))
	}
	return e.reported[partition]
}

// medianSize returns the median of the known sizes, or 0 if either all or none are known. The mean
// would multiply one large partition key.
func (e *estimate) medianSize() int64 {
	var known []int64
	for p := range e.reported {
		if size := e.sizeOf(p); size != unknown {
			known = append(known, size)
		}
	}

	if len(known) == 0 || len(known) == len(e.reported) {
		return 0
	}

	slices.Sort(known)
	return known[(len(known)-1)/2]
}

// bytes returns the sum of all partitions. e may be nil.
func (e *estimate) bytes() (sum int64) {
	if e == nil {
		return 0
	}

	for p := range e.reported {
		if size := e.sizeOf(p); size != unknown {
			sum += size
		} else {
			sum += e.median
		}
	}
	return sum
}

// upperBound returns at least e.bytes(), without visiting the partitions. e may be nil.
func (e *estimate) upperBound() int64 {
	if e == nil {
		return 0
	}
	return e.initialBytes + e.own.Added() - e.initialAdded
}
