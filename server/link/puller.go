package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"starling/client/admin"
	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/internal/sleep"
	"starling/store/bucket"
)

const (
	// handoverAfter is how long a puller fails before it passes its shard on to the next member.
	handoverAfter = 30 * time.Second
	// refusalValidity is how long a refusal from one of the other site's URLs outweighs the silence
	// of its other URLs. It is below handoverAfter, because each new puller waits this long again.
	refusalValidity = 20 * time.Second
	// introductionTime is how long a new site and another may reject each other, while their lists
	// and credentials spread.
	introductionTime = 5 * listInterval
	// keyCost is what comparing a key counts against the rate limit, in bytes.
	keyCost = 512
)

// retryBackoff sets the delay after a failure of a puller.
var retryBackoff = backoff.Exponential{First: 50 * time.Millisecond, Max: 2 * time.Second}

// A puller follows another site's change feed for one shard.
type puller struct {
	s *Service
	assignment
	peer bucket.Site

	progress progress
	// endpoint selects one of the other site's URLs. It is incremented after every failure.
	endpoint int
	// failures counts the failures since the last progress, and failingSince is the time of the
	// first.
	failures     int
	failingSince time.Time
	// refusedAt is the time of the other site's last refusal, or of this puller's start.
	refusedAt time.Time

	// mu guards backlog, and orders the updates of the published progress.
	mu      sync.Mutex
	backlog backlog
}

// backlog counts the changes that a puller has yet to merge: those that the other site has not
// sent, those in the puller's queue, and the rest of the current frame.
type backlog struct{ unsent, queued, merging int64 }

func (b backlog) total() int64 { return b.unsent + b.queued + b.merging }

// run pulls the shard until ctx is done.
func (p *puller) run(ctx context.Context) {
	// The previous puller may have been any member.
	p.s.poll(ctx, p.s.liveMembers(p.s.opts.Cluster.Map()))
	p.progress = p.s.progress.get(p.shardID())
	p.backlog.unsent = p.progress.Backlog
	p.refusedAt = time.Now() // The previous puller may have just seen a refusal.
	if p.progress.Basis != p.basis {
		p.startOver()
	}

	for ctx.Err() == nil {
		p.fail(ctx, p.follow(ctx))
	}
}

// startOver discards the cursor, so that the puller compares all keys.
func (p *puller) startOver() {
	p.progress.Cursor = ""
	p.progress.Basis = p.basis
	p.progress.ComparedKeys = 0
	p.progress.TotalKeys = 0
}

var errExpired = errors.New("the cursor has expired")

// follow opens the feed and merges its changes, until the stream fails or ctx is done.
func (p *puller) follow(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	req := changesRequest{Shard: p.shard, Shards: int(p.record.Link.Shards), Cursor: p.progress.Cursor}
	peer := p.s.peerOf(p.record, p.peer, p.endpoint)
	stream, err := peer.open(ctx, opChanges, changesRequestEncoding.Append(nil, req))
	if err != nil {
		return err
	}

	// The next frames arrive while the puller fetches.
	frames := newFrameQueue()
	var receiver sync.WaitGroup
	defer receiver.Wait()
	defer frames.close()
	defer cancel()

	receiver.Go(func() {
		defer frames.close()
		defer stream.close()
		err = p.receiveFrames(stream, frames)
	})

	for f, ok := frames.pop(); ok; f, ok = frames.pop() {
		p.updateBacklog(func(b *backlog) {
			b.merging = int64(len(f.Changes))
			b.queued -= b.merging
		})
		if !p.merge(ctx, f) {
			return ctx.Err()
		}
	}

	return err
}

// receiveFrames passes the frames of a stream to a queue, and returns the error that ends the
// stream.
func (p *puller) receiveFrames(stream *response, frames *frameQueue) error {
	for {
		f, err := receiveFrame(stream)
		if err != nil {
			return err
		}

		p.updateBacklog(func(b *backlog) {
			b.unsent = f.Backlog
			b.queued += int64(len(f.Changes))
		})
		if !frames.push(f) {
			return context.Canceled
		}
	}
}

// updateBacklog changes the backlog and publishes it at once, because merging one frame can take
// minutes on a slow network.
func (p *puller) updateBacklog(update func(*backlog)) {
	p.mu.Lock()
	defer p.mu.Unlock()

	update(&p.backlog)
	p.s.progress.setBacklog(p.shardID(), p.backlog.total())
}

func (p *puller) setMerging(changes int) {
	p.updateBacklog(func(b *backlog) { b.merging = int64(changes) })
}

// receiveFrame returns the next frame of a stream, or the error that ends the stream.
func receiveFrame(stream *response) (changesFrame, error) {
	f, err := stream.receive(changesFrameEncoding)
	switch {
	case err != nil:
	case f.IsExpired:
		err = fmt.Errorf("%w (%s)", errExpired, f.Failure)
	case f.Failure != "":
		err = fmt.Errorf("%w: %s", ErrUnreachable, f.Failure)
	}

	return f, err
}

// joinFrames returns one frame that is equivalent to a followed by b.
func joinFrames(a, b changesFrame) changesFrame {
	b.Changes = append(a.Changes, b.Changes...)
	b.SnapshotKeys = a.SnapshotKeys + b.SnapshotKeys
	b.TotalKeys = max(a.TotalKeys, b.TotalKeys)
	b.Properties = cmp.Or(b.Properties, a.Properties)
	b.Cursor = cmp.Or(b.Cursor, a.Cursor)
	return b
}

