//go:build clients

package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/sleep"
)

// faultProxy serves node I of a cluster under the path /nI, and applies a fault to each request.
// The path /n0 leads to another cluster.
//
// These faults let the request reach a node:
//
//	pass          changes nothing
//	lose          closes the connection instead of responding, or within a feed's first change
//	delay         withholds the response until the client stops waiting
//	repeat        sends the request to two nodes, and returns the second response
//	gateway       replaces the response by a proxy's 503
//	other-cluster sends the request to a node of another cluster
//	interleave    first runs another step
//	interrupt     runs another step instead of responding, and waits for the client to disconnect
//	slow          withholds the response for a second
//	hold          keeps the request from its node until [faultProxy.releaseHeld]
//	strict        fails the test unless the request has sloppy=false
//	minimal       fails the test unless the request prefers return=minimal
//	partial       marks a sloppy read as partial, and rejects it without a value, or if it is strict
//	limit-2, limit-100, limit-1000
//	              fail the test unless the request has that limit
//	has-age       fails the test unless the request has an Idempotency-Age above 0
//	cut           ends a page in the middle of its body
//	drop-headers  drops the headers whose names have an underscore or a dot, as nginx does
//	short-page    limits a page to one key
//	partial-page  marks a page or a count as partial, and fails the test unless that is allowed
//	reject-first, forbid-first, omit-first, refuse-first, applied-first, quota-first
//	              fail the first operation of a batch, and forward the others
//
// The faults in forgedProblems and [faultProxy.forge] do not. Of those, "freeze" also makes all
// later requests for the same node hang, and those that end in "-resent" look as if they had passed
// a proxy. clientsharing_test.go and clientattempts_test.go have further faults.
type faultProxy struct {
	t       *testing.T
	cluster *cluster
	other   *cluster
	mode    string // The conflict mode of the bucket.
	network string // The fault for requests without a scripted fault.
	hedged  bool   // The client may hedge.
	// isShared is set if the faults of the script apply only to shared requests.
	isShared bool
	active   atomic.Int32 // The number of requests in progress.

	mu        sync.Mutex
	script    []string
	meanwhile func()
	// unanswered holds the requests whose last response was withheld. Their retries get a response.
	unanswered map[string]int
	// overtaken holds the writes of which a later attempt arrived before the first.
	overtaken map[string]bool
	frozen    [10]bool // By node.
	held      []func() // Each function forwards one request.
	// refusedWindow is the window of the previous request in milliseconds, if the proxy refused it.
	refusedWindow int64
	// unknown holds the latest attempt whose outcome the proxy has withheld, by idempotency key.
	unknown map[string]attemptHeader
	// freezesAfterProbe marks the nodes that have met the fault "freeze-later".
	freezesAfterProbe [10]bool

	sentKeys       map[string]bool // The idempotency keys of all requests.
	sharedRequests int
	othersReturned chan struct{} // It is closed once only the `last` calls of a step are left.
}

// forgedProblems are the errors that the proxy sends in a node's name.
var forgedProblems = map[string]fields{
	"reject":   {"status": 503, "type": "/problems/overloaded", "retryable": true},
	"refuse":   {"status": 409, "type": "/problems/attempt-refused", "retryable": true},
	"forbid":   {"status": 403, "type": "/problems/forbidden"},
	"internal": {"status": 500, "type": "/problems/internal", "retryable": true},
	"changed":  {"status": 412, "type": "/problems/map-changed"},
	"applied":  {"status": 409, "type": "/problems/result-lost", "applied": true, "maybe_applied": true},
	"omit":     {"status": 413, "type": "/problems/batch-answer-too-large"},
	"expired":  {"status": 410, "type": "/problems/cursor-expired"},
	"quota":    {"status": 422, "type": "/problems/quota-exceeded"},
	"stopping": {"status": 503, "type": "/problems/feed-unavailable", "retryable": true},
	"building": {"status": 503, "type": "/problems/index-not-ready", "retryable": true},
}

// forgedCursor is the opaque cursor of a forged page. It stands for the start, so the proxy removes
// it from the requests that it forwards.
const forgedCursor = "forged"

// setScript sets the faults of the next requests, and returns the faults that no request has used.
func (p *faultProxy) setScript(script []string, meanwhile func()) (unused []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	unused = p.script
	p.script = script
	p.meanwhile = meanwhile
	return unused
}

// releaseHeld forwards the requests that the fault "hold" has kept, and waits for their responses.
func (p *faultProxy) releaseHeld() {
	p.mu.Lock()
	held := p.held
	p.held = nil
	p.mu.Unlock()

	for _, forward := range held {
		forward()
	}
}

