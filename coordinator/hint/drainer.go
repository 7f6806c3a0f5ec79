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
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/store"
	"starling/store/object"
)

// deliveryClass slows deliveries to a quarter of their rate while clients are delayed.
var deliveryClass = throttle.Class{BusyShare: 0.25, FloorBytes: throttle.MinBytesPerSecond}

// Drainer delivers hints. Create one with [New] and keep [Drainer.Run] running. Its methods are
// safe for concurrent use.
type Drainer struct {
	opts    Options
	metrics *metrics
	kick    chan struct{}
	limiter *throttle.Limiter // shared by all passes

	mu      sync.Mutex
	running bool
	// targets holds the nodes that have had hints since this node started. A removed member is kept
	// until its hints are gone.
	targets map[ring.NodeID]*target
}

// New creates a Drainer. It returns [ErrOptions] for invalid options, or an error if the metrics
// cannot be registered.
func New(o Options) (*Drainer, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	d := &Drainer{
		opts:    o,
		kick:    make(chan struct{}, 1),
		limiter: throttle.NewLimiter(deliveryClass, throttle.Fixed(o.BytesPerSecond), o.Pressure),
		targets: make(map[ring.NodeID]*target),
	}

	d.metrics = newMetrics(d)
	return d, nil
}

// Run delivers hints until ctx ends, waits for the deliveries in flight, and returns nil. It
// returns an error if another Run is in progress.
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
		for _, t := range d.takeDueTargets() {
			passes.Go(func() { d.runPass(ctx, t) })
		}

		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		case <-d.kick:
		}
	}
}

// setRunning sets d.running and reports whether its value changed.
func (d *Drainer) setRunning(to bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	changed := d.running != to
	d.running = to
	return changed
}

