package antientropy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// pass is a turn of exchanges with one peer. It belongs to one goroutine.
type pass struct {
	session
	x *Exchanger
	// over is when others have their turn, counted from the first answer; zero
	// before. since is when the work began that was not rested after yet.
	over, since time.Time
	// refused: the two sides' maps seem to differ.
	refused bool
}

// pass exchanges with a peer until nothing is due or the turn is over.
func (x *Exchanger) pass(ctx context.Context, peer ring.NodeID) {
	defer func() {
		x.mu.Lock()
		x.ledger.end(x.now(), peer)
		x.mu.Unlock()
		x.Kick() // others may wait for their turn
	}()
	p := &pass{x: x, since: time.Now()}
	p.session = session{
		replica: x.opts.Replica, index: x.opts.Replica,
		peers: x.opts.Peers, peer: peer, timeout: x.opts.CallTimeout,
		// A pass times its own work, which includes waiting for the peer.
		yield: func(ctx context.Context, _ time.Duration) error { return p.rest(ctx) },
	}
	var due []uint32
	for !p.turnOver() {
		var generation uint64
		if due, generation = x.take(peer, due[:0]); len(due) == 0 {
			break
		}
		if err := p.compareAll(ctx, due, generation); err != nil {
			x.failed(ctx, peer, err)
			break
		}
	}
	if p.refused && ctx.Err() == nil {
		p.refresh(ctx)
	}
}

func (p *pass) turnOver() bool { return !p.over.IsZero() && !time.Now().Before(p.over) }

func (x *Exchanger) take(peer ring.NodeID, dst []uint32) (due []uint32, generation uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.ledger.take(x.now(), peer, dst)
}

// failed leaves a peer alone for a while, unless the end has come.
func (x *Exchanger) failed(ctx context.Context, peer ring.NodeID, err error) {
	if ctx.Err() != nil {
		return
	}
	x.mu.Lock()
	x.ledger.failed(x.now(), peer)
	x.mu.Unlock()
	x.opts.Logger.Debug("antientropy: exchange broke off", "peer", x.opts.PeerName(peer), "err", err)
}

// ended notes how an exchange went.
func (p *pass) ended(e ending) {
	e.peer = p.peer
	p.refused = p.refused || e.outcome == outcomeRefused
	p.x.metrics.exchanges[e.outcome].Inc()
	p.x.mu.Lock()
	defer p.x.mu.Unlock()
	p.x.ledger.ended(p.x.now(), e)
}

// compareAll compares roots, all in one message, and exchanges what differs. It
// fails if the peer does.
func (p *pass) compareAll(ctx context.Context, due []uint32, generation uint64) error {
	began := p.x.now()
	req := CompareRequest{From: p.x.opts.Replica.Self(), Roots: make([]RootClaim, 0, len(due))}
	for _, partition := range due {
		if root, o := p.root(partition); o == outcomeEqual {
			req.Roots = append(req.Roots, root)
		} else {
			p.ended(ending{partition: partition, outcome: o})
		}
	}
	answers, err := p.compare(ctx, req)
	if end := p.rest(ctx); end != nil {
		return end
	}
	if p.over.IsZero() {
		p.over = time.Now().Add(turnTime)
	}
	var unequal []ending
	for i, root := range req.Roots {
		e := ending{partition: root.Partition, generation: generation, began: began, outcome: outcomeFailed}
		if err == nil {
			e.outcome = outcomeOf(answers[i].Verdict)
		}
		if e.outcome == outcomeUnfinished {
			e.differed = true
			unequal = append(unequal, e)
			continue
		}
		p.ended(e)
	}
	for len(unequal) > 0 && err == nil && !p.turnOver() { // the others stay due
		n := min(len(unequal), MaxSketches)
		err = p.settle(ctx, unequal[:n])
		unequal = unequal[n:]
	}
	return err
}

// outcomeOf is what a verdict makes of an exchange: outcomeUnfinished if it has
// to go on.
func outcomeOf(v Verdict) outcome {
	switch v {
	case VerdictEqual:
		return outcomeEqual
	case VerdictDiffers, VerdictListed:
		return outcomeUnfinished
	case VerdictBusy:
		return outcomeBusy
	}
	return outcomeRefused
}