// waitUntilIdle waits until the client has no request in progress. Its limit is shorter than the
// wait of a watch.
func (p *faultProxy) waitUntilIdle() {
	ctx, cancel := context.WithTimeout(p.t.Context(), 15*time.Second)
	defer cancel()

	for p.active.Load() > 0 {
		if sleep.For(ctx, 10*time.Millisecond) != nil {
			p.t.Errorf("the client has left %d requests open", p.active.Load())
			return
		}
	}
}

func nodeOfRequest(r *http.Request) int { return int(r.URL.Path[len("/n")] - '0') }

func (p *faultProxy) nextFault(r *http.Request, body []byte) (fault string, meanwhile func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch path := r.URL.Path[len("/n1"):]; {
	case p.frozen[nodeOfRequest(r)]:
		return "hang", nil
	case path == "/readyz": // The client probes a slow node.
		p.frozen[nodeOfRequest(r)] = p.freezesAfterProbe[nodeOfRequest(r)]
		return "pass", nil
	case path == "/healthz", isPolicyQuery(r):
		return "pass", nil
	}

	p.checkSharingLocked(r, body)
	if p.isShared && !isSharedRequest(r) {
		return "single", nil
	}

	if window := attemptOf(r).window; !p.isShared && window < 2*p.refusedWindow {
		p.t.Errorf("a window of %d ms was refused, and the next one is %d ms", p.refusedWindow, window)
	}
	p.refusedWindow = 0

	if len(p.script) > 0 {
		return p.nextScriptedFaultLocked(r, body), p.meanwhile
	}
	return p.nextNetworkFaultLocked(r, body), nil
}

func (p *faultProxy) nextScriptedFaultLocked(r *http.Request, body []byte) string {
	fault, lasts := strings.CutSuffix(p.script[0], "...")
	if !lasts {
		p.script = p.script[1:]
	}

	switch fault {
	case "freeze":
		p.frozen[nodeOfRequest(r)] = true
	case "freeze-later":
		p.freezesAfterProbe[nodeOfRequest(r)] = true
		return "hang"
	case "hold":
		late := r.Clone(p.t.Context())
		p.held = append(p.held, func() { _ = p.forward(late, nodeOfRequest(late), body).Body.Close() })
	case "refuse":
		if p.refusedWindow = attemptOf(r).window; p.refusedWindow == 0 {
			p.t.Errorf("%s %s has no attempt window", r.Method, r.URL)
		}
	}

	return fault
}

func (p *faultProxy) nextNetworkFaultLocked(r *http.Request, body []byte) string {
	age := r.Header.Get("Idempotency-Age")
	key := r.Header.Get("Idempotency-Key")
	isWrite := key != "" || bytes.Contains(body, []byte("idempotency_key"))
	id := r.Method + r.URL.Path[len("/n1"):]
	if isWrite {
		id += key + string(body)
	}

	switch {
	case p.network == "pass", p.network == "repeat":
		return p.network
	case p.network == "delay" && !isWrite: // A watch would wait for half a minute.
		return "pass"
	case p.unanswered[id] == 0:
		p.unanswered[id] = 1
		p.overtaken[id] = age != "0"
		if !isWrite {
			p.unanswered[id] = 3 // Concurrent reads look alike, so one of them could otherwise lose every time.
		}
		return p.network
	}

	if !isWrite {
		p.unanswered[id]--
		return "pass"
	}

	// A client cannot know the age of a key that its caller has chosen. The retry of an edit has a
	// lower bound of it, but a later call with the same key looks like a retry here.
	isChosen := strings.HasPrefix(key, "order-")
	isEdit := r.Method == http.MethodPatch || strings.HasSuffix(r.URL.Path, "/add")
	mayHaveAge := !isChosen || isEdit
	if age == "0" && (isChosen || !p.overtaken[id]) || age == "" && !isChosen || age != "" && !mayHaveAge {
		p.t.Errorf("the retry of %s has Idempotency-Age %q", id, age)
	}
	return "pass"
}

