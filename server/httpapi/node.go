package httpapi

import (
	"bytes"
	"context"
	_ "embed" // the OpenAPI document
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/go-chi/chi/v5"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// Host is what this node says of itself and of its ways to the others, for
// `starling doctor` and `starling diag`.
type Host interface {
	// Report is how this process was built and started: what identifies the node
	// and its clock are left out.
	Report() client.Node
	// Reach tries the ways to every other member that is not removed, and
	// returns when all have answered or ctx ends.
	Reach(ctx context.Context) []Reachability
}

// Reachability is how this node reaches a member just now: by a packet of
// failure detection (UDP), and by a request of its own (RPC).
type Reachability struct {
	Node     ring.NodeID
	Alive    bool // as far as the failure detector knows
	UDP, RPC Way
}

// Way is one way to a member. Took is meant where Err is nil.
type Way struct {
	Took time.Duration
	Err  error
}

// clusterID is empty before the node has joined.
func clusterID(settings state.Settings) string {
	if settings.IsZero() {
		return ""
	}
	return hex.EncodeToString(settings.Cluster[:])
}

func (s *Server) getHost(w http.ResponseWriter, _ *http.Request) *problem {
	if s.opts.Host == nil {
		return notOffered()
	}
	doc := s.opts.Host.Report()
	doc.Name, doc.ID, doc.ClusterID = s.opts.Name, s.opts.Self.String(), clusterID(s.opts.Cluster.Map().Settings)
	doc.Now = client.Time{Time: s.opts.Wall()}
	return answerFresh(w, doc)
}

// reachTimeout bounds the look at the ways to the others.
const reachTimeout = 2 * time.Second

func (s *Server) getReach(w http.ResponseWriter, r *http.Request) *problem {
	if s.opts.Host == nil {
		return notOffered()
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), reachTimeout)
	defer cancel()
	ways := s.opts.Host.Reach(ctx)
	m := s.opts.Cluster.Map()
	doc := client.Reach{Node: s.opts.Name, Peers: make([]client.PeerReach, len(ways))}
	for i, way := range ways {
		doc.Peers[i] = client.PeerReach{Name: nodeName(m, way.Node), ID: way.Node.String(), Alive: way.Alive, UDP: wayOf(way.UDP, m), RPC: wayOf(way.RPC, m)}
	}
	return answerFresh(w, doc)
}

func wayOf(way Way, m state.Map) client.PingResult {
	if way.Err != nil {
		return client.PingResult{Error: named(m, plainText(way.Err))}
	}
	return client.PingResult{OK: true, RoundTripMS: milliseconds(way.Took)}
}

// paceRoute is the path of the pace of transfers.
const paceRoute = "/v1/node/pace"

// How long a pace lasts that is set for a while. It always ends by itself, so that
// one that is forgotten does no lasting harm.
const (
	defaultPaceSeconds = 60 * 60
	maxPaceSeconds     = int64(client.MaxPaceFor / time.Second)
)

// Pace is the pace of this node's transfers, in bytes per second, which an administrator
// may change for a while: an [antientropy.Limit].
type Pace interface {
	// Setting is what holds when nobody has changed it.
	Setting() int64
	// Now is the pace in force, and until when that is; zero for the setting.
	Now() (bytesPerSecond int64, until time.Time)
	// Change has transfers go at a rate until a time; 0 holds them.
	Change(bytesPerSecond int64, until time.Time)
	// Reset goes back to the setting.
	Reset()
}

func (s *Server) getPace(w http.ResponseWriter, _ *http.Request) *problem {
	if s.opts.Pace == nil {
		return notOffered()
	}
	return s.writePace(w)
}

// putPace changes the pace for a while.
func (s *Server) putPace(w http.ResponseWriter, r *http.Request) *problem {
	if p := s.paceToChange(r); p != nil {
		return p
	}
	rate, seconds, p := readPace(w, r)
	if p != nil {
		return p
	}
	until := s.opts.Now().Add(time.Duration(seconds) * time.Second)
	s.opts.Pace.Change(rate, until)
	s.opts.Logger.Info("api: pace of transfers changed", "bytes_per_second", rate, "until", until, "from", r.RemoteAddr)
	s.acted(r, "limited the transfers of %s to %s/s for %s", s.opts.Name, words.Bytes(rate), words.Duration(time.Duration(seconds)*time.Second))
	return s.writePace(w)
}

