package listing

import (
	"context"
	"math"
	"slices"
	"sync"

	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/index"
)

// An indexScan makes a [scanRequest] read the entries of an index instead of the bucket's rows. The
// request's span then holds positions.
type indexScan struct {
	// Mode and Fields complete the [index.Config]. An owner with another definition under the same
	// name thus does not vote.
	Mode     datatype.Mode
	Fields   string
	Prefixes []string
	// IsCount asks for [scanReply.Counts] instead of positions.
	IsCount bool
}

// scanIndex serves an index scan of the given partitions.
func (l *Lister) scanIndex(ctx context.Context, req scanRequest, partitions []uint32) (scanReply, error) {
	indexes := l.c.Replica.Indexes()
	scan := store.EntryScan{
		Index:      index.Config{Bucket: req.Bucket, Mode: req.Index.Mode, Fields: req.Index.Fields},
		Prefixes:   req.Index.Prefixes,
		Span:       req.Span,
		Partitions: partitions,
		NowMS:      req.NowMS,
	}

	if req.Index.IsCount {
		res, err := indexes.Count(ctx, scan)
		l.metrics.entriesRead.Add(float64(res.Read))
		return scanReply{Counts: res.Counts, IsEstimated: res.IsEstimated, Done: true, Dead: clampRows(res.Read)}, err
	}

	res, err := indexes.Scan(ctx, scan, int(req.Limit), int(req.MaxRows))
	l.metrics.entriesRead.Add(float64(len(res.Positions) + res.Skipped))
	return scanReply{
		Positions: res.Positions,
		Oversized: res.Oversized,
		Done:      res.Done,
		UpTo:      res.UpTo,
		Dead:      clampRows(res.Skipped),
	}, err
}

func clampRows(n int) uint32 { return uint32(min(n, math.MaxInt32)) }

// addCounts records the counts of a reply, which has one for each partition that it accepted.
func (rd *round) addCounts(call *listCall) {
	counts := call.reply.Counts
	if len(counts) == 0 {
		return
	}
	if rd.counts == nil {
		rd.counts = make([]uint64, rd.total)
	}
	rd.isEstimated = rd.isEstimated || call.reply.IsEstimated

	for _, pv := range call.partitions {
		if _, isRejected := slices.BinarySearch(call.reply.Rejected, pv.Partition); !isRejected && len(counts) > 0 {
			rd.counts[pv.Partition], counts = max(rd.counts[pv.Partition], counts[0]), counts[1:]
		}
	}
}

// MemberIndexes holds the state of a bucket's indexes at one member, or the error of the request.
type MemberIndexes struct {
	Member  ring.NodeID
	Indexes []store.IndexStatus
	Err     error
}

// IndexStatus requests the state of a bucket's indexes from the given members, and returns their
// responses in the same order. bucket is the stored name. ctx must have a deadline.
func (l *Lister) IndexStatus(ctx context.Context, bucket string, members []ring.NodeID) []MemberIndexes {
	responses := make([]MemberIndexes, len(members))

	var calls sync.WaitGroup
	for i, id := range members {
		calls.Go(func() {
			r := &responses[i]
			if r.Member = id; id == l.c.Replica.Self() {
				r.Indexes, r.Err = l.handleIndexStatus(ctx, bucket)
			} else {
				r.Indexes, r.Err = indexStatusMethod.Call(ctx, l.c.Options.Peers, id, bucket)
			}
		})
	}

	calls.Wait()
	return responses
}

func (l *Lister) handleIndexStatus(_ context.Context, bucket string) ([]store.IndexStatus, error) {
	return l.c.Replica.Indexes().Status(bucket)
}
