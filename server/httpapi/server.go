package httpapi

import (
	"context"
	_ "embed" // the OpenAPI document
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/go-chi/chi/v5"

	"starling/internal/memory"
	"starling/internal/workers"
	"starling/server/health/traffic"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/dynamodb"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/conns"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
)

// Server serves the HTTP API of one node. Create it with [New]. It is safe for concurrent use.
type Server struct {
	// Admin serves the routes that do not access values.
	Admin *adminapi.API

	opts    Options
	router  *chi.Mux
	tables  *dynamodb.API
	gate    *gate.Gate
	conns   *conns.Server
	metrics *metrics.Metrics
	workers workers.Pool // runs calls to the KV; see await
	// clusterHeader is nil until the first request after the node has joined.
	clusterHeader atomic.Pointer[clusterHeader]
	collector     memory.IdleCollector // see manyWaiters
}

// New creates a server and registers its metrics.
func New(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	s := &Server{opts: o, router: chi.NewRouter(), metrics: metrics.New(o.Congestion)}
	s.conns = conns.New(conns.Options{
		Guard:            o.Guard,
		Admission:        o.Admission,
		Logger:           o.Logger,
		Draining:         o.Draining,
		MaxConnections:   o.MaxConnections,
		MaxTimeout:       o.MaxTimeout,
		ShutdownGrace:    o.ShutdownGrace,
		DrainDelay:       o.DrainDelay,
		OtherPortsClosed: o.OtherPortsClosed,
	}, s.metrics)

	s.metrics.Register(o.Metrics, o.Admission, s.conns.Len, o.MaxConnections)

	s.gate = &gate.Gate{Node: o.Node, Conns: s.conns, Metrics: s.metrics, MaxConnections: o.MaxConnections}
	s.Admin = adminapi.New(o.Admin, s.gate, s.router, openAPI)
	s.tables = dynamodb.New(o.DynamoDB, s.gate, o.Metrics)
	s.routes()
	return s, nil
}

// Serve serves requests on ln until ctx is done. It returns nil after a graceful shutdown, which
// [conns.Server.Serve] describes, and otherwise the error that stopped it.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	s.workers.Open()
	defer s.workers.Close()
	return s.conns.Serve(ctx, ln, s.Handler())
}

// keyRoute is the route of a key. Handlers parse the key from the escaped path instead of using the
// wildcard, because the router cannot distinguish %2F from %252F.
const keyRoute = "/v1/buckets/{bucket}/keys/*"

func (s *Server) routes() {
	s.router.Method(http.MethodGet, keyRoute, s.keyHandler(op.Get))
	s.router.Method(http.MethodHead, keyRoute, s.keyHandler(op.Head))
	s.router.Method(http.MethodPut, keyRoute, s.keyHandler(op.Put))
	s.router.Method(http.MethodDelete, keyRoute, s.keyHandler(op.Delete))
	s.router.Method(http.MethodPatch, keyRoute, s.keyHandler(op.Patch))
	s.router.Method(http.MethodPost, keyRoute, s.addHandler())

	s.router.Method(http.MethodGet, listRoute, http.HandlerFunc(s.listKeys))
	s.router.Method(http.MethodDelete, listRoute, http.HandlerFunc(s.deleteKeys))
	s.router.Method(http.MethodGet, "/v1/buckets/{bucket}/scan", http.HandlerFunc(s.scanKeys))
	s.router.Method(http.MethodPost, "/v1/buckets/{bucket}/batch", s.valueHandler(op.Batch, s.admitBatch, s.batch))
	s.router.Post("/v1/buckets/{bucket}/transaction", s.valueHandler(op.Transaction, s.admitTransaction, s.transact))
	s.router.Post(indexRoute+"/query", s.indexHandler(op.Query, s.respondQuery))
	s.router.Post(indexRoute+"/count", s.indexHandler(op.CountEntries, s.respondCount))
	s.router.Get(changesRoute, s.followChanges)
	s.router.Post(changesRoute, s.followChanges)

	unrouted := s.Admin.Public(s.unrouted)
	s.router.NotFound(unrouted)
	s.router.MethodNotAllowed(unrouted)
}

