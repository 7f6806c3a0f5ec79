package observer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/health/diagnosis"
)

const (
	// maxRounds is how many rounds callers can ask for in one interval: ten a second in a small
	// cluster.
	maxRounds = 30
	// askTimeout is longer than the wire takes to give up a silent peer. So a call that runs
	// into it was to a peer that is alive, and slow.
	askTimeout = 1500 * time.Millisecond
	// briefTimeout bounds a second dial, and a farewell.
	briefTimeout = 500 * time.Millisecond
)

// Options configures an [Observer]. All must be set.
type Options struct {
	// Self, Name and Boot identify this node and its start.
	Self ring.NodeID
	Name string
	Boot uint64

	Transport *rpc.Transport
	// Cluster and Sample read this node's view of the cluster, and its own state.
	Cluster func() diagnosis.Cluster
	Sample  func() diagnosis.Sample
	// Settings are those of every sample.
	Settings string
	// Alive is the failure detector's opinion of a member. It must not block.
	Alive func(ring.NodeID) bool
	// Gossips reports whether a member answers a packet of the failure detector.
	Gossips func(context.Context, ring.NodeID) bool
	// Now is the wall clock.
	Now    func() time.Time
	Logger *slog.Logger
}

// Observer watches a cluster from one of its nodes. Make it with [New]; it is safe for
// concurrent use.
type Observer struct {
	opts     Options
	settings uint64 // the hash of opts.Settings
	kick     chan struct{}
	ended    chan struct{} // closed when Run returns

	mu      sync.Mutex
	tracker *diagnosis.Tracker
	health  client.Health // of the last round; never modified
	next    chan struct{} // closed at the end of the round that begins next
}

// New returns an observer, which does nothing before [Observer.Run].
func New(o Options) *Observer {
	return &Observer{
		opts: o, settings: xxhash.Sum64String(o.Settings), tracker: diagnosis.NewTracker(o.Self, time.Now()),
		kick: make(chan struct{}, 1), ended: make(chan struct{}), next: make(chan struct{}),
	}
}

// Run judges the cluster at intervals, and when somebody asks, until ctx ends.
func (o *Observer) Run(ctx context.Context) error {
	defer close(o.ended)
	for turn := 0; ctx.Err() == nil; turn++ {
		c, began := o.opts.Cluster(), time.Now()
		peers := o.peers(c.Map)
		o.round(ctx, c, peers, turn)
		o.rest(ctx, began, diagnosis.Interval(len(peers)))
	}
	return nil
}

// rest returns when the next round is due, or ctx has ended.
func (o *Observer) rest(ctx context.Context, last time.Time, interval time.Duration) {
	due := time.NewTimer(time.Until(last.Add(interval)))
	defer due.Stop()
	kick, recheck := o.kick, time.Tick(diagnosis.Recheck)
	for doubt := false; !doubt; {
		select {
		case <-ctx.Done():
			return
		case <-due.C:
			return
		case <-kick:
			kick = nil
			due.Reset(time.Until(last.Add(interval / maxRounds)))
		case <-recheck:
			o.track(func(t *diagnosis.Tracker, now time.Time) { doubt = t.InDoubt(now, o.opts.Alive) })
		}
	}
}

// Kick asks for a round now, and does not wait for it.
func (o *Observer) Kick() {
	select {
	case o.kick <- struct{}{}:
	default:
	}
}

// peers are the other members that are not removed.
func (o *Observer) peers(m state.Map) []state.Member {
	return slices.DeleteFunc(slices.Clone(m.Members), func(m state.Member) bool { return m.ID == o.opts.Self || m.State == state.Removed })
}

// track calls f with the tracker and the time, under the lock.
func (o *Observer) track(f func(t *diagnosis.Tracker, now time.Time)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(o.tracker, time.Now())
}

// each calls do for all members at once, and waits.
func each(members []state.Member, do func(i int, m state.Member)) {
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() { do(i, m) })
	}
	calls.Wait()
}

// round asks all peers, asks again where their views differ from this node's, and judges.
func (o *Observer) round(ctx context.Context, c diagnosis.Cluster, peers []state.Member, turn int) {
	var done chan struct{}
	o.track(func(t *diagnosis.Tracker, _ time.Time) {
		t.Begin()
		done, o.next = o.next, make(chan struct{})
	})
	each(peers, func(i int, m state.Member) {
		if o.probe(ctx, m) != nil && (i == turn%len(peers) || o.Link(m.ID).NoGossip) {
			answered := o.opts.Gossips(ctx, m.ID)
			o.track(func(t *diagnosis.Tracker, _ time.Time) { t.Gossiped(m.ID, answered) })
		}
	})
	o.settleDisputes(ctx, c.Map, peers)
	own := o.report()
	o.inherit(ctx)
	if ctx.Err() != nil {
		return // the calls were cut short, which says nothing about the peers
	}
	name := o.opts.Name
	if self, ok := c.Map.Member(o.opts.Self); ok {
		name = self.Name // which has a number if the configured one was taken
	}
	var before, after client.Health
	o.track(func(t *diagnosis.Tracker, now time.Time) {
		t.Heard(now, name, &own)
		before, after = o.health, t.Judge(now, o.opts.Now(), name, c)
		o.health = after
	})
	close(done)
	o.log(before.Findings, after.Findings)
}

