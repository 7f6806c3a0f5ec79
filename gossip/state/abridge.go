package state

import (
	"github.com/cespare/xxhash/v2"
)

// Outline tells which parts a map consists of, by their hashes.
type Outline struct {
	// Members has a hash for each record, in the map's order. It does not cover Member.Saved, which every purge
	// raises in all records at once.
	Members []uint64
	Buckets uint64
}

// Abridged is a map without the parts that its receiver has already: about ten bytes stand for each such record.
type Abridged struct {
	// Hash is that of the whole map. A receiver whose own map has it needs no other field.
	Hash    uint64
	Outline Outline
	// Saved is Member.Saved of each record.
	Saved []uint64
	// Rest has the settings, and the parts that were not left out.
	Rest Map
}

// Outlined is a map with its hash and its outline. Make it with [Map.Outlined], and do not modify it.
type Outlined struct {
	Map     Map
	Hash    uint64
	Outline Outline
}

// Outlined hashes the map and each of its parts.
func (m Map) Outlined() *Outlined {
	scratch := m.Buckets.Append(nil)
	outline := Outline{Members: make([]uint64, len(m.Members)), Buckets: xxhash.Sum64(scratch)}
	for i, r := range m.Members {
		r.Saved = 0
		scratch = r.append(scratch[:0])
		outline.Members[i] = xxhash.Sum64(scratch)
	}
	return &Outlined{Map: m, Hash: m.Hash(), Outline: outline}
}

// Brief abridges the map for a receiver that has the same.
func (o *Outlined) Brief() Abridged { return Abridged{Hash: o.Hash} }

// Abridge leaves out what a map with the given outline has as well.
func (o *Outlined) Abridge(theirs Outline) Abridged {
	a := Abridged{Hash: o.Hash, Outline: o.Outline, Saved: make([]uint64, len(o.Map.Members)), Rest: o.Map}
	a.Rest.Members = nil
	known := theirs.positions()
	for i, r := range o.Map.Members {
		a.Saved[i] = r.Saved
		if _, ok := known[o.Outline.Members[i]]; !ok {
			a.Rest.Members = append(a.Rest.Members, r)
		}
	}
	if theirs.Buckets == o.Outline.Buckets {
		a.Rest.Buckets = nil
	}
	return a
}

// Expand returns exactly the map that was abridged, or false if this one lacks a part that was left out. The result is
// as valid as one of [Decode] if a.Rest is, and shares memory with both.
func (o *Outlined) Expand(a Abridged) (Map, bool) {
	if a.Hash == o.Hash {
		return o.Map, true
	}
	if len(a.Saved) == 0 || len(a.Saved) != len(a.Outline.Members) {
		return Map{}, false
	}
	m := a.Rest
	if a.Outline.Buckets == o.Outline.Buckets {
		m.Buckets = o.Map.Buckets
	}
	m.Members = make([]Member, 0, len(a.Saved))
	own, sent := o.Outline.positions(), a.Rest.Outlined().Outline.positions()
	for i, hash := range a.Outline.Members {
		var r Member
		if at, ok := own[hash]; ok {
			r = o.Map.Members[at]
		} else if at, ok := sent[hash]; ok {
			r = a.Rest.Members[at]
		} else {
			return Map{}, false
		}
		if i > 0 && m.Members[i-1].ID.Compare(r.ID) >= 0 {
			return Map{}, false
		}
		r.Saved = a.Saved[i]
		m.Members = append(m.Members, r.normal())
	}
	if m.check() != nil || m.Hash() != a.Hash {
		return Map{}, false
	}
	return m, true
}

// positions finds records by their hashes.
func (o Outline) positions() map[uint64]int {
	at := make(map[uint64]int, len(o.Members))
	for i, hash := range o.Members {
		at[hash] = i
	}
	return at
}
