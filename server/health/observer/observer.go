package observer

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/server/health/diagnosis"
)

const (
	// maxRounds is the maximum number of rounds that callers can trigger per interval. In a small
	// cluster, that is ten per second.
	maxRounds = 30
	// requestTimeout is longer than the transport takes to detect a dead peer. A request that times
	// out therefore went to a peer that is alive but slow.
	requestTimeout = 1500 * time.Millisecond
	// briefTimeout bounds a reconnection attempt and an exit announcement.
	briefTimeout = 500 * time.Millisecond
)

// Options configures an [Observer]. All fields are required.
type Options struct {
	// Self, Name and Boot are this node's ID, name and boot number.
	Self ring.NodeID
	Name string
	Boot uint64

	Transport *rpc.Transport
	// Cluster returns this node's view of the cluster, and Sample returns its own state.
	Cluster func() diagnosis.Cluster
	Sample  func() diagnosis.Sample
	// LostAddresses returns the current value of [diagnosis.Sample.LostAddresses].
	LostAddresses func() string
	// Settings is the value of [diagnosis.Sample.Settings] in every sample.
	Settings string
	// Alive reports whether the failure detector considers a member alive. It must not block.
	Alive func(ring.NodeID) bool
	// Ping reports whether a member responds to a failure detector ping.
	Ping func(context.Context, ring.NodeID) bool
	// OnRoundTrip receives the latency of each successful request for a report. It must not block.
	OnRoundTrip func(ring.NodeID, time.Duration)
	// Now is the wall clock.
	Now    func() time.Time
	Logger *slog.Logger
}

// Observer monitors the cluster's health from one node. Create it with [New]. It is safe for
// concurrent use.
type Observer struct {
	opts     Options
	settings uint64 // the hash of opts.Settings
	kick     chan struct{}
	ended    chan struct{} // closed when Run returns

	mu      sync.Mutex
	tracker *diagnosis.Tracker
	health  admin.Health  // result of the last round; immutable
	next    chan struct{} // closed when the next round to start has finished
}

// New returns an observer, which does nothing before [Observer.Run].
func New(o Options) *Observer {
	return &Observer{
		opts:     o,
		settings: xxhash.Sum64String(o.Settings),
		tracker:  diagnosis.NewTracker(o.Self, time.Now()),
		kick:     make(chan struct{}, 1),
		ended:    make(chan struct{}),
		next:     make(chan struct{}),
	}
}

// Run evaluates the cluster's health periodically and on demand until ctx is done.
func (o *Observer) Run(ctx context.Context) error {
	defer close(o.ended)
	for roundNum := 0; ctx.Err() == nil; roundNum++ {
		c := o.opts.Cluster()
		began := time.Now()
		peers := o.peers(c.Map)
		o.runRound(ctx, c, peers, roundNum)
		o.awaitNextRound(ctx, began, diagnosis.Interval(len(peers)))
	}

	return nil
}

// awaitNextRound blocks until the next round is due or ctx is done.
func (o *Observer) awaitNextRound(ctx context.Context, last time.Time, interval time.Duration) {
	due := time.NewTimer(time.Until(last.Add(interval)))
	defer due.Stop()

	kick := o.kick
	recheck := time.Tick(diagnosis.Recheck)
	for needsRecheck := false; !needsRecheck; {
		select {
		case <-ctx.Done():
			return
		case <-due.C:
			return
		case <-kick:
			kick = nil
			due.Reset(time.Until(last.Add(interval / maxRounds)))
		case <-recheck:
			o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
				needsRecheck = t.NeedsRecheck(now, o.opts.Alive)
			})
		}
	}
}

// Kick requests an immediate round without waiting for it.
func (o *Observer) Kick() { sleep.Wake(o.kick) }

// peers returns the other members that are not removed.
func (o *Observer) peers(m state.Map) []state.Member {
	return slices.DeleteFunc(slices.Clone(m.Members), func(m state.Member) bool {
		return m.ID == o.opts.Self || m.State == state.Removed
	})
}

