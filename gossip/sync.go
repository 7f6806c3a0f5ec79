package gossip

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"starling/gossip/state"
	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/ring"
)

const (
	// maxExchanges is the maximum number of concurrent background exchanges. Exchanges that a
	// caller is waiting for do not count.
	maxExchanges = 8
	// exchangePause is the minimum interval between two exchanges with one peer. After a failure,
	// the interval doubles up to maxBackoff.
	exchangePause = 50 * time.Millisecond
	maxBackoff    = 10 * time.Second
)

// exchangeCondition is the condition under which a scheduled exchange runs.
type exchangeCondition uint8

const (
	exchangeNever exchangeCondition = iota
	exchangeIfDifferent
	exchangeAlways
)

// syncer schedules map exchanges. It runs one goroutine per peer for as long as exchanges with that
// peer are pending.
type syncer struct {
	g     *Gossip
	slots chan struct{}
	wg    sync.WaitGroup

	mu      sync.Mutex
	ctx     context.Context // nil unless Run is active
	workers map[ring.NodeID]*worker
}

// worker holds the pending exchange request for one peer.
type worker struct {
	condition exchangeCondition
	next      *result       // result of the next exchange; nil if no caller is waiting for it
	skipDelay chan struct{} // capacity 1; signalled to skip the current delay
}

// result is the outcome of an exchange. err is set before done is closed.
type result struct {
	done chan struct{}
	err  error
}

func (r *result) finish(err error) {
	if r != nil {
		r.err = err
		close(r.done)
	}
}

func newSyncer(g *Gossip) *syncer {
	return &syncer{g: g, slots: make(chan struct{}, maxExchanges), workers: map[ring.NodeID]*worker{}}
}

func (s *syncer) start(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx = ctx
}

// stop waits for all workers to exit. The context passed to start must already be done.
func (s *syncer) stop() {
	s.mu.Lock()
	s.ctx = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// schedule requests a background exchange with a peer after the given delay.
func (s *syncer) schedule(id ring.NodeID, condition exchangeCondition, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx != nil {
		s.ensureWorker(id, condition, delay)
	}
}

// request starts an exchange with a peer as soon as possible, skipping any pending delay, and
// returns a result to wait on.
func (s *syncer) request(id ring.NodeID) (*result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.ctx == nil {
		return nil, ErrStopped
	}

	f := s.ensureWorker(id, exchangeAlways, 0)
	if f.next == nil {
		f.next = &result{done: make(chan struct{})}
	}

	sleep.Wake(f.skipDelay)
	return f.next, nil
}

// ensureWorker returns the peer's worker, starting it if necessary, and makes its exchange run at
// least under the given condition. The caller must hold mu.
func (s *syncer) ensureWorker(id ring.NodeID, condition exchangeCondition, delay time.Duration) *worker {
	f, ok := s.workers[id]
	if !ok {
		f = &worker{skipDelay: make(chan struct{}, 1)}
		s.workers[id] = f
		ctx := s.ctx
		s.wg.Go(func() { s.runWorker(ctx, id, f, delay) })
	}

	f.condition = max(f.condition, condition)
	return f
}

// runWorker exchanges maps with one peer until no more exchanges are pending.
func (s *syncer) runWorker(ctx context.Context, id ring.NodeID, f *worker, delay time.Duration) {
	for failures := 0; ; {
		_ = sleep.OrWake(ctx, delay, f.skipDelay) // takeRequest checks ctx.
		condition, waiting, ok := s.takeRequest(ctx, id, f)
		if !ok {
			return
		}
		if condition == exchangeIfDifferent && !s.differs(id) {
			continue
		}

		progress, err := s.exchange(ctx, id, f, waiting != nil)
		waiting.finish(err)
		if err != nil {
			s.g.logger.Debug("map exchange failed", "peer", s.g.name(id), "id", id, "err", err)
		}

		delay = exchangePause
		if progress {
			failures = 0
		} else {
			failures++
			delay = jitter(backoff.Exponential{First: 2 * exchangePause, Max: maxBackoff}.Delay(failures))
		}

		if s.differs(id) {
			s.reschedule(f)
		}
	}
}

// takeRequest returns and clears the peer's pending request. If no request is pending or ctx is
// done, it unregisters the worker and returns false.
func (s *syncer) takeRequest(
	ctx context.Context, id ring.NodeID, f *worker,
) (condition exchangeCondition, waiting *result, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	condition, waiting = f.condition, f.next
	f.condition, f.next = exchangeNever, nil
	if ctx.Err() != nil {
		waiting.finish(ErrStopped)
		condition = exchangeNever
	}
	if condition == exchangeNever {
		delete(s.workers, id)
		return exchangeNever, nil, false
	}

	return condition, waiting, true
}

func (s *syncer) reschedule(f *worker) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.condition = max(f.condition, exchangeIfDifferent)
}