// ServeHTTP implements [http.Handler].
func (p *faultProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.active.Add(1)
	defer p.active.Add(-1)

	body, err := io.ReadAll(r.Body)
	abortOn(err)
	fault, meanwhile := p.nextFault(r, body)
	p.checkAttempt(r, body, fault)
	if p.forge(w, r, fault) || fault == "single" && p.applyFaultOfKey(w, r) {
		return
	}

	// On a busy machine a node would refuse some attempts, and the resent requests would use up the
	// faults of the script.
	if !p.hedged {
		widenWindow(r)
	}

	if optionOf(r, body, "cursor") == forgedCursor {
		body = setOption(r, body, "cursor", "")
	}

	node := nodeOfRequest(r)
	isStrict := r.URL.Query().Get("sloppy") == "false"
	switch fault {
	case "pass", "lose", "delay", "gateway", "interrupt", "slow", "cut", "single", "buffer", "is-first":
	case "pause":
		p.pauseNode(r)
	case "drop-headers":
		maps.DeleteFunc(r.Header, func(name string, _ []string) bool { return strings.ContainsAny(name, "_.") })
	case "has-age":
		if age := r.Header.Get("Idempotency-Age"); age == "" || age == "0" {
			p.t.Errorf("%s %s has the Idempotency-Age %q", r.Method, r.URL, age)
		}
	case "limit-2", "limit-100", "limit-1000":
		if want := strings.TrimPrefix(fault, "limit-"); optionOf(r, body, "limit") != want {
			p.t.Errorf("%s %s does not have limit=%s", r.Method, r.URL, want)
		}
	case "minimal":
		if r.Header.Get("Prefer") != "return=minimal" {
			p.t.Errorf("%s %s does not prefer return=minimal", r.Method, r.URL)
		}
	case "strict":
		if !isStrict {
			p.t.Errorf("%s %s is not strict", r.Method, r.URL)
		}
	case "partial":
		if isStrict {
			p.forge(w, r, "reject")
			return
		}
	case "interleave":
		meanwhile()
	case "other-cluster":
		node = 0
	case "repeat":
		_ = p.forward(r, node%p.cluster.n+1, body).Body.Close()
	case "short-page":
		body = setOption(r, body, "limit", 1)
	case "partial-page":
		if optionOf(r, body, "partial") != "true" {
			p.t.Errorf("%s %s does not allow a partial result", r.Method, r.URL)
		}
	case "reject-first", "forbid-first", "omit-first", "refuse-first", "applied-first", "quota-first":
		p.failFirstOperation(w, r, node, body, forgedProblems[strings.TrimSuffix(fault, "-first")])
		return
	default:
		p.t.Errorf("unknown fault %q", fault)
	}

	resp := p.forward(r, node, body)
	defer resp.Body.Close()

	isStream := strings.Contains(resp.Header.Get("Content-Type"), "ndjson")
	switch isFeed := isStream && !isSharedRequest(r); {
	case fault == "buffer":
		p.awaitOtherCalls(r)
		relayLines(w, resp, false)
	case fault == "partial":
		p.relayAsPartial(w, resp)
	case fault == "partial-page":
		var page fields
		abortOn(json.NewDecoder(resp.Body).Decode(&page))
		page["partial"] = true
		abortOn(json.NewEncoder(w).Encode(page))
	case fault == "gateway":
		http.Error(w, "no healthy upstream", http.StatusServiceUnavailable)
	case fault == "slow":
		abortOn(sleep.For(r.Context(), time.Second))
		relayLines(w, resp, false)
	case fault == "interrupt":
		meanwhile()
		fallthrough
	case fault == "delay":
		<-r.Context().Done()
		fallthrough
	case fault == "lose" && !isFeed:
		panic(http.ErrAbortHandler)
	case isStream && !isFeed:
		p.relayShared(w, r, body, resp)
	default:
		relayLines(w, resp, fault == "lose" || fault == "cut")
	}
}

// optionOf returns an option of a request. A query of an index has its options in its body.
func optionOf(r *http.Request, body []byte, name string) string {
	if !strings.Contains(r.URL.Path, "/indexes/") {
		return r.URL.Query().Get(name)
	}

	var options fields
	abortOn(json.Unmarshal(body, &options))
	return fmt.Sprint(options[name])
}

// setOption replaces an option that [optionOf] would return, and returns the new body.
func setOption(r *http.Request, body []byte, name string, value any) []byte {
	if !strings.Contains(r.URL.Path, "/indexes/") {
		query := r.URL.Query()
		query.Set(name, fmt.Sprint(value))
		r.URL.RawQuery = query.Encode()
		return body
	}

	var options map[string]json.RawMessage
	abortOn(json.Unmarshal(body, &options))
	options[name], _ = json.Marshal(value)
	body, _ = json.Marshal(options)
	return body
}