// withTracker calls f with the tracker and the current time while holding the lock.
func (o *Observer) withTracker(f func(t *diagnosis.Tracker, now time.Time)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(o.tracker, time.Now())
}

// forEachMember calls do concurrently for all members and waits for the calls to return.
func forEachMember(members []state.Member, do func(i int, m state.Member)) {
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() { do(i, m) })
	}
	calls.Wait()
}

// runRound polls all peers, rechecks the members on which they disagree with this node, and
// evaluates the reports.
func (o *Observer) runRound(ctx context.Context, c diagnosis.Cluster, peers []state.Member, roundNum int) {
	var done chan struct{}
	o.withTracker(func(t *diagnosis.Tracker, _ time.Time) {
		t.Begin()
		done = o.next
		o.next = make(chan struct{})
	})

	forEachMember(peers, func(i int, m state.Member) {
		if o.probe(ctx, m) != nil && (i == roundNum%len(peers) || o.Link(m.ID).NoGossip) {
			responded := o.opts.Ping(ctx, m.ID)
			o.withTracker(func(t *diagnosis.Tracker, _ time.Time) { t.RecordPing(m.ID, responded) })
		}
	})

	o.resolveDisputes(ctx, c.Map, peers)
	local := o.report()
	o.inherit(ctx)
	if ctx.Err() != nil {
		return // the calls were canceled, so their failures mean nothing
	}

	name := o.opts.Name
	if self, ok := c.Map.Member(o.opts.Self); ok {
		name = self.Name // has a numeric suffix if the configured name was taken
	}

	var before, after admin.Health
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
		t.RecordReport(now, name, &local)
		before, after = o.health, t.Evaluate(now, o.opts.Now(), name, c)
		o.health = after
	})

	close(done)
	o.logChanges(before.Findings, after.Findings)
}

// Link returns the state of the link to a peer as of the last probe.
func (o *Observer) Link(id ring.NodeID) (l diagnosis.Link) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { l = t.Link(now, id) })
	return l
}

// IsUnreachable reports whether other members respond to this node, but none of them reaches it.
func (o *Observer) IsUnreachable() (is bool) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { is = t.IsUnreachable(now) })
	return is
}

// report builds this node's own report.
func (o *Observer) report() (r diagnosis.Report) {
	s := o.opts.Sample()
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { r = t.Report(now, s) })
	return r
}

// probe requests a peer's report and records the outcome. It returns nil if no report was received.
func (o *Observer) probe(ctx context.Context, m state.Member) *diagnosis.Report {
	p, r := o.requestReport(ctx, m)
	if p.State == diagnosis.Unresponsive && o.Link(m.ID).State == diagnosis.Reachable {
		// The peer may be fine and only the connection lost, for example after this process was
		// paused. Retry once.
		dial, cancel := context.WithTimeout(ctx, briefTimeout)
		_ = rpc.Ping(dial, o.opts.Transport, m.ID) // waits for a new connection; the retry below determines the outcome
		cancel()
		if retry, report := o.requestReport(ctx, m); retry.RTT < requestTimeout {
			p, r = retry, report
		}
	}

	if ctx.Err() != nil {
		return nil
	}

	o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
		t.RecordProbe(m.ID, p)
		if r != nil {
			t.RecordReport(now, m.Name, r)
		}
	})

	return r
}

func (o *Observer) requestReport(ctx context.Context, m state.Member) (diagnosis.Probe, *diagnosis.Report) {
	start, wall := time.Now(), o.opts.Now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	a, err := o.call(ctx, m, nil)
	p := diagnosis.Probe{State: stateOf(err), RTT: time.Since(start)}
	if err != nil {
		return p, nil
	}
	o.opts.OnRoundTrip(m.ID, p.RTT)

	// The peer read its clock at an unknown point during the round trip. Assume the point that
	// minimizes the difference between the clocks.
	offset := time.UnixMicro(a.ClockMicros).Sub(wall)
	p.ClockOffset = new(offset - min(max(offset, 0), p.RTT))
	return p, &a.Report
}

