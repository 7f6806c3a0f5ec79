package census

import (
	"cmp"
	"slices"
	"strings"
)

// maxLargest is the length of each list in [Largest].
const maxLargest = 10

// PartitionKeyCount holds the size of one replica of the rows that share a partition key.
type PartitionKeyCount struct {
	// Prefix is the [ring.PartitionPrefix] of the rows.
	Prefix string
	// Keys and Bytes are as in [BucketCount], but Bytes excludes idempotency records and journals.
	Keys, Bytes int64
}

// Largest lists the ten largest partition keys of a bucket by each measure, in descending order.
//
// The rows of a partition key are adjacent in one partition, which one owner reads. That owner
// therefore knows the final size of each partition key, and needs to keep only the largest ones.
type Largest struct {
	ByBytes, ByKeys []PartitionKeyCount
}

func compareBytes(a, b PartitionKeyCount) int {
	return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), strings.Compare(a.Prefix, b.Prefix))
}

func compareKeys(a, b PartitionKeyCount) int {
	return cmp.Or(cmp.Compare(b.Keys, a.Keys), compareBytes(a, b))
}

// add ranks a partition key whose rows have all been counted. It ignores the zero value.
func (l *Largest) add(count PartitionKeyCount) {
	if count.Prefix != "" {
		l.ByBytes = insertRanked(l.ByBytes, count, compareBytes)
		l.ByKeys = insertRanked(l.ByKeys, count, compareKeys)
	}
}

// merge adds the largest partition keys of other partitions.
func (l *Largest) merge(other *Largest) {
	for _, count := range other.ByBytes {
		l.ByBytes = insertRanked(l.ByBytes, count, compareBytes)
	}
	for _, count := range other.ByKeys {
		l.ByKeys = insertRanked(l.ByKeys, count, compareKeys)
	}
}

// insertRanked inserts count into a sorted list, and keeps the first maxLargest elements.
func insertRanked(
	list []PartitionKeyCount, count PartitionKeyCount, compare func(a, b PartitionKeyCount) int,
) []PartitionKeyCount {
	if len(list) == maxLargest {
		if compare(count, list[maxLargest-1]) >= 0 {
			return list
		}
		list = list[:maxLargest-1]
	}

	i, _ := slices.BinarySearchFunc(list, count, compare)
	return slices.Insert(list, i, count)
}