// forge responds without contacting a node, and reports whether the fault is of that kind.
func (p *faultProxy) forge(w http.ResponseWriter, r *http.Request, fault string) bool {
	out := json.NewEncoder(w)
	switch fault {
	case "hang", "freeze", "hold":
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	case "not-found":
		http.NotFound(w, r)
	case "redirect":
		http.Redirect(w, r, "/n1/healthz", http.StatusFound)
	case "empty-page":
		page := fields{"keys": []any{}, "count": 0, "complete": false}
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/keys") {
			page["next"] = r.URL.Query().Get("prefix")
		} else {
			page["cursor"] = forgedCursor
		}
		abortOn(out.Encode(page))
	case "feed-expired", "feed-stopping":
		w.Header().Set("Content-Type", "application/x-ndjson")
		abortOn(out.Encode(fields{"type": "of-a-later-release"}))
		abortOn(out.Encode(fields{"type": "error", "error": forgedProblems[strings.TrimPrefix(fault, "feed-")]}))
	case "reject-for-long":
		w.Header().Set("Retry-After", "600")
		return p.forge(w, r, "reject")
	case "building":
		w.Header().Set("Retry-After", "1")
		writeProblem(w, forgedProblems[fault])
	case "refuse":
		w.Header().Set("Starling-Time", strconv.FormatInt(time.Now().UnixMilli(), 10))
		fallthrough
	case "reject", "forbid", "internal", "changed", "applied", "quota":
		w.Header().Set("Keep-Alive", "direct")
		writeProblem(w, forgedProblems[fault])
	case "refuse-resent", "reject-resent", "quota-resent":
		writeProblem(w, forgedProblems[strings.TrimSuffix(fault, "-resent")])
	default:
		return false
	}

	return true
}

func writeProblem(w http.ResponseWriter, problem fields) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(problem["status"].(int))
	abortOn(json.NewEncoder(w).Encode(problem))
}

// forward sends a request to a node of the cluster, or to the other cluster if node is 0.
func (p *faultProxy) forward(r *http.Request, node int, body []byte) *http.Response {
	c := p.cluster
	if node == 0 {
		c, node = p.other, 1
	}

	req, err := http.NewRequestWithContext(r.Context(), r.Method,
		c.url(node, r.URL.RequestURI()[len("/n1"):]), bytes.NewReader(body))
	abortOn(err)
	req.Header = r.Header

	resp, err := p.cluster.http.Transport.RoundTrip(req)
	abortOn(err)
	return resp
}

func (p *faultProxy) failFirstOperation(w http.ResponseWriter, r *http.Request, node int, body []byte, problem fields) {
	var doc struct{ Operations, Results []any }
	abortOn(json.Unmarshal(body, &doc))
	body, _ = json.Marshal(fields{"operations": doc.Operations[1:]})
	resp := p.forward(r, node, body)
	defer resp.Body.Close()

	abortOn(json.NewDecoder(resp.Body).Decode(&doc))
	w.Header().Set("Keep-Alive", "direct")
	first := fields{"status": problem["status"], "problem": problem}
	abortOn(json.NewEncoder(w).Encode(fields{"results": append([]any{first}, doc.Results...)}))
}

// relayAsPartial copies the response to a get or to a batch of gets, and marks it as partial. A get
// without a value fails, as it does at a node.
func (p *faultProxy) relayAsPartial(w http.ResponseWriter, resp *http.Response) {
	if resp.Request.Method != http.MethodPost {
		resp.Header.Set("Starling-Partial-Read", p.mode)
		if resp.StatusCode == http.StatusNotFound {
			resp.StatusCode = http.StatusServiceUnavailable
			resp.Header.Set("X-Starling-Context", "none")
			resp.Header.Del("Content-Length")
			resp.Body = io.NopCloser(strings.NewReader(`{"type":"/problems/quorum-not-reached"}`))
		}
		relayLines(w, resp, false)
		return
	}

	var doc map[string][]fields
	abortOn(json.NewDecoder(resp.Body).Decode(&doc))
	for _, result := range doc["results"] {
		result["partial_read"] = p.mode
	}
	abortOn(json.NewEncoder(w).Encode(doc))
}

// relayLines copies a response as it arrives. With cut, it ends in the middle of the first line
// that has a key.
func relayLines(w http.ResponseWriter, resp *http.Response, cut bool) {
	maps.Copy(w.Header(), resp.Header)
	w.WriteHeader(resp.StatusCode)
	for lines := bufio.NewReader(resp.Body); ; w.(http.Flusher).Flush() {
		line, err := lines.ReadString('\n')
		if cut && strings.Contains(line, `"key"`) {
			line = line[:len(line)/2]
			err = io.EOF
		}
		fmt.Fprint(w, line)
		if err != nil {
			return
		}
	}
}

// abortOn closes the client's connection after an error, which is normal if the client has stopped
// waiting.
func abortOn(err error) {
	if err != nil {
		panic(http.ErrAbortHandler)
	}
}
