package datatype

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"starling/store/varint"
	"starling/store/version"
)

// A Ballot identifies one attempt to settle operations of a key. Ballots are ordered by Round, and
// then by Nonce, which must be random.
type Ballot struct{ Round, Nonce uint64 }

// Compare returns -1, 0 or +1 if b is lower than, equal to or higher than c.
func (b Ballot) Compare(c Ballot) int {
	return cmp.Or(cmp.Compare(b.Round, c.Round), cmp.Compare(b.Nonce, c.Nonce))
}

// PromiseTag is the tag of the record that holds an owner's promise for a key. No operation has
// this tag.
const PromiseTag Tag = 0

// A Record is an owner's Paxos state for one [Tag] of a key. It outlives the operation's notes, so
// that late duplicates are still recognized. Records are immutable.
type Record struct {
	// ChangedMS is when the record was last written, in Unix milliseconds.
	ChangedMS int64
	// Ballot is the highest ballot that has written the record. Under [PromiseTag], it is the
	// ballot that the owner has promised.
	Ballot Ballot
	// verdicts has one element, unless separated nodes accepted different requests under one
	// idempotency key.
	verdicts []verdict
}

// A verdict is the proposal, or the decision, of which run of an operation counts.
type verdict struct {
	request uint64
	ballot  Ballot
	// winner is the dot of the run. It is zero if only references to the operation were left.
	winner version.Dot
	// time and skips are copied from the winner's note.
	time  timestamp
	skips skips
	// exceptions lists the counters in which another run wins, because a removal of that counter
	// saw only the other run.
	exceptions []exception
}

type exception struct {
	path   pathHash
	winner version.Dot
}

// maxVerdicts limits the verdicts of a record, and so its size.
const maxVerdicts = 8

// MaxRecordBytes is an upper bound on the length of an encoded [Record]. A verdict has at most one
// exception for each operation of a patch.
const MaxRecordBytes = maxVerdicts * (MaxPatchOps + maxWritten) * 26

// wins reports whether the increment of the given run counts in the counter at p.
func (v *verdict) wins(run version.Dot, p pathHash) bool {
	for _, e := range v.exceptions {
		if e.path == p {
			return run == e.winner
		}
	}
	return run == v.winner || v.winner == version.Dot{}
}

// find returns the verdict on a request, or nil.
func (r Record) find(request uint64) *verdict {
	for i := range r.verdicts {
		if r.verdicts[i].request == request {
			return &r.verdicts[i]
		}
	}
	return nil
}

// Merge combines two records of the same tag. For each request, the verdict with the higher ballot
// wins.
func (r Record) Merge(s Record) Record {
	merged := Record{ChangedMS: max(r.ChangedMS, s.ChangedMS), Ballot: r.Ballot}
	if s.Ballot.Compare(r.Ballot) > 0 {
		merged.Ballot = s.Ballot
	}

	all := slices.Concat(r.verdicts, s.verdicts)
	slices.SortFunc(all, func(a, b verdict) int {
		return cmp.Or(b.ballot.Compare(a.ballot), cmp.Compare(a.request, b.request))
	})

	for _, v := range all {
		if merged.find(v.request) == nil && len(merged.verdicts) < maxVerdicts {
			merged.verdicts = append(merged.verdicts, v)
		}
	}

	return merged
}

// Includes reports whether merging s into r would change nothing but the time.
func (r Record) Includes(s Record) bool {
	return r.Ballot.Compare(s.Ballot) >= 0 && !slices.ContainsFunc(s.verdicts, func(v verdict) bool {
		own := r.find(v.request)
		return own == nil || own.ballot.Compare(v.ballot) < 0
	})
}

// Append appends the encoding of r to dst. Hashes, nonces and actors take 8 bytes, and the other
// numbers are varints. The ballot of a verdict is stored relative to the record's ballot, which is
// usually the same.
func (r Record) Append(dst []byte) []byte {
	dst = binary.AppendVarint(dst, r.ChangedMS)
	dst = binary.AppendUvarint(dst, r.Ballot.Round)
	dst = binary.BigEndian.AppendUint64(dst, r.Ballot.Nonce)

	dst = binary.AppendUvarint(dst, uint64(len(r.verdicts)))
	for _, v := range r.verdicts {
		dst = binary.BigEndian.AppendUint64(dst, v.request)
		dst = binary.AppendUvarint(dst, r.Ballot.Round-v.ballot.Round)
		dst = binary.AppendUvarint(dst, r.Ballot.Nonce^v.ballot.Nonce)
		dst = appendDot(dst, v.winner)
		dst = binary.AppendVarint(dst, int64(v.time))
		dst = binary.AppendUvarint(dst, flagIf(v.skips.any, 1))
		dst = appendHashes(dst, v.skips.written)

		dst = binary.AppendUvarint(dst, uint64(len(v.exceptions)))
		for _, e := range v.exceptions {
			dst = appendDot(binary.BigEndian.AppendUint64(dst, uint64(e.path)), e.winner)
		}
	}

	return dst
}

// DecodeRecord decodes the output of [Record.Append]. Empty input decodes to the zero Record.
func DecodeRecord(b []byte) (r Record, err error) {
	if len(b) == 0 {
		return r, nil
	}

	d := varint.NewReader(b)
	r.ChangedMS = d.Varint()
	r.Ballot = Ballot{Round: d.Uvarint(), Nonce: d.Fixed64()}

	for range d.Length(8 + minDotBytes + 5) {
		v := verdict{
			request: d.Fixed64(),
			ballot:  Ballot{Round: r.Ballot.Round - d.Uvarint(), Nonce: r.Ballot.Nonce ^ d.Uvarint()},
			winner:  readDot(&d),
			time:    timestamp(d.Varint()),
			skips:   skips{any: d.Uvarint() != 0, written: readHashes(&d)},
		}
		for range d.Length(8 + minDotBytes) {
			v.exceptions = append(v.exceptions, exception{pathHash(d.Fixed64()), readDot(&d)})
		}
		r.verdicts = append(r.verdicts, v)
	}

	if err := d.Finish(); err != nil {
		return Record{}, fmt.Errorf("datatype: malformed idempotency record: %w", err)
	}
	return r, nil
}
