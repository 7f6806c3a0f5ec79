package crdt

import (
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// A Rank says how a SET is ordered against the writes that its replica had missed. If replicas
// report different ranks, the greatest applies.
type Rank uint8

const (
	// RankInOrder means that only writes which have seen the SET are ordered after it.
	RankInOrder Rank = iota
	// RankUnknown means that an edit has seen and replaced the SET. A missed write may have hidden
	// the value from that edit.
	RankUnknown
	// RankHidden means that a missed write is ordered after the SET, which must be written again.
	RankHidden
)

// RankOf returns the rank of the SET with the given dot and timestamp, in Unix milliseconds. o is a
// replica that has merged the SET.
func RankOf(o object.Object, dot version.Dot, modifiedMS int64) (rank Rank) {
	set := timestamp{modifiedMS, dot}

	// The SET is not stored if a write that has seen it has superseded it.
	isStored := false
	for i := range o.Siblings {
		isStored = isStored || o.Siblings[i].Dot == dot
	}

	for i := range o.Siblings {
		s := &o.Siblings[i]
		mayHaveSeen := s.Dot.Actor == dot.Actor || !isStored && len(o.Siblings) == 1

		switch newest := siblingState(s).newest(); {
		case newest.ms == set.ms && newest != set && !mayHaveSeen:
			return RankHidden // Once the SET has expired, its tombstone would lose this tie.
		case newest.compare(set) <= 0:
		case !mayHaveSeen:
			return RankHidden
		case s.Op.IsZero(): // Of all writes, only a plain SET or DELETE has an ID.
			rank = RankUnknown
		}
	}

	return rank
}

// Outline returns o without its data. [RankOf] and [Replace] treat the result like o. It must never
// be stored.
func Outline(o object.Object) object.Object {
	o.Siblings = slices.Clone(o.Siblings)

	for i := range o.Siblings {
		s := &o.Siblings[i]

		var value []byte
		if isEncoded(s) && !s.Tombstone {
			value = state{floor: siblingState(s).newest()}.encode()
		}
		s.Value, s.Meta = value, nil
	}

	return o
}