// deletePace goes back to the setting.
func (s *Server) deletePace(w http.ResponseWriter, r *http.Request) *problem {
	if p := s.paceToChange(r); p != nil {
		return p
	}
	if r.ContentLength != 0 {
		return badBody("Only a PUT has a body, and a DELETE came with one.")
	}
	s.opts.Pace.Reset()
	s.opts.Logger.Info("api: pace of transfers is back to the setting", "from", r.RemoteAddr)
	s.acted(r, "reset the pace of the transfers of %s", s.opts.Name)
	return s.writePace(w)
}

// paceToChange is the answer where the pace may not be changed; nil where it may.
func (s *Server) paceToChange(r *http.Request) *problem {
	if crossOrigin.Check(r) != nil {
		return &problem{kind: &kindOrigin, detail: "A page of another origin must not change the pace of transfers. Nothing changed."}
	}
	if s.opts.Pace == nil {
		return notOffered()
	}
	return nil
}

// readPace is the rate that a body asks for, and for how long.
func readPace(w http.ResponseWriter, r *http.Request) (rate, seconds int64, _ *problem) {
	rateField := boundedField{
		allowed: fmt.Sprintf("0, which holds the transfers, or a whole number from %d to %d", client.MinPace, client.MaxPace),
		within:  func(n int64) bool { return n == 0 || n >= client.MinPace && n <= client.MaxPace },
	}
	secondsField := boundedField{
		value:   defaultPaceSeconds,
		allowed: fmt.Sprintf("a whole number from 1 to %d", maxPaceSeconds),
		within:  func(n int64) bool { return n >= 1 && n <= maxPaceSeconds },
	}
	given, p := readFields(w, r, map[string]any{"bytes_per_second": &rateField, "seconds": &secondsField})
	if p != nil {
		return 0, 0, p
	}
	if !given["bytes_per_second"] {
		return 0, 0, badBody(fmt.Sprintf("%q is missing: it must be %s.", "bytes_per_second", rateField.allowed))
	}
	return rateField.value, secondsField.value, nil
}

// writePace answers with the pace in force.
func (s *Server) writePace(w http.ResponseWriter) *problem {
	rate, until := s.opts.Pace.Now()
	return answerFresh(w, client.Pace{Node: s.opts.Name, BytesPerSecond: rate, Setting: s.opts.Pace.Setting(), Held: rate == 0, Until: client.Time{Time: until}})
}

func (s *Server) getHints(w http.ResponseWriter, _ *http.Request) *problem {
	if s.opts.Hints == nil {
		return notOffered()
	}
	m := s.opts.Cluster.Map()
	doc := client.Hints{Node: s.opts.Name, Targets: []client.HintTarget{}}
	for _, t := range s.opts.Hints.Targets() {
		doc.Hints += t.Hints
		doc.Bytes += t.Bytes
		doc.Targets = append(doc.Targets, client.HintTarget{
			Target: nodeName(m, t.Node), ID: t.Node.String(), Hints: t.Hints, Bytes: t.Bytes,
			State: t.State.String(), Delivered: t.Delivered, LastError: named(m, plainText(errors.New(t.LastError))),
		})
	}
	return answerFresh(w, doc)
}

// replayHints begins the delivery of the hints for one target, or for all.
func (s *Server) replayHints(w http.ResponseWriter, r *http.Request) *problem {
	if s.opts.Hints == nil {
		return notOffered()
	}
	m := s.opts.Cluster.Map()
	target, p := s.target(m, r.URL.Query())
	if p != nil {
		return p
	}
	pending, err := s.opts.Hints.Replay(target)
	if err != nil {
		return s.problemOf(err, false, m)
	}
	w.Header()["Cache-Control"] = noStore
	writeJSON(w, http.StatusAccepted, client.ReplayDocument{Pending: pending})
	return nil
}

// target is the node that the query means: the one with this name or ID, a
// member or one that something is kept for; without a name the zero ID.
func (s *Server) target(m state.Map, query map[string][]string) (ring.NodeID, *problem) {
	if len(query["target"]) == 0 {
		return ring.NodeID{}, nil
	}
	name := query["target"][0]
	for _, mem := range m.Members {
		if mem.Name == name || mem.ID.String() == name {
			return mem.ID, nil
		}
	}
	for _, t := range s.opts.Hints.Targets() {
		if nodeName(m, t.Node) == name {
			return t.Node, nil
		}
	}
	return ring.NodeID{}, &problem{kind: &kindNoNode, detail: fmt.Sprintf("There is no member %q, and this node keeps nothing for one of that name.", clip(name))}
}

