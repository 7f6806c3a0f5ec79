package antientropy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/replica"
)

const (
	// roundTime is how long a round goes on while there is work: then what has
	// changed meanwhile comes in. What was under way goes on in the next.
	roundTime = 2 * time.Second
	// settlePause is the least time between two changes of the settled bits.
	// Each is synced here and told to all members.
	settlePause = time.Second
	// hereShare: a copy of which less than one part in so many is here is
	// streamed. Writes may have come before the snapshot, and to go through all
	// keys for their sake would cost more than to send them once more.
	hereShare = 8
)

// errTime: the time of a round is over.
var errTime = errors.New("antientropy: time over")

// round is the streams of one round.
type round struct {
	f     *Bootstrapper
	parts []*part
	until time.Time

	mu     sync.Mutex // guards what follows
	queue  *queue
	lost   map[ring.NodeID]bool    // failed to answer in this round
	filled []ring.PartitionVersion // not yet settled
	more   bool
	errs   []error

	// settling is held by the one that settles; it guards Bootstrapper.settledAt.
	settling sync.Mutex
}

func newRound(f *Bootstrapper, p *plan) *round {
	c := &round{f: f, lost: map[ring.NodeID]bool{}}
	for _, n := range p.ready() {
		part := &part{PartitionVersion: ring.PartitionVersion{Partition: n, PlacementHash: p.stamps[n]}, confirmed: p.confirmed[n], filling: f.fill.of(n)}
		part.under(part.PlacementHash)
		if len(part.confirmed) == 0 { // lost, and there is no other member
			c.filled = append(c.filled, part.PartitionVersion)
			continue
		}
		c.parts = append(c.parts, part)
	}
	c.queue = newQueue(c.parts)
	return c
}

// sizes asks the sources how much they have of what nobody was asked about yet.
// It is for the progress, and to know what is hardly here: that it fails is no
// harm.
func (c *round) sizes(ctx context.Context) {
	for _, source := range c.queue.sources {
		var ask []*part
		for _, p := range c.queue.waiting[source] {
			if !p.sized.Load() && len(ask) < MaxSizes {
				ask = append(ask, p)
			}
		}
		if len(ask) == 0 {
			continue
		}
		req := SizesRequest{Partitions: make([]uint32, len(ask))}
		for i, p := range ask {
			req.Partitions[i] = p.Partition
		}
		reply, err := call(ctx, c.session(source), SizesMethod, req)
		if err != nil || len(reply.Bytes) != len(ask) {
			c.f.opts.Logger.Debug("antientropy: asking for sizes", "owner", source, "err", err)
			continue
		}
		for i, p := range ask {
			p.size.Store(int64(min(reply.Bytes[i], 1<<62)))
			p.sized.Store(true)
		}
	}
}

// run fills until nothing is left to do or the time is over, and says which.
func (c *round) run(ctx context.Context) (more bool) {
	c.until = time.Now().Add(roundTime)
	var streams sync.WaitGroup
	for range min(c.f.opts.Streams, len(c.parts)) {
		streams.Go(func() { c.work(ctx) })
	}
	streams.Wait()
	c.settle(ctx, true)
	return c.more
}

// err is what went wrong in the round.
func (c *round) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return errors.Join(c.errs...)
}

// work is one stream: it takes groups until there are none, or the time is over.
func (c *round) work(ctx context.Context) {
	for ctx.Err() == nil {
		g, ok := c.take()
		if !ok {
			return
		}
		c.fill(ctx, g)
		c.mu.Lock()
		c.queue.release(g)
		c.mu.Unlock()
		c.settle(ctx, false)
	}
}

func (c *round) take() (group, bool) {
	late := c.late()
	c.mu.Lock()
	defer c.mu.Unlock()
	if late {
		c.more = true
		return group{}, false
	}
	return c.queue.take(int64(c.f.opts.PageBytes))
}

// late: the time of the round is over, or transfers are held.
func (c *round) late() bool { return c.f.pace.Paused() || !time.Now().Before(c.until) }

