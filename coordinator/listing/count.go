package listing

import (
	"context"
	"fmt"
	"slices"

	"starling/store"
	"starling/store/document"
	"starling/store/index"
)

// Each owner counts the keys that match in its own replica. The total is exact if most owners
// of each partition have counted the same keys.

// A Count is the number of documents that a query selects.
type Count struct {
	Documents uint64
	// IsEstimated is true if the owners differ, are no majority, or have extrapolated from a
	// sample.
	IsEstimated bool
	// IsPartial and DeadRows are as in [Page].
	IsPartial bool
	DeadRows  int
}

// Count counts the documents that a query selects. It takes each partition's count from the owner
// with the most. It ignores req.After and req.Limit, and returns the same errors as [Lister.Query].
func (l *Lister) Count(ctx context.Context, req QueryRequest) (count Count, _ error) {
	var rd *round
	err := l.inServedLayout(&req, func() (err error) {
		span, _ := req.Query.Span()
		scan, of := req.scan(span, 1, 1)

		if scan.Index.IsCount = true; !req.Query.IsLegacy {
			scan.Index.Counted = &countedQuery{req.Query.Equal, req.Query.Range, req.Query.Filter}
		} else if len(req.Query.Filter) > 0 {
			return fmt.Errorf("%w: a count takes a filter once all members have been upgraded, and have built "+
				"the index again", store.ErrIndexNotReady)
		}

		rd, err = l.runIndexRound(ctx, scan, of)
		return err
	})
	if err != nil {
		return Count{}, l.c.RecordFailure(ctx, "list", err)
	}

	count = Count{IsPartial: rd.isPartial(), DeadRows: rd.deadRows}
	count.IsEstimated = rd.isEstimated || count.IsPartial || req.Query.IsLegacy ||
		slices.ContainsFunc(rd.parts, isMinority)
	for _, c := range rd.counts {
		count.Documents += c.keys
	}
	return count, nil
}

// isMinority reports whether the owners that have responded for p may all have missed a write.
func isMinority(p listPart) bool {
	r := p.view.Ring()
	return 2*p.tally.Progress().Received <= min(r.Config().Replicas, len(r.Members()))
}

// A countedQuery has the parts of an [index.Query] that an owner needs besides the index.
type countedQuery struct {
	Equal  [][]document.Term
	Range  document.Range
	Filter document.Filter
}

// countKeys serves a count. counted may be nil.
func (l *Lister) countKeys(ctx context.Context, scan store.EntryScan, counted *countedQuery) (_ scanReply, err error) {
	var q *index.Query
	if counted != nil {
		q = &index.Query{Equal: counted.Equal, Range: counted.Range, Filter: counted.Filter}
		if q.Layout, err = scan.Index.Layout(); err != nil {
			return scanReply{}, err
		}
	}

	res, err := l.c.Replica.Indexes().Count(ctx, scan, q, l.c.Replica.Properties(scan.Index.Bucket).Mode)
	l.metrics.entriesRead.Add(float64(res.Read))
	l.metrics.documentsRead.Add(float64(res.RowsRead))

	dead := clampRows(res.Read + filteredRowCost*res.RowsRead)
	return scanReply{Counts: res.Counts, Hashes: res.Hashes, IsEstimated: res.IsEstimated, Done: true, Dead: dead}, err
}

// A partitionCount is the highest count that an owner has reported for a partition.
type partitionCount struct {
	keys       uint64
	hash       uint32
	isReported bool
}

// addCounts records the counts of a reply, which has one for each partition that it accepted.
func (rd *round) addCounts(call *listCall) {
	a := &call.reply
	if len(a.Counts) == 0 {
		return
	}
	if rd.counts == nil {
		rd.counts = make([]partitionCount, rd.total)
	}
	rd.isEstimated = rd.isEstimated || a.IsEstimated

	i := 0
	for _, pv := range call.partitions {
		if _, isRejected := slices.BinarySearch(a.Rejected, pv.Partition); isRejected || i == len(a.Counts) {
			continue
		}

		known, reported := &rd.counts[pv.Partition], partitionCount{keys: a.Counts[i], isReported: true}
		if i < len(a.Hashes) {
			reported.hash = a.Hashes[i]
		}

		rd.isEstimated = rd.isEstimated || known.isReported && *known != reported
		if i++; reported.keys >= known.keys {
			*known = reported
		}
	}
}
