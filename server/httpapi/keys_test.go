package httpapi

import (
	"context"
	"testing"
	"time"

	"starling/coordinator"
	"starling/internal/waittest"
)

// A hung KV that ignores its context does not delay the response beyond the deadline. The request
// counts as in flight until the KV returns.
func TestDeadlineIsEnforcedWhenKVHangs(t *testing.T) {
	kv := newHeldKV(8)
	f := serve(t, func(o *Options) { o.KV, o.Admission = kv, limits(3, 0) })
	for i, method := range []string{"GET", "PUT", "DELETE"} {
		start := time.Now()
		a := f.do(method, testKey+"?timeout=150ms", "")
		took := time.Since(start)
		doc := a.wantProblem(504, "deadline-exceeded", "timed out")
		if write := method != "GET"; doc["maybe_applied"] != write {
			t.Errorf("%s returned the problem %v, want maybe_applied=%v", method, doc, write)
		}
		if took < 150*time.Millisecond {
			t.Errorf("%s: answered after %v, before the deadline", method, took)
		}

		<-kv.entered
		if got := f.admitted().Requests; got != int64(i+1) {
			t.Errorf("%d requests are in flight", got)
		}
	}

	f.do("GET", testKey, "").wantProblem(503, "overloaded")
	close(kv.leave)
	waittest.Eventually(t, "admission is released", func() bool { return f.admitted().Requests == 0 })

	f.do("GET", testKey, "").want(404)
	<-kv.entered
	if n := f.counter("overdue"); n != 3 {
		t.Errorf("%v requests are counted as overdue", n)
	}

	for _, op := range []string{"get", "put", "delete"} {
		if f.counter("requests", "504", "quorum", op) != 1 {
			t.Errorf("%v: not counted once as 504", op)
		}
		if f.counter("requests", "200", "quorum", op) != 0 {
			t.Errorf("%v: counted as 200", op)
		}
	}
}

// A KV that returns just as the timeout response is written does not cause a second response.
func TestSingleResponseAtDeadline(t *testing.T) {
	kv := &memoryKV{now: time.Now}
	f := serve(t, func(o *Options) { o.KV = lateKV{kv} })
	for range 20 {
		if a := f.do("GET", testKey+"?timeout=1ms", ""); a.status != 504 && a.status != 404 {
			t.Fatalf("a GET at its deadline returned %d %s, want 504 or 404", a.status, a.body)
		}
	}

	waittest.Eventually(t, "admission is released", func() bool {
		return f.admitted().Requests == 0 && f.admitted().BufferBytes == 0
	})
}

// lateKV returns a millisecond after the deadline, when its grace period ends.
type lateKV struct{ *memoryKV }

func (kv lateKV) Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
	time.Sleep(time.Millisecond + overdueGrace)
	return kv.memoryKV.Get(ctx, req)
}

// A panic after the deadline does not cause a second response.
func TestPanicAfterTheDeadline(t *testing.T) {
	kv := newHeldKV(1)
	f := serve(t, func(o *Options) { o.KV = panicKV{kv} })
	f.do("GET", testKey+"?timeout=1ms", "").wantProblem(504, "deadline-exceeded")
	close(kv.leave)
	waittest.Eventually(t, "the panic is counted", func() bool {
		return f.counter("panics") == 1
	})
	waittest.Eventually(t, "admission is released", func() bool { return f.admitted().Requests == 0 })
	if f.counter("requests", "500", "quorum", "get") != 0 {
		t.Error("counted as 500 too")
	}
}
