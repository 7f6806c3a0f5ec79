// Package listing returns the keys of one bucket in byte order, or in reverse. Keys are hashed to
// partitions, so every page merges all partitions, unless the prefix includes a whole partition
// key. Each partition is read from R owners, as a get of each of its keys would be. A node receives
// one request for all the partitions assigned to it, and merges them itself (see merge.go).
//
// A listing never reads fallbacks or hints, even if the request allows them. A fallback holds only
// some keys of a partition, so it cannot vote on which keys exist. A listing is therefore always a
// strict read, and fails if too few owners are reachable. A write that only fallbacks have accepted
// is listed once it has been delivered to an owner.
//
// Up to its reported end, a page contains every key that is visible after merging R owners of its
// partition.
//
// A [Scan] returns the same keys partition by partition, which is much cheaper for a whole bucket.
//
// [Lister.Query] uses the same rounds to read the entries of a secondary index; see query.go.
//
// In a linearizable bucket, a listing reads at least a majority, and shows only the writes that
// have taken effect; see registers.go.
//
// # Partial pages
//
// If a request allows it, a partition that cannot get R responses is read from the owners that do
// respond. It still needs one. The page is then marked, because it may lack acknowledged writes.
//
// # Hashes
//
// A listing of one partition requests rows from the nearest owner and, at the same time, only a
// hash from the other owners. The hash covers every row that the owner has read, and the key at
// which it stopped. It counts as a vote only once it matches the hash of rows that have arrived
// (see confirm.go). After a mismatch, a failure or a hedge, all further requests of the round ask
// for rows. A listing of several partitions uses no hashes, because each node merges a different
// set of partitions.
//
// The nearest owner omits the rows that are dead by the coordinator's clock. Its reply is then
// abridged, and must never be merged with different rows, because a missing tombstone would let the
// value of a stale owner return. If a later reply has a different hash, the round therefore starts
// again, and every owner sends all its rows.
//
// # Bounds
//
// A page takes at most maxRounds rounds. In each round, a node reads at most its share of
// [MaxRows] rows or two rows per partition, whichever is more. Deleted and expired rows count
// too. If that does not fill the page, the page is shorter than requested, and its Next field shows
// where to resume.
package listing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"starling/coordinator"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/document"
	"starling/store/object"
	"starling/store/replica"
)

// Limits of a listing.
const (
	// MaxLimit is the maximum number of keys on a page.
	MaxLimit = 1000
	// MaxRows limits the rows that one round reads from one replica of all partitions. A round
	// therefore reads up to R times as many in total.
	MaxRows = 8192
	// MaxBytes is the total size of keys and objects at which a page ends. Each node's reply is
	// limited to a share of it, in proportion to its partitions, and may exceed that share by one
	// object.
	MaxBytes = 4 << 20
	// maxRounds limits the rounds of requests for one page.
	maxRounds = 4
)

// The costs of the work that a page wastes, in units of [Page.DeadRows].
const (
	filteredRowCost = 4   // of a row that was sent with its value, and has failed the filter
	unusedReadCost  = 64  // of a document that a query has read, and has not returned
	bytesPerDeadRow = 256 // Each of these documents costs one more for this many bytes.
)

// scanLimit returns the number of keys to request in round n of a page that lacks the given number.
// It asks for one extra key to detect whether another page follows. A further round shows that
// many keys do not match, so it asks for more.
func scanLimit(missing, n int) int { return min(missing<<(2*n), MaxLimit) + 1 }

