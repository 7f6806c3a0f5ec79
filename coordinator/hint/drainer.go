package hint

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store/object"
)

// Drainer delivers hints. Make it with [New] and keep [Drainer.Run] running.
// Its methods are safe for concurrent use.
type Drainer struct {
	opts    Options
	metrics *metrics
	kick    chan struct{}
	limiter *throttle.Limiter // of all passes together

	mu      sync.Mutex
	running bool
	// targets are those that had hints since the node started: members, and
	// removed ones until their hints are gone.
	targets map[ring.NodeID]*target
}

// New makes a drainer. Its error is [ErrOptions], or one of registering the
// metrics.
func New(o Options) (*Drainer, error) {
	o, err := o.complete()
	if err != nil {
		return nil, err
	}
	d := &Drainer{
		opts: o, kick: make(chan struct{}, 1), limiter: throttle.NewLimiter(throttle.Repair, throttle.Fixed(o.BytesPerSecond), o.Pressure),
		targets: make(map[ring.NodeID]*target),
	}
	if d.metrics, err = newMetrics(d); err != nil {
		return nil, fmt.Errorf("hint: metrics: %w", err)
	}
	return d, nil
}

// Run delivers hints until ctx ends, waits for what is under way, and returns
// nil. Only one Run may be running.
func (d *Drainer) Run(ctx context.Context) error {
	if !d.setRunning(true) {
		return errors.New("hint: already running")
	}
	defer d.setRunning(false)
	var passes sync.WaitGroup
	defer passes.Wait()
	ticker := time.NewTicker(d.opts.Tick)
	defer ticker.Stop()
	for {
		d.forgetRemoved()
		for _, t := range d.due() {
			passes.Go(func() { d.pass(ctx, t) })
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		case <-d.kick:
		}
	}
}

// setRunning reports whether that was a change.
func (d *Drainer) setRunning(to bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	changed := d.running != to
	d.running = to
	return changed
}

// due lists the targets for which a pass is to begin now, and marks them as
// draining.
func (d *Drainer) due() []*target {
	var due []*target
	for _, total := range d.opts.Store.HintTotals() {
		t := d.target(total.Target)
		// The deliverer is asked without the lock: it has its own.
		if total.Hints > 0 && t.rested(time.Now()) && d.ready(t.id) {
			t.start()
			due = append(due, t)
		}
	}
	return due
}

// forgetRemoved drops the targets that are no longer members and have no hints left.
func (d *Drainer) forgetRemoved() {
	if d.opts.Members == nil {
		return
	}
	keep := d.opts.Members()
	for _, total := range d.opts.Store.HintTotals() {
		keep = append(keep, total.Target)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.targets, func(id ring.NodeID, t *target) bool {
		return !slices.Contains(keep, id) && t.rested(time.Now())
	})
}

// ready says whether a target's hints can be sent anywhere now.
func (d *Drainer) ready(id ring.NodeID) bool {
	return d.opts.Deliverer.Usable(id) || d.leaving()
}

func (d *Drainer) leaving() bool { return d.opts.Mover != nil && d.opts.Mover.Leaving() }

func (d *Drainer) target(id ring.NodeID) *target {
	d.mu.Lock()
	defer d.mu.Unlock()
	t, ok := d.targets[id]
	if !ok {
		t = newTarget(id, d.opts.MaxWindow)
		d.targets[id] = t
	}
	return t
}

// Kick says that a target may have become usable: the totals are looked at now
// rather than at the next tick. It never blocks.
func (d *Drainer) Kick() {
	select {
	case d.kick <- struct{}{}:
	default: // a look is due already, and it will see what this one would
	}
}

// Replay begins now what the next tick would begin, and forgets pauses after
// failures; for one target, or for all if it is the zero ID. It answers how
// many hints are pending there, and [ErrNotRunning] if Run is not running. A
// target that is not usable stays as it is.
func (d *Drainer) Replay(target ring.NodeID) (int64, error) {
	d.mu.Lock()
	running := d.running
	d.mu.Unlock()
	if !running {
		return 0, ErrNotRunning
	}
	var pending int64
	for _, total := range d.opts.Store.HintTotals() {
		if id := ring.NodeID(total.Target); target.IsZero() || target == id {
			d.target(id).forgive()
			pending += total.Hints
		}
	}
	d.Kick()
	return pending, nil
}

// Pending counts the hints that this node keeps, those under way and those that
// cannot be read among them, and their bytes. It is 0 once every one of them is
// durable elsewhere.
func (d *Drainer) Pending() (hints, bytes int64) {
	for _, total := range d.opts.Store.HintTotals() {
		hints += total.Hints
		bytes += total.Bytes
	}
	return hints, bytes
}

