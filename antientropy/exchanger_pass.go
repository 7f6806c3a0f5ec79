package antientropy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// A pass runs anti-entropy exchanges with one peer for a limited time slice. It is used by a single
// goroutine.
type pass struct {
	session
	x *Exchanger
	// deadline is the end of the time slice. It is zero until the first reply arrives. since is
	// when the pass last slept for throttling.
	deadline, since time.Time
	// rejected is set if an exchange failed with a placement mismatch, which suggests that one of
	// the two nodes has a stale cluster map.
	rejected bool
}

// pass runs exchanges with a peer until none is due or the time slice ends.
func (x *Exchanger) pass(ctx context.Context, peer ring.NodeID) {
	defer func() {
		x.mu.Lock()
		x.ledger.end(x.now(), peer)
		x.mu.Unlock()
		x.Kick() // Other peers may be waiting for a free slot.
	}()

	p := &pass{x: x, since: time.Now()}
	p.session = session{
		replica: x.opts.Replica,
		index:   x.opts.Replica,
		peers:   x.opts.Peers,
		peer:    peer,
		timeout: x.opts.CallTimeout,
		// Ignore the reported duration. The pass measures its own work time, including time spent
		// waiting for the peer.
		yield: func(ctx context.Context, _ time.Duration) error { return p.throttle(ctx) },
	}

	var due []uint32
	for !p.hasTimeSliceEnded() {
		var generation uint64
		due, generation = x.takeDue(peer, due[:0])
		if len(due) == 0 {
			break
		}
		if err := p.compareAll(ctx, due, generation); err != nil {
			x.backOff(ctx, peer, err)
			break
		}
	}

	if p.rejected && ctx.Err() == nil {
		p.refresh(ctx)
	}
}

func (p *pass) hasTimeSliceEnded() bool {
	return !p.deadline.IsZero() && !time.Now().Before(p.deadline)
}

func (x *Exchanger) takeDue(peer ring.NodeID, dst []uint32) (due []uint32, generation uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.takeDue(x.now(), peer, dst)
}

// backOff delays further exchanges with a peer after a failure, unless ctx is done.
func (x *Exchanger) backOff(ctx context.Context, peer ring.NodeID, err error) {
	if ctx.Err() != nil {
		return
	}
	x.mu.Lock()
	x.ledger.backOff(x.now(), peer)
	x.mu.Unlock()
	x.opts.Logger.Debug("anti-entropy exchange failed", "peer", x.opts.PeerName(peer), "err", err)
}

// recordResult records the result of an exchange.
func (p *pass) recordResult(e exchangeResult) {
	e.peer = p.peer
	p.rejected = p.rejected || e.outcome == outcomeRejected
	p.x.metrics.exchanges[e.outcome].Inc()
	p.x.mu.Lock()
	defer p.x.mu.Unlock()
	p.x.ledger.recordResult(p.x.now(), e)
}

// compareAll compares the roots of the due partitions in one message, and repairs those that
// differ. It returns an error if the peer fails.
func (p *pass) compareAll(ctx context.Context, due []uint32, generation uint64) error {
	began := p.x.now()
	req := CompareRequest{From: p.x.opts.Replica.Self(), Roots: make([]PartitionRoot, 0, len(due))}
	for _, partition := range due {
		if root, o := p.root(partition); o == outcomeEqual {
			req.Roots = append(req.Roots, root)
		} else {
			p.recordResult(exchangeResult{partition: partition, outcome: o})
		}
	}

	replies, err := p.compare(ctx, req)
	if end := p.throttle(ctx); end != nil {
		return end
	}
	if p.deadline.IsZero() {
		p.deadline = time.Now().Add(timeSlice)
	}

	var unequal []exchangeResult
	for i, root := range req.Roots {
		e := exchangeResult{
			partition:  root.Partition,
			generation: generation,
			began:      began,
			outcome:    outcomeFailed,
		}
		if err == nil {
			e.outcome = outcomeOf(replies[i].Result)
		}

		if e.outcome == outcomeUnfinished {
			e.differed = true
			unequal = append(unequal, e)
			continue
		}
		p.recordResult(e)
	}

	// Partitions that are not reached remain scheduled for the next pass.
	for len(unequal) > 0 && err == nil && !p.hasTimeSliceEnded() {
		n := min(len(unequal), MaxSketches)
		err = p.repairBatch(ctx, unequal[:n])
		unequal = unequal[n:]
	}

	return err
}