// Request asks for a page of the keys of a bucket.
type Request struct {
	// Bucket is the bucket's stored name. The listing covers the keys that start with Prefix and
	// are in the [object.Span] of After, Before and Reverse.
	Bucket, Prefix, After, Before string
	Reverse                       bool
	// From and To restrict the listing to the partitions in [From, To). They are ignored if To is
	// 0.
	From, To int
	// Limit is the maximum number of keys to return, from 1 to [MaxLimit].
	Limit int
	// MaxBytes, unless 0, replaces [MaxBytes] with a lower limit. The listing is abandoned as soon
	// as one owner's rows show that Limit keys do not fit; see [Page.IsAbandoned].
	MaxBytes int
	// Consistency determines, through Level, R or PR, how many owners of each partition are read.
	// The quorum is always strict.
	Consistency coordinator.Consistency
	// Values includes values, content types and metadata in the returned siblings.
	Values bool
	// Filter, unless empty, omits the keys without a live value that passes it. It requires Values.
	Filter document.Filter
	// AllowPartial accepts fewer owners than Consistency requires; see [Page.IsPartial].
	AllowPartial bool
	// IncludeDeleted also lists the keys that some replica has, but that have no live value.
	IncludeDeleted bool
	// IncludeHidden also lists the keys that read as absent, but still store a value that has not
	// expired. A delete that wins over a concurrent write leaves such a key, which is not purged
	// until it is deleted again.
	IncludeHidden bool
	// IncludeUnconfirmed also lists the deleted or expired keys whose rows are not known to be on
	// the disks of a write quorum. A failed delete leaves such a key, and its value can return
	// unless it is deleted again.
	IncludeUnconfirmed bool
}

// includesDead reports whether the page can list keys that have no live value.
func (r *Request) includesDead() bool {
	return r.IncludeDeleted || r.IncludeHidden || r.IncludeUnconfirmed
}

func (r *Request) span() object.Span {
	return object.Span{After: r.After, Before: r.Before, Reverse: r.Reverse}
}

// partitionRange returns the partitions [from, to) that can hold keys of the listing, out of total.
func (r *Request) partitionRange(total int) (from, to int) {
	from, to = 0, total
	if r.To > 0 {
		from, to = r.From, min(r.To, total)
	}

	if _, isDelimited := ring.PartitionKey(r.Bucket, r.Prefix); isDelimited {
		p := ring.Partition(r.Bucket, r.Prefix, total)
		from, to = max(from, p), min(to, p+1)
	}
	return from, max(from, to)
}

// Page is a page of keys.
type Page struct {
	// Entries are in the listing's order, and each has at least one live value unless the request
	// set one of its Include fields. Only the Key field of their Refs is set. A register may
	// already have the form of [register.VisibleValue].
	Entries []object.Entry
	// Unconfirmed holds the keys of the entries that are listed only because of IncludeUnconfirmed,
	// in order.
	Unconfirmed []string
	// More is true if further keys may follow Next, even if this page is empty. Next is then the
	// After of the next request, or its Before if the listing is reversed.
	More bool
	Next string
	// IsAbandoned is true if the page ended early because of [Request.MaxBytes]. Next may not have
	// advanced, so the caller must repeat the request with a higher limit.
	IsAbandoned bool
	// IsPartial is true if some partition was read from too few owners, so that the page may lack
	// acknowledged writes.
	IsPartial bool
	// DeadRows is the number of deleted and expired rows that the owners have read, in total. Other
	// work that has produced no entry is converted to such rows.
	DeadRows int
}

// Within lists a page of the keys that start with any of the given prefixes, and ignores
// req.Prefix. The prefixes must be sorted, and none may be a prefix of another. The page reveals no
// other key, not even in Next.
func Within(
	ctx context.Context,
	list func(context.Context, Request) (Page, error),
	prefixes []string,
	req Request,
) (page Page, err error) {
	if req.Reverse {
		prefixes = slices.Clone(prefixes)
		slices.Reverse(prefixes)
	}

	deadRows, isPartial := 0, false
	for i, prefix := range prefixes {
		last := i == len(prefixes)-1
		if !last && req.span().ExcludesPrefix(prefix) {
			continue
		}

		req.Prefix = prefix
		page, err = list(ctx, req)
		deadRows, isPartial = deadRows+page.DeadRows, isPartial || page.IsPartial
		if err != nil || page.More || last {
			break
		}

		if n := len(page.Entries); n > 0 {
			page.More = true
			page.Next = page.Entries[n-1].Ref.Key
			break
		}
	}

	page.DeadRows, page.IsPartial = deadRows, isPartial
	return page, err
}

