package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/cespare/xxhash/v2"

	"starling/store/object"
)

// The following constants define the key space. It is frozen: the keys in testdata/keys.golden
// must not change without a new [formatVersion].
//
//	'c' partition                        number of tombstones, number of 'g' rows
//	'd' partition bucket 00 key          the encoded object
//	'e' time row                         empty; the row's values expire at that time
//	'g' partition bucket 00 key          time at which this purge candidate is due
//	'h' target partition bucket 00 key   the encoded object, as a hint for the target
//	'i' partition leaf bucket 00 key     a current or former object hash, or empty
//	'j' bucket 00 boot offset            a journal entry; see journal.go
//	'k' bucket 00 time key               empty; a value of the key expires then, see timers.go
//	'm' partition leaf                   sum of object hashes, number of keys
//	'o' partition bucket 00 key 0001 tag an idempotency record of the key, which is escaped
//	'p' slot                             the key of a 'd' row that may lack its 'g' row
//	'r' period hash                      the record of a replaced put, see replaced.go
//	't' target                           size and number of the target's 'h' rows
//	'x' 's' name                         the store's own records, see meta.go
//	'x' 'u' name                         records written by Meta.Save
//
// All integers are big-endian. A partition takes 4 bytes and a leaf takes 2, so the rows of one
// kind and partition are contiguous and sorted by bucket, then key. Bucket names never contain a
// zero byte. A target is a 16-byte store ID, a tag takes 8 bytes, and a slot takes 1 (see
// promises.go).
//
// The value of a 'c', 'm' or 't' row is a pair of 8-byte integers, which the merge operator adds
// modulo 2^64. Times in 'g' and 'e' rows are 8-byte Unix milliseconds. In an 'e' row, the time is
// followed by the key of a 'd' or 'h' row.
const (
	kindCounts    byte = 'c'
	kindData      byte = 'd'
	kindExpiry    byte = 'e'
	kindCandidate byte = 'g'
	kindHint      byte = 'h'
	kindIndex     byte = 'i'
	kindJournal   byte = 'j'
	kindTimer     byte = 'k'
	kindLeaf      byte = 'm'
	kindRecord    byte = 'o'
	kindPromise   byte = 'p'
	kindReplaced  byte = 'r'
	kindTotals    byte = 't'
	kindMeta      byte = 'x'

	scopeStore byte = 's'
	scopeUser  byte = 'u'
)

// partitionKinds lists the row kinds that belong to a partition. Hints are excluded because they
// belong to other nodes. Expiry rows are excluded because they are ordered by time. The expiry rows
// of a dropped partition are deleted when they become due.
var partitionKinds = [...]byte{kindCounts, kindData, kindCandidate, kindIndex, kindLeaf, kindRecord}

const (
	partitionBytes = 1 + 4              // kind, partition
	leafBytes      = partitionBytes + 2 // kind, partition, leaf
	targetBytes    = 16
	tagBytes       = 8
)

// Limits on partition numbers, bucket names and keys.
const (
	// MaxPartitions is the exclusive upper bound on partition numbers.
	MaxPartitions = 65536
	// MaxBucketBytes is the maximum length of a bucket name. A name must not be empty or contain a
	// zero byte.
	MaxBucketBytes = 255
	// MaxKeyBytes is the maximum length of a key. A key must not be empty.
	MaxKeyBytes = 4096
)

// appendPrefix appends the key prefix shared by all rows of one kind and partition.
func appendPrefix(dst []byte, kind byte, partition uint32) []byte {
	return binary.BigEndian.AppendUint32(append(dst, kind), partition)
}

// appendName appends bucket, a zero byte and key.
func appendName(dst []byte, bucket, key string) []byte {
	return append(append(append(dst, bucket...), 0), key...)
}

func appendDataKey(dst []byte, ref object.Ref) []byte {
	return appendName(appendPrefix(dst, kindData, ref.Partition), ref.Bucket, ref.Key)
}

// appendHintPrefix appends the key prefix shared by all hints for one target and partition.
func appendHintPrefix(dst []byte, target [targetBytes]byte, partition uint32) []byte {
	return binary.BigEndian.AppendUint32(append(append(dst, kindHint), target[:]...), partition)
}

func appendHintKey(dst []byte, target [targetBytes]byte, ref object.Ref) []byte {
	return appendName(appendHintPrefix(dst, target, ref.Partition), ref.Bucket, ref.Key)
}

// The key's name in the row of a record is escaped and terminated, so that the records of one key
// are adjacent even if its name is a prefix of another. Both markers preserve the order of names.
const (
	escapedNUL = "\x00\xff"
	nameEnd    = "\x00\x01"
)