// root reads what is to be compared of a partition; the outcome is not
// outcomeEqual if there is nothing.
func (p *pass) root(partition uint32) (RootClaim, outcome) {
	claim, err := p.claim(partition)
	if err != nil {
		return RootClaim{}, outcomeRefused
	}
	root, err := p.x.opts.Replica.Root(partition)
	if err != nil {
		p.x.opts.Logger.Warn("antientropy: partition cannot be read", "partition", partition, "err", err)
		return RootClaim{}, outcomeFailed
	}
	return RootClaim{PartitionVersion: claim, Root: root}, outcomeEqual
}

// claim gives the placement stamp in force. Whatever is read from the store
// after it, it may travel with.
func (p *pass) claim(partition uint32) (ring.PartitionVersion, error) {
	pl, ok := p.x.opts.Replica.View().LookupPlacement(partition)
	if !ok || !contains(pl.Owners, p.x.opts.Replica.Self()) || !contains(pl.Owners, p.peer) {
		return ring.PartitionVersion{}, fmt.Errorf("%w: partition %d is not shared with the peer", replica.ErrStaleRing, partition)
	}
	return ring.PartitionVersion{Partition: partition, PlacementHash: pl.Hash}, nil
}

// settled notes how the exchange of a partition went that differed. It fails if
// the peer does, or when the end has come.
func (p *pass) settled(ctx context.Context, e ending, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
	case errors.Is(err, errTurn):
		e.outcome = outcomeUnfinished
	case errors.Is(err, errHeld):
		e.outcome = outcomeBusy
	case errors.Is(err, replica.ErrStaleRing):
		e.outcome = outcomeRefused
	default:
		e.outcome = outcomeFailed
	}
	p.ended(e)
	if errors.Is(err, errPeer) {
		return err
	}
	if e.outcome == outcomeFailed && !errors.Is(err, store.ErrDiskFull) { // which the store has logged, once
		p.x.opts.Logger.Warn("antientropy: partition cannot be repaired here", "partition", e.partition, "err", err)
	}
	return nil
}

// pay waits for the turn of so many bytes. That is no work.
func (p *pass) pay(ctx context.Context, bytes int) error {
	start := time.Now()
	defer func() { p.since = p.since.Add(time.Since(start)) }()
	return p.x.pace.Wait(ctx, bytes)
}

// rest pauses for what was done since the last rest.
func (p *pass) rest(ctx context.Context) error {
	defer func() { p.since = time.Now() }()
	return sleep.For(ctx, exchangeClass.Rest(time.Since(p.since), p.x.opts.Pressure()))
}

// refresh exchanges cluster maps with the peer: one of the two goes by an older
// one. When the view changes here, a kick follows.
func (p *pass) refresh(ctx context.Context) {
	callCtx, cancel := context.WithTimeout(ctx, p.x.opts.CallTimeout)
	defer cancel()
	if err := p.x.opts.Liveness.Refresh(callCtx, p.peer); err != nil {
		p.x.opts.Logger.Debug("antientropy: refreshing the cluster map", "peer", p.x.opts.PeerName(p.peer), "err", err)
	}
}

// errTurn: the turn is over before an exchange is.
var errTurn = errors.New("antientropy: turn over")

// errHeld: the partition is to be left alone, or is exchanged with another.
var errHeld = errors.New("antientropy: held")

// exchange is that of one partition with the peer of a pass.
type exchange struct {
	*pass
	// claim is from before the first object was read: everything that is
	// shipped goes with it, in both directions.
	claim ring.PartitionVersion
	tree  *merkle.Tree
	// found counts the keys that differed.
	found int
}

// settle exchanges some partitions that differ, at most [MaxSketches]. It
// compares them once more, by themselves and with the store as it is now, for in
// a message of many the roots are older; then it makes the two sides equal in
// one after the other, and notes how that went. It fails if the peer does, or
// when the end has come.
func (p *pass) settle(ctx context.Context, unequal []ending) error {
	var begun []*exchange
	var ends []ending
	req := CompareRequest{From: p.x.opts.Replica.Self(), Inner: true, Salt: rand.Uint64()}
	for _, e := range unequal {
		release, ok := p.x.reserve(p.peer, e.partition)
		if !ok {
			e.outcome = outcomeBusy
			p.ended(e)
			continue
		}
		defer release()
		e.began = p.x.now()
		x, err := p.open(e.partition)
		if err != nil {
			if err = p.settled(ctx, e, err); err != nil {
				return err
			}
			continue
		}
		begun, ends = append(begun, x), append(ends, e)
		req.Roots = append(req.Roots, RootClaim{x.claim, x.tree.Root()})
		req.Sketches = append(req.Sketches, x.tree.Sketch(req.Salt))
	}
	answers, failure := p.compare(ctx, req)
	for i, x := range begun {
		if i > 0 && p.turnOver() {
			break // the others stay due; one made some progress
		}
		err := failure
		if err == nil {
			err = x.finish(ctx, &ends[i], req.Salt, &answers[i])
		}
		if err = p.settled(ctx, ends[i], err); err != nil {
			return err
		}
	}
	return nil
}