// document is the OpenAPI 3.1 description of this API.
//
//go:embed openapi.yaml
var document []byte

func getDocument(w http.ResponseWriter, _ *http.Request) *problem {
	h := w.Header()
	h.Set("Content-Type", "application/yaml")
	h.Set("Content-Length", strconv.Itoa(len(document)))
	h["Cache-Control"] = noCache
	_, _ = w.Write(document)
	return nil
}

// getLive says whether the process makes progress.
func (s *Server) getLive(w http.ResponseWriter, _ *http.Request) *problem {
	return s.health(w, "ok", s.opts.Live(), &kindNotLive)
}

// getReady says whether the node has joined and is not draining. It does not
// depend on a quorum: a node without one must keep telling its clients so.
func (s *Server) getReady(w http.ResponseWriter, _ *http.Request) *problem {
	return s.health(w, "ready", s.ready(), &kindNotReady)
}

func (s *Server) ready() error {
	err := s.opts.Ready()
	if err == nil && s.draining() {
		err = errors.New("the node is stopping")
	}
	return err
}

func (s *Server) health(w http.ResponseWriter, status string, err error, k *kind) *problem {
	if err != nil {
		return &problem{kind: k, detail: plainTextWithin(err, maxReasonBytes)}
	}
	return answerFresh(w, client.Probe{Status: status, Node: s.opts.Name, Version: s.opts.Version})
}

func (s *Server) getMetrics() adminHandler {
	h := promhttp.HandlerFor(s.opts.Gatherer, promhttp.HandlerOpts{EnableOpenMetrics: true})
	return func(w http.ResponseWriter, r *http.Request) *problem {
		h.ServeHTTP(w, r)
		return nil
	}
}

// Bounds of the seconds of a CPU profile.
const (
	defaultProfileSeconds = 10
	maxProfileSeconds     = 30
)

// cpuProfile is the name of the profile that takes time. The others show what
// is, or what was since the start.
const cpuProfile = "profile"

// getProfile answers a profile in the format of the pprof tool; debug=1 or 2 asks
// for text of those that have it.
func (s *Server) getProfile(w http.ResponseWriter, r *http.Request) *problem {
	if !s.opts.Profiles {
		return notOffered()
	}
	name, query := chi.URLParam(r, "profile"), r.URL.Query()
	seconds, p := intParam(query.Get("seconds"), "seconds", defaultProfileSeconds, 1, maxProfileSeconds)
	if p != nil {
		return p
	}
	debug, p := intParam(query.Get("debug"), "debug", 0, 0, 2)
	if p != nil {
		return p
	}
	w.Header()["Cache-Control"] = noStore
	if name == cpuProfile {
		return s.sampleCPU(w, r, time.Duration(seconds)*time.Second)
	}
	profile := pprof.Lookup(name)
	if profile == nil {
		return &problem{kind: &kindNoRoute, detail: "There is no such profile: profile (of the CPU), heap, allocs, goroutine, mutex, block and threadcreate are there."}
	}
	w.Header().Set("Content-Type", profileType(debug))
	w.Header()["X-Content-Type-Options"] = noSniff
	_ = profile.WriteTo(w, debug) // the caller has gone
	return nil
}

func profileType(debug int) string {
	if debug > 0 {
		return "text/plain; charset=utf-8"
	}
	return "application/octet-stream"
}

// sampleCPU profiles for a while, or until the caller goes. There is one at a time.
func (s *Server) sampleCPU(w http.ResponseWriter, r *http.Request, d time.Duration) *problem {
	var b bytes.Buffer
	if err := pprof.StartCPUProfile(&b); err != nil {
		return refusal(&kindOverloaded, opAdmin, "This node is being profiled for another caller already.")
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-r.Context().Done():
	}
	pprof.StopCPUProfile()
	w.Header().Set("Content-Type", profileType(0))
	w.Header()["X-Content-Type-Options"] = noSniff
	_, _ = w.Write(b.Bytes())
	return nil
}

// intParam reads a parameter that may be left out.
func intParam(text, name string, def, least, most int) (int, *problem) {
	if text == "" {
		return def, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < least || n > most {
		return 0, badParameter(name, fmt.Sprintf("%s=%s: a whole number from %d to %d is allowed.", name, text, least, most))
	}
	return n, nil
}
