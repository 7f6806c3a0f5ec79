package sim

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/cmd/internal/sim/oracle"
	"starling/cmd/internal/sim/scenario"
)

const (
	// prompt is how long a write may take that surely no node has repeated.
	prompt = 15 * time.Millisecond
	// The i-th increment of a counter is 4^i, so its sum tells how often each was counted.
	maxAdds = 31
	// ballast is a bucket of large values that are written once, so that tables have several blocks.
	ballast     = "ballast"
	ballastKeys = 16
)

var queries = map[oracle.Level]string{
	oracle.Strict: "consistency=quorum&sloppy=false",
	oracle.Sloppy: "consistency=quorum",
	oracle.One:    "consistency=one",
	oracle.Final:  "consistency=one", // an owner answers that from its own copy
}

// ledger is the history of a scenario, and what clients keep beside it.
type ledger struct {
	mu sync.Mutex
	*oracle.History
	keys     [][2]string    // bucket and key of all that were written
	contexts map[int]string // of the answers, by call
	receipts []receipt
	adds     map[string][]int // the calls, by key
}

func (r *run) begin(c oracle.Call) *oracle.Call {
	r.ledger.mu.Lock()
	defer r.ledger.mu.Unlock()
	return r.ledger.Begin(c, r.now())
}

// value is what a put writes.
func value(bucket string, id int) string {
	padding := id % 3 * 100
	if bucket == ballast {
		padding = 6000
	}
	return strconv.Itoa(id) + strings.Repeat(".", padding)
}

// encode makes the request for a call.
func (l *ledger) encode(c *oracle.Call) (method, path, body string, header []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.Kind == oracle.Add && len(l.adds[c.Key]) == maxAdds {
		c.Kind = oracle.Get
	}
	method, path = strings.ToUpper(string(c.Kind)), "/v1/buckets/"+c.Bucket+"/keys/"+c.Key
	switch c.Kind {
	case oracle.Add:
		method, path, body = "POST", path+"/add", fmt.Sprintf(`{"delta":%d}`, int64(1)<<(2*len(l.adds[c.Key])))
		l.adds[c.Key] = append(l.adds[c.Key], c.ID)
	case oracle.Put:
		body = value(c.Bucket, c.ID)
	}
	if path += "?" + queries[c.Level] + "&timeout=" + scenario.Timeout.String(); c.TTL > 0 {
		path += "&ttl=" + c.TTL.String()
	}
	if c.Context > 0 || c.Kind == oracle.Put && !c.Plain {
		header = append(header, "X-Starling-Context", l.contexts[c.Context])
	}
	if c.Kind != oracle.Get {
		header = append(header, "Idempotency-Key", fmt.Sprint(c.ID, "-", c.Began.Milliseconds()), "Prefer", "return=representation")
		if key := [2]string{c.Bucket, c.Key}; !slices.Contains(l.keys, key) {
			l.keys = append(l.keys, key)
		}
	}
	return method, path, body, header
}

// reply is what the clients read of any answer in JSON.
type reply struct {
	Type, Dot    string
	MaybeApplied bool `json:"maybe_applied"`
	Replicas     []client.ReplicaReceipt
	Siblings     []struct{ Dot, Value string }
}

func (a answer) reply() (doc reply) {
	if strings.Contains(a.header.Get("Content-Type"), "json") {
		_ = json.Unmarshal(a.body, &doc) // a counter is only a number
	}
	return doc
}

// String is the answer in a few words.
func (a answer) String() string {
	if a.status == 0 {
		causes := strings.Split(string(a.body), ": ")
		return causes[len(causes)-1]
	}
	doc := a.reply()
	text := fmt.Sprint(a.status, " ", strings.TrimPrefix(doc.Type, "/problems/"), doc.Dot)
	for _, s := range doc.Siblings {
		text += s.Dot + " "
	}
	if doc.MaybeApplied {
		text += ", maybe applied"
	}
	return strings.TrimSpace(text)
}

// decode takes in the answer to a call that succeeded.
func (l *ledger) decode(c *oracle.Call, a answer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.contexts[c.ID] = a.header.Get("X-Starling-Context")
	show := func(text string) {
		id, _ := strconv.Atoi(strings.TrimRight(text, "."))
		if text != value(c.Bucket, id) {
			id = 0
		}
		c.Values = append(c.Values, id)
	}
	switch {
	case c.Kind != oracle.Get || a.status == http.StatusNotFound:
	case c.Bucket == scenario.Counters:
		sum, err := strconv.ParseUint(strings.TrimSpace(string(a.body)), 10, 64)
		for _, id := range l.adds[c.Key] {
			c.Values, sum = append(c.Values, slices.Repeat([]int{id}, int(sum%4))...), sum/4
		}
		if err != nil || sum > 0 {
			c.Values = append(c.Values, 0)
		}
	case a.status == http.StatusOK:
		show(string(a.body))
	default:
		for _, s := range a.reply().Siblings {
			show(s.Value)
		}
	}
}