// Handler returns the handler for all routes. It must not be wrapped in anything that cleans paths,
// such as [http.ServeMux], because that would change keys.
func (s *Server) Handler() http.Handler {
	return s.gate.WithCORS(s.withClusterID(s.withQuorumWarning(withJoinedParts(http.HandlerFunc(s.route)))))
}

func (s *Server) route(w http.ResponseWriter, r *http.Request) {
	if dynamodb.Matches(r) {
		s.tables.ServeHTTP(w, r)
	} else {
		s.router.ServeHTTP(w, r)
	}
}

// hNoQuorum is set in every response of a node that cannot accept a quorum write. The node lacks
// the writes that clients have made elsewhere, so they use it last.
const hNoQuorum = "Starling-No-Quorum"

// withQuorumWarning returns a handler that sets hNoQuorum if it applies, and calls next.
func (s *Server) withQuorumWarning(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.gate.LacksWriteQuorum() {
			w.Header().Set(hNoQuorum, "true")
		}
		next.ServeHTTP(w, r)
	})
}

// unrouted handles requests that match no route: OPTIONS requests, unknown paths and unsupported
// methods.
func (s *Server) unrouted(w http.ResponseWriter, r *http.Request) *problem.Problem {
	if gate.IsPreflight(r) && s.gate.AllowsOrigin(r) {
		// Succeed for unknown paths too, so that the page receives the 404 of the actual request.
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	allowed := s.allowedMethods(r)
	if len(allowed) == 0 {
		return problem.NoSuchRoute()
	}

	list := strings.Join(allowed, ", ")
	w.Header().Set("Allow", list)
	if r.Method != http.MethodOptions {
		return problem.KindMethod.New("This resource supports only the methods " + list + ".")
	}
	if isServerWide(r) {
		if err := s.gate.CheckReady(); err != nil {
			return problem.KindNotReady.New(problem.ErrorText(err))
		}
	}

	w.WriteHeader(http.StatusNoContent)
	return nil
}

// isServerWide reports whether an OPTIONS request refers to the server as a whole. Load balancers
// use such requests as health checks, and HAProxy does so by default.
func isServerWide(r *http.Request) bool { return r.URL.Path == "/" || r.URL.Path == "*" }

// allowedMethods returns the methods that the request's path supports, including OPTIONS. It
// returns nil if the path matches no route.
func (s *Server) allowedMethods(r *http.Request) (methods []string) {
	path := r.URL.Path
	if r.URL.RawPath != "" {
		path = r.URL.RawPath
	}

	isRouted := func(method string) bool {
		route := chi.NewRouteContext()
		if !s.router.Match(route, method, path) {
			return false
		}
		return method != http.MethodPost || route.RoutePattern() != keyRoute || isAdd(path)
	}

	serverWide := r.Method == http.MethodOptions && path == "*"
	candidates := []string{
		http.MethodDelete, http.MethodGet, http.MethodHead, http.MethodPatch, http.MethodPost, http.MethodPut,
	}
	for _, m := range candidates {
		if serverWide || isRouted(m) {
			methods = append(methods, m)
		}
	}

	if len(methods) > 0 {
		methods = append(methods, http.MethodOptions)
		slices.Sort(methods)
	}
	return methods
}

// openAPI is the OpenAPI 3.1 description of this API.
//
//go:embed openapi.yaml
var openAPI []byte

// Traffic returns the key request counters, accumulated since the server was created.
func (s *Server) Traffic() traffic.Counts { return s.metrics.Traffic() }

// Connections returns the number of open client connections and their limit.
func (s *Server) Connections() (open, limit int) {
	return s.conns.Len(), s.opts.MaxConnections
}