// call sends a health request by address, which is allowed even before the data directory is
// verified.
func (o *Observer) call(ctx context.Context, m state.Member, check []ring.NodeID) (healthResponse, error) {
	a, err := healthMethod.CallAt(ctx, o.opts.Transport, m.RPC, m.ID, healthRequest{
		From:          o.opts.Self,
		Boot:          o.opts.Boot,
		Check:         check,
		Settings:      o.settings,
		LostAddresses: o.opts.LostAddresses(),
	})
	a.Report.Settings = cmp.Or(a.Report.Settings, o.opts.Settings)

	return a, err
}

// stateOf maps the error from a call to a link state.
func stateOf(err error) diagnosis.LinkState {
	var remote *rpc.RemoteError
	switch {
	case errors.Is(err, rpc.ErrWrongNode), errors.Is(err, rpc.ErrWrongCluster):
		return diagnosis.WrongNode
	case errors.Is(err, rpc.ErrUntrustedPeer):
		return diagnosis.Untrusted
	case errors.Is(err, rpc.ErrRejectedByPeer):
		return diagnosis.Rejecting
	case errors.Is(err, syscall.ECONNREFUSED):
		return diagnosis.Refused
	case errors.Is(err, rpc.ErrUnreachable):
		return diagnosis.Unresponsive
	case errors.Is(err, rpc.ErrNotReady):
		return diagnosis.Starting
	case err == nil, errors.As(err, &remote), errors.Is(err, rpc.ErrOverloaded),
		errors.Is(err, context.DeadlineExceeded):
		return diagnosis.Reachable
	default:
		return diagnosis.Unresponsive
	}
}

// resolveDisputes asks peers to probe the members whose reachability they and this node disagree
// on.
func (o *Observer) resolveDisputes(ctx context.Context, m state.Map, peers []state.Member) {
	var witnesses []state.Member
	var disputed [][]ring.NodeID
	o.withTracker(func(t *diagnosis.Tracker, _ time.Time) {
		disputes := t.Disputes()
		for _, p := range peers {
			if ids := disputes[p.ID]; len(ids) > 0 {
				witnesses, disputed = append(witnesses, p), append(disputed, ids)
			}
		}
	})

	forEachMember(witnesses, func(i int, w state.Member) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout+briefTimeout)
		defer cancel()

		a, err := o.call(ctx, w, disputed[i])
		if err != nil {
			return // keep the peer's first report
		}

		o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
			for _, r := range append(a.Checked, a.Report) {
				if member, ok := m.Member(r.ID); ok {
					t.RecordReport(now, member.Name, &r)
				}
			}
		})
	})
}

// inherit copies the history and events from the longest-running peer. It succeeds at most once.
func (o *Observer) inherit(ctx context.Context) {
	var oldest ring.NodeID
	var ok bool
	o.withTracker(func(t *diagnosis.Tracker, _ time.Time) { oldest, ok = t.OldestPeer() })
	if !ok {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	past, err := pastMethod.Call(ctx, o.opts.Transport, oldest, struct{}{})
	if err != nil {
		o.opts.Logger.Debug("failed to fetch health history from a peer", "err", err)
		return
	}
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { t.Inherit(now, past) })
}

// logChanges logs the faults that began or ended between two evaluations.
func (o *Observer) logChanges(before, after []admin.Finding) {
	for _, f := range after {
		if f.IsFault() && !slices.ContainsFunc(before, f.Matches) {
			o.opts.Logger.Warn("finding", "name", f.Name, "subject", f.Subject, "summary", f.Summary)
		}
	}

	for _, f := range before {
		if f.IsFault() && !slices.ContainsFunc(after, f.Matches) {
			o.opts.Logger.Info("finding ended", "name", f.Name, "subject", f.Subject)
		}
	}
}