// outcomeOf maps a comparison result to the outcome of the exchange. It returns outcomeUnfinished
// if the exchange must continue.
func outcomeOf(v CompareResult) outcome {
	switch v {
	case CompareEqual:
		return outcomeEqual
	case CompareDiffers, CompareListed:
		return outcomeUnfinished
	case CompareBusy:
		return outcomeBusy
	}

	return outcomeRejected
}

// root returns the Merkle root of a partition and outcomeEqual. Any other outcome means that the
// partition cannot be compared.
func (p *pass) root(partition uint32) (PartitionRoot, outcome) {
	version, err := p.currentVersion(partition)
	if err != nil {
		return PartitionRoot{}, outcomeRejected
	}

	root, err := p.x.opts.Replica.Root(partition)
	if err != nil {
		if !errors.Is(err, store.ErrCorrupt) { // The store has logged the damage already.
			p.x.opts.Logger.Warn("failed to read partition for anti-entropy",
				"partition", partition, "err", err)
		}
		return PartitionRoot{}, outcomeFailed
	}
	return PartitionRoot{PartitionVersion: version, Root: root}, outcomeEqual
}

// currentVersion returns the partition's current version. It must be called before reading the
// objects that are sent with that version.
func (p *pass) currentVersion(partition uint32) (ring.PartitionVersion, error) {
	pl, ok := p.x.opts.Replica.View().LookupPlacement(partition)
	if !ok || !slices.Contains(pl.Owners, p.x.opts.Replica.Self()) || !slices.Contains(pl.Owners, p.peer) {
		return ring.PartitionVersion{}, fmt.Errorf("%w: partition %d is not shared with the peer",
			replica.ErrStaleRing, partition)
	}
	return ring.PartitionVersion{Partition: partition, PlacementHash: pl.Hash}, nil
}

// finishExchange records the result of exchanging a partition that differed. It returns an error if
// the peer failed or ctx is done.
func (p *pass) finishExchange(ctx context.Context, e exchangeResult, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
	case errors.Is(err, errTimeSliceEnded):
		e.outcome = outcomeUnfinished
	case errors.Is(err, errHeld):
		e.outcome = outcomeBusy
	case errors.Is(err, replica.ErrStaleRing):
		e.outcome = outcomeRejected
	default:
		e.outcome = outcomeFailed
	}

	p.recordResult(e)
	if errors.Is(err, errPeer) {
		return err
	}
	// The store logs a full disk and a stall itself.
	if e.outcome == outcomeFailed && !errors.Is(err, store.ErrDiskFull) && !errors.Is(err, store.ErrStalled) {
		p.x.opts.Logger.Warn("failed to repair partition", "partition", e.partition, "err", err)
	}
	return nil
}

// waitForRate blocks until the rate limit allows the given bytes. The wait does not count as work
// time.
func (p *pass) waitForRate(ctx context.Context, bytes int) error {
	start := time.Now()
	defer func() { p.since = p.since.Add(time.Since(start)) }()
	return p.x.limiter.Wait(ctx, bytes)
}

// throttle sleeps in proportion to the work done since the previous call.
func (p *pass) throttle(ctx context.Context) error {
	defer func() { p.since = time.Now() }()
	return sleep.For(ctx, exchangeClass.PauseAfter(time.Since(p.since), p.x.opts.Pressure()))
}

