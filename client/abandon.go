package client

import (
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"
)

// This file moves a write in a linearizable bucket away from a silent node. Its attempts must not
// race, so the client abandons the attempt and then retries, as it would after a timeout. See
// docs/design/hedging.md.

const (
	headerHedge = "Starling-Hedge"

	maxKnownBuckets = 1024
	// checksPerPatience is how often an attempt is checked while its node has time to answer a
	// probe. Counting checks instead of time keeps a pause of this process from using up that time.
	checksPerPatience = 4
)

// errAbandoned cancels an attempt whose node is silent.
var errAbandoned = errors.New("the node responded neither to the request nor to a probe")

// A hedgePolicy says what a client may do about a slow write to a bucket.
type hedgePolicy int

const (
	policyUnknown    hedgePolicy = iota
	policyRace                   // The client may send a hedge.
	policyWait                   // The client must wait for the attempt.
	policySequential             // The client may abandon the attempt, and retry after its window.
)

func (p hedgePolicy) allowsHedges() bool    { return p == policyUnknown || p == policyRace }
func (p hedgePolicy) mayBeSequential() bool { return p == policyUnknown || p == policySequential }

// hedgePolicies holds the policies that the nodes have reported. It is safe for concurrent use.
type hedgePolicies struct {
	mu       sync.RWMutex
	byBucket map[string]hedgePolicy
}

// bucketName returns the bucket whose keys k accesses. Unlike k.bucket, it is also set for a batch.
func (k *call) bucketName() string {
	name, _, _ := strings.Cut(strings.TrimPrefix(k.path, "/v1/buckets/"), "/")
	return name
}

func (p *hedgePolicies) of(k *call) hedgePolicy {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.byBucket[k.bucketName()]
}

// record notes the policy in the response to a write.
func (p *hedgePolicies) record(k *call, resp *http.Response) {
	var policy hedgePolicy
	switch values := resp.Header[headerHedge]; {
	case len(values) > 0 && values[0] == "sequential":
		policy = policySequential
	case len(values) > 0:
		policy = policyWait
	case resp.Header[headerTime] != nil && resp.StatusCode <= http.StatusMultipleChoices:
		policy = policyRace
	}
	if policy == policyUnknown || policy == p.of(k) {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.byBucket == nil || len(p.byBucket) >= maxKnownBuckets {
		p.byBucket = map[string]hedgePolicy{}
	}
	p.byBucket[strings.Clone(k.bucketName())] = policy
}

func (p *hedgePolicies) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.byBucket = nil
}

// mayAbandon reports whether t may turn out to be an attempt to abandon. tried holds the endpoints
// of the call's earlier attempts.
func (c *Client) mayAbandon(k *call, t *attempt, tried []*endpoint) bool {
	return t.window > 0 && len(tried)+1 < c.maxAttempts(k) && c.policies.of(k).mayBeSequential()
}

// A monitor decides when to abandon the first attempt of a [race].
type monitor struct {
	// tried holds the endpoints of the call's attempts. It omits the endpoints of hedges.
	tried []*endpoint
	// patience is how long the node has to answer a probe.
	patience time.Duration
	due      time.Duration // The time of the next check, by [Client.now].
	// silentChecks counts the consecutive checks during which a probe was unanswered.
	silentChecks int
	hasQueried   bool
}

// checkFirst abandons the first attempt if its node is silent. It returns the time until the next
// check, or 0 if none is needed.
func (r *race) checkFirst() time.Duration {
	c, m, t := r.c, &r.monitor, r.first
	policy := c.policies.of(r.k)
	if t == nil || t.hasResponse.Load() || r.winner != nil || !policy.mayBeSequential() || c.ctx.Err() != nil {
		return 0
	}

	now, wasPaused := c.now(), c.wasPaused(m.due)
	m.due = now + max(m.patience/checksPerPatience, time.Millisecond)

	// Any response shows that the node is only busy. The older the attempt is, the longer a
	// response counts, so that a long wait causes few probes.
	other := r.pickEndpoint(m.tried)
	if wasPaused || other == nil || other == t.endpoint || t.endpoint.hasRespondedSince((t.start+now)/2) {
		m.silentChecks = 0
		return m.due - now
	}

	if t.endpoint.beginUrgentProbe() && c.beginTask() {
		go c.probe(t.endpoint, 2*m.patience)
	}

	m.silentChecks++
	switch {
	case m.silentChecks <= checksPerPatience || c.pastRetryDeadline(r.k):
	case policy == policySequential:
		r.abandonFirst()
		return 0
	case !m.hasQueried && c.beginTask():
		m.hasQueried = true
		go c.queryPolicy(other, r.k.bucketName())
	}

	return m.due - now
}

func (r *race) abandonFirst() {
	r.canHedge = false
	r.next = nil

	r.first.cancel(errAbandoned)
	if r.hedge != nil { // It was sent before the policy was known, and can only be refused.
		r.hedge.cancel(errLostRace)
	}
}

// queryPolicy learns the policy of a bucket from the refusal of an empty batch whose window has
// ended. Unlike a request for the bucket's properties, that works for every user who may write.
func (c *Client) queryPolicy(e *endpoint, bucket string) {
	defer c.tasks.Done()

	t := c.newAttempt(c.ctx, e, c.opts.AttemptTimeout)
	t.isHedge = true // The response must not move the client to another cluster.
	defer t.finish()

	// After an error the policy stays unknown, and the write waits for its timeout.
	_, _ = c.send(&call{
		method:       http.MethodPost,
		path:         "/v1/buckets/" + bucket + "/batch",
		header:       http.Header{"Content-Type": {"application/json"}, headerAttempt: {"sent=1, window=1"}},
		body:         []byte(`{"operations":[]}`),
		accessesKeys: true,
		write:        true,
	}, t)
}
