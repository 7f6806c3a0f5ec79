package listing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"starling/coordinator"
	"starling/coordinator/route"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/index"
	"starling/store/object"
	"starling/store/replica"
)

// A query has two steps. A round collects the positions of matching entries from R owners of every
// partition, as a listing collects rows. The query then reads the keys at those positions, as a
// batch of strict gets would, and computes the position of each from its merged value.
//
// Invariants:
//
//  1. An entry is only a candidate. A stale owner has entries for old values, and the index of a
//     current owner has no tombstone that could contradict them.
//  2. A page covers the positions up to the last one that it has examined, which all replies of its
//     round must cover. The cursor is that position, whether or not it has led to a result.
//  3. A document belongs to the page that covers its first matching position, whichever entry has
//     led to it. The pages cover disjoint positions, so an unchanged document is returned once.
//  4. A page that holds the whole result has examined all candidates of one round.
//
// See docs/design/indexes.md.

const (
	// maxReads is the number of documents that a query reads at a time.
	maxReads = 64
	// A page ends once it has read this many times the bytes of the largest page.
	maxReadRatio = 8
)

// QueryRequest asks for a page of the documents that an index query selects.
type QueryRequest struct {
	// Bucket is the bucket's stored name, and Mode is its mode.
	Bucket string
	Mode   datatype.Mode
	// Query must be valid.
	Query index.Query
	// After is the [Page.Next] of the previous page, or "" for the first page.
	After string
	// KeysOnly omits the objects from the page.
	KeysOnly bool

	// The remaining fields are as in [Request].
	From, To        int
	Limit, MaxBytes int
	Consistency     coordinator.Consistency
	AllowPartial    bool

	isFallback bool // see [indexScan.IsFallback]
}

// scan returns the request for the owners, and the description of its round.
func (r *QueryRequest) scan(span object.Span, limit, maxRows int) (scanRequest, Request) {
	config := index.NewConfig(r.Bucket, r.Mode, r.Query.Layout)
	_, floor := r.Query.Span()
	scan := scanRequest{
		Bucket:   r.Bucket,
		Span:     span,
		Limit:    uint32(limit),
		MaxRows:  uint32(maxRows),
		MaxBytes: MaxBytes,
		Index:    &indexScan{Mode: config.Mode, Fields: config.Fields, IsCurrent: !config.IsLegacy},
	}
	scan.Index.Prefixes, scan.Index.Floor, scan.Index.IsFallback = r.Query.Prefixes(), floor, r.isFallback
	return scan, Request{
		Bucket: r.Bucket, From: r.From, To: r.To, Consistency: r.Consistency, AllowPartial: r.AllowPartial,
	}
}

// Query returns a page of documents, in the query's order. Its entries have their values, and those
// of a linearizable bucket are in the form of [register.Outcome.Value]. [Page.Next] is a position,
// and may reveal the fields of a document that is not on the page.
//
// Query treats ctx like [Lister.List], and returns the same errors. If too few owners have built
// the index, its error wraps [store.ErrIndexNotReady].
func (l *Lister) Query(ctx context.Context, req QueryRequest) (Page, error) {
	if _, ok := ctx.Deadline(); !ok || req.Bucket == "" || req.Limit < 1 || req.Limit > MaxLimit {
		return Page{}, fmt.Errorf("%w: query requires a deadline, a bucket, and a limit from 1 to %d",
			rpc.ErrInvalid, MaxLimit)
	}

	var q *query
	err := l.inServedLayout(&req, func() error {
		span, _ := req.Query.Span()
		q = &query{l: l, req: &req, start: span.Past(req.After), rest: span.Past(req.After), isRead: map[string]bool{}}
		q.maxBytes, q.located = cmp.Or(req.MaxBytes, l.bounds.bytes), map[string]string{}
		defer func() { l.metrics.documentsRead.Add(float64(q.reads)) }()
		return q.run(ctx)
	})
	if err != nil {
		return Page{}, l.c.RecordFailure(ctx, "list", err)
	}
	return q.page(), nil
}

