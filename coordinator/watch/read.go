package watch

import (
	"context"
	"slices"
	"time"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

const (
	// maxWatchReads limits the concurrent reads of a watcher. After a replica has failed, thousands
	// of keys may need to be read at once.
	maxWatchReads = 64
	// watchReadGap is the shortest time between the starts of two reads of a key. It limits the
	// load from a key that is written, or waited for, thousands of times a second.
	watchReadGap = 10 * time.Millisecond
	// watchPollInterval is the time between reads of a key whose last read was not covered by
	// subscriptions. See sharedRead.covered.
	watchPollInterval = time.Second
	// expiryRetry is the time until a linearizable key is read again if its value has expired by
	// this node's clock, but not yet by the clock of the owner that served the read.
	expiryRetry = 100 * time.Millisecond
)

// sharedRead reads a key on behalf of all watches that use the same consistency and session. It has
// a goroutine only while a read is due. Unless noted otherwise, its methods require the watcher's
// lock.
type sharedRead struct {
	w   *Watcher
	key *watchedKey
	req coordinator.GetRequest

	// watches holds all open watches. arrived lists those that were opened after the last read
	// began, and so need the outcome of the next read, even if it shows no change.
	watches map[*Watch]struct{}
	arrived []*Watch
	timeout time.Duration

	// due is true if another read must begin, and running is true while run is active.
	due, running bool
	began        time.Time   // when the last read began
	timer        *time.Timer // starts the next read for an expiry or a poll

	// sources are the nodes that served the last read. covered is true if they had all confirmed
	// the subscription before that read began, so that any later change will cause a notification.
	sources []ring.NodeID
	covered bool
	// seen identifies the result of the last read, and expiresMS is when the first of its values
	// expires, or 0. If wakeAll is set, the next result is delivered even if it is the same.
	seen      resultID
	expiresMS int64
	wakeAll   bool
}

// resultID identifies the result of a read without holding on to its values.
type resultID struct {
	hash      uint64
	lastWrite register.Ballot
}

func (r *sharedRead) add(watch *Watch, timeout time.Duration) {
	r.watches[watch] = struct{}{}
	r.arrived = append(r.arrived, watch)
	r.timeout = max(r.timeout, timeout)
	r.invalidate()
}

func (r *sharedRead) remove(watch *Watch) {
	delete(r.watches, watch)
	if !watch.started {
		r.arrived = slices.DeleteFunc(r.arrived, func(x *Watch) bool { return x == watch })
	}
	if r.isUnused() {
		r.readAfter(0)
	}
}

// isUnused reports whether the last watch has closed. A sharedRead is not used again after that.
func (r *sharedRead) isUnused() bool { return len(r.watches) == 0 }

// invalidate ensures that another read begins.
func (r *sharedRead) invalidate() {
	r.due = true
	if r.running || r.isUnused() {
		return
	}

	r.running = r.w.tasks.Start(1)
	if r.running {
		go r.run()
	}
}

// readIfCoverable starts another read if the last one was not covered, but all of its sources have
// since confirmed their subscriptions.
func (r *sharedRead) readIfCoverable() {
	if !r.covered && covers(r.w.subscribedAt(r.key), r.sources) {
		r.invalidate()
	}
}

// covers reports whether the sources of a read are known, and are all among the subscribed nodes.
func covers(subscribed, sources []ring.NodeID) bool {
	return len(sources) > 0 &&
		!slices.ContainsFunc(sources, func(id ring.NodeID) bool { return !slices.Contains(subscribed, id) })
}

// readAfter schedules a read after the duration d, replacing any read that is already scheduled. If
// d is 0, it only cancels the scheduled read.
func (r *sharedRead) readAfter(d time.Duration) {
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}

	if d > 0 {
		r.timer = time.AfterFunc(d, func() {
			r.w.mu.Lock()
			defer r.w.mu.Unlock()
			r.invalidate()
		})
	}
}