// IsBucketEmpty reports whether a listing at the given level finds no keys. bucket is the bucket's
// stored name.
func IsBucketEmpty(
	ctx context.Context, list func(context.Context, Request) (Page, error), bucket string, level coordinator.Level,
) (bool, error) {
	for req := (Request{Bucket: bucket, Limit: 1, Consistency: coordinator.Consistency{Level: level}}); ; {
		page, err := list(ctx, req)
		if err != nil || len(page.Entries) > 0 {
			return false, err
		}
		req.After = page.Next
		if !page.More {
			return true, nil
		}
	}
}

// scanRequest asks one owner for its rows in a set of partitions.
type scanRequest struct {
	Bucket, Prefix string
	Span           object.Span
	// Partitions lists the partitions to scan, in ascending order, with the sender's placement
	// hashes.
	Partitions []ring.PartitionVersion
	// The scan ends once it has found Limit live rows, has read MaxRows rows, or has collected
	// MaxBytes of keys and objects. It always reads at least one row per partition. All three must
	// be positive.
	Limit, MaxRows, MaxBytes uint32
	// Values includes values, content types and metadata in the returned objects.
	Values bool
	// Durable asks the node to respond only once the returned rows are on disk.
	Durable bool
	// HashOnly asks the node to return no rows, and OmitDead to return only those that are not
	// dead. Both require a single partition.
	HashOnly, OmitDead bool
	// NowMS is the time, in Unix milliseconds, by which values have expired. All owners use the
	// coordinator's time, so that equal rows have equal replies. It is 0 if that time is not
	// trusted.
	NowMS int64
	// Index is nil unless the request is for the entries of an index.
	Index *indexScan
}

// Upper limits for the fields of a [scanRequest].
const (
	maxScanRows  = 1 << 17
	maxScanBytes = 16 << 20
)

// scanReply is the response to a [scanRequest].
type scanReply struct {
	// Rows are in the span's order, and only the Key field of their Refs is set. Unless the
	// request omits them, they include the dead rows, because another owner may have missed a
	// delete.
	Rows []object.Entry
	// Done is true if there are no more rows. Otherwise, all accepted partitions were scanned up to
	// and including the key UpTo. It is in the request's span, and no returned row follows it.
	Done bool
	UpTo string
	// Rejected lists, in ascending order, the partitions that the node does not own under the
	// requested placement hash. They contribute no rows.
	Rejected []uint32
	// Dead is the number of rows up to UpTo that certainly have no live value.
	Dead uint32
	// Hash covers all rows up to UpTo, even those that were omitted; see [rowHasher]. It is 0 if
	// there are none, or if the request has several partitions.
	Hash uint64

	// The reply to an index scan has Positions in place of Rows, or the Counts of the accepted
	// partitions. Dead is then the number of other entries that the owner has read.
	Positions        []string
	Links, Oversized []string // see [store.ScannedEntries]
	Unfinished       []string // see [coordinator.Coordinator.Unfinished]
	Counts           []uint64
	Hashes           []uint32 // see [store.CountedKeys]
	IsEstimated      bool
}

// Store opens a snapshot of this node's keys in a bucket that start with prefix.
type Store func(bucket, prefix string) (Reader, error)

// Reader reads from a snapshot opened by a [Store].
type Reader interface {
	// Read returns the first limit rows of a partition that are in span, in the span's
	// order. It returns fewer only at the end of the partition. The siblings have no values,
	// content types or metadata, except that a tombstone with a state has
	// [object.OmittedStateType].
	Read(partition uint32, span object.Span, limit int) ([]object.ListedEntry, error)
	// KeepValues makes Read return whole objects if they have at most maxBytes bytes.
	KeepValues(maxBytes int)
	Close() error
}