// fill brings a group as far as it gets in this round.
func (c *round) fill(ctx context.Context, g group) {
	for _, p := range g.parts {
		if err := c.begin(p); err != nil {
			c.abandon(p, err)
		}
	}
	if err := c.stream(ctx, g); err != nil {
		c.broke(ctx, g.source, g.parts, err)
	}
	for _, owner := range g.owners() {
		if c.late() {
			c.goOn()
			break
		}
		if err := c.catchUp(ctx, owner, g.parts); err != nil {
			c.broke(ctx, owner, nil, err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range g.parts {
		if p.complete() {
			c.filled = append(c.filled, p.PartitionVersion)
		}
	}
}

// begin decides, once, whether a partition is streamed: not if a good part of it
// is here already, from before a restart. Then the keys alone tell what lacks.
func (c *round) begin(p *part) error {
	if p.begun {
		return nil
	}
	held, err := c.f.opts.Replica.Holds(p.Partition)
	if err != nil {
		return err
	}
	if held {
		here, err := c.f.opts.Replica.PartitionBytes(p.Partition)
		if err != nil {
			return err
		}
		p.here.Store(here)
		p.streamed = !p.sized.Load() || here*hereShare >= p.size.Load()
	}
	p.begun = true
	return nil
}

// abandon leaves a partition for a later round.
func (c *round) abandon(p *part, err error) {
	p.out = true
	c.f.metrics.broken.Inc()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !errors.Is(err, replica.ErrStaleRing) && len(c.errs) < maxErrors {
		c.errs = append(c.errs, fmt.Errorf("antientropy: partition %d: %w", p.Partition, err))
	}
}

// maxErrors is how many errors of a round are kept.
const maxErrors = 16

// broke takes in that the work with an owner broke off: parts cannot go on, and
// if it is the owner's fault it is not asked for anything more in this round.
func (c *round) broke(ctx context.Context, owner ring.NodeID, parts []*part, err error) {
	for _, p := range parts {
		if !p.out && !p.streamed {
			c.abandon(p, err)
		}
	}
	if !errors.Is(err, errPeer) || ctx.Err() != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.lost[owner] {
		c.f.opts.Logger.Info("antientropy: a transfer was interrupted and will resume later", "owner", owner, "err", err)
	}
	c.lost[owner] = true
	c.queue.giveUp(owner)
	if len(c.errs) < maxErrors {
		c.errs = append(c.errs, err)
	}
}

func (c *round) isLost(owner ring.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost[owner]
}

// settle publishes what is filled, a few times a second at most. The last call
// waits until it may; it has the others behind it.
func (c *round) settle(ctx context.Context, last bool) {
	if last {
		c.settling.Lock()
	} else if !c.settling.TryLock() {
		return // another stream is at it
	}
	defer c.settling.Unlock()
	early := settlePause - time.Since(c.f.settledAt)
	c.mu.Lock()
	filled := c.filled
	if early <= 0 || last {
		c.filled = nil
	}
	c.mu.Unlock()
	if len(filled) == 0 || early > 0 && !last {
		return
	}
	if early > 0 && sleep.For(ctx, early) != nil {
		return
	}
	c.f.settledAt = time.Now()
	if err := c.f.settle(filled); err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.errs = append(c.errs, err)
	}
}

// session begins a session with an owner.
func (c *round) session(owner ring.NodeID) *session {
	return &session{
		replica: c.f.opts.Replica, index: c.f.opts.Replica,
		peers: c.f.opts.Peers, peer: owner, timeout: c.f.opts.CallTimeout,
		yield: c.restFor,
	}
}

// rest pauses after a page: until the rate allows its bytes, and for the work
// that it made.
func (c *round) rest(ctx context.Context, bytes int, worked time.Duration) error {
	if err := c.f.pace.Wait(ctx, bytes); err != nil && !errors.Is(err, throttle.ErrPaused) { // late ends the round then
		return err
	}
	return c.restFor(ctx, worked)
}

// restFor pauses for work that was done here.
func (c *round) restFor(ctx context.Context, worked time.Duration) error {
	return sleep.For(ctx, transferRest(worked, c.f.opts.Pressure(), c.f.opts.Streams))
}

// goOn has another round follow this one.
func (c *round) goOn() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.more = true
}

// part is one partition on its way through a round. One worker has it at a
// time.
type part struct {
	ring.PartitionVersion
	// confirmed are the owners that confirmed the claim, or where there are none the
	// members that did; never empty.
	confirmed []ring.NodeID
	*filling
	// out: nothing more can be done about it in this round.
	out bool
}

// complete: what every owner that confirmed the claim held then is here.
func (p *part) complete() bool {
	if p.out || !p.streamed {
		return false
	}
	return !slices.ContainsFunc(p.confirmed, func(id ring.NodeID) bool { return !p.caughtUp[id] })
}

// maxGroup bounds the partitions of a group.
const maxGroup = 64

// group is some partitions that one stream takes from one owner.
type group struct {
	source ring.NodeID
	parts  []*part
}

// owners are those that confirmed any of the group, the source first: most of
// what lacks comes from the first one that is asked.
func (g group) owners() []ring.NodeID {
	owners := []ring.NodeID{g.source}
	for _, p := range g.parts {
		for _, id := range p.confirmed {
			if !contains(owners, id) {
				owners = append(owners, id)
			}
		}
	}
	return owners
}

// queue hands out the partitions of a round. It is not safe for concurrent use.
type queue struct {
	sources []ring.NodeID // sorted
	waiting map[ring.NodeID][]*part
	busy    map[ring.NodeID]int // streams, by source
}

// newQueue gives each partition to one of the owners that confirmed it: the one
// that has the fewest so far.
func newQueue(parts []*part) *queue {
	q := &queue{waiting: map[ring.NodeID][]*part{}, busy: map[ring.NodeID]int{}}
	for _, p := range parts {
		source := slices.MinFunc(p.confirmed, func(a, b ring.NodeID) int {
			if n := len(q.waiting[a]) - len(q.waiting[b]); n != 0 {
				return n
			}
			return a.Compare(b)
		})
		q.waiting[source] = append(q.waiting[source], p)
	}
	for id := range q.waiting {
		q.sources = append(q.sources, id)
	}
	slices.SortFunc(q.sources, ring.NodeID.Compare)
	return q
}

// take gives the next group, of the source with the fewest streams: partitions
// of so many bytes together, one at least. The group must be released.
func (q *queue) take(bytes int64) (g group, ok bool) {
	for _, id := range q.sources {
		if len(q.waiting[id]) > 0 && (!ok || q.busy[id] < q.busy[g.source]) {
			g.source, ok = id, true
		}
	}
	if !ok {
		return group{}, false
	}
	waiting := q.waiting[g.source]
	n := 1
	for sum := waiting[0].size.Load(); n < min(len(waiting), maxGroup); n++ {
		if sum += waiting[n].size.Load(); sum > bytes {
			break
		}
	}
	g.parts, q.waiting[g.source] = waiting[:n], waiting[n:]
	q.busy[g.source]++
	return g, true
}

// release says that nothing of a group is under way any more.
func (q *queue) release(g group) { q.busy[g.source]-- }

// giveUp takes out what was to come from a source.
func (q *queue) giveUp(source ring.NodeID) { delete(q.waiting, source) }