// run fills the page. After a failure, the page keeps what the earlier rounds have found.
func (q *query) run(ctx context.Context) (err error) {
	rounds, entries := 0, 0
	for ; rounds < q.l.bounds.rounds && !q.isFull() && err == nil; rounds++ {
		limit := scanLimit(q.req.Limit-q.numCovered(), rounds)
		entries += limit
		err = q.runRound(ctx, limit, q.l.bounds.rows)
	}

	// Each round has its own snapshot, so a document that has moved to the front between two of
	// them is in neither. One more round finds it, and reads no document twice.
	if q.done && rounds > 1 && q.req.After == "" && len(q.found) <= q.req.Limit {
		invariant.Rare("listing: a query checks its only page in one round")
		q.rest, q.done = q.start, false
		err = q.runRound(ctx, 2*entries, 2*rounds*q.l.bounds.rows)
	}

	if q.rest == q.start || errors.Is(err, replica.ErrGone) {
		return err
	}
	return nil
}

// query is a page of a query under construction.
type query struct {
	l   *Lister
	req *QueryRequest
	// start holds the positions that earlier pages have not covered, and rest those that this page
	// has not covered either. done is true once it has covered all.
	start, rest object.Span
	done        bool

	isRead map[string]bool // by key
	// located holds the position of each key that has been read without an entry, or "" if it has
	// none.
	located map[string]string
	// found holds the matching documents whose positions are in start, in order. The last of them
	// may still be in rest.
	found           []match
	bytes, maxBytes int
	isPartial       bool

	// skipped counts the entries that the owners have passed over. reads and readBytes count the
	// documents that the query has read.
	skipped, reads, readBytes int
}

// A match is a document with its first matching position.
type match struct {
	position string
	entry    object.Entry
}

// numCovered returns the number of documents in q.found whose positions the page has covered.
func (q *query) numCovered() int {
	n := len(q.found)
	for !q.done && n > 0 && q.rest.Contains(q.found[n-1].position) {
		n--
	}
	return n
}

func (q *query) isFull() bool {
	return q.done || q.numCovered() >= q.req.Limit || q.isOutOfBytes()
}

// isOutOfBytes reports whether the page holds too many bytes, or has read too many. The second
// limit applies only once the cursor has advanced.
func (q *query) isOutOfBytes() bool {
	return q.bytes >= q.maxBytes || q.readBytes >= maxReadRatio*q.l.bounds.bytes && q.rest != q.start
}

// batchSize returns the number of documents to read next. The first batch of a round is no larger
// than the page needs. Each further batch is larger, because some documents have failed to match.
func (q *query) batchSize(attempt int) int {
	n := min((q.req.Limit-q.numCovered())<<min(attempt, 6), maxReads)
	if q.readBytes > 0 && !q.req.KeysOnly {
		n = min(n, 1+(q.maxBytes-q.bytes)*q.reads/q.readBytes)
	}
	return n
}

// runRound collects up to limit candidates, and examines them until the page is full.
func (q *query) runRound(ctx context.Context, limit, maxRows int) error {
	scan, of := q.req.scan(q.rest, limit, maxRows)
	rd, err := q.l.runIndexRound(ctx, scan, of)
	if err != nil {
		return err
	}

	q.skipped += rd.deadRows
	q.isPartial = q.isPartial || rd.isPartial()

	if err := q.locateWithoutEntries(ctx, rd); err != nil {
		return err
	}

	q.addFirstPositions(rd)
	candidates := rd.mergedPositions()
	if len(q.isRead) > 0 {
		candidates = slices.DeleteFunc(candidates, func(p string) bool { return q.isRead[q.req.Query.KeyOf(p)] })
	}

	for attempt := 0; len(candidates) > 0; attempt++ {
		if q.isFull() {
			return nil
		}

		n := min(len(candidates), q.batchSize(attempt))
		if n, err = q.examine(ctx, rd, candidates[:n]); n > 0 {
			q.rest, candidates = q.rest.Past(candidates[n-1]), candidates[n:]
		}
		if err != nil {
			return err
		}
	}

	if q.done = rd.done; !q.done {
		q.rest = q.rest.Past(rd.upTo)
	}
	return nil
}

// A linkedPosition is a position with its [index.Entry.Links].
type linkedPosition struct{ position, links string }

func (rd *round) addPositions(a *scanReply) {
	for i, position := range a.Positions {
		if i < len(a.Links) && a.Links[i] != "" {
			rd.linked = append(rd.linked, linkedPosition{position, a.Links[i]})
		} else {
			rd.positions = append(rd.positions, position)
		}
	}
}

