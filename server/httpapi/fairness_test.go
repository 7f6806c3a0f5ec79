package httpapi

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/internal/certs"
	"starling/server/httpapi/gate"
)

func TestAnotherUserOrBucketIsServedAtTheRequestLimit(t *testing.T) {
	const slots = 16
	s := secure(t, certs.Require, func(o *Options) { o.Admission = limits(slots, 0) })
	ada, bob := s.user("ada", time.Hour, "write b", "write other"), s.user("bob", time.Hour, "write b")

	for range slots {
		ticket := s.server.opts.Admission.Ticket(admit.Tenant{User: "ada", Bucket: "b"})
		if err := ticket.Wait(t.Context(), admit.Work{Kind: admit.Write}, time.Minute); err != nil {
			t.Fatal(err)
		}
		defer ticket.Release()
	}

	s.ask("PUT", testKey, "v", ada).wantProblem(503, "overloaded", "Nothing was written")
	s.ask("PUT", "/v1/buckets/other/keys/k", "v", ada).want(204)
	s.ask("PUT", testKey, "v", bob).want(204)
}

func TestExplanationsCountTowardsTheShareOfTheirBucket(t *testing.T) {
	const slots = 16
	d := &fakeDiagnostics{explain: func(context.Context, string, string) (coordinator.Explanation, error) {
		owner := node(1, coordinator.RoleOwner, version1)
		return coordinator.Explanation{Replicas: []coordinator.ExplainedReplica{owner}}, nil
	}}
	f := serve(t, func(o *Options) { o.Admin.Diagnostics, o.Admission = d, limits(slots, 0) })

	for range slots {
		ticket := f.server.opts.Admission.Ticket(admit.Tenant{Bucket: "b"})
		if err := ticket.Wait(t.Context(), admit.Work{}, time.Minute); err != nil {
			t.Fatal(err)
		}
		defer ticket.Release()
	}

	f.do("GET", "/v1/explain/b/k", "").wantProblem(503, "overloaded", "limit of 16 ")
	f.do("GET", "/v1/explain/other/k", "").want(200)
}

func TestAnotherBucketIsServedAtTheConnectionLimit(t *testing.T) {
	const connections = 4
	kv := newHeldKV(2 * connections)
	f := serve(t, func(o *Options) { o.KV, o.MaxConnections, o.DefaultTimeout = kv, connections, time.Minute })

	answers := make(chan *answer, connections+1)
	start := func(path string) {
		go func() { answers <- f.do("PUT", path, "v") }()
		select {
		case <-kv.entered:
		case a := <-answers:
			t.Fatalf("PUT %s returned %d", path, a.status)
		}
	}

	for range connections {
		start(testKey)
	}

	f.do("PUT", testKey, "v").wantProblem(503, "overloaded", "connections")
	f.do("GET", "/healthz", "").want(200)
	start("/v1/buckets/other/keys/k")

	close(kv.leave)
	for range cap(answers) {
		(<-answers).want(204)
	}
}

func TestEvictedWaitEndsAsUnchanged(t *testing.T) {
	f := serve(t, withWatcher(t), func(o *Options) { o.Admission = admit.New(admit.Options{Waits: 2}) })
	oldest := f.startWait("55s")
	f.awaitWaiters(1)
	newest := f.startWait("55s")
	f.awaitWaiters(2)

	f.server.opts.Admission.Waits.Enter(admit.Tenant{Bucket: "other"}, func() {})
	newest().want(404)

	f.do("PUT", testKey, "v").want(204)
	oldest().want(200)
}

func TestEvictedFeedEndsWithAnError(t *testing.T) {
	o := Options{Node: gate.Node{Admission: admit.New(admit.Options{Feeds: 2})}}
	inEveryProtocol(t, o, func(t *testing.T, b *feedBubble) {
		b.get(testFeed+"?since=now", 200)
		newest := b.get(testFeed+"?since=now", 200)

		b.get(testFeed+"?since=now", 503)

		ended := make(chan []byte)
		go func() {
			rest, _ := io.ReadAll(io.LimitReader(newest, 4096))
			ended <- rest
		}()

		b.get("/v1/buckets/other/changes?since=now", 200)
		if rest := <-ended; !strings.Contains(string(rest), "too-many-streams") {
			t.Errorf("the newest feed ended with %q", rest)
		}
	})
}