// Options configures a [Lister]. Coordinator and Store must be set.
type Options struct {
	Coordinator *coordinator.Coordinator
	Store       Store
	// MaxReaders limits the open readers of Store, each of which keeps one block per LSM level in
	// memory. Further scans wait for a reader. Zero means no limit.
	MaxReaders int
}

// ScanRows is the approximate number of rows that a scan holds in memory at a time: one for each
// LSM level. This applies even if the listing does not return values.
const ScanRows = 16

// maxScans limits the concurrent scans on a node.
const maxScans = 64

// Lister lists the keys of buckets for this node's clients, and serves scans for other nodes.
// Create one with [New]. [coordinator.Coordinator.Run] waits for the goroutines that it starts.
type Lister struct {
	c       *coordinator.Coordinator
	opts    Options
	scans   chan struct{} // semaphore for running scans
	readers chan struct{} // semaphore for open readers
	bounds  listBounds
	metrics metrics
	// grouping caches the groups of partitions for the latest view.
	grouping atomic.Pointer[grouping]
}

// listBounds holds the limits of a page. See MaxRows, MaxBytes and maxRounds.
type listBounds struct{ rows, bytes, rounds int }

// New creates a Lister. It returns an error if a required option is missing.
func New(o Options) (*Lister, error) {
	if o.Coordinator == nil || o.Store == nil {
		return nil, errors.New("listing: Options.Coordinator and Options.Store must be set")
	}

	l := &Lister{
		c:       o.Coordinator,
		opts:    o,
		scans:   make(chan struct{}, maxScans),
		readers: make(chan struct{}, cmp.Or(o.MaxReaders, maxScans)),
		bounds:  listBounds{rows: MaxRows, bytes: MaxBytes, rounds: maxRounds},
		metrics: newMetrics(o.Coordinator.Options.Metrics),
	}

	return l, nil
}

// List returns a page of keys. ctx must have a deadline. If the deadline passes or owners fail
// after part of the page has been collected, List returns that part.
//
// It returns [rpc.ErrInvalid] for a request that exceeds the limits, and otherwise the same errors
// as [coordinator.Coordinator.Get], except [route.ErrNotVisible].
func (l *Lister) List(ctx context.Context, req Request) (Page, error) {
	if _, ok := ctx.Deadline(); !ok || req.Bucket == "" || req.Limit < 1 || req.Limit > MaxLimit {
		return Page{}, fmt.Errorf("%w: listing requires a deadline, a bucket, and a limit from 1 to %d",
			rpc.ErrInvalid, MaxLimit)
	}

	p := pageBuilder{req: req, mode: l.c.Replica.Properties(req.Bucket).Mode, bounds: l.bounds, rest: req.span()}
	p.bounds.bytes = cmp.Or(req.MaxBytes, l.bounds.bytes)
	if p.mode.Type().NeedsConsensus() {
		p.req = req.forRegisters()
	}

	for ; p.rounds < l.bounds.rounds; p.rounds++ {
		err := l.runRound(ctx, &p)
		switch {
		case errors.Is(err, errPageTooLarge), err == nil && p.isTooLarge():
			page := p.page()
			page.IsAbandoned = true
			return page, nil
		case err != nil && p.rest != req.span() && !errors.Is(err, replica.ErrGone):
			return p.page(), nil
		case err != nil:
			return Page{}, l.c.RecordFailure(ctx, "list", err)
		case p.isFull():
			return p.page(), nil
		}
	}

	return p.page(), nil
}

