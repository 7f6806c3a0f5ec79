package client

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file sends the first attempts of concurrent calls in one streamed batch. It replaces only
// the round trip of an attempt, so retries, hedges, windows and deadlines remain the business of
// each call. See docs/design/sharing.md.

const (
	maxSharedValueBytes = 8 << 10
	// A call goes alone at once unless maxAlone requests of its kind are running at its endpoint.
	// Otherwise it waits until one of them ends, but no longer than shareLinger.
	maxAlone    = 2
	shareLinger = 20 * time.Millisecond
	// sharePause is how long a bucket's calls go alone after sharing has not worked for them.
	sharePause = 10 * time.Second
)

// shareKind holds the settings that must be equal for all calls in a request. All calls of a client
// have the same credentials.
type shareKind struct {
	bucketAccess
	endpoint               *endpoint
	query, prefer, cluster string
}

type bucketAccess struct {
	bucket string
	write  bool
}

// A share is one call's part of a shared request.
type share struct {
	method    string
	operation []byte
	attempt   *attempt // The call's own attempt.
	// window is the value of headerAttempt, and windowEnd the end of that window by [Client.now].
	window    string
	windowEnd time.Duration

	// carrier is nil until the share has been sent. [sharer.mu] guards it.
	carrier *carrier
	// hasEndedWait is set once the share no longer counts in [carrier.interested].
	hasEndedWait atomic.Bool
	// done is closed once resp and err are final. If both are nil, the share had no effect, and the
	// call is to go alone.
	done chan struct{}
	resp *response
	err  error
}

// shareQueue holds the calls of one kind.
type shareQueue struct {
	running int // The number of requests, whether they are shared or not.
	waiting []*share
	linger  *time.Timer
}

// sharer combines the calls of a client. It is safe for concurrent use.
type sharer struct {
	mu          sync.Mutex
	queues      map[shareKind]*shareQueue
	pausedUntil map[bucketAccess]time.Duration // By [Client.now].
}

// sendOrShare is like [Client.send], but may send k in one batch with other calls.
func (c *Client) sendOrShare(k *call, t *attempt) (*response, error) {
	if t.isHedge || k.wasOffered || !c.canShare(k) {
		return c.send(k, t)
	}

	k.wasOffered = true
	c.bindToCluster(k)
	shared, own := splitQuery(k.query)
	kind := shareKind{bucketAccess{k.bucket, k.write}, t.endpoint, shared, k.header.Get("Prefer"), k.cluster.get()}

	if !c.beginAlone(kind, false) {
		if a, err := c.awaitShare(kind, c.newShare(k, t, own), t); a != nil || err != nil {
			return a, err
		}
		if err := c.reacquireSlot(t); err != nil {
			return nil, err
		}
		c.beginAlone(kind, true)
	}

	defer c.endRequest(kind)
	return c.send(k, t)
}

// reacquireSlot waits for a slot if t has given its own to a carrier.
func (c *Client) reacquireSlot(t *attempt) error {
	if t.hasSlot.Load() {
		return nil
	}

	_, err := c.slots.acquire(withUrgency(t.ctx), func() *endpoint { return t.endpoint })
	t.hasSlot.Store(err == nil)
	return err
}

// canShare reports whether a batch can express k, and may carry its first attempt. A transport of
// the application may depend on the context of each call.
func (c *Client) canShare(k *call) bool {
	if c.opts.DisableSharing || c.opts.HTTPClient != nil || c.cluster.get() == "" || !c.hasLatencyOf(k) {
		return false
	}

	isFirst := k.freshKeys == k.write && k.began == 0
	return isFirst && k.bucket != "" && k.isShort() && len(k.body) <= maxSharedValueBytes && isExpressible(k)
}

// splitQuery separates a batch's parameters from an operation's parameters.
func splitQuery(query string) (shared string, own []string) {
	if !strings.Contains(query, "ttl=") && !strings.Contains(query, "expires_at=") {
		return query, nil
	}

	var others []string
	for pair := range strings.SplitSeq(query, "&") {
		switch name, _, _ := strings.Cut(pair, "="); name {
		case "ttl", "initial_ttl", "expires_at":
			own = append(own, pair)
		default:
			others = append(others, pair)
		}
	}
	return strings.Join(others, "&"), own
}