// anyNode picks a node that clients know of. It may be down.
func (r *run) anyNode() int {
	nodes := slices.DeleteFunc(r.staying(), func(i int) bool { return r.sites[i].hidden.Load() })
	if len(nodes) == 0 {
		return 0 // nobody
	}
	return nodes[rand.N(len(nodes))]
}

// use has a client make one call after another.
func (r *run) use(u *scenario.User, until time.Duration) {
	for time.Sleep(u.Pause()); r.now() < until; time.Sleep(u.Pause()) {
		r.ledger.mu.Lock()
		c := u.Next(r.ledger.History, r.now())
		r.ledger.mu.Unlock()
		r.call(c, r.anyNode)
	}
}

// call tries a call at one node after another.
func (r *run) call(c *oracle.Call, node func() int) {
	method, path, body, header := r.ledger.encode(c)
	outcome, changes := oracle.Refused, r.changes.Load()
	for outcome != oracle.Acknowledged && len(c.Tries) < scenario.Tries && r.now() < c.Began+scenario.Patience {
		at, began, header := node(), r.now(), slices.Clip(header)
		if c.Kind != oracle.Get {
			header = append(header, "Idempotency-Age", fmt.Sprint(max((began-c.Began).Milliseconds(), int64(len(c.Tries)))))
		}
		a := r.requestWithin(scenario.Patience, at, method, path, body, header...)
		c.Tries = append(c.Tries, oracle.Try{Node: at, Took: r.now() - began, Answer: a.String(), Stalled: r.sites[at].stalledSince(began)})
		switch {
		case a.status/100 == 2, c.Kind == oracle.Get && (a.status == http.StatusMultipleChoices || a.status == http.StatusNotFound):
			outcome = oracle.Acknowledged
			r.ledger.decode(c, a)
			r.ledger.keepReceipt(c, a)
		case a.status == 0 && a.String() != "connection refused", a.reply().MaybeApplied:
			outcome = oracle.Unknown
		case !slices.Contains([]int{0, 409, 412, 503, 504, 507}, a.status) && (c.Bucket != scenario.Scratch || c.Context == 0):
			r.Violatef(oracle.Failed, "n%d answers #%d with %d: %s", at, c.ID, a.status, a.body)
		}
	}
	c.Repeated = len(c.Tries) > 1 || r.now()-c.Began > prompt || r.changes.Load() != changes
	if c.Level == oracle.Strict && r.rolledBack.Load() {
		c.Level = oracle.Sloppy
	}
	r.Recorder.End(c, outcome)
}

// eachBallast makes a call for every key of the ballast.
func (r *run) eachBallast(kind oracle.Kind, level oracle.Level, node func() int) {
	for k := range ballastKeys {
		r.call(r.begin(oracle.Call{Client: ballast, Kind: kind, Level: level, Bucket: ballast, Key: fmt.Sprint(r.s.Seed, "-", k)}), node)
	}
}

// readOwners reads the copy of each owner of a key, once they say that they agree.
func (r *run) readOwners(key [2]string) error {
	var doc client.Explanation
	if err := r.getJSON(r.anyNode(), "/v1/explain/"+key[0]+"/"+key[1], &doc); err != nil {
		return err
	}
	if !doc.Agree && !r.ledger.HintsOnly {
		return fmt.Errorf("%s/%s: %s", key[0], key[1], doc.Verdict)
	}
	owners := slices.DeleteFunc(doc.Replicas, func(x client.ExplainedReplica) bool { return x.Role != "owner" })
	if len(owners) < min(3, len(r.staying())) {
		return fmt.Errorf("%s/%s has %d owners", key[0], key[1], len(owners))
	}
	for _, owner := range owners {
		c := r.begin(oracle.Call{Client: "inspector", Kind: oracle.Get, Level: oracle.Final, Bucket: key[0], Key: key[1]})
		if r.call(c, func() int { return int(owner.Node[1] - '0') }); c.Outcome != oracle.Acknowledged {
			return errors.New(c.String())
		}
	}
	return nil
}