// runRound adds one round of results to p. Like a get, it retries if the owners rejected the
// placement.
func (l *Lister) runRound(ctx context.Context, p *pageBuilder) error {
	var mismatched *round // the round in which the owners differed
	for n := 1; ; {
		before := l.c.Replica.ChangeCount()
		g, err := l.newRound(p.nextScan(), p.req, mismatched == nil)
		if err == nil {
			if mismatched != nil {
				g.demoteSlowNodes(mismatched)
			}

			err = g.run(ctx)
			p.deadRows += g.deadRows
		}
		if err == nil && p.mode.Type().NeedsConsensus() {
			err = g.decideUnchosen(ctx)
		}

		switch {
		case err == nil:
			return p.add(g, func(e object.Entry) (bool, error) { return l.isVisible(ctx, p, e) })
		case errors.Is(err, errOwnersDiffer):
			mismatched = g
		case l.c.WaitToRetry(ctx, err, n, before):
			n++
		default:
			return err
		}
	}
}

// isVisible reports whether the merged row e belongs on page p, because it has a live value that
// passes the filter.
func (l *Lister) isVisible(ctx context.Context, p *pageBuilder, e object.Entry) (bool, error) {
	if p.req.IncludeDeleted {
		return true, nil
	}
	if err := l.c.AwaitTimeIf(ctx, p.mode.Type().MayExpire(e.Object)); err != nil {
		return false, err
	}

	o := e.Object
	nowMS := l.c.NowMS()
	if p.req.IncludeHidden && len(o.Live(nowMS)) > 0 {
		return true, nil
	}
	if len(p.req.Filter) > 0 {
		if err := ctx.Err(); err != nil && p.rest != p.req.span() { // Filtering large documents takes time.
			return false, err
		}

		live := datatype.Read(p.mode, o, nowMS).Live
		passes := p.req.Filter.PassesAny(live)
		if !passes && len(live) > 0 {
			p.deadRows += filteredRowCost + rowBytes(e)/bytesPerDeadRow
		}
		return passes, nil
	}
	if visible, certain := p.mode.Type().Visible(o, nowMS); certain {
		return visible, nil
	}

	if !p.req.Values {
		cons := p.req.Consistency
		cons.Strict = true
		if p.isPartial {
			cons = coordinator.Consistency{R: 1, Strict: true}
		}

		res, err := l.c.Get(ctx, coordinator.GetRequest{Bucket: p.req.Bucket, Key: e.Ref.Key, Consistency: cons})
		if err != nil {
			return false, err
		}
		o = res.Object
	}

	return len(datatype.Read(p.mode, o, nowMS).Live) > 0, nil
}

// pageBuilder is a page under construction.
type pageBuilder struct {
	req         Request
	mode        datatype.Mode
	bounds      listBounds
	entries     []object.Entry
	unconfirmed []string // see Page.Unconfirmed
	bytes       int
	deadRows    int
	rounds      int // that have finished
	isPartial   bool
	rest        object.Span // the keys that the page has not covered
	more        bool        // an entry beyond the limit was seen
	done        bool        // the end of the listing was reached
}

// nextScan returns the request for the rest of the page.
func (p *pageBuilder) nextScan() scanRequest {
	limit := scanLimit(p.req.Limit-len(p.entries), 0)
	if len(p.req.Filter) > 0 {
		limit = scanLimit(p.req.Limit-len(p.entries), p.rounds)
	}

	return scanRequest{
		Bucket:   p.req.Bucket,
		Prefix:   p.req.Prefix,
		Span:     p.rest,
		Values:   p.req.Values,
		Durable:  p.req.IncludeUnconfirmed || p.mode.Type().NeedsConsensus(),
		Limit:    uint32(limit),
		MaxRows:  uint32(p.bounds.rows),
		MaxBytes: uint32(max(1, p.bounds.bytes-p.bytes)),
	}
}

