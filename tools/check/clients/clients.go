package clients

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
)

const (
	// maxSingleAttempt is a latency threshold. A write that takes longer may have been retried
	// internally by the server.
	maxSingleAttempt = 15 * time.Millisecond
	// maxAdds limits the increments per counter. The i-th increment adds 4^i, so the base-4 digits
	// of the sum show how many times each increment was applied.
	maxAdds = 31
)

// Ballast is the name of a bucket of large values that are written once, so that sstables have
// several blocks.
const Ballast = "ballast"

// SiteStride is added to the numbers of the nodes at the second of two linked sites.
const SiteStride = 100

var queries = map[oracle.Level]string{
	oracle.Strict: "consistency=quorum&sloppy=false",
	oracle.Sloppy: "consistency=quorum",
	oracle.One:    "consistency=one",
	oracle.Final:  "consistency=one", // an owner serves this read from its own replica
}

// Options connects clients to a cluster whose nodes are numbered from 1. Only RolledBack and
// Acknowledged may be nil.
type Options struct {
	History  *oracle.History
	Recorder *scenario.Recorder
	HTTP     *http.Client
	// URL returns the base URL of a node.
	URL func(node int) string
	// StalledSince reports whether a fault suspended the node at any point since the given time.
	StalledSince func(node int, since time.Duration) bool
	// FaultsChangedSince reports whether a fault has begun or ended since the given time. Either
	// event can make a node retry a write.
	FaultsChangedSince func(since time.Duration) bool
	// RolledBack reports whether a node has silently lost writes, in which case strict reads may
	// miss them.
	RolledBack func() bool
	// Acknowledged is called with each successful response.
	Acknowledged func(*oracle.Call, Response)
}

// A Ledger executes calls and records their history. It is safe for concurrent use. The history may
// be read once all calls have ended.
type Ledger struct {
	Options

	mu        sync.Mutex
	keys      [][2]string
	contexts  map[int]string   // the causal context of each response, by call ID
	adds      map[string][]int // the IDs of the increment calls, by key
	edits     map[string][]int // the IDs of the edits, by the key of their map
	documents map[int]string   // the map in each response, by call ID
	aliases   map[string]int   // maps the value of each put recorded with BeginExternal to its call ID
}

// New returns a Ledger with no calls.
func New(o Options) *Ledger {
	return &Ledger{
		Options:   o,
		contexts:  map[int]string{},
		adds:      map[string][]int{},
		edits:     map[string][]int{},
		documents: map[int]string{},
		aliases:   map[string]int{},
	}
}

// Keys returns the bucket and key of every key that was written.
func (l *Ledger) Keys() [][2]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.keys)
}

// Begin adds a call to the history.
func (l *Ledger) Begin(c oracle.Call) *oracle.Call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.History.Begin(c, l.Recorder.Now())
}

// BeginExternal records a call on the bucket [scenario.Registers]. The caller must execute the call
// and record its outcome. If the call is a put, its value must be unique, and [Ledger.WriterOf]
// will map it to the call's ID.
func (l *Ledger) BeginExternal(c oracle.Call, value string) *oracle.Call {
	call := l.Begin(c)
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.Kind == oracle.Put {
		l.aliases[value] = call.ID
	}
	return call
}

// WriterOf returns the ID of the external put that wrote a value, or 0.
func (l *Ledger) WriterOf(value string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.aliases[value]
}

// AddIncident adds a fault that has ended to the history.
func (l *Ledger) AddIncident(x oracle.Incident) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.History.Incidents = append(l.History.Incidents, x)
}

func (l *Ledger) hasRolledBack() bool { return l.RolledBack != nil && l.RolledBack() }

// value returns the value that the put with the given ID writes.
func value(bucket string, id int) string {
	padding := id % 3 * 100
	if bucket == Ballast {
		padding = 6000
	}
	return strconv.Itoa(id) + strings.Repeat(".", padding)
}

