package state

import (
	"slices"
	"strings"
)

const (
	// maxRestoredBytes limits the length of [Member.Restored]. A longer list is replaced with
	// allBuckets.
	maxRestoredBytes = 2048
	// allBuckets is the value of [Member.Restored] that marks every bucket as restored.
	allBuckets = "*"
)

// MarkRestored adds bucket names to [Member.Restored].
func (m *Member) MarkRestored(names []string) {
	names = append(strings.Fields(m.Restored), names...)
	slices.Sort(names)
	m.Restored = strings.Join(slices.Compact(names), " ")
	if len(m.Restored) > maxRestoredBytes || slices.Contains(names, allBuckets) {
		m.Restored = allBuckets
	}
}

// WasRestored reports whether a current or removed member may have restored a backup of another
// bucket into a bucket with the given name. The result stays true after the bucket has been
// dropped.
func (m Map) WasRestored(name string) bool {
	return slices.ContainsFunc(m.Members, func(r Member) bool {
		return r.Restored == allBuckets || slices.Contains(strings.Fields(r.Restored), name)
	})
}