// differs reports whether the peer is alive and its last known map hash differs from this node's.
func (s *syncer) differs(id ring.NodeID) bool {
	p, ok := s.g.table.peer(id)
	return ok && p.MapHash != s.g.MapHash()
}

// exchange performs one map exchange with a peer. progress is true if the exchange changed this
// node's map or left both maps equal.
func (s *syncer) exchange(ctx context.Context, id ring.NodeID, f *worker, awaited bool) (progress bool, err error) {
	addr, ok := s.g.rpcAddr(id)
	if !ok || addr == "" || addr == s.g.Addresses().RPC {
		return false, fmt.Errorf("%w: no RPC address for %v", ErrUnknownMember, id)
	}

	if !awaited {
		select {
		case s.slots <- struct{}{}:
			defer func() { <-s.slots }()
		case <-f.skipDelay:
			// A caller is now waiting for this exchange, so it is exempt from maxExchanges.
		case <-ctx.Done():
			return false, ErrStopped
		}
	}

	before := s.g.MapHash()
	remote, err := s.g.exchange(ctx, id, addr)
	if err != nil {
		return false, err
	}

	hash := s.g.current.Load().hashOf(remote)
	after := s.g.MapHash()
	s.g.table.setMapHash(id, hash)
	s.g.recordConfirmation(id, remote)
	s.g.recordAdmission(id, remote)
	return hash == after || before != after, nil
}

// exchange sends this node's map to the node at addr, then merges and returns that node's map.
// Until the current start has been published, it only fetches, because a possibly stale data
// directory must not spread its map.
func (g *Gossip) exchange(ctx context.Context, node ring.NodeID, addr string) (remote state.Map, err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	fetchOnly := !g.isStartPublished()
	remote, err = deltaExchanger{g.opt.Exchanger, g.opt.Offer}.exchange(ctx,
		node, addr, g.current.Load().summarized, fetchOnly)
	if errors.Is(err, state.ErrNewerRelease) {
		return state.Map{}, g.fail(err)
	}

	if err != nil {
		if errors.Is(err, state.ErrForeignCluster) || errors.Is(err, state.ErrSettings) {
			g.metrics.exchangeRejected.Inc()
		} else {
			g.metrics.exchangeFailed.Inc()
		}
		return state.Map{}, fmt.Errorf("gossip: exchange maps with %s: %w", addr, err)
	}

	_, changed, err := g.merge(node, remote)
	switch {
	case err != nil:
		g.metrics.exchangeRejected.Inc()
		return state.Map{}, fmt.Errorf("gossip: merge map from %s: %w", addr, err)
	case changed:
		g.metrics.exchangeChanged.Inc()
	default:
		g.metrics.exchangeSame.Inc()
	}

	if fetchOnly && g.isStartPublished() {
		// The node serves no requests until a peer has saved its start, so send the start at once.
		return g.exchange(ctx, node, addr)
	}
	if fetchOnly && node == AnyNode && len(remote.Members) > 0 && g.opt.Identify != nil {
		// The map may have come from a newcomer (see canVerifyDataDir), so fetch it again from a
		// known sender. If all members have moved, addr may be the only way to reach one.
		if peer, err := g.opt.Identify(ctx, addr); err == nil && peer.ID != AnyNode && peer.ID != g.self.ID {
			return g.exchange(ctx, peer.ID, addr)
		}
	}
	return remote, nil
}