// Targets lists the nodes that hints are kept for, and the members that had some
// since this node started, sorted by node.
func (d *Drainer) Targets() []Target {
	totals := make(map[ring.NodeID]object.HintTotals)
	for _, total := range d.opts.Store.HintTotals() {
		totals[total.Target] = total
		d.target(total.Target)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	list := make([]Target, 0, len(d.targets))
	for id, t := range d.targets {
		list = append(list, t.report(totals[id]))
	}
	slices.SortFunc(list, func(a, b Target) int { return a.Node.Compare(b.Node) })
	return list
}

// pass is one walk over the hints of a target. It belongs to one goroutine;
// deliveries run in others and hand their results back through a channel.
type pass struct {
	d       *Drainer
	t       *target
	results chan result
	// flying counts the deliveries under way, of which there are never more
	// than results has room for.
	flying int
	// done counts the deliveries that succeeded. err is why the pass ends
	// before the last hint; damage, the last hint that could not be read.
	done        int
	err, damage error
}

// result is how one delivery went.
type result struct {
	took time.Duration
	err  error
	// dropped: the hint is gone. Else it was changed in the meantime.
	dropped bool
	// moved: another member keeps the hint.
	moved bool
	// dropErr is why a hint that was delivered could not be dropped.
	dropErr error
}

// pass delivers the hints of a target, and returns when nothing of it is left
// running.
func (d *Drainer) pass(ctx context.Context, t *target) {
	p := &pass{d: d, t: t, results: make(chan result, d.opts.MaxWindow)}
	for h, err := range d.opts.Store.Hints(t.id, object.Ref{}) {
		if err != nil {
			p.damaged(h.Ref, err)
			continue
		}
		if !p.admit(ctx, h) {
			break
		}
		p.flying++
		go func() { p.results <- d.deliver(ctx, h) }() // awaited below
	}
	for p.flying > 0 {
		p.learn(<-p.results)
	}
	p.finish(ctx)
}

// admit waits until a hint may be sent, and reports whether the pass goes on.
func (p *pass) admit(ctx context.Context, h object.Hint) bool {
	if p.flying >= p.t.window.size {
		p.t.window.filled = true
	}
	for p.err == nil && p.flying >= p.width() {
		p.learn(<-p.results)
	}
	return p.meter(ctx, sizeOf(h)) && p.d.ready(p.t.id)
}

// width is how many deliveries may be under way now.
func (p *pass) width() int {
	return min(p.t.window.size, widthUnder(p.d.opts.Pressure(), p.d.opts.MaxWindow))
}

// meter waits until the rate limit allows the given bytes, and reports whether they may be sent. A
// failed delivery ends the wait, so that the target's pause begins when it fails.
func (p *pass) meter(ctx context.Context, bytes int64) bool {
	return p.err == nil && throttle.WaitHandling(ctx, p.d.limiter, int(bytes), p.results, func(r result) error {
		p.learn(r)
		return p.err
	}) == nil
}

// sizeOf is about what a hint takes on the wire.
func sizeOf(h object.Hint) int64 {
	return int64(h.Object.Size() + len(h.Ref.Bucket) + len(h.Ref.Key))
}

// deliver brings one hint to its target, or from a node that leaves to another
// that keeps it, and drops it.
func (d *Drainer) deliver(ctx context.Context, h object.Hint) result {
	ctx, cancel := context.WithTimeout(ctx, d.opts.Timeout)
	defer cancel()
	start := time.Now()
	send, move := d.opts.Deliverer.Deliver, !d.opts.Deliverer.Usable(h.Target) && d.leaving()
	if move {
		send = d.opts.Mover.Move
	}
	err := send(ctx, h.Target, h.Ref, h.Object)
	r := result{took: time.Since(start), err: err, moved: move}
	if err == nil {
		r.dropped, r.dropErr = d.opts.Store.DropHint(h.Target, h.Ref, h.Object.Hash(h.Ref.Bucket, h.Ref.Key))
		d.metrics.bytes.Add(float64(sizeOf(h)))
	}
	return r
}

// learn takes a result in.
func (p *pass) learn(r result) {
	p.flying--
	now := time.Now()
	m := &p.t.results
	switch {
	case r.err == nil && r.dropErr != nil:
		// Delivered and still here: it will be delivered once more, so the
		// store had better have some time.
		m[failed].Add(1)
		p.fail(fmt.Errorf("hint: dropping a hint that was delivered: %w", r.dropErr))
	case r.err == nil:
		p.done++
		p.t.window.answered(now, r.took)
		p.t.succeeded(r.dropped)
		switch {
		case !r.dropped:
			m[changed].Add(1)
		case r.moved:
			m[moved].Add(1)
		default:
			m[delivered].Add(1)
		}
	case errors.Is(r.err, rpc.ErrOverloaded):
		m[busy].Add(1)
		if !p.t.window.refused(now, r.took) {
			p.fail(r.err)
		}
	default:
		m[failed].Add(1)
		p.fail(r.err)
	}
}

func (p *pass) fail(err error) {
	if p.err == nil {
		p.err = err
	}
}

// damaged notes hints that cannot be read. They do not end the pass.
func (p *pass) damaged(at object.Ref, err error) {
	p.damage = err
	if _, known := p.t.damaged[at]; known || len(p.t.damaged) == maxDamaged {
		return
	}
	p.t.damaged[at] = struct{}{}
	p.d.metrics.damaged.Inc()
	p.d.opts.Logger.Error("hint: cannot be read; it is skipped", "peer", p.d.opts.PeerName(p.t.id),
		"partition", at.Partition, "bucket", at.Bucket, "key", at.Key, "err", err)
}

func (p *pass) finish(ctx context.Context) {
	log := p.d.opts.Logger.With("peer", p.d.opts.PeerName(p.t.id), "delivered", p.done)
	switch {
	case ctx.Err() != nil:
		p.err = nil // deliveries that ended with us are no failures
	case p.err != nil:
		p.t.window = newWindow(p.d.opts.MaxWindow)
		log.Info("hint: delivery stopped; it goes on after a pause", "err", p.err)
	case p.done == 0 && p.damage != nil:
		p.err = p.damage // nothing is left that can be read: look again now and then only
	case p.done > 0:
		log.Info("hint: delivered")
	}
	p.t.finish(time.Now(), p.err)
}

// widthUnder is how many deliveries may be under way to a target under a
// pressure.
func widthUnder(pressure float64, most int) int {
	return max(int(float64(most)*throttle.Yielding(pressure)), 1)
}
