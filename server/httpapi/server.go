package httpapi

import (
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-chi/chi/v5"

	"starling/internal/workers"
	"starling/server/console"
	"starling/server/health/traffic"
)

// Server is the HTTP API of one node. Make it with [New]; it is safe for
// concurrent use.
type Server struct {
	opts      Options
	router    *chi.Mux
	metrics   *metrics
	admission admission
	workers   workers.Pool // call the KV; see await
	layouts   layoutCache
	// diagnoses has an element for each question to all members under way.
	diagnoses chan struct{}
	// listings has an element for each page of keys that is being gathered.
	listings      chan struct{}
	open          openConns
	strangerBytes atomic.Int64 // see stranger
	counts        atomic.Int32 // of buckets, under way
	stopping      atomic.Bool  // Serve's context has ended
	keepAlive     atomic.Bool  // answers have no Connection: close, although the node is stopping
}

// New makes a server and registers its metrics.
func New(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	s := &Server{opts: o, router: chi.NewRouter(), diagnoses: make(chan struct{}, maxDiagnoses), listings: make(chan struct{}, maxListings)}
	s.admission.maxRequests, s.admission.maxBytes = int64(o.MaxInflight), o.MaxInflightBytes
	s.metrics, err = newMetrics(o.Metrics, s)
	if err != nil {
		return nil, fmt.Errorf("api: metrics: %w", err)
	}
	s.routes()
	return s, nil
}

// keyRoute is the path of a key; what the star stands for is taken from the
// escaped path instead, because the router cannot tell %2F from %252F.
const keyRoute = "/v1/buckets/{bucket}/keys/*"

func (s *Server) routes() {
	s.router.Method(http.MethodGet, keyRoute, s.keyHandler(opGet))
	s.router.Method(http.MethodHead, keyRoute, s.keyHandler(opHead))
	s.router.Method(http.MethodPut, keyRoute, s.keyHandler(opPut))
	s.router.Method(http.MethodDelete, keyRoute, s.keyHandler(opDelete))
	s.router.Method(http.MethodPost, keyRoute, s.addHandler())
	s.router.Method(http.MethodGet, listRoute, http.HandlerFunc(s.listKeys))
	s.router.Method(http.MethodPost, "/v1/buckets/{bucket}/batch", s.valueHandler(opBatch, s.admitBatch, s.batch))
	s.get("/v1/buckets", s.admin(forUsers, s.getBuckets, "count", "after"))
	s.get(bucketRoute, s.admin(forUsers, s.getBucket))
	s.router.Put(bucketRoute, s.admin(forAdmins, s.putBucket, "confirm"))
	s.router.Delete(bucketRoute, s.admin(forAdmins, confirmed("bucket", s.dropBucket), "confirm"))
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
	s.get("/v1/node", s.admin(forOperators, s.getHost))
	s.get("/v1/node/peers", s.admin(forOperators, s.getReach))
	s.get(paceRoute, s.admin(forOperators, s.getPace))
	s.router.Put(paceRoute, s.admin(forOperators, s.putPace))
	s.router.Delete(paceRoute, s.admin(forOperators, s.deletePace))
	s.get("/v1/hints", s.admin(forOperators, s.getHints))
	s.router.Post("/v1/hints/replay", s.admin(forOperators, s.replayHints, "target"))
	s.get("/v1/convergence", s.admin(forOperators, s.getConvergence, "pairs", "stale"))
	s.get("/v1/repair", s.admin(forOperators, s.getRepair))
	s.router.Post("/v1/repair", s.admin(forOperators, s.startRepair, "partition", "bucket", "node", "local"))
	s.get("/v1/scrub", s.admin(forOperators, s.scrub))
	s.router.Post("/v1/scrub", s.admin(forAdmins, s.scrub))
	s.get("/v1/health", s.admin(forOperators, s.getHealth))
	s.get("/v1/history", s.admin(forOperators, remembered(s.opts.Observer, Observer.History)))
	s.get("/v1/events", s.admin(forOperators, remembered(s.opts.Observer, Observer.Events)))
	s.get(traceRoute, s.admin(forOperators, s.getTrace))
	s.router.Put(traceRoute, s.admin(forOperators, s.catchTrace, "op"))
	s.get("/metrics", s.admin(forOperators, s.getMetrics()))
	s.get("/debug/pprof/{profile}", s.admin(forOperators, s.getProfile, "seconds", "debug"))

	s.accessRoutes()
	s.backupRoutes()

	s.get("/healthz", s.admin(forAnyone, s.getLive))
	s.get("/readyz", s.admin(forAnyone, s.getReady))
	s.get("/openapi.yaml", s.admin(forAnyone, getDocument))
	s.get("/", s.admin(forAnyone, getConsole))
	s.get(console.Prefix+"*", s.admin(forAnyone, getConsole))
	unrouted := s.administer(forAnyone, s.unrouted, func(string) *problem { return nil })
	s.router.NotFound(unrouted)
	s.router.MethodNotAllowed(unrouted)
}

// get routes GET and HEAD of a path.
func (s *Server) get(path string, h http.HandlerFunc) {
	s.router.Method(http.MethodGet, path, h)
	s.router.Method(http.MethodHead, path, h)
}