func appendRecordKey(dst []byte, ref object.Ref, tag uint64) []byte {
	dst = appendPrefix(dst, kindRecord, ref.Partition)
	dst = appendName(dst, ref.Bucket, strings.ReplaceAll(ref.Key, "\x00", escapedNUL))
	return binary.BigEndian.AppendUint64(append(dst, nameEnd...), tag)
}

func totalsKey(target [targetBytes]byte) []byte { return append([]byte{kindTotals}, target[:]...) }

func appendIndexKey(dst []byte, partition uint32, leaf uint16, bucket, key string) []byte {
	return appendName(appendIndexPrefix(dst, partition, leaf), bucket, key)
}

func appendIndexPrefix(dst []byte, partition uint32, leaf uint16) []byte {
	return binary.BigEndian.AppendUint16(appendPrefix(dst, kindIndex, partition), leaf)
}

func appendLeafKey(dst []byte, partition uint32, leaf uint16) []byte {
	return binary.BigEndian.AppendUint16(appendPrefix(dst, kindLeaf, partition), leaf)
}

func metaKey(scope byte, name string) []byte {
	return append([]byte{kindMeta, scope}, name...)
}

// partitionRange returns the key range of all rows of one kind and partition.
func partitionRange(kind byte, partition uint32) (start, end []byte) {
	return appendPrefix(nil, kind, partition), appendPrefix(nil, kind, partition+1)
}

// rangeAfter returns the key range of the rows of one kind and partition that sort after the given
// Ref, or of all of them for the zero Ref. The kind must use the same key layout as data rows.
func rangeAfter(kind byte, partition uint32, after object.Ref) (start, end []byte) {
	start, end = partitionRange(kind, partition)
	if after != (object.Ref{}) {
		start = append(appendName(start, after.Bucket, after.Key), 0) // the immediate successor of after
	}
	return start, end
}

// nameHash returns the XXH64 hash (seed 0) of the bucket, zero byte and key at the end of a data
// key. It covers the whole key, so that the keys of one partition key spread over leaves, locks and
// caches.
func nameHash(dataKey []byte) uint64 { return xxhash.Sum64(dataKey[partitionBytes:]) }

// parseDataKey is the inverse of appendDataKey.
func parseDataKey(k []byte) (object.Ref, error) {
	if len(k) < partitionBytes || k[0] != kindData {
		return object.Ref{}, fmt.Errorf("%w: malformed data key %x", ErrCorrupt, k)
	}
	return parseName(k, partitionBytes)
}

// parseHintKey is the inverse of appendHintKey.
func parseHintKey(k []byte) (target [targetBytes]byte, ref object.Ref, err error) {
	if len(k) < targetBytes+partitionBytes || k[0] != kindHint {
		return target, ref, fmt.Errorf("%w: malformed hint key %x", ErrCorrupt, k)
	}
	ref, err = parseName(k[targetBytes:], partitionBytes)
	return [targetBytes]byte(k[1:]), ref, err
}

// parseIndexKey returns the Ref encoded in the key of an index row.
func parseIndexKey(k []byte) (object.Ref, error) {
	if len(k) < leafBytes || k[0] != kindIndex {
		return object.Ref{}, fmt.Errorf("%w: malformed index key %x", ErrCorrupt, k)
	}
	return parseName(k, leafBytes)
}

// parseRecordKey is the inverse of appendRecordKey.
func parseRecordKey(k []byte) (ref object.Ref, tag uint64, err error) {
	if len(k) < partitionBytes+len(nameEnd)+tagBytes || k[0] != kindRecord {
		return ref, 0, fmt.Errorf("%w: malformed record key %x", ErrCorrupt, k)
	}

	ref, err = parseName(k[:len(k)-len(nameEnd)-tagBytes], partitionBytes)
	ref.Key = strings.ReplaceAll(ref.Key, escapedNUL, "\x00")
	return ref, binary.BigEndian.Uint64(k[len(k)-tagBytes:]), err
}

// parseName parses the bucket and key that start at offset in the row key k.
func parseName(k []byte, offset int) (object.Ref, error) {
	bucket, key, ok := bytes.Cut(k[offset:], []byte{0})
	if !ok {
		return object.Ref{}, fmt.Errorf("%w: row key %x has no bucket name", ErrCorrupt, k)
	}
	return object.Ref{Partition: partitionOf(k), Bucket: string(bucket), Key: string(key)}, nil
}

// partitionOf returns the partition in a row key, which must be at least partitionBytes long.
func partitionOf(k []byte) uint32 { return binary.BigEndian.Uint32(k[1:]) }
