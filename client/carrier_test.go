package client

import (
	"net/http"
	"testing"
	"time"
)

func TestSharedRequestRunsWhileAnyCallWaits(t *testing.T) {
	c := newClient(t, Options{Endpoints: []string{"a"}, DisableRing: true})
	shares := make([]*share, 3)
	for i := range shares {
		shares[i] = &share{method: http.MethodPut, attempt: &attempt{limit: time.Hour}, done: make(chan struct{})}
	}
	first, second, third := shares[0], shares[1], shares[2]
	r := c.newCarrier(shareKind{}, shares)
	defer r.attempt.finish()

	// The first call is cancelled, and its result arrives nevertheless.
	c.withdraw(r.kind, first)
	if err := r.deliver([]byte(`{"index":0,"status":204}`), nil, 0); err != nil {
		t.Fatal(err)
	}

	if c.withdraw(r.kind, second); r.attempt.ctx.Err() != nil {
		t.Error("the request was cancelled while the third call was waiting")
	}
	if c.withdraw(r.kind, third); r.attempt.ctx.Err() == nil {
		t.Error("the request continues although no call is waiting")
	}
}

func TestOperationThatABatchCannotParseGoesAlone(t *testing.T) {
	c := newClient(t, Options{Endpoints: []string{"a"}, DisableRing: true})
	s := &share{method: http.MethodPut, attempt: &attempt{limit: time.Hour}, done: make(chan struct{})}
	r := c.newCarrier(shareKind{}, []*share{s})
	defer r.attempt.finish()

	err := r.deliver([]byte(`{"index":0,"status":400,"problem":{"type":"/problems/bad-body"}}`), nil, 0)
	if err != nil || s.resp != nil || s.err != nil {
		t.Errorf("deliver returned %v, and gave the call the response %v and the error %v", err, s.resp, s.err)
	}
}
