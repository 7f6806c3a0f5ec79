package register

import (
	"encoding/binary"
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/varint"
)

// MaxHistory is the number of writes that a register remembers whatever their age. The same limit
// applies separately to the retries that wrote nothing.
const MaxHistory = 64

// The limits of the older entries. The whole history travels with every Accept round, so only a
// busy key, whose changes share their rounds, should have a long one.
const (
	// A register keeps up to fewOlder entries for longRetentionMS, and up to maxOlder entries for
	// shortRetentionMS. A write that has a round to itself pays for the whole history, so it keeps
	// them only for loneRetentionMS. That still covers a retry that has left a frozen node.
	fewOlder, longRetentionMS  = 160, 10_000
	maxOlder, shortRetentionMS = 4096, 1000
	loneRetentionMS            = 150

	// estimateSlackMS is how much the estimated stamps of one call may differ, because of clock
	// skew and delays. Such entries are kept that much longer.
	estimateSlackMS = 1000

	// maxResultBytes is the size of the largest result that an entry keeps. Any integer fits.
	maxResultBytes = 32
)

// An effect is what a call has done to a register.
type effect uint8

const (
	written effect = iota
	rejected
	// unchanged means that the call failed with an error, or found nothing to change.
	unchanged
)

// An entry records the outcome of one call.
type entry struct {
	op          uint64
	stampMS     int64
	isEstimated bool
	effect      effect

	// The remaining fields are set only for a write. result is empty if it was too large, or if
	// the call could not be retried.
	version, fence Ballot
	ms             int64
	result         []byte
}

// tag reduces an operation ID to the 64 bits that a register stores.
func tag(op object.OpID) uint64 {
	return binary.BigEndian.Uint64(op[:]) ^ binary.BigEndian.Uint64(op[8:])
}

// A history holds the outcomes of recent calls. See "Retries" in the package documentation.
type history struct {
	// writes and noWrites hold the latest entries of each kind, oldest first. The last write
	// produced the current value.
	writes, noWrites []entry
	// older holds the entries that have left those lists, sorted by stamp. Reads do not need
	// them, so they stay in encodedOlder until decodeOlder is called.
	older        []entry
	encodedOlder []byte

	// No entry that has been forgotten had a higher exact stamp, estimated stamp or version.
	forgottenMS, forgottenEstimateMS int64
	forgottenVersion                 Ballot
}

// find returns the entry with the given tag, or nil.
func (h *history) find(op uint64) *entry {
	for _, list := range [...][]entry{h.writes, h.noWrites, h.older} {
		for i := range list {
			if list[i].op == op {
				return &list[i]
			}
		}
	}
	return nil
}

// add records e, and keeps up to limit entries in its list. It forgets nothing.
func (h *history) add(e entry, limit int) {
	if invariant.Enabled {
		h.assertNew(e)
	}

	list := &h.noWrites
	if e.effect == written {
		list = &h.writes
	}

	if *list = append(*list, e); len(*list) <= limit {
		return
	}

	// Stamps arrive almost in order, so the place is near the end.
	oldest, i := (*list)[0], len(h.older)
	for i > 0 && h.older[i-1].stampMS > oldest.stampMS {
		i--
	}
	h.older, *list = slices.Insert(h.older, i, oldest), (*list)[1:]
}

// assertNew checks invariants 5 and 6 before e is added.
func (h *history) assertNew(e entry) {
	if earlier := h.find(e.op); earlier != nil {
		invariant.Failf("register: the call with version %v takes effect again as %v", earlier.version, e.version)
	}
	if n := len(h.writes); n > 0 && e.effect == written && h.writes[n-1].version >= e.version {
		invariant.Failf("register: the version %v follows %v", e.version, h.writes[n-1].version)
	}
}

// trim forgets the older entries that are too old or beyond limit, lowest stamp first. numAdded is
// the number of entries that the current proposal has added.
func (h *history) trim(nowMS int64, numAdded, limit int) {
	// An outage ages all entries at once, and the retries that need them arrive when it ends. The
	// short retention therefore removes only two entries for each new one.
	surplus := min(len(h.older)-fewOlder, 2*numAdded)

	var lastUsedMS, retentionMS int64
	for n, numWithStamp := 0, 0; len(h.older) > 0; n, numWithStamp = n+1, numWithStamp-1 {
		if numWithStamp == 0 {
			lastUsedMS, numWithStamp = h.lastUseOfLowestStamp()

			// The first write after a pause is often alone. It must not make the key forget the
			// stamp of a large batch, whose retries are about to arrive.
			retentionMS = shortRetentionMS
			if numAdded == 1 && numWithStamp <= MaxHistory {
				retentionMS = loneRetentionMS
			}
		}

		e := &h.older[0]
		age, forgottenMS := nowMS-lastUsedMS, &h.forgottenMS
		if e.isEstimated {
			age, forgottenMS = age-estimateSlackMS, &h.forgottenEstimateMS
		}

		if len(h.older) <= limit && age < longRetentionMS && (n >= surplus || age < retentionMS) {
			return
		}

		*forgottenMS = max(*forgottenMS, e.stampMS)
		h.forgottenVersion = max(h.forgottenVersion, e.version)
		h.older = h.older[1:]
	}
}