// Health runs a new evaluation and returns the result, which the caller must not modify. This
// usually takes milliseconds, or up to four seconds if a node has just stopped responding. If a
// round has just run, rate limiting adds 3ms per member. Health returns ctx.Err() if ctx is done,
// and [rpc.ErrNotReady] if Run has returned.
func (o *Observer) Health(ctx context.Context) (admin.Health, error) {
	o.mu.Lock()
	done := o.next
	o.mu.Unlock()

	o.Kick()
	select {
	case <-done:
		return o.Last(), nil
	case <-o.ended:
		return admin.Health{}, rpc.ErrNotReady
	case <-ctx.Done():
		return admin.Health{}, ctx.Err()
	}
}

// Last returns the result of the latest evaluation without contacting other nodes. The caller must
// not modify it.
func (o *Observer) Last() admin.Health {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.health
}

// History returns the cluster's traffic for the last hour without contacting other nodes.
func (o *Observer) History() (h admin.History) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { h = t.History(now, o.opts.Now()) })
	return h
}

// Events returns the cluster's latest events without contacting other nodes.
func (o *Observer) Events() (e admin.Events) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { e = t.Events(now, o.opts.Now()) })
	return e
}

// RecordAction records a one-sentence description of a change that an operator made through this
// node.
func (o *Observer) RecordAction(text string) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { t.RecordAction(now, text) })
}

// AnnounceExit notifies the members of m that this node is shutting down. reason is
// [diagnosis.Stopped] or [diagnosis.Outdated]. It is enough for one member to receive the notice.
// If none does, the node is reported as down.
func (o *Observer) AnnounceExit(ctx context.Context, m state.Map, reason diagnosis.LinkState) {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	f := exitNotice{Reason: reason, Last: o.report()}
	forEachMember(o.peers(m), func(_ int, m state.Member) {
		_ = rpc.Ping(ctx, o.opts.Transport, m.ID) // Ping waits until the member is connected.
		_, _ = exitNoticeMethod.CallAt(ctx, o.opts.Transport, m.RPC, m.ID, f)
	})
}

// Handlers returns the RPC handlers for requests from other nodes' observers.
func (o *Observer) Handlers() []rpc.Handler {
	return []rpc.Handler{
		healthMethod.Handle(o.handleHealth),
		exitNoticeMethod.Handle(o.handleExitNotice),
		pastMethod.Handle(o.handlePast),
	}
}

func (o *Observer) handleHealth(ctx context.Context, q healthRequest) (a healthResponse, _ error) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
		t.RecordLostAddresses(q.From, q.LostAddresses)
		if t.RecordRequest(now, q.From, q.Boot) {
			// probe now, because a node that keeps pausing may be unreachable again by the next
			// round
			o.Kick()
		}
	})

	if len(q.Check) > 0 {
		members := slices.DeleteFunc(o.peers(o.opts.Cluster().Map), func(m state.Member) bool {
			return !slices.Contains(q.Check, m.ID)
		})

		reports := make([]*diagnosis.Report, len(members))
		forEachMember(members, func(i int, m state.Member) { reports[i] = o.probe(ctx, m) })
		for _, r := range reports {
			if r != nil {
				a.Checked = append(a.Checked, *r)
			}
		}
	}

	a.Report = o.report()
	a.ClockMicros = o.opts.Now().UnixMicro()
	if q.Settings == o.settings {
		a.Report.Settings = ""
	}
	return a, nil
}

func (o *Observer) handleExitNotice(_ context.Context, f exitNotice) (struct{}, error) {
	m, member := o.opts.Cluster().Map.Member(f.Last.ID)
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) {
		// A report from a stale data directory does not describe the real member.
		if member && f.Reason == diagnosis.Stopped {
			t.RecordReport(now, m.Name, &f.Last)
		}
		t.RecordExit(f.Last.ID, f.Last.Boot, f.Reason)
	})

	return struct{}{}, nil
}

func (o *Observer) handlePast(context.Context, struct{}) (p diagnosis.Past, _ error) {
	o.withTracker(func(t *diagnosis.Tracker, now time.Time) { p = t.Past(now) })
	return p, nil
}
