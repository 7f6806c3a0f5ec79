package client

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestFirstWriteThroughABalancerNamesItsCluster(t *testing.T) {
	var queries, writes atomic.Int32
	balancer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/healthz" && queries.Add(1) == 1:
			w.WriteHeader(http.StatusBadGateway)
		case r.URL.Path == "/healthz":
			w.Header().Set(headerCluster, "east")
		case r.Header.Get(headerCluster) != "east":
			t.Error("the write names no cluster")
		case writes.Add(1) == 1:
			<-r.Context().Done()
		}
	}))
	defer balancer.Close()

	c := newClient(t, Options{Endpoints: []string{balancer.URL}, DisableRing: true})
	c.configured[0].wasIdentified.Store(false)
	if _, err := c.Put(t.Context(), "b", "k", nil, nil); err != nil || c.Stats().Hedges == 0 {
		t.Errorf("the put returned %v after %d hedges", err, c.Stats().Hedges)
	}

	before := queries.Load()
	if put(t, c, "k"); queries.Load() != before {
		t.Error("the client keeps querying an endpoint that reports no time")
	}
}