// add appends the visible rows of a round to the page, and the unconfirmed rows if the request asks
// for them.
func (p *pageBuilder) add(g *round, isVisible func(object.Entry) (bool, error)) error {
	p.isPartial = p.isPartial || g.isPartial()
	p.entries = slices.Grow(p.entries, min(len(g.rows), p.req.Limit-len(p.entries)))
	for e, responses := range g.merged() {
		value, isDecided := g.decided[e.Ref.Key]
		if isDecided {
			e.Object = value
		}

		visible, err := isVisible(e)
		if err != nil {
			return err
		}
		if !visible && (!p.req.IncludeUnconfirmed || isDecided || g.isOnWriteQuorum(e, responses)) {
			if len(p.req.Filter) > 0 && !p.isFull() { // The page may end here, at its deadline.
				p.rest = p.rest.Past(e.Ref.Key)
			}
			continue
		}
		if len(p.entries) == p.req.Limit || p.bytes >= p.bounds.bytes {
			p.more = true
			return nil
		}
		if !visible {
			p.unconfirmed = append(p.unconfirmed, e.Ref.Key)
		}

		if n := len(p.entries); invariant.Enabled && n > 0 && p.rest.Compare(p.entries[n-1].Ref.Key, e.Ref.Key) >= 0 {
			invariant.Failf("listing: the key %q follows %q", e.Ref.Key, p.entries[n-1].Ref.Key)
		}
		p.entries = append(p.entries, e)
		p.bytes += rowBytes(e)
		p.rest = p.rest.Past(e.Ref.Key)
	}

	p.done = g.done
	if !p.done {
		p.rest = p.rest.Past(g.upTo)
	}
	return nil
}

func (p *pageBuilder) isFull() bool {
	return p.done || p.more || len(p.entries) == p.req.Limit || p.bytes >= p.bounds.bytes
}

// isTooLarge reports whether [Request.MaxBytes] has kept further keys off the page.
func (p *pageBuilder) isTooLarge() bool {
	return p.req.MaxBytes > 0 && p.bytes >= p.req.MaxBytes && len(p.entries) < p.req.Limit && !p.done
}

func (p *pageBuilder) page() Page {
	page := Page{Entries: p.entries, Unconfirmed: p.unconfirmed, IsPartial: p.isPartial, DeadRows: p.deadRows}
	if !p.done {
		page.More, page.Next = true, p.rest.Cursor()
	}
	return page
}

// rowBytes returns the size of a row for the purpose of the byte limits.
func rowBytes(e object.Entry) int { return len(e.Ref.Key) + e.Object.Size() }

// handleScan scans the requested partitions that this node owns under the given placement hashes,
// and reports the others as rejected. It returns [rpc.ErrOverloaded] if maxScans scans are already
// running.
func (l *Lister) handleScan(ctx context.Context, req scanRequest) (scanReply, error) {
	if err := checkScan(req); err != nil {
		return scanReply{}, err
	}

	// The blocks of an index are small, so its scans need neither of the two limits.
	if req.Index != nil {
		return l.readOwned(ctx, req, l.scanIndex)
	}

	select {
	case l.scans <- struct{}{}:
	default:
		return scanReply{}, fmt.Errorf("%w: %d listing scans are already in progress",
			rpc.ErrOverloaded, maxScans)
	}
	defer func() { <-l.scans }()

	reply, err := l.scanOwned(ctx, req)
	if err != nil || len(reply.Rows) == 0 && reply.Hash == 0 {
		return reply, err
	}

	if req.HashOnly {
		reply = scanReply{Hash: reply.Hash, Dead: reply.Dead}
	}
	if req.Durable {
		err = l.c.Replica.Sync()
	}
	return reply, err
}

// scanOwned waits for a reader, and scans the requested partitions that this node owns.
func (l *Lister) scanOwned(ctx context.Context, req scanRequest) (scanReply, error) {
	select {
	case l.readers <- struct{}{}:
		defer func() { <-l.readers }()
	case <-ctx.Done():
		return scanReply{}, ctx.Err()
	}

	return l.readOwned(ctx, req, l.scan)
}

