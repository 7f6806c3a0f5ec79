package watch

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

// watchClient maintains this node's subscriptions at one replica, which may be this node. It exists
// while it has keys, and opens a new session whenever a call fails. Its maps are guarded by the
// watcher's lock.
type watchClient struct {
	w    *Watcher
	node ring.NodeID
	stop context.CancelFunc
	// wanted holds the keys that should be subscribed, and confirmed those that are subscribed in
	// the current session. unsent includes every key that is in only one of the two, unless a call
	// for it is in progress.
	wanted            map[object.Ref]*watchedKey
	confirmed, unsent map[object.Ref]bool
	changed           chan struct{} // signals that unsent has grown
}

// clientFor returns the watchClient for a node, and starts it if necessary. The caller must hold
// w.mu.
func (w *Watcher) clientFor(node ring.NodeID) *watchClient {
	wc := w.clients[node]
	if wc == nil {
		ctx, stop := context.WithCancel(w.ctx)
		wc = &watchClient{
			w:         w,
			node:      node,
			stop:      stop,
			changed:   make(chan struct{}, 1),
			wanted:    map[object.Ref]*watchedKey{},
			confirmed: map[object.Ref]bool{},
			unsent:    map[object.Ref]bool{},
		}

		w.clients[node] = wc
		if w.tasks.Start(1) {
			go wc.run(ctx)
		}
	}

	return wc
}

// add requests a subscription to k. The caller must hold the watcher's lock.
func (wc *watchClient) add(k *watchedKey) {
	wc.wanted[k.ref], wc.unsent[k.ref] = k, true
	sleep.Wake(wc.changed)
}

// remove ends the subscription to a key. After the last key it stops the client, and leaves the
// session to expire. The caller must hold the watcher's lock.
func (wc *watchClient) remove(ref object.Ref) {
	delete(wc.wanted, ref)
	if len(wc.wanted) == 0 {
		wc.stop()
		delete(wc.w.clients, wc.node)
	} else if wc.confirmed[ref] {
		wc.unsent[ref] = true
		sleep.Wake(wc.changed)
	} else {
		delete(wc.unsent, ref)
	}
}

// run opens one session after another until ctx ends.
func (wc *watchClient) run(ctx context.Context) {
	defer wc.w.tasks.Done(1)
	for failures := 1; ; failures++ {
		began := time.Now()
		err := wc.runSession(ctx)
		if ctx.Err() != nil {
			return
		}

		wc.abandonSession()
		if time.Since(began) > notificationsHold {
			failures = 1
		}
		if c := wc.w.c; failures == 1 {
			c.Options.Logger.Debug("watch: subscriptions to watched keys failed, and will be renewed",
				"peer", c.Options.PeerName(wc.node), "err", err)
		}
		if sleep.For(ctx, sessionBackoff.Delay(failures)) != nil {
			return
		}
	}
}

// abandonSession reads the keys of a failed session again, because their notifications may be lost.
func (wc *watchClient) abandonSession() {
	wc.w.mu.Lock()
	defer wc.w.mu.Unlock()

	clear(wc.unsent)
	for ref, k := range wc.wanted {
		wc.unsent[ref] = true
		if wc.confirmed[ref] {
			k.invalidate()
		}
	}
	clear(wc.confirmed)
}

// runSession opens a session and uses it until a call fails or ctx ends.
func (wc *watchClient) runSession(ctx context.Context) error {
	opened, err := wc.subscribe(ctx, subscribeRequest{Watcher: wc.w.c.Replica.Self()})
	if err != nil {
		return err
	}

	ctx, fail := context.WithCancelCause(ctx)
	var receiving sync.WaitGroup
	receiving.Go(func() { fail(wc.receiveNotifications(ctx, opened.Session)) })
	fail(wc.sendChanges(ctx, opened.Session))
	receiving.Wait()
	return context.Cause(ctx)
}

// sendChanges keeps the keys of a session equal to wc.wanted, until a call fails or ctx ends.
func (wc *watchClient) sendChanges(ctx context.Context, session uint64) error {
	for ctx.Err() == nil {
		req := wc.nextRequest(session)
		if len(req.Add)+len(req.Remove) == 0 {
			select {
			case <-wc.changed:
			case <-ctx.Done():
			}
			continue
		}

		reply, err := wc.subscribe(ctx, req)
		if err != nil {
			return err
		}

		wc.confirm(req.Add, reply.Accepted)
		if reply.Accepted < len(req.Add) {
			_ = sleep.For(ctx, watchPollInterval) // The replica is at its limit. The loop checks ctx.
		}
	}

	return ctx.Err()
}

// nextRequest moves keys from wc.unsent into a request. Removals and additions have separate size
// limits, so that additions that the replica keeps rejecting cannot delay removals.
func (wc *watchClient) nextRequest(session uint64) subscribeRequest {
	wc.w.mu.Lock()
	defer wc.w.mu.Unlock()

	req := subscribeRequest{Watcher: wc.w.c.Replica.Self(), Session: session}
	for ref := range wc.unsent {
		switch wanted := wc.wanted[ref] != nil; {
		case wanted == wc.confirmed[ref]:
		case wanted && len(req.Add) < maxWatchBatch:
			req.Add = append(req.Add, ref)
		case !wanted && len(req.Remove) < maxWatchBatch:
			req.Remove = append(req.Remove, ref)
			delete(wc.confirmed, ref)
		default:
			continue
		}
		delete(wc.unsent, ref)
	}

	return req
}

// confirm records that the replica has accepted the first n of the added keys.
func (wc *watchClient) confirm(added []object.Ref, n int) {
	wc.w.mu.Lock()
	defer wc.w.mu.Unlock()

	for i, ref := range added {
		if i < n {
			wc.confirmed[ref] = true
		}

		k := wc.wanted[ref]
		if k == nil || i >= n {
			wc.unsent[ref] = true
			continue
		}

		for _, r := range k.reads {
			r.readIfCoverable()
		}
	}
}

// receiveNotifications keeps a call for notifications outstanding, until one fails or ctx ends.
func (wc *watchClient) receiveNotifications(ctx context.Context, session uint64) error {
	for {
		refs, err := wc.notifications(ctx, session)
		if err != nil {
			return err
		}

		wc.w.mu.Lock()
		for _, ref := range refs {
			if k := wc.wanted[ref]; k != nil {
				k.invalidate()
			}
		}
		wc.w.mu.Unlock()

		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// The calls of a session bypass the peer's circuit breaker and latency statistics, because a call
// that is held for seconds says nothing about the peer's speed.

func (wc *watchClient) subscribe(ctx context.Context, req subscribeRequest) (subscribeReply, error) {
	ctx, cancel := context.WithTimeout(ctx, watchCallTimeout)
	defer cancel()
	if wc.node == wc.w.c.Replica.Self() {
		return wc.w.handleSubscribe(ctx, req)
	}
	return subscribeMethod.Call(ctx, wc.w.c.Options.Peers, wc.node, req)
}

func (wc *watchClient) notifications(ctx context.Context, session uint64) ([]object.Ref, error) {
	ctx, cancel := context.WithTimeout(ctx, notificationsHold+watchCallTimeout)
	defer cancel()
	if wc.node == wc.w.c.Replica.Self() {
		return wc.w.handleNotifications(ctx, session)
	}
	return notificationsMethod.Call(ctx, wc.w.c.Options.Peers, wc.node, session)
}