// Link returns how a peer looked from this node when it was last asked.
func (o *Observer) Link(id ring.NodeID) (l diagnosis.Link) {
	o.track(func(t *diagnosis.Tracker, now time.Time) { l = t.Link(now, id) })
	return l
}

// report makes this node's own.
func (o *Observer) report() (r diagnosis.Report) {
	s := o.opts.Sample()
	o.track(func(t *diagnosis.Tracker, now time.Time) { r = t.Report(now, s) })
	return r
}

// probe asks a peer for its report and records the outcome. It returns nil if none came.
func (o *Observer) probe(ctx context.Context, m state.Member) *diagnosis.Report {
	p, r := o.ask(ctx, m)
	if p.State == diagnosis.Silent && o.Link(m.ID).State == diagnosis.Reached {
		// Perhaps only the connection has ended, as it does when this process was paused.
		dial, cancel := context.WithTimeout(ctx, briefTimeout)
		_ = rpc.Ping(dial, o.opts.Transport, m.ID) // it waits for a new one; ask finds the outcome
		cancel()
		if again, report := o.ask(ctx, m); again.Took < askTimeout {
			p, r = again, report
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	o.track(func(t *diagnosis.Tracker, now time.Time) {
		t.Probed(m.ID, p)
		if r != nil {
			t.Heard(now, m.Name, r)
		}
	})
	return r
}

func (o *Observer) ask(ctx context.Context, m state.Member) (diagnosis.Probe, *diagnosis.Report) {
	start, wall := time.Now(), o.opts.Now()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	a, err := o.call(ctx, m, nil)
	p := diagnosis.Probe{State: stateOf(err), Took: time.Since(start)}
	if err != nil {
		return p, nil
	}
	// The peer read its clock at some point of the round trip. Assume the one that makes
	// the two clocks differ least.
	ahead := time.UnixMicro(a.ClockMicros).Sub(wall)
	p.Ahead = new(ahead - min(max(ahead, 0), p.Took))
	return p, &a.Own
}

// call goes by address, which a node may do before any member has answered it.
func (o *Observer) call(ctx context.Context, m state.Member, check []ring.NodeID) (answer, error) {
	a, err := healthMethod.CallAt(ctx, o.opts.Transport, m.RPC, m.ID, question{From: o.opts.Self, Boot: o.opts.Boot, Check: check, Settings: o.settings})
	if a.Own.Settings == "" {
		a.Own.Settings = o.opts.Settings
	}
	return a, err
}

// stateOf says what the outcome of a call tells about a link.
func stateOf(err error) diagnosis.LinkState {
	var remote *rpc.RemoteError
	switch {
	case errors.Is(err, rpc.ErrWrongNode), errors.Is(err, rpc.ErrWrongCluster):
		return diagnosis.Usurped
	case errors.Is(err, rpc.ErrUntrustedPeer):
		return diagnosis.Untrusted
	case errors.Is(err, rpc.ErrRejectedByPeer):
		return diagnosis.Rejecting
	case errors.Is(err, syscall.ECONNREFUSED):
		return diagnosis.Refused
	case errors.Is(err, rpc.ErrUnreachable):
		return diagnosis.Silent
	case errors.Is(err, rpc.ErrNotReady):
		return diagnosis.Starting
	case err == nil, errors.As(err, &remote), errors.Is(err, rpc.ErrOverloaded), errors.Is(err, context.DeadlineExceeded):
		return diagnosis.Reached
	default:
		return diagnosis.Silent
	}
}

// settleDisputes has peers look again at the members that they and this node disagree on.
func (o *Observer) settleDisputes(ctx context.Context, m state.Map, peers []state.Member) {
	var witnesses []state.Member
	var disputed [][]ring.NodeID
	o.track(func(t *diagnosis.Tracker, _ time.Time) {
		disputes := t.Disputes()
		for _, p := range peers {
			if ids := disputes[p.ID]; len(ids) > 0 {
				witnesses, disputed = append(witnesses, p), append(disputed, ids)
			}
		}
	})
	each(witnesses, func(i int, w state.Member) {
		ctx, cancel := context.WithTimeout(ctx, askTimeout+briefTimeout)
		defer cancel()
		a, err := o.call(ctx, w, disputed[i])
		if err != nil {
			return // its first report stands
		}
		o.track(func(t *diagnosis.Tracker, now time.Time) {
			for _, r := range append(a.Checked, a.Own) {
				if member, ok := m.Member(r.ID); ok {
					t.Heard(now, member.Name, &r)
				}
			}
		})
	})
}

// inherit takes over the history and the events of a peer, once.
func (o *Observer) inherit(ctx context.Context) {
	var elder ring.NodeID
	var ok bool
	if o.track(func(t *diagnosis.Tracker, _ time.Time) { elder, ok = t.Elder() }); !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	past, err := pastMethod.Call(ctx, o.opts.Transport, elder, struct{}{})
	if err != nil {
		o.opts.Logger.Debug("observer: a peer did not hand over its history", "err", err)
		return
	}
	o.track(func(t *diagnosis.Tracker, now time.Time) { t.Inherit(now, past) })
}

// log has a line for each fault when it begins, and one when it ends.
func (o *Observer) log(before, after []client.Finding) {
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

// Health judges the cluster now. That takes milliseconds, and up to four seconds when a node
// has just fallen silent; a round that has just run adds 3 ms for each member. The error is that
// of ctx, or [rpc.ErrNotReady] once Run has ended. The caller must not modify the result.
func (o *Observer) Health(ctx context.Context) (client.Health, error) {
	o.mu.Lock()
	done := o.next
	o.mu.Unlock()
	o.Kick()
	select {
	case <-done:
		return o.last(), nil
	case <-o.ended:
		return client.Health{}, rpc.ErrNotReady
	case <-ctx.Done():
		return client.Health{}, ctx.Err()
	}
}

func (o *Observer) last() client.Health {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.health
}

// History returns the cluster's traffic of the last hour. It asks no other node.
func (o *Observer) History() (h client.History) {
	o.track(func(t *diagnosis.Tracker, now time.Time) { h = t.History(now, o.opts.Now()) })
	return h
}

// Events returns the cluster's latest events. It asks no other node.
func (o *Observer) Events() (e client.Events) {
	o.track(func(t *diagnosis.Tracker, now time.Time) { e = t.Events(now, o.opts.Now()) })
	return e
}

// Acted records, in one sentence, a change that an operator made through this node.
func (o *Observer) RecordAction(text string) {
	o.track(func(t *diagnosis.Tracker, now time.Time) { t.Acted(now, text) })
}

// Farewell tells the members of a map why this node is about to end: [diagnosis.Stopped] or
// [diagnosis.Outdated]. One that hears it is enough; if none does, the node counts as down.
func (o *Observer) Farewell(ctx context.Context, m state.Map, why diagnosis.LinkState) {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	f := farewell{Why: why, Last: o.report()}
	each(o.peers(m), func(_ int, m state.Member) {
		_ = rpc.Ping(ctx, o.opts.Transport, m.ID) // which waits for a connection, if there is none
		_, _ = farewellMethod.CallAt(ctx, o.opts.Transport, m.RPC, m.ID, f)
	})
}

// Handlers answer the observers of other nodes.
func (o *Observer) Handlers() []rpc.Handler {
	return []rpc.Handler{healthMethod.Handle(o.handleHealth), farewellMethod.Handle(o.handleFarewell), pastMethod.Handle(o.handlePast)}
}

func (o *Observer) handleHealth(ctx context.Context, q question) (a answer, _ error) {
	o.track(func(t *diagnosis.Tracker, now time.Time) {
		if t.Greeted(now, q.From, q.Boot) {
			o.Kick() // one that keeps freezing may be gone again by the next round
		}
	})
	if len(q.Check) > 0 {
		members := slices.DeleteFunc(o.peers(o.opts.Cluster().Map), func(m state.Member) bool { return !slices.Contains(q.Check, m.ID) })
		reports := make([]*diagnosis.Report, len(members))
		each(members, func(i int, m state.Member) { reports[i] = o.probe(ctx, m) })
		for _, r := range reports {
			if r != nil {
				a.Checked = append(a.Checked, *r)
			}
		}
	}
	a.Own, a.ClockMicros = o.report(), o.opts.Now().UnixMicro()
	if q.Settings == o.settings {
		a.Own.Settings = ""
	}
	return a, nil
}

func (o *Observer) handleFarewell(_ context.Context, f farewell) (struct{}, error) {
	m, member := o.opts.Cluster().Map.Member(f.Last.ID)
	o.track(func(t *diagnosis.Tracker, now time.Time) {
		if member && f.Why == diagnosis.Stopped { // an older copy does not speak for the member
			t.Heard(now, m.Name, &f.Last)
		}
		t.Farewell(f.Last.ID, f.Last.Boot, f.Why)
	})
	return struct{}{}, nil
}

func (o *Observer) handlePast(context.Context, struct{}) (p diagnosis.Past, _ error) {
	o.track(func(t *diagnosis.Tracker, now time.Time) { p = t.Past(now) })
	return p, nil
}