// readOwned calls scan with the requested partitions that this node owns, and rejects the others.
func (l *Lister) readOwned(
	ctx context.Context, req scanRequest, scan func(context.Context, scanRequest, []uint32) (scanReply, error),
) (reply scanReply, err error) {
	err = l.c.Replica.RetryIfDropped(func() error {
		partitions, rejected, err := l.splitByOwnership(req)
		if err != nil {
			return err
		}
		reply, err = scan(ctx, req, partitions)
		reply.Rejected = rejected
		return err
	})

	return reply, err
}

// checkScan validates a scan request.
func checkScan(req scanRequest) error {
	switch {
	case req.Bucket == "":
		return fmt.Errorf("%w: scan requires a bucket", rpc.ErrInvalid)
	case len(req.Partitions) == 0 || len(req.Partitions) > ring.MaxPartitions:
		return fmt.Errorf("%w: scan has %d partitions, want 1 to %d",
			rpc.ErrInvalid, len(req.Partitions), ring.MaxPartitions)
	case (req.HashOnly || req.OmitDead) && len(req.Partitions) > 1:
		return fmt.Errorf("%w: scan for a hash has %d partitions, want 1", rpc.ErrInvalid, len(req.Partitions))
	case req.Limit == 0 || req.MaxRows == 0 || req.MaxRows > maxScanRows ||
		req.MaxBytes == 0 || req.MaxBytes > maxScanBytes:
		return fmt.Errorf(
			"%w: scan limits are %d keys, %d rows and %d bytes, want positive values with at most %d rows and %d bytes",
			rpc.ErrInvalid, req.Limit, req.MaxRows, req.MaxBytes, maxScanRows, maxScanBytes)
	}

	for i := range req.Partitions[1:] {
		if req.Partitions[i].Partition >= req.Partitions[i+1].Partition {
			return fmt.Errorf("%w: scan partitions are not in ascending order", rpc.ErrInvalid)
		}
	}

	return nil
}

// splitByOwnership separates the requested partitions that this node owns under the given placement
// hashes from those that it must reject.
func (l *Lister) splitByOwnership(req scanRequest) (owned, rejected []uint32, err error) {
	v := l.c.Replica.View()
	if v == nil {
		return nil, nil, rpc.ErrNotReady
	}

	if err := l.c.Replica.CheckBucket(req.Bucket); err != nil {
		return nil, nil, err
	}
	if last := req.Partitions[len(req.Partitions)-1].Partition; int(last) >= v.Ring().Config().Partitions {
		return nil, nil, fmt.Errorf("%w: partition %d does not exist", rpc.ErrInvalid, last)
	}

	self := l.c.Replica.Self()
	owned = make([]uint32, 0, len(req.Partitions))
	for _, pv := range req.Partitions {
		pl := v.Placement(int(pv.Partition))
		isVoter := slices.Contains(pl.Owners, self) ||
			slices.Contains(v.ReadQuorum(pl, ring.Demand{Size: ring.Majority}).Voters, self)

		if pl.Hash == pv.PlacementHash && isVoter {
			owned = append(owned, pv.Partition)
		} else {
			rejected = append(rejected, pv.Partition)
		}
	}

	return owned, rejected, nil
}

// scan opens a reader and returns the merged rows of the given partitions.
func (l *Lister) scan(ctx context.Context, req scanRequest, partitions []uint32) (_ scanReply, err error) {
	reader, err := l.opts.Store(req.Bucket, req.Prefix)
	if err != nil {
		return scanReply{}, err
	}

	defer func() {
		if closeErr := reader.Close(); err == nil {
			err = closeErr
		}
	}()

	s := merger{req: req, reader: reader, mode: l.c.Replica.Properties(req.Bucket).Mode}
	if req.Values {
		s.fetch = func(ref object.Ref) (object.Object, error) { return l.c.Replica.Get(ref) }
	}
	if len(req.Partitions) == 1 {
		s.hasher = newRowHasher()
	}

	defer func() { l.metrics.rowsRead.Add(float64(s.read)) }()
	return s.run(ctx, partitions)
}
