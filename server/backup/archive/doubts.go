package archive

import (
	"slices"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
)

// Doubts marks the keys whose latest write may have been lost before a backup read them. Such a key
// may have an outdated value in the backup, or be missing from it. The marks are in the manifest,
// because a later backup may reuse the same parts after the operator has accepted the loss.
type Doubts struct {
	// Partitions lists the partitions in which every key is in doubt. In the partitions of
	// Linearizable, only the keys of linearizable buckets are. Both are sorted.
	Partitions   []uint32 `json:"partitions,omitempty"`
	Linearizable []uint32 `json:"linearizable,omitempty"`
	// Keys lists further keys, each as the result of [InDoubtKey], in ascending order.
	Keys [][]byte `json:"keys,omitempty"`
}

// InDoubtKey returns the entry of [Doubts.Keys] for a key of the bucket with this stored name.
func InDoubtKey(stored, key string) []byte { return []byte(stored + "/" + key) }

// IsInDoubt reports whether a key of the bucket with this stored name is marked in m.Doubts. The
// key need not be in the backup.
func (m *Manifest) IsInDoubt(stored, key string) bool {
	if !m.HasKeysInDoubt() {
		return false
	}

	partition := uint32(ring.Partition(stored, key, len(m.Partitions)))
	name, _, _ := bucket.ParseStoredName(stored)
	_, named := slices.BinarySearchFunc(m.Doubts.Keys, InDoubtKey(stored, key), slices.Compare)
	_, all := slices.BinarySearch(m.Doubts.Partitions, partition)
	_, linearizable := slices.BinarySearch(m.Doubts.Linearizable, partition)
	return named || all || linearizable && m.Registry.Find(name).Properties.Mode == datatype.Linearizable
}