// Handler serves every route. Nothing may stand before it that cleans paths.
func (s *Server) Handler() http.Handler { return s.router }

// adminHandler answers a request that is not about a key's value. The problem
// it returns, if any, is the answer.
type adminHandler func(w http.ResponseWriter, r *http.Request) *problem

// admin serves a route without query parameters but those of params, each
// given once at most.
func (s *Server) admin(who rule, h adminHandler, params ...string) http.HandlerFunc {
	return s.administer(who, h, func(query string) *problem { return onlyParams(query, params, false) })
}

// adminRepeated is admin for parameters that may be repeated.
func (s *Server) adminRepeated(who rule, h adminHandler, params ...string) http.HandlerFunc {
	return s.administer(who, h, func(query string) *problem { return onlyParams(query, params, true) })
}

// administer wraps what is common to all routes but those of values: the checks
// of the caller and the query, audit, problems, panics and metrics.
func (s *Server) administer(who rule, h adminHandler, check func(query string) *problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		rec := &recorder{ResponseWriter: w}
		defer s.finish(rec, r)
		defer func() { s.metrics.observe(opAdmin, labelNone, rec.status, time.Since(start), r.Header) }()
		defer func() {
			if v := recover(); v != nil {
				s.panicked(rec, r, v)
			}
		}()
		s.askToClose(w, r)
		r = withVisit(r)
		p := s.authorize(w, r, who)
		if who.public || p != nil {
			s.stranger(rec, r)
		}
		if p == nil {
			p = check(r.URL.RawQuery)
		}
		if p == nil {
			p = h(rec, r)
		}
		if !who.public {
			s.audit(r, p)
		}
		if p != nil {
			p.write(rec)
		}
	}
}

// answerFresh sends a document that nobody may cache.
func answerFresh(w http.ResponseWriter, doc any) *problem {
	w.Header()["Cache-Control"] = noStore
	writeJSON(w, http.StatusOK, doc)
	return nil
}

// recorder remembers the status that was sent.
type recorder struct {
	http.ResponseWriter
	status int
	// held and aborted are set by [Server.stranger].
	held    int64
	aborted bool
}

func (w *recorder) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *recorder) Write(b []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return w.ResponseWriter.Write(b)
}

// panicked answers 500 after a panic.
// Where part of it has gone out already the connection is cut, so that the
// caller cannot take it for whole.
func (s *Server) panicked(w *recorder, r *http.Request, v any) {
	if v == http.ErrAbortHandler {
		panic(v)
	}
	s.reportPanic(r, v)
	if w.status != 0 {
		panic(http.ErrAbortHandler)
	}
	failed().write(w)
}

func (s *Server) reportPanic(r *http.Request, v any) {
	s.metrics.panics.Inc()
	s.metrics.traffic[traffic.Panics].Add(1)
	s.opts.Logger.Error("api: panic while serving", "method", r.Method, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
}

func failed() *problem {
	return &problem{kind: &kindInternal, detail: "This node failed while serving the request; its log says why."}
}

// getConsole serves the page for people, and its files.
func getConsole(w http.ResponseWriter, r *http.Request) *problem {
	if !console.Serve(w, r) {
		return noSuchRoute(w, r)
	}
	return nil
}

func noSuchRoute(http.ResponseWriter, *http.Request) *problem {
	return &problem{kind: &kindNoRoute, detail: "There is no such resource. A key is at /v1/buckets/{bucket}/keys/{key}; /openapi.yaml lists every route."}
}

// unrouted answers what no route takes: OPTIONS, unknown paths, and methods that
// a path does not take.
func (s *Server) unrouted(w http.ResponseWriter, r *http.Request) *problem {
	allowed := s.allowed(r)
	if len(allowed) == 0 {
		return noSuchRoute(w, r)
	}
	list := strings.Join(allowed, ", ")
	w.Header().Set("Allow", list)
	if r.Method != http.MethodOptions {
		return &problem{kind: &kindMethod, detail: "This resource takes " + list + "."}
	}
	if isServer(r) {
		if err := s.ready(); err != nil {
			return &problem{kind: &kindNotReady, detail: plainText(err)}
		}
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// isServer reports whether an OPTIONS is about the server as a whole. Load
// balancers ask so whether to send requests here, HAProxy unless told otherwise.
func isServer(r *http.Request) bool { return r.URL.Path == "/" || r.URL.Path == "*" }

// allowed are the methods that a path takes, OPTIONS among them; none where there
// is no such path.
func (s *Server) allowed(r *http.Request) (methods []string) {
	path := r.URL.Path
	if r.URL.RawPath != "" {
		path = r.URL.RawPath
	}
	whole := r.Method == http.MethodOptions && path == "*"
	for _, m := range []string{http.MethodDelete, http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut} {
		route := chi.NewRouteContext()
		if whole || s.router.Match(route, m, path) && (m != http.MethodPost || route.RoutePattern() != keyRoute || isAdd(path)) {
			methods = append(methods, m)
		}
	}
	if len(methods) > 0 {
		methods = append(methods, http.MethodOptions)
		slices.Sort(methods)
	}
	return methods
}