// refresh exchanges cluster maps with the peer after a placement mismatch. If the local ring
// changes as a result, the Exchanger is notified through Kick.
func (p *pass) refresh(ctx context.Context) {
	callCtx, cancel := context.WithTimeout(ctx, p.x.opts.CallTimeout)
	defer cancel()
	if err := p.x.opts.Liveness.Refresh(callCtx, p.peer); err != nil {
		p.x.opts.Logger.Debug("failed to refresh the cluster map",
			"peer", p.x.opts.PeerName(p.peer), "err", err)
	}
}

// errTimeSliceEnded means that the time slice ended before the exchange finished.
var errTimeSliceEnded = errors.New("exchange time slice ended")

// errHeld means that exchanges of the partition are suspended, or that it is being exchanged with
// another peer.
var errHeld = errors.New("partition is busy")

// exchange is the state of one partition's exchange within a pass.
type exchange struct {
	*pass
	// version is the partition version at the start of the exchange. It is attached to every fetch
	// and push.
	version ring.PartitionVersion
	tree    *merkle.Tree
	// found counts the keys that differed.
	found int
}

// repairBatch repairs up to [MaxSketches] partitions that differ. It first compares them again,
// because the Merkle roots from the initial comparison may be out of date. It then repairs them one
// at a time and records the results. It returns an error if the peer fails or ctx is done.
func (p *pass) repairBatch(ctx context.Context, unequal []exchangeResult) error {
	var started []*exchange
	var results []exchangeResult
	req := CompareRequest{From: p.x.opts.Replica.Self(), Inner: true, Salt: rand.Uint64()}
	for _, e := range unequal {
		release, ok := p.x.reserve(p.peer, e.partition)
		if !ok {
			e.outcome = outcomeBusy
			p.recordResult(e)
			continue
		}
		defer release()

		e.began = p.x.now()
		x, err := p.open(e.partition)
		if err != nil {
			if err = p.finishExchange(ctx, e, err); err != nil {
				return err
			}
			continue
		}

		started, results = append(started, x), append(results, e)
		req.Roots = append(req.Roots, PartitionRoot{x.version, x.tree.Root()})
		req.Sketches = append(req.Sketches, x.tree.Sketch(req.Salt))
	}

	replies, failure := p.compare(ctx, req)
	for i, x := range started {
		if i > 0 && p.hasTimeSliceEnded() {
			break // Leave the remaining partitions for the next pass.
		}

		err := failure
		if err == nil {
			err = x.finish(ctx, &results[i], req.Salt, &replies[i])
		}
		if err = p.finishExchange(ctx, results[i], err); err != nil {
			return err
		}
	}

	return nil
}

// open reads a partition's version and Merkle tree to start an exchange.
func (p *pass) open(partition uint32) (*exchange, error) {
	version, err := p.currentVersion(partition)
	if err != nil {
		return nil, err
	}
	tree, err := readTree(p.x.opts.Replica, partition)
	return &exchange{pass: p, version: version, tree: tree}, err
}

// finish repairs the differences that the peer reported in reply, and stores the
// outcome in *end.
func (e *exchange) finish(ctx context.Context, end *exchangeResult, salt uint64, reply *Comparison) (err error) {
	switch reply.Result {
	case CompareListed:
		var plan keyPlan
		plan, err = e.plan(ctx, &KeysRequest{PartitionVersion: e.version, Inner: allInner},
			&KeysPage{Leaves: reply.Leaves})
		if err == nil {
			err = e.ship(ctx, &plan)
		}
	case CompareDiffers:
		inner := e.tree.DiffInner(salt, &reply.Inner)
		leaves := e.tree.LeafDigests(salt, inner)
		err = e.walk(ctx, KeysRequest{
			PartitionVersion: e.version,
			Salt:             salt,
			Inner:            inner,
			Leaves:           leaves,
			MaxKeys:          MaxKeysPage,
		}, e.ship)
	default:
		end.outcome = outcomeOf(reply.Result)
		return nil
	}

	end.outcome = outcomeRepaired
	if e.found == 0 {
		end.outcome = outcomeVanished
	}
	return err
}