// merge pulls the changes of a frame, and then adopts its cursor. It retries until it succeeds, and
// returns false if ctx is done first.
func (p *puller) merge(ctx context.Context, f changesFrame) bool {
	p.s.peerPressure.Observe(float64(f.Pressure) / 100)
	for wasUnreachable := false; ; {
		peer := p.s.peerOf(p.record, p.peer, p.endpoint)
		pending := len(f.Changes)
		err := p.s.limiter.Wait(ctx, keyCost*pending)
		if err == nil && wasUnreachable {
			// A fetch holds memory that all links share, even while it waits for a timeout. A fetch
			// without keys needs no such memory, so the puller first uses one to check that the
			// other site responds again.
			_, err = peer.call(ctx, opFetch, fetchRequestEncoding.Append(nil, nil), fetchReplyEncoding)
		}
		if err == nil {
			f.Changes, err = p.s.pull(ctx, peer, f.Changes, maxConcurrentKeys>>min(p.failures, 8), p.setMerging)
		}

		if err == nil {
			p.advance(f)
			return true
		}

		wasUnreachable = errors.Is(err, ErrUnreachable)
		if len(f.Changes) < pending { // A handover would discard this progress.
			p.failures = 0
		}

		p.fail(ctx, err)
		if ctx.Err() != nil {
			return false
		}
	}
}

// advance records that the changes of a frame, and of all earlier frames, have been merged.
func (p *puller) advance(f changesFrame) {
	g := &p.progress
	nowMS := p.s.opts.Now().UnixMilli()
	if f.Cursor != "" {
		g.Cursor = f.Cursor
	}

	g.State, g.Error = admin.LinkFollowing, ""
	g.ComparedKeys = g.ComparedKeys + f.SnapshotKeys
	g.TotalKeys = max(g.TotalKeys, f.TotalKeys)
	if f.InSnapshot {
		g.State = admin.LinkCopying
	}
	if f.Blocked != "" {
		g.State = admin.LinkBlocked
		g.Error = "the other site " + f.Blocked
	}

	g.LagMS = max(0, nowMS-f.OldestMS)
	g.PeerProperties = cmp.Or(f.Properties, g.PeerProperties)
	g.ThroughMS = cmp.Or(f.ThroughMS, g.ThroughMS)
	if f.HasCaughtUp {
		g.Recovered = p.siteFailures
	}

	// The time must increase even if the clock does not, or other members would keep an older
	// version.
	g.AdvancedMS = max(nowMS, p.s.progress.get(g.shardID).AdvancedMS+1)
	p.failures = 0
	p.setMerging(0)
	p.publish()
}

// fail records a failure, and waits before the next attempt.
func (p *puller) fail(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	if errors.Is(err, errPausedHere) { // Run is about to stop this puller.
		_ = sleep.For(ctx, assignInterval)
		return
	}

	log := p.s.opts.Logger.With("link", p.record.Link.Name(), "site", p.peer.Name, "shard", p.shard, "err", err)
	p.failures++
	if p.failures == 1 {
		p.failingSince = time.Now()
	}

	if isRefusal(stateOf(err)) {
		p.refusedAt = time.Now()
	}

	p.endpoint++
	switch g := &p.progress; {
	case errors.Is(err, errExpired):
		invariant.Rare("link: an expired cursor restarts the comparison")
		log.Info("link: comparing all keys with another site")
		p.startOver()
		g.State, g.Error = admin.LinkCopying, ""
	case errors.Is(err, ErrRejected) && g.AdvancedMS == 0 && time.Since(p.failingSince) < introductionTime:
		// Keep the state: the other site has probably not learned of this site yet.
	case errors.Is(err, ErrUnreachable) && isRefusal(g.State) && time.Since(p.refusedAt) < refusalValidity:
		// Keep the state: this URL is dead, but the site responds at another one.
	case p.failures > 1: // A single failure is routine, for example after a new epoch or a restart.
		if g.Error == "" {
			log.Warn("link: failed to pull changes from another site; will retry")
		}
		g.State, g.Error = stateOf(err), err.Error()
	}

	if time.Since(p.failingSince) >= handoverAfter {
		p.progress.Handovers = p.s.progress.get(p.progress.shardID).Handovers + 1
		p.failingSince = time.Now()
	}

	p.publish()
	_ = sleep.For(ctx, retryBackoff.Delay(p.failures)) // The caller checks ctx.
}

// stateOf returns the state of a shard whose puller fails with err.
func stateOf(err error) admin.LinkState {
	switch {
	case errors.Is(err, ErrRejected):
		return admin.LinkRejected
	case errors.Is(err, ErrPaused):
		return admin.LinkPeerPaused
	case errors.Is(err, ErrUnreachable):
		return admin.LinkDisconnected
	}

	return admin.LinkBlocked
}

// isRefusal reports whether the other site responds in this state, but sends no changes.
func isRefusal(s admin.LinkState) bool {
	return s == admin.LinkPeerPaused || s == admin.LinkRejected
}

func (p *puller) publish() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.progress.Backlog = p.backlog.total()
	p.progress.UpdatedMS = max(p.s.opts.Now().UnixMilli(), p.s.progress.get(p.progress.shardID).UpdatedMS+1)
	p.s.progress.merge(p.progress)
}