// addFirstPositions adds the linked positions to rd.positions, unless all owners that have
// responded show the same earlier position of the document. A long array would otherwise make every
// page read its document. One owner's word is not enough, because a merge can remove that position.
func (q *query) addFirstPositions(rd *round) {
	repeats := map[linkedPosition]int{}
	for _, p := range rd.linked {
		if q.req.Query.HasEarlierPosition(p.position, p.links) {
			repeats[p]++
		} else {
			rd.positions = append(rd.positions, p.position)
		}
	}

	q.skipped += len(repeats)
	for p, owners := range repeats {
		if owners < q.votesFor(rd, q.req.Query.KeyOf(p.position)).Received {
			rd.positions = append(rd.positions, p.position)
		}
	}
}

// keysWithoutEntries returns the keys of rd that may match although no owner has reported an entry
// for them.
//
// An unfinished write replaces the entries at some owners of a register, but may never take effect.
// The acknowledged value may then remain only at an owner that has not responded.
func (rd *round) keysWithoutEntries() ([]string, error) {
	keys := rd.oversized
	if rd.asksAllOwners && slices.ContainsFunc(rd.parts, lacksOwner) {
		if len(rd.unfinished) >= maxUnfinished {
			return nil, fmt.Errorf("%w: an owner is missing, and too many writes are unfinished", rpc.ErrOverloaded)
		}

		keys = append(keys, slices.DeleteFunc(rd.unfinished, func(key string) bool {
			p := rd.partOf(key)
			return p == nil || !lacksOwner(*p)
		})...)
	}

	slices.Sort(keys)
	return slices.Compact(keys), nil
}

func lacksOwner(p listPart) bool { return !p.tally.HaveAllVoted() }

// locateWithoutEntries adds to rd the positions of [round.keysWithoutEntries]. It keeps none of
// their documents, which could otherwise fill the page before it has made any progress.
func (q *query) locateWithoutEntries(ctx context.Context, rd *round) error {
	keys, err := rd.keysWithoutEntries()
	if err != nil {
		return err
	}

	var gets []coordinator.BatchOp
	for _, key := range keys {
		if _, isLocated := q.located[key]; !isLocated {
			gets = append(gets, coordinator.BatchOp{Get: q.newGet(rd, key)})
		}
	}

	for batch := range slices.Chunk(gets, maxReads) {
		for i, res := range q.l.c.Batch(ctx, batch) {
			q.countRead(res)
			m, _, err := q.locate(ctx, *batch[i].Get, res)
			if err != nil {
				return err
			}
			q.located[batch[i].Get.Key] = m.position
		}
	}

	for _, key := range keys {
		if position := q.located[key]; q.rest.Contains(position) {
			rd.positions = append(rd.positions, position)
		}
	}
	return nil
}

func (q *query) newGet(rd *round, key string) *coordinator.GetRequest {
	return &coordinator.GetRequest{Bucket: q.req.Bucket, Key: key, Consistency: q.consistencyFor(rd, key)}
}

func (q *query) countRead(res coordinator.BatchResult) {
	if res.Err == nil {
		q.reads++
		q.readBytes += rowBytes(object.Entry{Object: res.Get.Object})
	}
}

// examine reads the keys at the given positions, and adds those that match to q.found. It returns
// the number of leading positions that it has examined.
func (q *query) examine(ctx context.Context, rd *round, positions []string) (n int, _ error) {
	var gets []coordinator.BatchOp
	getOf := make(map[string]int, len(positions))

	for _, position := range positions {
		key := q.req.Query.KeyOf(position)
		if _, isRequested := getOf[key]; !isRequested && !q.isRead[key] && key != "" {
			getOf[key] = len(gets)
			gets = append(gets, coordinator.BatchOp{Get: q.newGet(rd, key)})
		}
	}

	results := q.l.c.Batch(ctx, gets)
	for _, res := range results {
		q.countRead(res)
	}

	for ; n < len(positions) && q.bytes < q.maxBytes; n++ {
		key := q.req.Query.KeyOf(positions[n])
		if i, isRequested := getOf[key]; isRequested && !q.isRead[key] {
			if n > 0 && errors.Is(results[i].Err, coordinator.ErrBatchFull) {
				break // The next batch begins with this key.
			}
			if err := q.add(ctx, *gets[i].Get, results[i]); err != nil {
				return n, err
			}
		}
	}

	return n, nil
}

// votesFor returns how many owners of a key have responded in rd.
func (q *query) votesFor(rd *round, key string) ring.Progress {
	return rd.part(uint32(ring.Partition(q.req.Bucket, key, rd.total))).tally.Progress()
}

