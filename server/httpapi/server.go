package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-chi/chi/v5"

	"starling/coordinator/admit"
	"starling/internal/memory"
	"starling/internal/workers"
	"starling/server/console"
	"starling/server/health/traffic"
)

// Server serves the HTTP API of one node. Create it with [New]. It is safe for concurrent use.
type Server struct {
	opts    Options
	router  *chi.Mux
	metrics *metrics
	workers workers.Pool // runs calls to the KV; see await
	layouts layoutCache
	// clusterHeader is nil until the first request after the node has joined.
	clusterHeader atomic.Pointer[clusterHeader]
	// fanOuts and explanations are semaphores; see maxFanOuts.
	fanOuts, explanations chan struct{}
	open                  openConns
	stopping              atomic.Bool // set once Serve's context is done
	keepAlive             atomic.Bool // omit "Connection: close" even though the node is stopping
	// endWaits is closed when the server has closed its listener. It ends all waiting requests.
	endWaits  chan struct{}
	collector memory.IdleCollector // see manyWaiters
	// streams is canceled by endStreams when the server starts to stop. It ends all change feeds.
	streams    context.Context
	endStreams context.CancelFunc
}

// New creates a server and registers its metrics.
func New(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	s := &Server{
		opts:         o,
		router:       chi.NewRouter(),
		fanOuts:      make(chan struct{}, maxFanOuts),
		explanations: make(chan struct{}, maxFanOuts),
		open:         openConns{limit: o.MaxConnections, admission: o.Admission},
		endWaits:     make(chan struct{}),
	}
	s.streams, s.endStreams = context.WithCancel(context.Background())

	s.metrics, err = newMetrics(o.Metrics, s)
	if err != nil {
		return nil, fmt.Errorf("register HTTP metrics: %w", err)
	}

	s.routes()
	return s, nil
}

// keyRoute is the route of a key. Handlers parse the key from the escaped path instead of using the
// wildcard, because the router cannot distinguish %2F from %252F.
const keyRoute = "/v1/buckets/{bucket}/keys/*"

