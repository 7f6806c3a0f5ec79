package state

import (
	"github.com/cespare/xxhash/v2"
)

// Summary lists the hashes of a map's parts, so that a peer can tell which parts differ.
type Summary struct {
	// Members holds a hash of each member record, in map order. The hashes exclude
	// Member.SavedEpoch, because every purge raises it in all records at once.
	Members []uint64
	Buckets uint64
}

// Delta is a map without the parts that the receiver already has. Each omitted record takes about
// ten bytes.
type Delta struct {
	// Hash is the hash of the complete map. If it matches the receiver's map, the other fields are
	// not needed.
	Hash    uint64
	Summary Summary
	// SavedEpochs holds Member.SavedEpoch for each record.
	SavedEpochs []uint64
	// Rest holds the settings and the member and bucket records that the receiver does not have
	// yet.
	Rest Map
}

// Summarized is a map with its precomputed hash and summary. It is created by [Map.Summarize] and
// must not be modified.
type Summarized struct {
	Map     Map
	Hash    uint64
	Summary Summary
}

// Summarize computes the hash of the map and of each of its parts.
func (m Map) Summarize() *Summarized {
	scratch := m.Buckets.Append(nil)
	summary := Summary{Members: make([]uint64, len(m.Members)), Buckets: xxhash.Sum64(scratch)}
	for i, r := range m.Members {
		r.SavedEpoch = 0
		scratch = r.append(scratch[:0])
		summary.Members[i] = xxhash.Sum64(scratch)
	}
	return &Summarized{Map: m, Hash: m.Hash(), Summary: summary}
}

// HashOnly returns a delta that contains only the map's hash. It suffices for a receiver that has
// the same map.
func (s *Summarized) HashOnly() Delta { return Delta{Hash: s.Hash} }

// DeltaFor returns a delta that omits the parts listed in the receiver's summary.
func (s *Summarized) DeltaFor(remote Summary) Delta {
	a := Delta{Hash: s.Hash, Summary: s.Summary, SavedEpochs: make([]uint64, len(s.Map.Members)), Rest: s.Map}
	a.Rest.Members = nil
	known := remote.positions()
	for i, r := range s.Map.Members {
		a.SavedEpochs[i] = r.SavedEpoch
		if _, ok := known[s.Summary.Members[i]]; !ok {
			a.Rest.Members = append(a.Rest.Members, r)
		}
	}

	if remote.Buckets == s.Summary.Buckets {
		a.Rest.Buckets = nil
	}
	return a
}

// Expand reconstructs the sender's exact map from a delta. It returns false if s lacks a part that
// the delta omits. If a.Rest is valid, the result passes the same checks as a map from [Decode].
// The result shares memory with s and a.
func (s *Summarized) Expand(a Delta) (Map, bool) {
	if a.Hash == s.Hash {
		return s.Map, true
	}
	if len(a.SavedEpochs) == 0 || len(a.SavedEpochs) != len(a.Summary.Members) {
		return Map{}, false
	}

	m := a.Rest
	if a.Summary.Buckets == s.Summary.Buckets {
		m.Buckets = s.Map.Buckets
	}

	m.Members = make([]Member, 0, len(a.SavedEpochs))
	local := s.Summary.positions()
	sent := a.Rest.Summarize().Summary.positions()
	for i, hash := range a.Summary.Members {
		var r Member
		if at, ok := local[hash]; ok {
			r = s.Map.Members[at]
		} else if at, ok := sent[hash]; ok {
			r = a.Rest.Members[at]
		} else {
			return Map{}, false
		}

		if i > 0 && m.Members[i-1].ID.Compare(r.ID) >= 0 {
			return Map{}, false
		}

		r.SavedEpoch = a.SavedEpochs[i]
		m.Members = append(m.Members, r.normalized())
	}

	if m.checkLimits() != nil || m.Hash() != a.Hash {
		return Map{}, false
	}
	return m, true
}

// positions returns a map from each record's hash to its index.
func (s Summary) positions() map[uint64]int {
	at := make(map[uint64]int, len(s.Members))
	for i, hash := range s.Members {
		at[hash] = i
	}
	return at
}