// open reads what is compared of a partition.
func (p *pass) open(partition uint32) (*exchange, error) {
	claim, err := p.claim(partition)
	if err != nil {
		return nil, err
	}
	tree, err := readTree(p.x.opts.Replica, partition)
	return &exchange{pass: p, claim: claim, tree: tree}, err
}

// finish makes the two sides equal, or says in end why not, or fails.
func (e *exchange) finish(ctx context.Context, end *ending, salt uint64, answer *Comparison) (err error) {
	switch answer.Verdict {
	case VerdictListed:
		var plan keyPlan
		plan, err = e.plan(ctx, &KeysRequest{PartitionVersion: e.claim, Inner: allInner}, &KeysPage{Leaves: answer.Leaves})
		if err == nil {
			err = e.ship(ctx, &plan)
		}
	case VerdictDiffers:
		inner := e.tree.DiffInner(salt, &answer.Inner)
		leaves := e.tree.LeafDigests(salt, inner)
		err = e.walk(ctx, KeysRequest{PartitionVersion: e.claim, Salt: salt, Inner: inner, Leaves: leaves, MaxKeys: MaxKeysPage}, e.ship)
	default:
		end.outcome = outcomeOf(answer.Verdict)
		return nil
	}
	end.outcome = outcomeRepaired
	if e.found == 0 {
		end.outcome = outcomeVanished
	}
	return err
}

// ship carries a plan out.
func (e *exchange) ship(ctx context.Context, plan *keyPlan) error {
	e.found += plan.differences()
	if err := e.fetch(ctx, plan.fetch, false); err != nil {
		return err
	}
	if err := e.fetch(ctx, plan.both, true); err != nil {
		return err
	}
	return e.push(ctx, plan.push)
}

// fetch gets objects from the peer and merges them here; if they are to go
// back, what they became here is pushed.
func (e *exchange) fetch(ctx context.Context, refs []object.Ref, back bool) error {
	for len(refs) > 0 {
		if e.x.held(e.claim.Partition) {
			return errHeld
		}
		page, err := e.fetchPage(ctx, e.claim, refs, e.pageBytes())
		if err != nil {
			return err
		}
		refs = refs[page.Done:]
		merged, bytes, err := e.merge(e.claim, page.Entries)
		if err != nil {
			return err
		}
		e.x.metrics.fetched.add(len(page.Entries), bytes)
		e.count(len(page.Entries), bytes)
		if err := e.pay(ctx, bytes); err != nil {
			return err
		}
		if !back {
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

// push reads objects and gives them to the peer, page by page.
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

// pushAll gives objects to the peer, in as many pages as they need.
func (e *exchange) pushAll(ctx context.Context, entries []object.Entry) error {
	for len(entries) > 0 {
		n, bytes, most := 0, 0, e.pageBytes()
		for n < len(entries) && n < MaxRefs && bytes < most {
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
	if err := e.pay(ctx, bytes); err != nil {
		return err
	}
	if e.x.held(e.claim.Partition) {
		return errHeld
	}
	news, err := e.send(ctx, e.claim, page)
	if err != nil {
		return err
	}
	e.x.metrics.pushed.add(len(page), bytes)
	e.x.metrics.redundantPush.Add(float64(max(0, len(page)-news)))
	e.count(len(page), bytes)
	return nil
}

func (e *exchange) pageBytes() int { return pageBytes(e.x.pace, e.x.opts.PageBytes) }

// count counts what was shipped for the repair that may have asked for it.
func (e *exchange) count(keys, bytes int) {
	e.x.mu.Lock()
	defer e.x.mu.Unlock()
	e.x.ledger.shipped(e.peer, e.claim.Partition, keys, bytes)
}

// pause rests after a page, and ends the exchange if the turn is over.
func (e *exchange) pause(ctx context.Context) error {
	if err := e.rest(ctx); err != nil {
		return err
	}
	if e.turnOver() {
		return errTurn
	}
	return nil
}
