package top

import (
	"bytes"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// sketchSize is the number of names in a sketch. A sketch keeps every name that has more than
// 1/sketchSize of the total weight.
const sketchSize = 128

// A sketch holds the statistics of the heaviest names in a stream. When it is full, a new name
// replaces the lightest one and inherits its weight, but not its statistics.
type sketch struct {
	// These slices are parallel. A tag is one byte of a name's hash, so that a lookup scans only
	// two cache lines.
	tags    []byte
	weights []uint64
	entries []entry

	// floor is the weight of the name that was replaced last. No weight is lower, and the
	// statistics of a name lack at most this weight.
	floor uint64
	// cursor is where the search for the next weight that equals floor resumes.
	cursor int
}

type entry struct {
	name  []byte
	stats Stats
}

// add adds weight to a name, and returns its statistics for the caller to update.
func (s *sketch) add(name []byte, weight uint64) *Stats {
	tag := byte(xxhash.Sum64(name))

	i := s.find(name, tag)
	if i < 0 {
		i = s.vacate()
		s.tags[i] = tag
		s.entries[i].name = append(s.entries[i].name[:0], name...)
		s.entries[i].stats = Stats{}
	}

	s.weights[i] += weight
	return &s.entries[i].stats
}

// find returns the index of a name, or -1.
func (s *sketch) find(name []byte, tag byte) int {
	for i := 0; ; i++ {
		skipped := bytes.IndexByte(s.tags[i:], tag)
		if skipped < 0 {
			return -1
		}

		i += skipped
		if bytes.Equal(s.entries[i].name, name) {
			return i
		}
	}
}

// vacate returns the index for a new name.
func (s *sketch) vacate() int {
	if n := len(s.tags); n < sketchSize {
		s.tags = append(s.tags, 0)
		s.weights = append(s.weights, 0)
		s.entries = slices.Grow(s.entries, 1)[:n+1] // Reuse the buffer of an earlier name.
		return n
	}

	// Many keys share the lowest weight, so the minimum rarely has to be computed again.
	if skipped := slices.Index(s.weights[s.cursor:], s.floor); skipped >= 0 {
		s.cursor += skipped
	} else {
		s.floor = slices.Min(s.weights)
		s.cursor = slices.Index(s.weights, s.floor)
	}
	return s.cursor
}

// reset empties the sketch, but keeps its memory.
func (s *sketch) reset() {
	*s = sketch{tags: s.tags[:0], weights: s.weights[:0], entries: s.entries[:0]}
}