// takeDueTargets returns the targets that need a pass now, and marks them as draining.
func (d *Drainer) takeDueTargets() []*target {
	var due []*target
	for _, total := range d.opts.Store.Totals() {
		t := d.target(total.Target)
		// Call the deliverer without holding d.mu, because it takes its own locks.
		if total.Hints > 0 && t.canStartPass(time.Now()) && d.canSend(t.id) {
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
	for _, total := range d.opts.Store.Totals() {
		keep = append(keep, total.Target)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	maps.DeleteFunc(d.targets, func(id ring.NodeID, t *target) bool {
		return !slices.Contains(keep, id) && t.canStartPass(time.Now())
	})
}

// canSend reports whether the hints for a target can be delivered or moved now.
func (d *Drainer) canSend(id ring.NodeID) bool {
	return d.opts.Deliverer.Usable(id) || d.isLeaving()
}

func (d *Drainer) isLeaving() bool { return d.opts.Mover != nil && d.opts.Mover.Leaving() }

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

// Kick makes the drainer check for deliverable hints now instead of at the next tick. Call it when
// a target may have become usable. It never blocks.
func (d *Drainer) Kick() { sleep.Wake(d.kick) }

// Replay clears the failure backoff of target, or of all targets if it is the zero ID, and starts
// delivery without waiting for the next tick. Targets that are not usable are still skipped. It
// returns the number of hints pending for the selected targets, or [ErrNotRunning] if Run is not
// running.
func (d *Drainer) Replay(target ring.NodeID) (int64, error) {
	d.mu.Lock()
	running := d.running
	d.mu.Unlock()

	if !running {
		return 0, ErrNotRunning
	}

	var pending int64
	for _, total := range d.opts.Store.Totals() {
		if id := ring.NodeID(total.Target); target.IsZero() || target == id {
			d.target(id).resetBackoff()
			pending += total.Hints
		}
	}

	d.Kick()
	return pending, nil
}

// Targets returns the status of each node that has hints here, and of each member that has had any
// since this node started. The result is sorted by node ID.
func (d *Drainer) Targets() []Target {
	totals := make(map[ring.NodeID]object.HintTotals)
	for _, total := range d.opts.Store.Totals() {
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

// pass is one iteration over the hints of a target. It is owned by one goroutine. Deliveries run in
// other goroutines and send their results on a channel.
type pass struct {
	d       *Drainer
	t       *target
	results chan result
	// inFlight counts the running deliveries. It never exceeds the capacity of results.
	inFlight int
	// done counts the successful deliveries. err is the error that ended the pass early, and damage
	// is the error of the last hint that was skipped because of disk damage, here or at the target.
	done        int
	err, damage error
}

// result is the outcome of one delivery.
type result struct {
	elapsed time.Duration
	err     error
	// dropped is true if the hint was deleted. It is false after a successful delivery if the hint
	// changed in the meantime.
	dropped bool
	// moved is true if the hint was sent to other members instead of its target.
	moved bool
	// dropErr is the error from deleting a delivered hint.
	dropErr error
}

// runPass delivers the hints of a target, and returns once all its deliveries have finished.
func (d *Drainer) runPass(ctx context.Context, t *target) {
	p := &pass{d: d, t: t, results: make(chan result, d.opts.MaxWindow)}
	for h, err := range d.opts.Store.Scan(t.id, object.Ref{}) {
		if err != nil {
			p.recordDamage(h.Ref, err)
			continue
		}
		if !p.admit(ctx, h) {
			break
		}
		p.inFlight++
		go func() { p.results <- d.deliver(ctx, h) }() // awaited below
	}

	for p.inFlight > 0 {
		p.handleResult(<-p.results)
	}
	p.finish(ctx)
}

// admit waits until the window and the rate limit allow h to be sent. It returns false if the pass
// must end.
func (p *pass) admit(ctx context.Context, h object.Hint) bool {
	if p.inFlight >= p.t.window.size {
		p.t.window.filled = true
	}
	for p.err == nil && p.inFlight >= p.maxInFlight() {
		p.handleResult(<-p.results)
	}
	return p.waitForRate(ctx, sizeOf(h)) && p.d.canSend(p.t.id)
}

// maxInFlight returns the current limit on concurrent deliveries.
func (p *pass) maxInFlight() int {
	return min(p.t.window.size, windowUnderPressure(p.d.opts.Pressure(), p.d.opts.MaxWindow))
}

// waitForRate waits until the rate limit allows the given bytes, and reports whether they may be
// sent. A failed delivery ends the wait, so that the target's backoff starts at the time of the
// failure.
func (p *pass) waitForRate(ctx context.Context, bytes int64) bool {
	return p.err == nil && throttle.WaitWithEvents(ctx, p.d.limiter, int(bytes), p.results, func(r result) error {
		p.handleResult(r)
		return p.err
	}) == nil
}

// sizeOf estimates the encoded size of a hint.
func sizeOf(h object.Hint) int64 {
	return int64(h.Object.Size() + len(h.Ref.Bucket) + len(h.Ref.Key))
}

// deliver sends one hint to its target, or moves it to other members if this node is leaving and
// the target is down. On success it drops the hint.
func (d *Drainer) deliver(ctx context.Context, h object.Hint) result {
	ctx, cancel := context.WithTimeout(ctx, d.opts.Timeout)
	defer cancel()

	start := time.Now()
	send := d.opts.Deliverer.Deliver
	move := !d.opts.Deliverer.Usable(h.Target) && d.isLeaving()
	if move {
		send = d.opts.Mover.Move
	}

	err := send(ctx, h.Target, h.Ref, h.Object)
	r := result{elapsed: time.Since(start), err: err, moved: move}
	if err == nil {
		r.dropped, r.dropErr = d.opts.Store.Drop(h.Target, h.Ref, h.Object.Hash(h.Ref.Bucket, h.Ref.Key))
		d.metrics.bytes.Add(float64(sizeOf(h)))
	}
	return r
}

// handleResult updates the pass, the window and the metrics for a finished delivery.
func (p *pass) handleResult(r result) {
	p.inFlight--
	now := time.Now()
	m := &p.t.results
	switch {
	case r.err == nil && r.dropErr != nil:
		// The hint remains and will be delivered again. Back off to let the store recover.
		m[failed].Add(1)
		p.fail(fmt.Errorf("hint: delete delivered hint: %w", r.dropErr))
	case r.err == nil:
		p.done++
		p.t.window.onSuccess(now, r.elapsed)
		p.t.recordSuccess(r.dropped)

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
		if !p.t.window.onOverload(now, r.elapsed) {
			p.fail(r.err)
		}
	case errors.Is(r.err, store.ErrCorrupt):
		// The target has a damaged or lost copy of this key, which may last until an operator acts.
		// The hints for other keys must not wait for that.
		m[failed].Add(1)
		p.damage = r.err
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

// recordDamage records an unreadable hint, and logs it the first time. The pass continues.
func (p *pass) recordDamage(at object.Ref, err error) {
	p.damage = err
	if _, known := p.t.damaged[at]; known || len(p.t.damaged) == maxDamaged {
		return
	}

	p.t.damaged[at] = struct{}{}
	p.d.metrics.damaged.Inc()
	p.d.opts.Logger.Error("hint: skipping unreadable hint", "peer", p.d.opts.PeerName(p.t.id),
		"partition", at.Partition, "bucket", at.Bucket, "key", at.Key, "err", err)
}

func (p *pass) finish(ctx context.Context) {
	log := p.d.opts.Logger.With("peer", p.d.opts.PeerName(p.t.id), "delivered", p.done)
	switch {
	case ctx.Err() != nil:
		p.err = nil // Deliveries canceled by shutdown are not failures.
	case p.err != nil:
		p.t.window = newWindow(p.d.opts.MaxWindow)
		log.Info("hint: failed to deliver hints; will retry", "err", p.err)
	case p.done == 0 && p.damage != nil:
		p.err = p.damage // Only skipped hints are left, so back off.
	case p.done > 0:
		log.Info("hint: delivered hints")
	}
	p.t.finish(time.Now(), p.err)
}

// windowUnderPressure returns the limit on concurrent deliveries, scaled down according to the
// pressure from clients. The result is at least 1.
func windowUnderPressure(pressure float64, limit int) int {
	return max(int(float64(limit)*throttle.YieldFactor(pressure)), 1)
}
