// Package keys encodes and parses the keys of a store's rows, and lets scans skip the blocks of
// other partitions. Callers must ensure that bucket names contain no zero byte. A partition's data
// rows then sort by bucket and key. The parsers return [base.ErrCorrupt] for a malformed key.
//
// The files that its comments name belong to package store.
package keys

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"starling/store/internal/base"
	"starling/store/merkle"
	"starling/store/object"
)

// The following constants define the key space. It is frozen: the keys in testdata/keys.golden
// must not change without a new format version of the store.
//
//	'c' partition                        number of tombstones, number of 'g' rows
//	'd' partition bucket 00 key          the encoded object
//	'e' time row                         empty; the row's values expire at that time
//	'g' partition bucket 00 key          time at which this purge candidate is due
//	'h' target partition bucket 00 key   the encoded object, as a hint for the target
//	'i' partition leaf bucket 00 key     a current or former object hash, or empty
//	'j' bucket 00 boot offset            a journal entry; see journal.go
//	'k' bucket 00 time key               empty; a value of the key expires then, see timers.go
//	'l' meter 00                         the header of a meter, see meters.go
//	'l' meter 00 partition               the bytes that the meter counts in the partition, and 0
//	'm' partition leaf                   sum of object hashes, number of keys
//	'n' 00000000 id                      the header of a secondary index, see indexes.go
//	'n' id terms key                     an entry of that index: its partition and expiry
//	'o' partition bucket 00 key 0001 tag an idempotency record of the key, which is escaped
//	'p' slot                             the key of a 'd' row that may lack its 'g' row
//	'r' period hash                      the record of a replaced put, see replaced.go
//	't' target                           size and number of the target's 'h' rows
//	'x' 's' name                         the store's own records, see meta.go
//	'x' 'u' name                         records written by Meta.Save
//
// All integers are big-endian. A partition takes 4 bytes and a leaf takes 2, so the rows of one
// kind and partition are contiguous and sorted by bucket, then key. Bucket names never contain a
// zero byte. A target is a 16-byte store ID, the ID of an index takes 4 bytes, a tag takes 8, and a
// slot takes 1 (see promises.go).
//
// The value of a 'c', 'm' or 't' row, or of a meter's sum, is a pair of 8-byte integers, which the
// merge operator adds modulo 2^64. Times in 'g' and 'e' rows are 8-byte Unix milliseconds. In an
// 'e' row, the time is followed by the key of a 'd' or 'h' row.
const (
	KindCounts    byte = 'c'
	KindData      byte = 'd'
	KindExpiry    byte = 'e'
	KindCandidate byte = 'g'
	KindHint      byte = 'h'
	KindIndex     byte = 'i'
	KindJournal   byte = 'j'
	KindTimer     byte = 'k'
	KindMeter     byte = 'l'
	KindLeaf      byte = 'm'
	KindEntry     byte = 'n'
	KindRecord    byte = 'o'
	KindPromise   byte = 'p'
	KindReplaced  byte = 'r'
	KindTotals    byte = 't'
	KindMeta      byte = 'x'

	ScopeStore byte = 's'
	ScopeUser  byte = 'u'
)

// PartitionKinds lists the row kinds that belong to a partition. Hints are excluded because they
// belong to other nodes. Expiry rows are excluded because they are ordered by time. The expiry rows
// of a dropped partition are deleted when they become due.
var PartitionKinds = [...]byte{KindCounts, KindData, KindCandidate, KindIndex, KindLeaf, KindRecord}

// Sizes of the prefixes and parts of keys.
const (
	PartitionBytes = 1 + 4              // kind, partition
	LeafBytes      = PartitionBytes + 2 // kind, partition, leaf
	MeterSumBytes  = 1 + 1 + 4          // kind, the zero byte after the meter's name, partition
	TargetBytes    = 16
	tagBytes       = 8
)

// AppendPrefix appends the key prefix shared by all rows of one kind and partition.
func AppendPrefix(dst []byte, kind byte, partition uint32) []byte {
	return binary.BigEndian.AppendUint32(append(dst, kind), partition)
}

// AppendName appends bucket, a zero byte and key.
func AppendName(dst []byte, bucket, key string) []byte {
	return append(append(append(dst, bucket...), 0), key...)
}