// encode builds the HTTP request for a call.
func (l *Ledger) encode(c *oracle.Call) (method, path, body string, header []string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if c.Kind == oracle.Add && len(l.adds[c.Key]) == maxAdds {
		c.Kind = oracle.Get
	}

	method = strings.ToUpper(string(c.Kind))
	path = "/v1/buckets/" + c.Bucket + "/keys/" + c.Key
	query := queries[c.Level]
	switch {
	case c.Map != nil:
		body = l.encodeMapCall(c)
		if c.Kind != oracle.Get && c.Level == oracle.Strict {
			query = queries[oracle.Sloppy] // A write of a map must be strict by default.
		}
	case c.Kind == oracle.Add:
		method = "POST"
		path = path + "/add"
		body = fmt.Sprintf(`{"delta":%d}`, int64(1)<<(2*len(l.adds[c.Key])))
		l.adds[c.Key] = append(l.adds[c.Key], c.ID)
	case c.Kind == oracle.Put:
		body = value(c.Bucket, c.ID)
	}

	path += "?" + query + "&timeout=" + scenario.Timeout.String()
	if c.TTL > 0 {
		path += "&ttl=" + c.TTL.String()
	}
	if c.Context > 0 || c.Kind == oracle.Put && !c.Blind {
		header = append(header, "X-Starling-Context", l.contexts[c.Context])
	}

	if c.Kind != oracle.Get {
		header = append(header, "Prefer", "return=representation")
		if mayRetry(c) {
			header = append(header, "Idempotency-Key", fmt.Sprint(c.ID, "-", c.Began.Milliseconds()))
		}
		if key := [2]string{c.Bucket, c.Key}; !slices.Contains(l.keys, key) {
			l.keys = append(l.keys, key)
		}
	}

	return method, path, body, header
}

// decode records the context and the values of a successful response.
func (l *Ledger) decode(c *oracle.Call, a Response) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.contexts[c.ID] = a.Header.Get("X-Starling-Context")
	show := func(text string) {
		id, _ := strconv.Atoi(strings.TrimRight(text, "."))
		if text != value(c.Bucket, id) {
			id = 0
		}
		c.Values = append(c.Values, id)
	}
	switch {
	case c.Map != nil:
		l.decodeMap(c, a)
	case c.Kind != oracle.Get || a.Status == http.StatusNotFound:
	case c.Bucket == scenario.Registers && a.Status == http.StatusOK:
		c.Values = []int{l.aliases[string(a.Body)]}
	case c.Bucket == scenario.Counters:
		sum, err := strconv.ParseUint(strings.TrimSpace(string(a.Body)), 10, 64)
		for _, id := range l.adds[c.Key] {
			c.Values = append(c.Values, slices.Repeat([]int{id}, int(sum%4))...)
			sum = sum / 4
		}
		if err != nil || sum > 0 {
			c.Values = append(c.Values, 0)
		}
	case a.Status == http.StatusOK:
		show(string(a.Body))
	default:
		for _, s := range a.parseBody().Siblings {
			show(s.Value)
		}
	}
}

// RunUser executes the calls of u one after another, until the given time or until ctx is done.
func (l *Ledger) RunUser(ctx context.Context, u *scenario.User, until time.Duration, node func() int) {
	for sleep.For(ctx, u.Pause()) == nil && l.Recorder.Now() < until {
		l.mu.Lock()
		c := u.Next(l.History, l.Recorder.Now())
		l.mu.Unlock()
		l.Call(ctx, c, node)
	}
}

