package httpapi

import (
	"net/http"

	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// hCluster holds the ID of the node's cluster in a response, and the ID that the client expects in
// a request. A cluster recognizes only the retries of its own writes, so a client must not retry at
// another.
const hCluster = "X-Starling-Cluster"

// clusterHeader caches the value of hCluster, so that a request does not allocate it.
type clusterHeader struct {
	id    [16]byte
	value []string
}

// withClusterID returns a handler that sets hCluster, and calls next unless the request is meant
// for another cluster. A node that has not joined a cluster neither checks nor sets the header.
func (s *Server) withClusterID(next http.Handler) http.Handler {
	reject := s.Admin.Public(func(w http.ResponseWriter, r *http.Request) *problem.Problem {
		markDirect(w, r)
		return problem.KindWrongCluster.New("This node belongs to cluster " + w.Header().Get(hCluster) +
			", but the client has been using another cluster. Give each client the endpoints of only one cluster.")
	})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if settings := s.opts.Cluster.Map().Settings; !settings.IsZero() {
			own := s.clusterHeader.Load()
			if own == nil || own.id != settings.Cluster {
				own = &clusterHeader{settings.Cluster, []string{wire.ClusterID(settings)}}
				s.clusterHeader.Store(own)
			}

			w.Header()[hCluster] = own.value
			if expected := r.Header[hCluster]; len(expected) > 0 && expected[0] != own.value[0] {
				reject(w, r)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}