// AppendData appends the key of a data row.
func AppendData(dst []byte, ref object.Ref) []byte {
	return AppendName(AppendPrefix(dst, KindData, ref.Partition), ref.Bucket, ref.Key)
}

// AppendHintPrefix appends the key prefix shared by all hints for one target and partition.
func AppendHintPrefix(dst []byte, target [TargetBytes]byte, partition uint32) []byte {
	return binary.BigEndian.AppendUint32(append(append(dst, KindHint), target[:]...), partition)
}

// AppendHint appends the key of a hint for target.
func AppendHint(dst []byte, target [TargetBytes]byte, ref object.Ref) []byte {
	return AppendName(AppendHintPrefix(dst, target, ref.Partition), ref.Bucket, ref.Key)
}

// The key's name in the row of a record is escaped and terminated, so that the records of one key
// are adjacent even if its name is a prefix of another. Both markers preserve the order of names.
const (
	escapedNUL = "\x00\xff"
	nameEnd    = "\x00\x01"
)

// AppendRecord appends the key of an idempotency record.
func AppendRecord(dst []byte, ref object.Ref, tag uint64) []byte {
	dst = AppendPrefix(dst, KindRecord, ref.Partition)
	dst = AppendName(dst, ref.Bucket, strings.ReplaceAll(ref.Key, "\x00", escapedNUL))
	return binary.BigEndian.AppendUint64(append(dst, nameEnd...), tag)
}

// Totals returns the key of a target's hint totals.
func Totals(target [TargetBytes]byte) []byte { return append([]byte{KindTotals}, target[:]...) }

// AppendIndex appends the key of an index row.
func AppendIndex(dst []byte, partition uint32, leaf uint16, bucket, key string) []byte {
	return AppendName(appendIndexPrefix(dst, partition, leaf), bucket, key)
}

func appendIndexPrefix(dst []byte, partition uint32, leaf uint16) []byte {
	return binary.BigEndian.AppendUint16(AppendPrefix(dst, KindIndex, partition), leaf)
}

// AppendLeaf appends the key of a Merkle leaf.
func AppendLeaf(dst []byte, partition uint32, leaf uint16) []byte {
	return binary.BigEndian.AppendUint16(AppendPrefix(dst, KindLeaf, partition), leaf)
}

// Meta returns the key of a metadata record in ScopeStore or ScopeUser.
func Meta(scope byte, name string) []byte {
	return append([]byte{KindMeta, scope}, name...)
}

// PartitionRange returns the key range of all rows of one kind and partition.
func PartitionRange(kind byte, partition uint32) (start, end []byte) {
	return AppendPrefix(nil, kind, partition), AppendPrefix(nil, kind, partition+1)
}

// RangeAfter returns the key range of the rows of one kind and partition that sort after the given
// Ref, or of all of them for the zero Ref. The kind must use the same key layout as data rows.
func RangeAfter(kind byte, partition uint32, after object.Ref) (start, end []byte) {
	start, end = PartitionRange(kind, partition)
	if after != (object.Ref{}) {
		start = append(AppendName(start, after.Bucket, after.Key), 0) // the immediate successor of after
	}
	return start, end
}

// NameHash returns the XXH64 hash (seed 0) of the bucket, zero byte and key at the end of a data
// key. It covers the whole key, so that the keys of one partition key spread over leaves, locks and
// caches.
func NameHash(dataKey []byte) uint64 { return xxhash.Sum64(dataKey[PartitionBytes:]) }

// ParseData is the inverse of AppendData.
func ParseData(k []byte) (object.Ref, error) {
	if len(k) < PartitionBytes || k[0] != KindData {
		return object.Ref{}, fmt.Errorf("%w: malformed data key %x", base.ErrCorrupt, k)
	}
	return ParseName(k, PartitionBytes)
}

// ParseHint is the inverse of AppendHint.
func ParseHint(k []byte) (target [TargetBytes]byte, ref object.Ref, err error) {
	if len(k) < TargetBytes+PartitionBytes || k[0] != KindHint {
		return target, ref, fmt.Errorf("%w: malformed hint key %x", base.ErrCorrupt, k)
	}
	ref, err = ParseName(k[TargetBytes:], PartitionBytes)
	return [TargetBytes]byte(k[1:]), ref, err
}