// lastUseOfLowestStamp returns the time from which the older entries with the lowest stamp age, and
// their number. The operations of a batch have one stamp, but may reach the key over several
// seconds. Forgetting the first of them would fail the retries of all that follow, so they age
// together from their latest write.
func (h *history) lastUseOfLowestStamp() (ms int64, n int) {
	stampMS := h.older[0].stampMS
	for ms = stampMS; n < len(h.older) && h.older[n].stampMS == stampMS; n++ {
		ms = max(ms, h.older[n].ms)
	}

	// The latest writes of a large batch have not reached the older entries yet.
	if n > MaxHistory {
		for i := range h.writes {
			if e := &h.writes[i]; e.stampMS == stampMS {
				ms = max(ms, e.ms)
			}
		}
	}

	return ms, n
}

// typicalEntryBytes is enough for an entry with a short result.
const typicalEntryBytes = 24

// encodedBytes estimates the size of the encoding.
func (h *history) encodedBytes() int {
	return typicalEntryBytes*(2+len(h.writes)+len(h.noWrites)+len(h.older)) + len(h.encodedOlder)
}

// appendTo appends the encoding of h, in which all numbers without a size are varints:
//
//	forgottenMS, forgottenEstimateMS, forgottenVersion
//	writes, noWrites
//	the size of older in bytes (8), older
func (h *history) appendTo(buf []byte) []byte {
	buf = binary.AppendVarint(buf, h.forgottenMS)
	buf = binary.AppendVarint(buf, h.forgottenEstimateMS)
	buf = binary.AppendVarint(buf, int64(h.forgottenVersion))
	buf = appendEntries(appendEntries(buf, h.writes), h.noWrites)

	start := len(buf) + 8
	buf = append(binary.BigEndian.AppendUint64(buf, 0), h.encodedOlder...)
	if len(h.older) > 0 {
		buf = appendEntries(buf, h.older)
	}

	binary.BigEndian.PutUint64(buf[start-8:], uint64(len(buf)-start))
	return buf
}

// The head of an entry is a varint that holds its effect, a flag, and the size of its result.
const (
	effectMask    = 1<<2 - 1
	estimatedFlag = 1 << 2
	sizeShift     = 3
)

func (e *entry) head() uint64 {
	head := uint64(len(e.result))<<sizeShift | uint64(e.effect)
	if e.isEstimated {
		head |= estimatedFlag
	}
	return head
}

// appendEntries appends the number of entries, and then for each entry:
//
//	the operation (8 bytes), the stamp minus the previous stamp, and the head
//	for a write: the version minus the previous version, the version minus the fence, the time
//	minus the stamp, and the result
func appendEntries(buf []byte, list []entry) []byte {
	buf = binary.AppendUvarint(buf, uint64(len(list)))

	var stampMS int64
	var version Ballot
	for i := range list {
		e := &list[i]
		buf = binary.BigEndian.AppendUint64(buf, e.op)
		buf = binary.AppendVarint(buf, e.stampMS-stampMS)
		buf = binary.AppendUvarint(buf, e.head())
		if stampMS = e.stampMS; e.effect != written {
			continue
		}

		buf = binary.AppendVarint(buf, int64(e.version-version))
		buf = binary.AppendVarint(buf, int64(e.version-e.fence))
		buf = binary.AppendVarint(buf, e.ms-e.stampMS)
		buf, version = append(buf, e.result...), e.version
	}

	return buf
}

// decode is the inverse of appendTo, except that it leaves the older entries encoded. It returns
// the bytes that follow the history.
func (h *history) decode(b []byte) (rest []byte, err error) {
	d := varint.NewReader(b)
	h.forgottenMS, h.forgottenEstimateMS, h.forgottenVersion = d.Varint(), d.Varint(), Ballot(d.Varint())

	if h.writes, err = decodeEntries(&d, MaxHistory); err != nil {
		return nil, err
	}
	if h.noWrites, err = decodeEntries(&d, MaxHistory); err != nil {
		return nil, err
	}

	size := d.Fixed64()
	if rest = d.Rest(); d.Err() != nil || size > uint64(len(rest)) {
		return nil, ErrMalformed
	}

	h.encodedOlder = rest[:size]
	return rest[size:], nil
}

// decodeOlder must be called before find, add and trim.
func (h *history) decodeOlder() error {
	if len(h.encodedOlder) == 0 {
		return nil
	}

	d := varint.NewReader(h.encodedOlder)
	older, err := decodeEntries(&d, maxOlder)
	if err == nil {
		h.older, h.encodedOlder = older, nil
	}
	return err
}

// decodeEntries is the inverse of appendEntries. The results share their memory with the input.
func decodeEntries(d *varint.Reader, limit uint64) ([]entry, error) {
	n := d.Uvarint()
	if n > limit {
		return nil, ErrMalformed
	}
	if n == 0 {
		return nil, nil
	}

	list := make([]entry, n, n+1+n/8)
	var stampMS int64
	var version Ballot
	for i := range list {
		e := &list[i]
		e.op = d.Fixed64()
		stampMS += d.Varint()
		head := d.Uvarint()

		e.stampMS, e.effect, e.isEstimated = stampMS, effect(head&effectMask), head&estimatedFlag != 0
		size := head >> sizeShift
		if e.effect > unchanged || size > maxResultBytes {
			return nil, ErrMalformed
		}
		if e.effect != written {
			continue
		}

		version += Ballot(d.Varint())
		e.version, e.fence = version, version-Ballot(d.Varint())
		e.ms = stampMS + d.Varint()
		if size > 0 {
			e.result = d.Bytes(int(size))
		}
	}

	if d.Err() != nil {
		return nil, ErrMalformed
	}
	return list, nil
}