func (s *Server) routes() {
	s.router.Method(http.MethodGet, keyRoute, s.keyHandler(opGet))
	s.router.Method(http.MethodHead, keyRoute, s.keyHandler(opHead))
	s.router.Method(http.MethodPut, keyRoute, s.keyHandler(opPut))
	s.router.Method(http.MethodDelete, keyRoute, s.keyHandler(opDelete))
	s.router.Method(http.MethodPatch, keyRoute, s.keyHandler(opPatch))
	s.router.Method(http.MethodPost, keyRoute, s.addHandler())

	s.router.Method(http.MethodGet, listRoute, http.HandlerFunc(s.listKeys))
	s.router.Method(http.MethodDelete, listRoute, http.HandlerFunc(s.deleteKeys))
	s.router.Method(http.MethodPost, "/v1/buckets/{bucket}/batch", s.valueHandler(opBatch, s.admitBatch, s.batch))
	s.router.Get(changesRoute, s.followChanges)
	s.router.Post(changesRoute, s.followChanges)

	s.get("/v1/buckets", s.admin(forUsers, s.getBuckets, "count", "after"))
	s.get(bucketRoute, s.admin(forUsers, s.getBucket))
	s.router.Put(bucketRoute, s.admin(forAdmins, s.declareBucket, "confirm"))
	s.router.Patch(bucketRoute, s.admin(forAdmins, s.declareBucket, "confirm"))
	s.router.Delete(bucketRoute, s.admin(forAdmins, s.dropBucket, "confirm"))

	s.get("/v1/ring", s.admin(forUsers, s.getRing))
	s.get("/v1/ring/{bucket}/*", s.admin(forUsers, s.getKeyRing))
	s.get("/v1/explain/{bucket}/*", s.admin(forUsers, s.getExplanation))

	s.get("/v1/cluster", s.admin(forOperators, s.getCluster))
	s.get("/v1/cluster/plan", s.adminRepeated(forOperators, s.getPlan, planParams...))
	s.get("/v1/cluster/safe-to-stop", s.admin(forOperators, s.getSafety, "node"))
	for _, kind := range []ChangeKind{ChangeLeave, ChangeRemove, ChangeReplace} {
		s.router.Post("/v1/cluster/"+string(kind), s.admin(forAdmins, s.changeMembers(kind)))
	}
	s.router.Post("/v1/cluster/accept-loss", s.admin(forAdmins, s.acceptLoss))
	s.router.Post("/v1/cluster/relay", s.admin(forOperators, s.relay, "node", "method", "path"))

	s.get("/v1/node", s.admin(forOperators, s.getHost))
	s.get("/v1/node/peers", s.admin(forOperators, s.getReach))
	s.get(transferLimitRoute, s.admin(forOperators, s.getTransferLimit))
	s.router.Put(transferLimitRoute, s.admin(forOperators, s.putTransferLimit))
	s.router.Delete(transferLimitRoute, s.admin(forOperators, s.deleteTransferLimit))

	s.get("/v1/hints", s.admin(forOperators, s.getHints))
	s.router.Post("/v1/hints/replay", s.admin(forOperators, s.replayHints, "target"))
	s.get("/v1/convergence", s.admin(forOperators, s.getConvergence, "pairs", "stale"))
	s.get("/v1/repair", s.admin(forOperators, s.getRepair))
	s.router.Post("/v1/repair", s.admin(forOperators, s.startRepair, "partition", "bucket", "node", "local"))
	s.get("/v1/scrub", s.admin(forOperators, s.scrub))
	s.router.Post("/v1/scrub", s.admin(forAdmins, s.scrub))

	s.get("/v1/health", s.admin(forOperators, s.getHealth))
	s.get("/v1/history", s.admin(forOperators, observerHandler(s.opts.Observer, Observer.History)))
	s.get("/v1/events", s.admin(forOperators, observerHandler(s.opts.Observer, Observer.Events)))
	s.get("/v1/top", s.admin(forOperators, s.getTop, "limit"))
	s.get(traceRoute, s.admin(forOperators, s.getTrace))
	s.router.Put(traceRoute, s.admin(forOperators, s.traceNextRequest, "op"))
	s.get("/metrics", s.admin(forOperators, s.getMetrics))
	s.get("/debug/pprof/{profile}", s.admin(forOperators, s.getProfile, "seconds", "debug"))

	s.accessRoutes()
	s.backupRoutes()
	s.linkRoutes()

	s.get("/healthz", s.admin(forAnyone, s.getLive))
	s.get("/readyz", s.admin(forAnyone, s.getReady))
	s.get("/openapi.yaml", s.admin(forAnyone, getDocument))
	s.get("/", s.admin(forAnyone, getConsole))
	s.get(console.Prefix+"*", s.admin(forAnyone, getConsole))

	unrouted := s.public(s.unrouted)
	s.router.NotFound(unrouted)
	s.router.MethodNotAllowed(unrouted)
}

// get registers h for both GET and HEAD requests to path.
func (s *Server) get(path string, h http.HandlerFunc) {
	s.router.Method(http.MethodGet, path, h)
	s.router.Method(http.MethodHead, path, h)
}

// Handler returns the handler for all routes. It must not be wrapped in anything that cleans paths,
// such as [http.ServeMux], because that would change keys.
func (s *Server) Handler() http.Handler { return s.withCORS(s.withClusterID(s.router)) }

// adminHandler handles a request that does not access values. It either writes a response or
// returns a problem, which is then sent as the response.
type adminHandler func(w http.ResponseWriter, r *http.Request) *problem

// admin returns the handler for an admin route. The route accepts only the query parameters in
// params, each at most once.
func (s *Server) admin(rule accessRule, h adminHandler, params ...string) http.HandlerFunc {
	return s.wrapAdmin(rule, h, func(query string) *problem { return checkParams(query, params, false) })
}

// public returns a handler that calls h for any caller and with any query.
func (s *Server) public(h adminHandler) http.HandlerFunc {
	return s.wrapAdmin(forAnyone, h, func(string) *problem { return nil })
}

// adminRepeated is like admin, but allows parameters to be repeated.
func (s *Server) adminRepeated(rule accessRule, h adminHandler, params ...string) http.HandlerFunc {
	return s.wrapAdmin(rule, h, func(query string) *problem { return checkParams(query, params, true) })
}

