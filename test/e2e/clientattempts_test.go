//go:build clients

package e2e

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/internal/sleep"
	"starling/internal/waittest"
)

// This file has the parts of [faultProxy] that concern the header Starling-Attempt, and these
// faults:
//
//	is-first      fails the test unless the request looks like a first attempt
//	freeze-later  never responds, and freezes the node once it has answered a probe
//	pause         freezes the node for a second, and fails the test if the client stops waiting

const attemptFormat = "sent=%d, window=%d, first=%d"

// attemptHeader holds the members of a Starling-Attempt header. The times are in milliseconds.
type attemptHeader struct {
	sent, window, first int64
	isHedge             bool
}

// attemptOf returns the Starling-Attempt header of a request, or zeros if it has none.
func attemptOf(r *http.Request) (a attemptHeader) {
	text := r.Header.Get("Starling-Attempt")
	_, _ = fmt.Sscanf(text, attemptFormat, &a.sent, &a.window, &a.first)
	a.isHedge = strings.HasSuffix(text, ", hedge")
	return a
}

// isPolicyQuery reports whether the client has sent r only to learn the header Starling-Hedge.
func isPolicyQuery(r *http.Request) bool { return attemptOf(r).sent == 1 }

// widenWindow keeps a node from refusing a request that the proxy or the machine has delayed.
func widenWindow(r *http.Request) {
	if a := attemptOf(r); a.window > 0 {
		r.Header.Set("Starling-Attempt", fmt.Sprintf(attemptFormat, a.sent, max(a.window, 60_000), a.first))
	}
}

// generatedKeys returns the idempotency keys of a request that the client has generated itself.
func generatedKeys(r *http.Request, body []byte) []string {
	keys := slices.Clone(r.Header.Values("Idempotency-Key"))
	if strings.HasSuffix(r.URL.Path, "/batch") {
		for _, op := range operationsOf(body) {
			if op.IdempotencyKey != nil {
				keys = append(keys, *op.IdempotencyKey)
			}
		}
	}

	return slices.DeleteFunc(keys, func(key string) bool { return strings.HasPrefix(key, "order-") })
}

// checkAttempt fails the test if a write breaks a rule for stamps or for the time of a retry. It
// applies to all cases. fault is the fault that the request is about to meet.
func (p *faultProxy) checkAttempt(r *http.Request, body []byte, fault string) {
	a := attemptOf(r)
	if a.window == 0 || a.isHedge || isPolicyQuery(r) {
		return
	}

	isFirst := r.Header.Get("Idempotency-Age") == "0"
	if a.first == 0 || isFirst && a.first != a.sent || fault == "is-first" && !isFirst {
		p.t.Errorf("%s %s meets the fault %s with the headers %v", r.Method, r.URL, fault, r.Header)
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for _, key := range generatedKeys(r, body) {
		// On a busy machine, an attempt that the client has abandoned can arrive after its retry.
		earlier, ok := p.unknown[key]
		if ok && (a.sent < earlier.sent || isFirst && p.hedged) {
			continue
		}

		if ok && (a.first != earlier.first || isFirst) {
			p.t.Errorf("an attempt with the header %+v is retried with %+v", earlier, a)
		}
		if left := time.Until(time.UnixMilli(earlier.sent + earlier.window)); left > 0 && p.mode == "linearizable" {
			p.t.Errorf("%s %s is retried %v before the end of its window", r.Method, r.URL, left)
		}
		if slices.Contains([]string{"lose", "delay", "gateway", "hang", "freeze", "hold"}, fault) {
			p.unknown[key] = a
		}
	}
}

// pauseNode applies the fault "pause".
func (p *faultProxy) pauseNode(r *http.Request) {
	setFrozen := func(isFrozen bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.frozen[nodeOfRequest(r)] = isFrozen
	}

	setFrozen(true)
	defer setFrozen(false)

	if sleep.For(r.Context(), time.Second) != nil {
		p.t.Errorf("the client has abandoned %s %s", r.Method, r.URL)
	}
	widenWindow(r)
}

// On a busy machine a probe can be slow enough to end an attempt, so one of many tries must pass.
func TestClientsKeepALinearizableWriteAtABusyNode(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, call func(options, call fields) string) {
		nodes := startFakeNodes(t, "a1", "a2", "a3")
		nodes.isLinearizable.Store(true)

		clients := 0
		waittest.Eventually(t, "a slow put to be sent once", func() bool {
			clients++ // A driver keeps one client for each set of options.
			options := fields{"endpoints": nodes.urls("a1", "a2", "a3"), "timeout_ms": 20_000 + clients}

			nodes.latency.Store(0)
			call(options, fields{"op": "put", "key": "k", "value": "v"})

			nodes.requests.Store(0)
			nodes.latency.Store(int64(600 * time.Millisecond))
			call(options, fields{"op": "put", "key": "k", "value": "v"})
			return nodes.requests.Load() == 1
		})
	})
}