// consistencyFor returns the consistency at which to read a candidate that rd has found.
func (q *query) consistencyFor(rd *round, key string) coordinator.Consistency {
	if votes := q.votesFor(rd, key); !votes.IsMet() {
		return coordinator.Consistency{R: votes.Received, Strict: true}
	}

	cons := q.req.Consistency
	cons.Strict = true
	return cons
}

// add records the result of a get, and keeps its document if that belongs on this or a later page.
func (q *query) add(ctx context.Context, get coordinator.GetRequest, res coordinator.BatchResult) error {
	m, ok, err := q.locate(ctx, get, res)
	if err != nil {
		return err
	}

	q.isRead[get.Key] = true
	if !ok {
		return nil
	}

	i, _ := slices.BinarySearchFunc(q.found, m, func(a, b match) int { return q.start.Compare(a.position, b.position) })
	q.found = slices.Insert(q.found, i, m)
	q.bytes += rowBytes(m.entry)
	return nil
}

// locate returns the document of a get with its position. It returns false if the document does not
// match, or belongs on an earlier page.
func (q *query) locate(
	ctx context.Context, get coordinator.GetRequest, res coordinator.BatchResult,
) (_ match, ok bool, _ error) {
	// This key must be read, even if other keys have used up the batch's limit.
	if errors.Is(res.Err, coordinator.ErrBatchFull) {
		res.Get, res.Err = q.l.c.Get(ctx, get)
		q.countRead(res)
	}

	if _, lacksQuorum := errors.AsType[*route.QuorumError](res.Err); lacksQuorum && q.req.AllowPartial {
		invariant.Rare("listing: an owner fails between the two steps of a partial query")
		get.Consistency, q.isPartial = coordinator.Consistency{R: 1, Strict: true}, true
		res.Get, res.Err = q.l.c.Get(ctx, get)
	}
	if err := cmp.Or(res.Err, ctx.Err()); err != nil { // Parsing large documents takes time too.
		return match{}, false, err
	}

	o, live := res.Get.Object, res.Get.Object.Siblings
	if !get.Consistency.NeedsConsensus() {
		live = datatype.Read(q.req.Mode, o, q.l.c.NowMS()).Live
		if q.req.Mode.Type().NeedsConsensus() {
			o = register.VisibleValue(o)
		}
	}

	position, ok := q.req.Query.FirstPosition(get.Key, live)
	if !ok || !q.start.Contains(position) {
		return match{}, false, nil
	}

	if q.req.KeysOnly {
		o = object.Object{}
	}
	return match{position, object.Entry{Ref: object.Ref{Key: get.Key}, Object: o}}, true, nil
}

func (q *query) page() Page {
	results := q.found[:q.numCovered()]
	page := Page{More: !q.done, IsPartial: q.isPartial}
	if page.More {
		page.Next = q.rest.Cursor()
	}

	if len(results) > q.req.Limit {
		results = results[:q.req.Limit]
		page.More, page.Next = true, results[len(results)-1].position
	}

	unsentBytes := q.readBytes
	for _, m := range results {
		page.Entries = append(page.Entries, m.entry)
		unsentBytes -= rowBytes(m.entry)
	}

	page.DeadRows = q.skipped + unusedReadCost*max(0, q.reads-len(results)) + max(0, unsentBytes)/bytesPerDeadRow
	page.IsAbandoned = q.req.MaxBytes > 0 && q.bytes >= q.maxBytes && page.More && len(results) < q.req.Limit
	return page
}

// runIndexRound runs a round for the entries of an index. Like a get, it retries if the owners
// rejected the placement.
func (l *Lister) runIndexRound(ctx context.Context, scan scanRequest, of Request) (*round, error) {
	for n := 1; ; n++ {
		before := l.c.Replica.ChangeCount()
		rd, err := l.newRound(scan, of, false)
		if err == nil {
			// See keysWithoutEntries.
			rd.asksAllOwners = of.Consistency.NeedsConsensus() && !scan.Index.IsCount
			err = rd.run(ctx)
		}
		if err == nil || !l.c.WaitToRetry(ctx, err, n, before) {
			return rd, err
		}
	}
}

// mergedPositions returns the distinct positions of all replies in order, up to the last position
// that all replies cover.
func (rd *round) mergedPositions() []string {
	isBeyond := func(position string) bool { return !rd.done && rd.req.Span.Compare(position, rd.upTo) > 0 }

	positions := slices.DeleteFunc(rd.positions, isBeyond)
	slices.SortFunc(positions, rd.req.Span.Compare)
	return slices.Compact(positions)
}
