package store

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"starling/store/datatype"
	"starling/store/varint"
)

// journalState is the part of a journal that is saved in the journalsRecord.
type journalState struct {
	JournalConfig
	// Trimmed is the position up to which entries have been deleted. None of them was written after
	// TrimmedMS, in Unix milliseconds.
	Trimmed   Position
	TrimmedMS int64
	// Confirmed is set by [Journals.Confirm].
	Confirmed bool
	// NeedsTimers is true until the bucket has been scanned for values that expire after
	// TimersAfterMS, and that may have no timer.
	NeedsTimers   bool
	TimersAfterMS int64
}

// savedJournals is the content of the journalsRecord. Every change of one journal saves all of
// them, also in the copy of the store's records, so the encoding must be compact.
type savedJournals struct {
	Uptime, LogLossBoot uint64
	Journals            map[string]journalState
}

// The flags of an encoded journalState.
const (
	confirmedFlag = 1 << iota
	needsTimersFlag
)

// encode returns the journalsRecord. It consists of unsigned varints: Uptime, LogLossBoot and the
// number of journals. Each journal follows as the length of its bucket's name, that name, and the
// numbers that decodeJournals lists.
func (s savedJournals) encode() (record []byte) {
	add := func(numbers ...uint64) {
		for _, n := range numbers {
			record = binary.AppendUvarint(record, n)
		}
	}

	add(s.Uptime, s.LogLossBoot, uint64(len(s.Journals)))
	for _, bucket := range slices.Sorted(maps.Keys(s.Journals)) {
		j, flags := s.Journals[bucket], uint64(0)
		if j.Confirmed {
			flags |= confirmedFlag
		}
		if j.NeedsTimers {
			flags |= needsTimersFlag
		}

		add(uint64(len(bucket)))
		record = append(record, bucket...)
		add(j.ID, uint64(j.Mode), uint64(j.Retention), j.Trimmed.Boot, j.Trimmed.Offset,
			uint64(j.TrimmedMS), uint64(j.TimersAfterMS), flags)
	}

	return record
}

// decodeJournals is the inverse of savedJournals.encode.
func decodeJournals(record []byte) (savedJournals, error) {
	r := varint.NewReader(record)
	s := savedJournals{Uptime: r.Uvarint(), LogLossBoot: r.Uvarint(), Journals: map[string]journalState{}}

	for range r.Length(1) {
		bucket := string(r.Bytes(r.Length(1)))

		var j journalState
		j.ID, j.Mode, j.Retention = r.Uvarint(), datatype.Mode(r.Uvarint()), time.Duration(r.Uvarint())
		j.Trimmed = Position{Boot: r.Uvarint(), Offset: r.Uvarint()}
		j.TrimmedMS, j.TimersAfterMS = int64(r.Uvarint()), int64(r.Uvarint())

		flags := r.Uvarint()
		j.Confirmed, j.NeedsTimers = flags&confirmedFlag != 0, flags&needsTimersFlag != 0
		s.Journals[bucket] = j
	}

	return s, r.Finish()
}