// run reads the key until no read is due. It is called without the lock.
func (r *sharedRead) run() {
	w := r.w
	defer w.tasks.Done(1)

	w.mu.Lock()
	defer w.mu.Unlock()

	for r.due && !r.isUnused() && w.ctx.Err() == nil {
		gap := time.Until(r.began.Add(watchReadGap))
		w.mu.Unlock()

		if gap > 0 {
			_ = sleep.For(w.ctx, gap) // If the watcher has stopped, the read fails at once.
		}

		w.readSlots <- struct{}{}
		w.mu.Lock()
		if !r.isUnused() {
			r.read()
		}
		<-w.readSlots
	}
	r.running = false
}

// read reads the key once and delivers the outcome. It releases the lock during the read.
func (r *sharedRead) read() {
	w := r.w
	subscribed := w.subscribedAt(r.key)
	arrived := r.arrived
	wakeAll := r.wakeAll
	r.due = false
	r.began = time.Now()
	r.arrived = nil
	r.wakeAll = false
	r.sources = nil

	for _, watch := range arrived {
		watch.started = true
	}

	ctx, cancel := context.WithTimeout(w.ctx, r.timeout)
	w.mu.Unlock()

	w.reads.Inc()
	res, err := w.c.Get(ctx, r.req)
	cancel()
	if err != nil && w.ctx.Err() != nil {
		err = rpc.ErrNotReady
	}

	nowMS := w.c.NowMS()
	seen := resultID{res.Object.Hash(r.req.Bucket, r.req.Key), res.LastWrite}
	expiresMS := r.nextExpiry(res.Object, nowMS)

	w.mu.Lock()
	if r.isUnused() {
		return
	}

	result := &Result{res, err}
	if expired := r.expiresMS != 0 && r.expiresMS <= nowMS; wakeAll || expired || err != nil || seen != r.seen {
		for watch := range r.watches {
			if watch.started { // The client of a watch opened during this read may know a newer state.
				watch.deliver(result)
			}
		}
	} else {
		for _, watch := range arrived {
			watch.deliver(result)
		}
	}

	if err != nil {
		res.Sources, r.wakeAll = nil, true
	}

	r.seen = seen
	r.expiresMS = expiresMS
	r.sources = res.Sources
	r.covered = covers(subscribed, res.Sources)
	r.readAfter(r.untilNextRead(nowMS))
	r.readIfCoverable()
}

// untilNextRead returns the time until the key must be read even without an event, or 0 for never.
func (r *sharedRead) untilNextRead(nowMS int64) (d time.Duration) {
	if r.expiresMS > nowMS {
		// A wait ends long before a day has passed. The limit keeps the duration from overflowing.
		d = time.Duration(min(r.expiresMS-nowMS, 24*time.Hour.Milliseconds())) * time.Millisecond
	} else if r.expiresMS != 0 {
		d = expiryRetry
	}

	if !r.covered && (d == 0 || d > watchPollInterval) {
		return watchPollInterval
	}
	return d
}

// nextExpiry returns the first time at which the values of o can change without a write, in Unix
// milliseconds, or 0 if no value expires. The time is after nowMS, except for a linearizable key,
// whose value is live for as long as its owners return it. nextExpiry does not need the lock.
func (r *sharedRead) nextExpiry(o object.Object, nowMS int64) (first int64) {
	if r.req.Consistency.NeedsConsensus() && len(o.Siblings) == 1 {
		return o.Siblings[0].ExpiresMS
	}

	consider := func(siblings []object.Sibling) {
		for i := range siblings {
			if at := siblings[i].ExpiresMS; at > nowMS && (first == 0 || at < first) {
				first = at
			}
		}
	}

	consider(o.Siblings)
	// A value can expire before the siblings that it is computed from, as after a Redis EXPIRE.
	if mode := r.w.c.Replica.Properties(r.req.Bucket).Mode; mode.Type().MayExpire(o) {
		consider(datatype.Read(mode, o, nowMS).Live)
	}
	return first
}
