package coordinator

import (
	"context"
	"sync"
	"time"

	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/object"
)

// watchCallTimeout is the timeout of a session's RPCs. A request for notifications may take
// notificationsHold longer.
const watchCallTimeout = 2 * time.Second

// sessionBackoff sets the delay before a session is opened after earlier ones have failed.
var sessionBackoff = backoff.Exponential{First: 50 * time.Millisecond, Max: time.Second}

// link maintains this node's subscriptions at one replica, which may be this node. It exists while
// it has keys, and opens a new session whenever a call fails. Its maps are guarded by the watcher's
// lock.
type link struct {
	w    *Watcher
	node ring.NodeID
	stop context.CancelFunc
	// wanted holds the keys that should be subscribed, and confirmed those that are subscribed in the
	// current session. unsent includes every key that is in only one of the two, unless a call for it
	// is in progress.
	wanted            map[object.Ref]*watchedKey
	confirmed, unsent map[object.Ref]bool
	changed           chan struct{} // signals that unsent has grown
}

// linkTo returns the link to a node, and starts it if necessary. The caller must hold w.mu.
func (w *Watcher) linkTo(node ring.NodeID) *link {
	l := w.links[node]
	if l == nil {
		ctx, stop := context.WithCancel(w.ctx)
		l = &link{w: w, node: node, stop: stop, changed: make(chan struct{}, 1),
			wanted: map[object.Ref]*watchedKey{}, confirmed: map[object.Ref]bool{}, unsent: map[object.Ref]bool{}}
		if w.links[node] = l; w.tasks.start(1) {
			go l.run(ctx)
		}
	}
	return l
}

// add requests a subscription to k. The caller must hold the watcher's lock.
func (l *link) add(k *watchedKey) {
	l.wanted[k.ref], l.unsent[k.ref] = k, true
	wake(l.changed)
}

// remove ends the subscription to a key. After the last key it stops the link, and leaves the session
// to expire. The caller must hold the watcher's lock.
func (l *link) remove(ref object.Ref) {
	if delete(l.wanted, ref); len(l.wanted) == 0 {
		l.stop()
		delete(l.w.links, l.node)
	} else if l.confirmed[ref] {
		l.unsent[ref] = true
		wake(l.changed)
	} else {
		delete(l.unsent, ref)
	}
}

// run opens one session after another until ctx ends.
func (l *link) run(ctx context.Context) {
	defer l.w.tasks.done(1)
	for failures := 1; ; failures++ {
		began := time.Now()
		err := l.runSession(ctx)
		if ctx.Err() != nil {
			return
		}
		l.abandonSession()
		if time.Since(began) > notificationsHold {
			failures = 1
		}
		if c := l.w.c; failures == 1 {
			c.opts.Logger.Debug("coordinator: subscriptions to watched keys failed, and will be renewed", "peer", c.opts.PeerName(l.node), "err", err)
		}
		if sleep.For(ctx, sessionBackoff.Delay(failures)) != nil {
			return
		}
	}
}

// abandonSession reads the keys of a failed session again, because their notifications may be lost.
func (l *link) abandonSession() {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	clear(l.unsent)
	for ref, k := range l.wanted {
		if l.unsent[ref] = true; l.confirmed[ref] {
			k.invalidate()
		}
	}
	clear(l.confirmed)
}

// runSession opens a session and uses it until a call fails or ctx ends.
func (l *link) runSession(ctx context.Context) error {
	opened, err := l.subscribe(ctx, subscribeRequest{Watcher: l.w.c.self})
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	var receiving sync.WaitGroup
	receiving.Go(func() { fail(l.receiveNotifications(ctx, opened.Session)) })
	fail(l.sendChanges(ctx, opened.Session))
	receiving.Wait()
	return context.Cause(ctx)
}

// sendChanges keeps the keys of a session equal to l.wanted, until a call fails or ctx ends.
func (l *link) sendChanges(ctx context.Context, session uint64) error {
	for ctx.Err() == nil {
		req := l.nextRequest(session)
		if len(req.Add)+len(req.Remove) == 0 {
			select {
			case <-l.changed:
			case <-ctx.Done():
			}
			continue
		}
		reply, err := l.subscribe(ctx, req)
		if err != nil {
			return err
		}
		if l.confirm(req.Add, reply.Accepted); reply.Accepted < len(req.Add) {
			_ = sleep.For(ctx, watchPollInterval) // The replica is at its limit. The loop checks ctx.
		}
	}
	return ctx.Err()
}

// nextRequest moves keys from l.unsent into a request. Removals and additions have separate size
// limits, so that additions that the replica keeps rejecting cannot delay removals.
func (l *link) nextRequest(session uint64) subscribeRequest {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	req := subscribeRequest{Watcher: l.w.c.self, Session: session}
	for ref := range l.unsent {
		switch wanted := l.wanted[ref] != nil; {
		case wanted == l.confirmed[ref]:
		case wanted && len(req.Add) < maxWatchBatch:
			req.Add = append(req.Add, ref)
		case !wanted && len(req.Remove) < maxWatchBatch:
			req.Remove = append(req.Remove, ref)
			delete(l.confirmed, ref)
		default:
			continue
		}
		delete(l.unsent, ref)
	}
	return req
}

// confirm records that the replica has accepted the first n of the added keys.
func (l *link) confirm(added []object.Ref, n int) {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	for i, ref := range added {
		if i < n {
			l.confirmed[ref] = true
		}
		k := l.wanted[ref]
		if k == nil || i >= n {
			l.unsent[ref] = true
			continue
		}
		for _, r := range k.reads {
			r.readIfCoverable()
		}
	}
}

// receiveNotifications keeps a call for notifications outstanding, until one fails or ctx ends.
func (l *link) receiveNotifications(ctx context.Context, session uint64) error {
	for {
		refs, err := l.notifications(ctx, session)
		if err != nil {
			return err
		}
		l.w.mu.Lock()
		for _, ref := range refs {
			if k := l.wanted[ref]; k != nil {
				k.invalidate()
			}
		}
		l.w.mu.Unlock()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// The calls of a session bypass the peer's circuit breaker and latency statistics, because a call
// that is held for seconds says nothing about the peer's speed.

func (l *link) subscribe(ctx context.Context, req subscribeRequest) (subscribeReply, error) {
	ctx, cancel := context.WithTimeout(ctx, watchCallTimeout)
	defer cancel()
	if l.node == l.w.c.self {
		return l.w.handleSubscribe(ctx, req)
	}
	return subscribeMethod.Call(ctx, l.w.c.opts.Peers, l.node, req)
}

func (l *link) notifications(ctx context.Context, session uint64) ([]object.Ref, error) {
	ctx, cancel := context.WithTimeout(ctx, notificationsHold+watchCallTimeout)
	defer cancel()
	if l.node == l.w.c.self {
		return l.w.handleNotifications(ctx, session)
	}
	return notificationsMethod.Call(ctx, l.w.c.opts.Peers, l.node, session)
}