// ship fetches and pushes the objects in a plan.
func (e *exchange) ship(ctx context.Context, plan *keyPlan) error {
	e.found += plan.differences()
	if err := e.fetch(ctx, plan.fetch, false); err != nil {
		return err
	}
	if err := e.fetch(ctx, plan.concurrent, true); err != nil {
		return err
	}
	return e.push(ctx, plan.push)
}

// fetch fetches objects from the peer and merges them locally. If pushBack is true, it also pushes
// the merged objects to the peer.
func (e *exchange) fetch(ctx context.Context, refs []object.Ref, pushBack bool) error {
	for len(refs) > 0 {
		if e.x.isHeld(e.version.Partition) {
			return errHeld
		}

		page, err := e.fetchPage(ctx, e.version, refs, e.pageBytes())
		if err != nil {
			return err
		}

		refs = refs[page.Done:]
		merged, bytes, err := e.merge(e.version, page.Entries)
		if err != nil {
			return err
		}

		e.x.metrics.fetched.add(len(page.Entries), bytes)
		e.count(len(page.Entries), bytes)
		if err := e.waitForRate(ctx, bytes); err != nil {
			return err
		}
		if !pushBack {
			merged = nil
		}
		if err := e.pushAll(ctx, merged); err != nil {
			return err
		}
		if err := e.pause(ctx); err != nil {
			return err
		}
	}

	return nil
}

// push reads objects and sends them to the peer, page by page.
func (e *exchange) push(ctx context.Context, refs []object.Ref) error {
	for len(refs) > 0 {
		page, bytes, err := e.readPage(refs, e.pageBytes())
		if err != nil {
			return err
		}

		refs = refs[page.Done:]
		if err := e.pushPage(ctx, page.Entries, bytes); err != nil {
			return err
		}
		if err := e.pause(ctx); err != nil {
			return err
		}
	}

	return nil
}

// pushAll sends entries to the peer, split into pages.
func (e *exchange) pushAll(ctx context.Context, entries []object.Entry) error {
	for len(entries) > 0 {
		n := 0
		bytes := 0
		limit := e.pageBytes()
		for n < len(entries) && n < MaxRefs && bytes < limit {
			bytes += sizeOf(entries[n].Ref, entries[n].Object)
			n++
		}

		if err := e.pushPage(ctx, entries[:n], bytes); err != nil {
			return err
		}
		entries = entries[n:]
	}

	return nil
}

func (e *exchange) pushPage(ctx context.Context, page []object.Entry, bytes int) error {
	if len(page) == 0 {
		return nil
	}
	if err := e.waitForRate(ctx, bytes); err != nil {
		return err
	}
	if e.x.isHeld(e.version.Partition) {
		return errHeld
	}

	changed, err := e.send(ctx, e.version, page)
	if err != nil {
		return err
	}

	e.x.metrics.pushed.add(len(page), bytes)
	e.x.metrics.redundantPush.Add(float64(max(0, len(page)-changed)))
	e.count(len(page), bytes)
	return nil
}

func (e *exchange) pageBytes() int { return pageBytes(e.x.limiter, e.x.opts.PageBytes) }

// count adds transferred keys and bytes to the statistics of the current repair, if any.
func (e *exchange) count(keys, bytes int) {
	e.x.mu.Lock()
	defer e.x.mu.Unlock()
	e.x.ledger.recordShipped(e.peer, e.version.Partition, keys, bytes)
}

// pause throttles the exchange after a page. It returns errTimeSliceEnded if the time slice has
// ended.
func (e *exchange) pause(ctx context.Context) error {
	if err := e.throttle(ctx); err != nil {
		return err
	}
	if e.hasTimeSliceEnded() {
		return errTimeSliceEnded
	}
	return nil
}