// newShare opens the window of t. params are the parameters of its operation.
func (c *Client) newShare(k *call, t *attempt, params []string) *share {
	s := &share{method: k.method, operation: encodeOperation(k, params), attempt: t, done: make(chan struct{})}

	t.sentAt = c.now()
	if t.window > 0 {
		s.window = c.openWindow(t)
		s.windowEnd = t.windowEnd.local
	}
	return s
}

// beginAlone reports whether a call may be sent at once, which it always may if force is set. The
// caller must then call endRequest.
func (c *Client) beginAlone(kind shareKind, force bool) bool {
	c.sharer.mu.Lock()
	defer c.sharer.mu.Unlock()

	q := c.sharer.queueOf(kind)
	if !force && q.running >= maxAlone && c.now() >= c.sharer.pausedUntil[kind.bucketAccess] {
		return false
	}

	q.running++
	return true
}

// queueOf returns the queue of a kind, and creates it if necessary. s.mu must be held.
func (s *sharer) queueOf(kind shareKind) *shareQueue {
	if s.queues == nil {
		s.queues = map[shareKind]*shareQueue{}
	}
	if s.queues[kind] == nil {
		s.queues[kind] = &shareQueue{}
	}
	return s.queues[kind]
}

// endRequest records that a request has ended, and sends the calls that have waited for it.
func (c *Client) endRequest(kind shareKind) {
	c.sharer.mu.Lock()
	defer c.sharer.mu.Unlock()

	q := c.sharer.queueOf(kind)
	q.running--
	c.flushLocked(kind, q)
}

// awaitShare queues s, and waits for its result or for the end of t.
func (c *Client) awaitShare(kind shareKind, s *share, t *attempt) (*response, error) {
	c.enqueue(kind, s)

	select {
	case <-s.done:
	case <-t.ctx.Done():
		t.wasShared = c.withdraw(kind, s)
		return nil, t.ctx.Err()
	}

	t.wasShared = s.err != nil
	if s.resp != nil {
		t.latency, s.resp.attempt = c.now()-t.sentAt, t
		t.hasResponse.Store(true)
	}
	return s.resp, s.err
}

func (c *Client) enqueue(kind shareKind, s *share) {
	c.sharer.mu.Lock()
	defer c.sharer.mu.Unlock()

	q := c.sharer.queueOf(kind)
	q.waiting = append(q.waiting, s)

	switch {
	case q.running < maxAlone || len(q.waiting) == maxHedgedOperations:
		c.flushLocked(kind, q)
	case q.linger == nil:
		q.linger = time.AfterFunc(shareLinger, func() {
			c.sharer.mu.Lock()
			defer c.sharer.mu.Unlock()
			c.flushLocked(kind, c.sharer.queueOf(kind))
		})
	}
}

// withdraw ends the wait for s, and reports whether s has been sent. A request ends once all its
// calls have stopped waiting.
func (c *Client) withdraw(kind shareKind, s *share) (wasSent bool) {
	c.sharer.mu.Lock()
	defer c.sharer.mu.Unlock()

	if s.carrier != nil {
		if s.carrier.endWait(s) {
			s.carrier.attempt.cancel(errLostRace)
		}
	} else if q := c.sharer.queues[kind]; q != nil {
		q.waiting = slices.DeleteFunc(q.waiting, func(other *share) bool { return other == s })
	}
	return s.carrier != nil
}

// flushLocked sends the waiting calls of q. c.sharer.mu must be held.
func (c *Client) flushLocked(kind shareKind, q *shareQueue) {
	if q.linger != nil {
		q.linger.Stop()
		q.linger = nil
	}

	maxBytes := min(2*c.hedgedBytes(), maxHedgedBytes)
	for len(q.waiting) > 0 {
		n, bytes := 1, len(q.waiting[0].operation)
		for ; n < len(q.waiting) && bytes+len(q.waiting[n].operation) <= maxBytes; n++ {
			bytes += len(q.waiting[n].operation)
		}

		shares := q.waiting[:n:n]
		q.waiting = q.waiting[n:]
		if n == 1 {
			close(shares[0].done)
			continue
		}

		q.running++
		go c.newCarrier(kind, shares).run()
	}

	if q.running == 0 {
		delete(c.sharer.queues, kind)
	}
}

func (c *Client) pauseSharing(access bucketAccess) {
	c.sharer.mu.Lock()
	defer c.sharer.mu.Unlock()

	paused := map[bucketAccess]time.Duration{access: c.now() + sharePause}
	for other, until := range c.sharer.pausedUntil {
		if other != access && until > c.now() {
			paused[other] = until
		}
	}
	c.sharer.pausedUntil = paused
}