// wrapAdmin wraps h with the steps that all admin routes share: authorization, query validation,
// audit logging, error responses, panic recovery and metrics.
func (s *Server) wrapAdmin(rule accessRule, h adminHandler, check func(query string) *problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		rec := &recorder{ResponseWriter: w}
		s.start(rec, r)
		defer s.finish(rec, r)
		defer func() { s.metrics.observe(opAdmin, labelNone, rec.status, time.Since(start), traceParent(r)) }()
		defer s.handlePanic(rec, r)

		r = withAdminRequest(rec, r)
		p := s.authorize(w, r, rule)
		if rule.public || p != nil {
			s.limitAnonymous(rec, r)
		}
		if p == nil {
			p = check(r.URL.RawQuery)
		}
		if p == nil {
			// The handler may hold a slot for a fan-out, so it must not wait for the client.
			rec.isDeferring = !rule.public
			p = h(rec, r)
		}
		p = s.explainEviction(rec, opAdmin, p)

		if !rule.public {
			s.audit(r, p)
		}

		rec.sendDeferred()
		if p != nil {
			rejectAdmin(rec, r, p)
		}
	}
}

// respondNoStore responds with 200 and doc as JSON, with caching disabled.
func respondNoStore(w http.ResponseWriter, doc any) *problem {
	w.Header()["Cache-Control"] = noStore
	writeJSON(w, http.StatusOK, doc)
	return nil
}

// recorder is a ResponseWriter that records the response status, and the time spent waiting for the
// client; see slowclient.go.
type recorder struct {
	http.ResponseWriter
	status int
	// clock, unless nil, supplies the Starling-Time header. It is read as late as possible, so that
	// the client's lower bound on it is close.
	clock func() time.Time

	client    admit.Client
	conn      *servedConn // nil unless the request came from [Server.Serve]
	body      requestBody
	phase     ioPhase
	isEvicted bool // a read of the body has returned [admit.ErrEvicted]
	// While isDeferring is true, Write appends to deferred.
	isDeferring bool
	deferred    []byte
}

func (w *recorder) WriteHeader(status int) {
	w.begin(status)
	w.ResponseWriter.WriteHeader(status)
}

func (w *recorder) Write(b []byte) (int, error) {
	w.begin(http.StatusOK)
	if w.isDeferring {
		w.deferred = append(w.deferred, b...)
		return len(b), nil
	}
	return w.send(b)
}

// begin records the start of the response, unless it has already started.
func (w *recorder) begin(status int) {
	if w.status != 0 {
		return
	}

	w.status = status
	if w.clock != nil {
		w.Header()[hTime] = []string{strconv.FormatInt(w.clock().UnixMilli(), 10)}
	}
}

// handlePanic must be deferred. It responds with 500 after a panic. If the response has already
// started, it aborts the connection instead, so that the client cannot mistake a partial response
// for a complete one.
func (s *Server) handlePanic(w *recorder, r *http.Request) {
	v := recover()
	if v == nil {
		return
	}
	if v == http.ErrAbortHandler {
		panic(v)
	}

	s.reportPanic(r, v)
	if w.status != 0 {
		panic(http.ErrAbortHandler)
	}

	w.isDeferring = false
	internalProblem().write(w)
}

func (s *Server) reportPanic(r *http.Request, v any) {
	s.metrics.panics.Inc()
	s.metrics.traffic[traffic.Panics].Add(1)
	s.opts.Logger.Error("panic while serving request",
		"method", r.Method, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
}

func internalProblem() *problem {
	return kindInternal.new("An internal error occurred. See the node's log for details.")
}

// getConsole serves the web console and its assets.
func getConsole(w http.ResponseWriter, r *http.Request) *problem {
	if !console.Serve(w, r) {
		return noSuchRoute(w, r)
	}
	return nil
}

func noSuchRoute(http.ResponseWriter, *http.Request) *problem {
	return kindNoRoute.new(
		"Unknown path. Keys are at /v1/buckets/{bucket}/keys/{key}, and /openapi.yaml lists all routes.")
}

// unrouted handles requests that match no route: OPTIONS requests, unknown paths and unsupported
// methods.
func (s *Server) unrouted(w http.ResponseWriter, r *http.Request) *problem {
	if isPreflight(r) && s.allowsOrigin(r) {
		// Succeed for unknown paths too, so that the page receives the 404 of the actual request.
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	allowed := s.allowedMethods(r)
	if len(allowed) == 0 {
		return noSuchRoute(w, r)
	}

	list := strings.Join(allowed, ", ")
	w.Header().Set("Allow", list)
	if r.Method != http.MethodOptions {
		return kindMethod.new("This resource supports only the methods " + list + ".")
	}
	if isServerWide(r) {
		if err := s.ready(); err != nil {
			return kindNotReady.new(errorText(err))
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
