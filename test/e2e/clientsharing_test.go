//go:build clients

package e2e

import (
	"bufio"
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
)

// This file has the parts of [faultProxy] that concern the requests which several calls share.
//
// In a case that is `shared`, only such requests meet the faults of the script. Some keys also have
// a fault of their own, which is the same whether or not their calls share a request:
//
//	forbidden/…  is rejected with 403
//	no-quorum/…  fails with 503, and may have been applied
//	applied/…    fails with result-lost
//	stalled/…    gets no result until the other calls of the step have returned
//
// The fault "buffer" withholds a whole response for as long, as a buffering proxy would.

func isSharedRequest(r *http.Request) bool {
	return strings.HasSuffix(r.URL.Path, "/batch") && r.Header.Get("Accept") == "application/x-ndjson"
}

func operationsOf(body []byte) []client.OpDocument {
	var doc client.BatchDocument[client.OpDocument]
	abortOn(json.Unmarshal(body, &doc))
	return doc.Operations
}

// checkSharingLocked fails the test if a request breaks a rule for sharing. It applies to all
// cases.
func (p *faultProxy) checkSharingLocked(r *http.Request, body []byte) {
	isHedge := attemptOf(r).isHedge
	if !isSharedRequest(r) {
		key := r.Header.Get("Idempotency-Key")
		_, isUnknown := p.unknown[key]
		if p.isShared && !p.hedged && p.mode == "linearizable" && key != "" && p.sentKeys[key] && !isUnknown {
			p.t.Errorf("%s %s has moved a linearizable write", r.Method, r.URL)
		}
		p.sentKeys[key] = true
		return
	}

	p.sharedRequests++
	ops := operationsOf(body)
	if len(ops) < 2 || len(ops) > 32 || len(body) > 65<<10 || isHedge {
		p.t.Errorf("a shared request has %d operations, %d bytes and the headers %v", len(ops), len(body), r.Header)
	}

	for _, op := range ops {
		isStrict := r.URL.Query().Get("sloppy") == "false"
		if p.isShared && op.Key != nil && strings.HasPrefix(*op.Key, "strict/") != isStrict {
			p.t.Errorf("the key %s shares the options %s", *op.Key, r.URL.RawQuery)
		}
		if op.IdempotencyKey == nil {
			continue
		}

		// A hedge can overtake the shared request, which the header's age then does not show.
		key := *op.IdempotencyKey
		if p.sentKeys[key] && !p.hedged || strings.HasPrefix(key, "order-") || r.Header.Get("Idempotency-Age") != "0" {
			p.t.Errorf("the write %s shares a request, but is not the first attempt under a new key", key)
		}
		if attemptOf(r).window == 0 {
			p.t.Errorf("the shared write %s has no window", key)
		}
		p.sentKeys[key] = true
	}
}

// problemOfKey returns the error that a key always has, or nil.
func problemOfKey(key string) fields {
	switch {
	case strings.HasPrefix(key, "forbidden/"):
		return forgedProblems["forbid"]
	case strings.HasPrefix(key, "applied/"):
		return forgedProblems["applied"]
	case strings.HasPrefix(key, "no-quorum/"):
		return fields{"status": 503, "type": "/problems/quorum-not-reached", "maybe_applied": true}
	}
	return nil
}

// applyFaultOfKey is called for a single request in a shared case, and reports whether it has
// responded.
func (p *faultProxy) applyFaultOfKey(w http.ResponseWriter, r *http.Request) bool {
	// The Go client shares requests only while others are running.
	abortOn(sleep.For(r.Context(), 30*time.Millisecond))

	_, key, _ := strings.Cut(r.URL.Path, "/keys/")
	if strings.HasPrefix(key, "stalled/") {
		p.awaitOtherCalls(r)
	}

	problem := problemOfKey(key)
	if problem != nil {
		writeProblem(w, problem)
	}
	return problem != nil
}

func (p *faultProxy) awaitOtherCalls(r *http.Request) {
	p.mu.Lock()
	returned := p.othersReturned
	p.mu.Unlock()

	select {
	case <-returned:
	case <-r.Context().Done():
		panic(http.ErrAbortHandler)
	}
}

// relayShared copies the response to a shared request, and applies the faults of its keys.
func (p *faultProxy) relayShared(w http.ResponseWriter, r *http.Request, body []byte, resp *http.Response) {
	resp.Header.Del("Content-Length")
	maps.Copy(w.Header(), resp.Header)
	w.WriteHeader(resp.StatusCode)

	var stalled bytes.Buffer
	ops := operationsOf(body)
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); w.(http.Flusher).Flush() {
		var result client.StreamedResult
		abortOn(json.Unmarshal(lines.Bytes(), &result))

		key := ""
		if text := ops[result.Index].Key; text != nil {
			key = *text
		}

		switch problem := problemOfKey(key); {
		case problem != nil:
			line := fields{"index": result.Index, "status": problem["status"], "problem": problem}
			abortOn(json.NewEncoder(w).Encode(line))
		case strings.HasPrefix(key, "stalled/"):
			stalled.WriteString(lines.Text() + "\n")
		default:
			_, _ = w.Write([]byte(lines.Text() + "\n")) // The client may have stopped waiting.
		}
	}

	if stalled.Len() > 0 {
		p.awaitOtherCalls(r)
		_, _ = stalled.WriteTo(w)
	}
}