// callWith implements Call. route selects the node for each attempt, and the way to send it.
func (l *Ledger) callWith(ctx context.Context, c *oracle.Call, route func() (node int, send sender)) {
	method, path, body, header := l.encode(c)
	outcome := oracle.Rejected
	shouldTry := func() bool {
		retryable := outcome == oracle.Rejected || outcome == oracle.Unknown && mayRetry(c)
		return retryable && len(c.Tries) < scenario.Tries && l.Recorder.Now() < c.Began+scenario.RetryWindow
	}

	for shouldTry() {
		at, send := route()
		c.Site = at / SiteStride
		began := l.Recorder.Now()
		header := slices.Clip(header)
		if c.Kind != oracle.Get && mayRetry(c) {
			// The age must be 0 on the first attempt, or the server treats it as a retry.
			var age int64
			if len(c.Tries) > 0 {
				age = max((began - c.Began).Milliseconds(), int64(len(c.Tries)))
			}
			header = append(header, "Idempotency-Age", fmt.Sprint(age))
		}

		try, cancel := context.WithTimeout(ctx, scenario.RetryWindow)
		a := send(try, Request{method, l.URL(at) + path, body, header})
		cancel()

		c.Tries = append(c.Tries, oracle.Try{
			Node:     at,
			Took:     l.Recorder.Now() - began,
			Response: a.String(),
			Stalled:  l.StalledSince(at, began),
		})
		switch {
		case a.Status/100 == 2 && c.Map != nil && c.Kind != oracle.Get &&
			mayRetry(c) && len(c.Tries) == 1 && c.ID%repeatOneIn == 0:
			outcome = oracle.Unknown
			_ = sleep.For(ctx, repeatDelay) // If ctx has ended, the next attempt fails.
		case a.Status/100 == 2,
			c.Kind == oracle.Get && (a.Status == http.StatusMultipleChoices || a.Status == http.StatusNotFound):
			outcome = oracle.Acknowledged
			l.decode(c, a)
			if l.Acknowledged != nil {
				l.Acknowledged(c, a)
			}
		case a.Status == 0 && a.String() != "connection refused", a.parseBody().MaybeApplied:
			outcome = oracle.Unknown
		case !slices.Contains([]int{0, 409, 412, 503, 504, 507}, a.Status) &&
			(c.Bucket != scenario.Scratch || c.Context == 0):
			l.Recorder.Violatef(oracle.Failed, "n%d responded to #%d with status %d: %s", at, c.ID, a.Status, a.Body)
		}
	}

	c.Retried = len(c.Tries) > 1 || l.Recorder.Now()-c.Began > maxSingleAttempt || l.FaultsChangedSince(c.Began)
	if c.Level == oracle.Strict && l.hasRolledBack() {
		c.Level = oracle.Sloppy
	}
	l.Recorder.End(c, outcome)
}

// ReadOwners reads a key from each of its owners at the end of a run. It returns an error if the
// explain endpoint on node via reports that the replicas differ, or lists fewer than want owners.
func (l *Ledger) ReadOwners(ctx context.Context, key [2]string, via, want int) error {
	var doc client.Explanation
	a := Send(ctx, l.HTTP, Request{Method: "GET", URL: l.URL(via) + "/v1/explain/" + key[0] + "/" + key[1]})
	if a.Status != http.StatusOK || json.Unmarshal(a.Body, &doc) != nil {
		return fmt.Errorf("explain request to n%d for %s/%s failed: %v", via, key[0], key[1], a)
	}
	if !doc.Agree && !l.History.HintsOnly {
		return fmt.Errorf("%s/%s: %s", key[0], key[1], doc.Summary)
	}

	owners := slices.DeleteFunc(doc.Replicas, func(x client.ExplainedReplica) bool { return x.Role != "owner" })
	if len(owners) < want {
		return fmt.Errorf("%s/%s has %d owners", key[0], key[1], len(owners))
	}

	for _, owner := range owners {
		c := l.Begin(oracle.Call{
			Client: "inspector",
			Kind:   oracle.Get,
			Level:  oracle.Final,
			Bucket: key[0],
			Key:    key[1],
		})
		if c.Bucket == scenario.Maps {
			c.Map = &oracle.MapCall{}
		}

		l.Call(ctx, c, func() int { return via - via%SiteStride + int(owner.Node[1]-'0') })
		if c.Outcome != oracle.Acknowledged {
			return errors.New(c.String())
		}
	}

	return nil
}
