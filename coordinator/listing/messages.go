package listing

import (
	"math"
	"strings"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/codec"
	"starling/store/document"
	"starling/store/index"
	"starling/store/table"
)

var (
	listMethod        = rpc.NewMethod(23, "list", rpc.Bulk, rpc.Message(codeScanRequest), rpc.Message(codeScanReply))
	indexStatusMethod = rpc.NewMethod(67, "index_status", rpc.Bulk,
		rpc.Message(codeBucket), rpc.Message(codeIndexStatuses))
)

// Handlers returns the RPC handlers that serve scans and the state of indexes for other nodes.
func (l *Lister) Handlers() []rpc.Handler {
	return []rpc.Handler{listMethod.Handle(l.handleScan), indexStatusMethod.Handle(l.handleIndexStatus)}
}

// maxPositionBytes limits a key, or a position in an index.
const maxPositionBytes = codec.MaxName + index.MaxAttributes*index.MaxTermBytes

// codeScanRequest encodes the partitions and their placement hashes as two lists of equal length.
func codeScanRequest(c *codec.Codec, q *scanRequest) {
	c.Text(1, &q.Bucket, codec.MaxName)
	c.Text(2, &q.Prefix, codec.MaxName)
	c.Text(3, &q.Span.After, maxPositionBytes)

	partitions := make([]uint32, len(q.Partitions))
	hashes := make([]uint64, len(q.Partitions))
	for i, x := range q.Partitions {
		partitions[i] = x.Partition
		hashes[i] = x.PlacementHash
	}

	codec.Packed(c, 4, &partitions, ring.MaxPartitions)
	codec.Packed(c, 5, &hashes, ring.MaxPartitions)
	codec.Number(c, 6, &q.Limit, math.MaxUint32)
	codec.Number(c, 7, &q.MaxRows, math.MaxUint32)
	codec.Number(c, 8, &q.MaxBytes, math.MaxUint32)
	c.Flag(9, &q.Values)
	c.Flag(10, &q.Durable)
	c.Text(11, &q.Span.Before, maxPositionBytes)
	c.Flag(12, &q.Span.Reverse)
	c.Flag(13, &q.HashOnly)
	c.Flag(14, &q.OmitDead)
	codec.Count(c, 15, &q.NowMS, math.MaxInt64)
	codec.Pointer(c, 16, &q.Index, codeIndexScan)
	if !c.Reading() {
		return
	}

	requireAscending(c, partitions)
	if len(partitions) != len(hashes) {
		c.FailMessage("%d placement hashes for %d partitions", len(hashes), len(partitions))
		return
	}

	for i, p := range partitions {
		q.Partitions = append(q.Partitions, ring.PartitionVersion{Partition: p, PlacementHash: hashes[i]})
	}
}

// currentLayout precedes the fields of an index unless its layout is the legacy one. An earlier
// release then finds no such index, and cannot respond with the wrong entries.
const currentLayout = "2"

func codeIndexScan(c *codec.Codec, q *indexScan) {
	fields := q.Fields
	if q.IsCurrent {
		fields = currentLayout + fields
	}

	codec.Number(c, 1, &q.Mode, math.MaxUint8)
	c.Text(2, &fields, index.MaxFieldsBytes)
	c.Texts(3, &q.Prefixes, index.MaxPrefixes)
	c.Flag(4, &q.IsCount)
	c.Text(5, &q.Floor, maxPositionBytes)
	codec.Pointer(c, 6, &q.Counted, codeQuery)
	c.Flag(7, &q.IsFallback)

	if c.Reading() {
		q.Fields, q.IsCurrent = strings.CutPrefix(fields, currentLayout)
	}
}

func codeQuery(c *codec.Codec, q *countedQuery) {
	codec.List(c, 1, &q.Equal, index.MaxAttributes, func(c *codec.Codec, terms *[]document.Term) {
		codec.List(c, 1, terms, index.MaxValues, func(c *codec.Codec, t *document.Term) {
			c.Text(1, (*string)(t), math.MaxInt)
		})
	})
	codec.Optional(c, 2, &q.Range, codeRange)
	codec.List(c, 3, (*[]document.Condition)(&q.Filter), document.MaxConditions, codeCondition)
}

func codeCondition(c *codec.Codec, condition *document.Condition) {
	field := condition.Field.String()
	c.Text(1, &field, document.MaxPointerBytes)
	codec.Optional(c, 2, &condition.Values, codeRange)
	c.Flag(3, &condition.IsNegated)

	if c.Reading() {
		var err error
		if condition.Field, err = document.ParsePointer(field); err != nil {
			c.FailMessage("%v", err)
		}
	}
}

func codeRange(c *codec.Codec, r *document.Range) {
	c.Text(1, (*string)(&r.Low.Term), math.MaxInt)
	c.Flag(2, &r.Low.IsInclusive)
	c.Text(3, (*string)(&r.High.Term), math.MaxInt)
	c.Flag(4, &r.High.IsInclusive)
}

// requireAscending fails decoding if the partitions are out of order or out of range.
func requireAscending(c *codec.Codec, partitions []uint32) {
	for i, p := range partitions {
		if p > codec.MaxPartition || i > 0 && p <= partitions[i-1] {
			c.Fail("partition %d out of order", p)
		}
	}
}

// codeScanReply encodes the rows as entries. Only the keys of their references are meaningful.
func codeScanReply(c *codec.Codec, a *scanReply) {
	c.Entries(1, &a.Rows)
	c.Flag(2, &a.Done)
	c.Text(3, &a.UpTo, maxPositionBytes)
	codec.Packed(c, 4, &a.Rejected, ring.MaxPartitions)
	requireAscending(c, a.Rejected)
	c.Fixed(5, &a.Hash)
	codec.Number(c, 6, &a.Dead, math.MaxUint32)
	c.Texts(7, &a.Positions, maxScanRows)
	codec.Packed(c, 8, &a.Counts, ring.MaxPartitions)
	c.Flag(9, &a.IsEstimated)
	c.Texts(10, &a.Oversized, index.Layout{}.MaxOversized())
	c.Texts(11, &a.Links, maxScanRows)
	codec.Packed(c, 12, &a.Hashes, ring.MaxPartitions)
	c.Texts(13, &a.Unfinished, maxUnfinished)
}

func codeBucket(c *codec.Codec, bucket *string) { c.Text(1, bucket, codec.MaxName) }

// codeIndexStatuses has room for the indexes of a table, which can have the most.
func codeIndexStatuses(c *codec.Codec, statuses *[]store.IndexStatus) {
	codec.List(c, 1, statuses, table.MaxIndexes, func(c *codec.Codec, s *store.IndexStatus) {
		c.Text(1, &s.Fields, index.MaxFieldsBytes)
		c.Flag(2, &s.IsReady)
		codec.Number(c, 3, &s.Partition, ring.MaxPartitions)
		codec.Count(c, 4, &s.Keys, math.MaxInt64)
		codec.Count(c, 5, &s.Bytes, math.MaxInt64)
		c.Flag(6, &s.IsCurrent)
		codec.Number(c, 7, &s.Pause, math.MaxUint8)
		codec.Count(c, 8, &s.Skipped, math.MaxInt64)
	})
}