// ParseIndex returns the Ref encoded in the key of an index row.
func ParseIndex(k []byte) (object.Ref, error) {
	if len(k) < LeafBytes || k[0] != KindIndex {
		return object.Ref{}, fmt.Errorf("%w: malformed index key %x", base.ErrCorrupt, k)
	}
	return ParseName(k, LeafBytes)
}

// ParseRecord is the inverse of AppendRecord.
func ParseRecord(k []byte) (ref object.Ref, tag uint64, err error) {
	if len(k) < PartitionBytes+len(nameEnd)+tagBytes || k[0] != KindRecord {
		return ref, 0, fmt.Errorf("%w: malformed record key %x", base.ErrCorrupt, k)
	}

	ref, err = ParseName(k[:len(k)-len(nameEnd)-tagBytes], PartitionBytes)
	ref.Key = strings.ReplaceAll(ref.Key, escapedNUL, "\x00")
	return ref, binary.BigEndian.Uint64(k[len(k)-tagBytes:]), err
}

// ParseName parses the bucket and key that start at offset in the row key k.
func ParseName(k []byte, offset int) (object.Ref, error) {
	bucket, key, ok := bytes.Cut(k[offset:], []byte{0})
	if !ok {
		return object.Ref{}, fmt.Errorf("%w: row key %x has no bucket name", base.ErrCorrupt, k)
	}
	return object.Ref{Partition: PartitionOf(k), Bucket: string(bucket), Key: string(key)}, nil
}

// PartitionOf returns the partition in a row key, which must be at least PartitionBytes long.
func PartitionOf(k []byte) uint32 { return binary.BigEndian.Uint32(k[1:]) }

// LeafRange returns the key range of a leaf's index rows that sort after the given Ref, or of all
// of them for the zero Ref.
func LeafRange(partition uint32, leaf uint16, after object.Ref) (start, end []byte) {
	start = appendIndexPrefix(nil, partition, leaf)
	if after != (object.Ref{}) {
		start = append(AppendName(start, after.Bucket, after.Key), 0) // the immediate successor of after
	}

	_, end = PartitionRange(KindIndex, partition)
	if leaf < merkle.Leaves-1 {
		end = appendIndexPrefix(nil, partition, leaf+1)
	}
	return start, end
}

// HeadersID is the number under which the headers of all secondary indexes are stored. It is not
// the ID of any index.
const HeadersID = 0

// IndexHeader returns the key of the header of a secondary index.
func IndexHeader(id uint32) []byte {
	return binary.BigEndian.AppendUint32(AppendPrefix(nil, KindEntry, HeadersID), id)
}

// AppendEntry appends the key of an entry of a secondary index.
func AppendEntry(dst []byte, id uint32, terms, key string) []byte {
	return append(append(AppendPrefix(dst, KindEntry, id), terms...), key...)
}

// EntryRange returns the key range of all entries of a secondary index.
func EntryRange(id uint32) (start, end []byte) { return PartitionRange(KindEntry, id) }

// AppendMeter appends the key of a meter's header, which is also the prefix of its sums.
func AppendMeter(dst []byte, name string) []byte { return AppendName(append(dst, KindMeter), name, "") }

// AppendMeterSum appends the key of a meter's sum for a partition.
func AppendMeterSum(dst []byte, name string, partition uint32) []byte {
	return binary.BigEndian.AppendUint32(AppendMeter(dst, name), partition)
}

// MeterRange returns the key range of a meter's header and sums.
func MeterRange(name string) (start, end []byte) {
	start = AppendMeter(nil, name)
	return start, object.PrefixEnd(start)
}

// BucketRange returns the key range of a bucket's rows of one kind in a partition.
func BucketRange(kind byte, partition uint32, bucket string) (start, end []byte) {
	name := append(AppendPrefix(nil, kind, partition), bucket...)
	return append(slices.Clip(name), 0), append(slices.Clip(name), 1)
}

// IndexOf returns the key of the index row for ref.
func IndexOf(ref object.Ref) []byte {
	leaf := merkle.LeafOf(NameHash(AppendData(nil, ref)))
	return AppendIndex(nil, ref.Partition, leaf, ref.Bucket, ref.Key)
}
