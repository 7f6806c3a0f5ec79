package listing

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/index"
)

// An indexScan makes a [scanRequest] read the entries of an index instead of the bucket's rows. The
// request's span then holds positions.
type indexScan struct {
	// Mode, Fields and IsCurrent complete the [index.Config]. An owner with another definition
	// under the same name thus does not vote.
	Mode      datatype.Mode
	Fields    string
	IsCurrent bool
	// Prefixes and Floor are as in [store.EntryScan].
	Prefixes []string
	Floor    string
	// IsCount asks for [scanReply.Counts] instead of positions. Counted is set for a count in the
	// current layout.
	IsCount bool
	Counted *countedQuery
	// IsFallback is true if the scan has already failed in the other layout.
	IsFallback bool
}

// scanIndex serves an index scan of the given partitions.
func (l *Lister) scanIndex(ctx context.Context, req scanRequest, partitions []uint32) (scanReply, error) {
	x := req.Index
	scan := store.EntryScan{
		Index:      index.Config{Bucket: req.Bucket, Mode: x.Mode, Fields: x.Fields, IsLegacy: !x.IsCurrent},
		Prefixes:   x.Prefixes,
		Span:       req.Span,
		Floor:      x.Floor,
		Partitions: partitions,
		NowMS:      req.NowMS,
	}
	if !x.IsCurrent && !x.IsFallback {
		l.c.Replica.Indexes().AwaitLegacy(ctx, scan.Index)
	}
	if x.IsCount {
		return l.countKeys(ctx, scan, x.Counted)
	}

	// The scan takes its snapshot between the two lists of unfinished writes.
	unfinished := l.unfinishedKeys(req.Bucket, nil)
	res, err := l.c.Replica.Indexes().Scan(ctx, scan, int(req.Limit), int(req.MaxRows))
	unfinished = l.unfinishedKeys(req.Bucket, unfinished)

	l.metrics.entriesRead.Add(float64(len(res.Positions) + res.Skipped))
	return scanReply{
		Positions:  res.Positions,
		Links:      res.Links,
		Oversized:  res.Oversized,
		Unfinished: unfinished,
		Done:       res.Done,
		UpTo:       res.UpTo,
		Dead:       clampRows(res.Skipped),
	}, err
}

// maxUnfinished limits [scanReply.Unfinished]. A list of this length may be incomplete.
const maxUnfinished = 2048

// unfinishedKeys returns the union of keys and the bucket's keys that this node has not finished
// writing.
func (l *Lister) unfinishedKeys(bucket string, keys []string) []string {
	if !l.c.Replica.Properties(bucket).Mode.Type().NeedsConsensus() {
		return nil
	}

	keys = append(keys, l.c.Unfinished(bucket, maxUnfinished)...)
	slices.Sort(keys)
	keys = slices.Compact(keys)
	return keys[:min(len(keys), maxUnfinished)]
}

func clampRows(n int) uint32 { return uint32(min(n, math.MaxInt32)) }

// inServedLayout calls run with the layout that this node serves, and then with the other one if
// too few owners can serve that. The other exists only while the cluster changes its layout.
func (l *Lister) inServedLayout(req *QueryRequest, run func() error) error {
	q := &req.Query
	q.IsLegacy = l.c.Replica.Indexes().Serving(index.NewConfig(req.Bucket, req.Mode, q.Layout)).IsLegacy

	err := run()
	if errors.Is(err, store.ErrIndexNotReady) || errors.Is(err, index.ErrTooManyEntries) {
		if q.IsLegacy, req.isFallback = !q.IsLegacy, true; run() == nil {
			invariant.Rare("listing: a query uses the other layout")
			return nil
		}
	}
	return err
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
