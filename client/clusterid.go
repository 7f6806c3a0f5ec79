package client

import (
	"context"
	"net/http"
	"sync/atomic"
)

// This file keeps each call within one cluster. A cluster does not recognize the retry of a write
// that another cluster has applied, so linked clusters would count a retried increment twice.

// headerCluster holds the ID of the node's cluster in a response. In a request, it makes the nodes
// of all other clusters respond with status 421.
const headerCluster = "X-Starling-Cluster"

// clusterID holds the ID of a cluster, or "" if it is unknown. It is safe for concurrent use.
type clusterID struct{ id atomic.Pointer[string] }

func (c *clusterID) get() string {
	if id := c.id.Load(); id != nil {
		return *id
	}
	return ""
}

// recordCluster notes which cluster has responded at an endpoint. The client stays with the first
// cluster that responds. It moves only if a configured endpoint of that cluster starts to lead to
// another one, as after a failover by DNS. Calls in progress do not move.
func (c *Client) recordCluster(e *endpoint, header http.Header) {
	ids := header[headerCluster]
	if e.advertised || len(ids) == 0 || ids[0] == e.cluster.get() {
		return
	}

	id, before := ids[0], ""
	if previous := e.cluster.id.Swap(&id); previous != nil {
		before = *previous
	}
	if current := c.cluster.id.Load(); current == nil || *current == before {
		c.cluster.id.CompareAndSwap(current, &id)
	}
}

// identifyCluster learns the cluster's ID from an endpoint, if k is a write that could otherwise be
// applied by one cluster and retried at another. Even a single endpoint can lead to both. If the
// outcome has an error, no node was reached, and the write must not be sent yet.
func (c *Client) identifyCluster(ctx context.Context, k *call, t *attempt) outcome {
	e := t.endpoint
	if !k.write || !k.accessesKeys || c.cluster.get() != "" || e.advertised || e.hidesCluster.Load() {
		return outcome{}
	}

	query := c.newAttempt(t.ctx, e, t.limit)
	defer query.finish()

	health := &call{method: http.MethodGet, path: "/healthz"}
	a, err := c.send(health, query)
	if err != nil {
		return c.classifyTransportError(ctx, k, t, err, false)
	}
	if a.header[headerCluster] != nil {
		return outcome{}
	}

	if out := c.classifyResponse(health, e, a); out.retryable {
		return out
	}
	e.hidesCluster.Store(a.status < http.StatusInternalServerError)
	return outcome{}
}
