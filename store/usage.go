package store

import (
	"cmp"
	"context"
	"iter"

	"starling/store/datatype"
	"starling/store/internal/keys"
	"starling/store/object"
)

const (
	// Records.Bytes checks after every recordSampleRows records whether it may stop. It needs a
	// sample of recordSampleBytes on disk, because Pebble measures ranges in whole blocks.
	recordSampleRows  = 1024
	recordSampleBytes = 256 << 10
)

// timeBytes is the size of the time in a candidate row or a timer row.
const timeBytes = 8

// rowBytes returns the uncompressed size of a data row, and of its index, candidate and expiry
// rows. Each of those rows repeats the key, so a long key costs several times its length.
func rowBytes(ref object.Ref, o object.Object) int64 {
	if o.Absent() {
		return 0
	}

	name := len(ref.Bucket) + 1 + len(ref.Key)
	dataKey := keys.PartitionBytes + name

	size := dataKey + o.Size()
	size += keys.LeafBytes + name + hashBytes // the index row
	if purgeStatusOf(o).isCandidate() {
		size += dataKey + timeBytes
	}
	if o.DropAtMS() != maxTimeMS {
		size += expiryBytes + dataKey
	}

	return int64(size)
}

// StoredBytes returns the uncompressed size of a key's data row and of all rows that are derived
// from it.
func (s *Store) StoredBytes(e object.Entry) int64 {
	size := rowBytes(e.Ref, e.Object) + s.indexes.EntryBytes(e.Ref, e.Object)

	if j := s.journals.find(e.Ref.Bucket); j != nil {
		timerBytes := 1 + len(e.Ref.Bucket) + 1 + timeBytes + len(e.Ref.Key)
		for _, atMS := range datatype.AppendExpiryTimes(nil, j.mode, e.Object) {
			if atMS > s.journals.firedMS.Load() {
				size += int64(timerBytes)
			}
		}
	}

	return size
}

// Bytes returns the uncompressed size of each journal, by the stored name of its bucket.
func (set *Journals) Bytes() map[string]int64 {
	sizes := map[string]int64{}
	for _, j := range set.listActive() {
		sizes[j.bucket] = int64(j.size())
	}
	return sizes
}

// Buckets is like [Store.Buckets], but lists the buckets that have idempotency records. A
// record can outlive its key.
func (rs *Records) Buckets(partition uint32) iter.Seq2[string, error] {
	return rs.engine.bucketsOfKind(keys.KindRecord, partition)
}

// Bytes returns the uncompressed size of a bucket's idempotency records in a partition.
// Unless exact is set, it may read only the first records, and extrapolate from their share of the
// disk space.
func (rs *Records) Bytes(
	ctx context.Context, partition uint32, bucket string, exact bool,
) (size int64, estimated bool, err error) {
	start, end := keys.BucketRange(keys.KindRecord, partition, bucket)

	rows := 0
	rs.engine.scan(partition, start, end, func(key, record []byte) error {
		size += recordBytes(key, record)
		rows++

		if ctx.Err() != nil {
			return errStop
		}
		if exact || rows%recordSampleRows != 0 {
			return nil
		}

		read, err := rs.engine.db.EstimateDiskUsage(start, key)
		if err != nil || read < recordSampleBytes {
			return err
		}

		all, err := rs.engine.db.EstimateDiskUsage(start, end)
		size = max(size, int64(float64(size)*float64(all)/float64(read)))
		estimated = true
		return cmp.Or(err, errStop)
	}, func(scanErr error) { err = scanErr })

	return size, estimated, cmp.Or(err, ctx.Err())
}

// DiskBytes estimates the space that a bucket's objects in a partition take in sstables, without
// reading the objects. The result is compressed, includes old versions that await compaction, and
// excludes the memtables.
func (s *Store) DiskBytes(partition uint32, bucket string) (int64, error) {
	if !s.engine.gate.enter() {
		return 0, ErrClosed
	}
	defer s.engine.gate.leave()

	size, err := s.engine.db.EstimateDiskUsage(keys.BucketRange(keys.KindData, partition, bucket))
	return int64(size), s.losses.partitionError("measuring a bucket", partition, err)
}
