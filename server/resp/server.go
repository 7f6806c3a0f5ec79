package resp

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/auth"
	"starling/server/health/traffic"
)

// KV reads and writes keys; [coordinator.Coordinator] is one.
type KV interface {
	Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error)
	Put(ctx context.Context, req coordinator.Write) (coordinator.PutResult, error)
	Awake(ctx context.Context) (late time.Duration, err error)
}

// Lists lists keys; [coordinator.Lister] is one.
type Lists interface {
	List(ctx context.Context, req coordinator.ListRequest) (coordinator.ListPage, error)
}

// Cluster is what this node knows of the cluster. View is nil until it has joined.
type Cluster interface {
	Map() state.Map
	View() *ring.View
}

// Admission is the node's budget of requests and bytes, which all protocols share.
type Admission interface {
	// Enter admits a request, unless there are too many. Leave ends and counts it.
	Enter() bool
	Leave(traffic.Request)
	// Hold takes n bytes, unless none are free. A negative n gives them back.
	Hold(n int64) bool
	// CountRejection counts a command that Options.Queue has rejected.
	CountRejection()
}

// Options configures a [Server]. The interfaces, Guard and Databases must be set.
type Options struct {
	KV        KV
	Lists     Lists
	Cluster   Cluster
	Admission Admission
	Guard     *auth.Guard
	// Queue makes large commands wait for their turn before their values are read. It may be nil.
	Queue *admit.Controller
	// Databases names the bucket of each database, from 0 on. Routes are the exceptions; no
	// two of one database may have the same prefix.
	Databases []string
	Routes    []Route
	// Version is the release of this program.
	Version string

	// MaxValueBytes bounds a string, or one field's value (default 1 MiB).
	MaxValueBytes int
	// MaxConnections bounds the open connections (default 8192).
	MaxConnections int
	// Timeout bounds a command, or one page of a command that walks a database. The default
	// and maximum is 4 s.
	Timeout time.Duration
	// DrainDelay is how long [Server.Serve] carries on after its context has ended, and
	// ShutdownGrace how long it then waits for running commands (default 10 s).
	DrainDelay, ShutdownGrace time.Duration

	// Now returns the time by which values expire (default time.Now).
	Now func() time.Time
	// TTLStart returns the time from which a relative expiry is counted, or an error if the node
	// does not know the time. The default is Now.
	TTLStart func(context.Context) (time.Time, error)
	// Logger defaults to slog.Default. Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// maxTimeout stays below the 5 s of silence after which several clients resend a command,
// even an INCR.
const maxTimeout = 4 * time.Second

func (o Options) withDefaults() (Options, error) {
	if o.KV == nil || o.Lists == nil || o.Cluster == nil || o.Admission == nil || o.Guard == nil || len(o.Databases) == 0 {
		return o, errors.New("resp: KV, Lists, Cluster, Admission, Guard and Databases must be set")
	}
	o.MaxValueBytes = cmp.Or(o.MaxValueBytes, 1<<20)
	o.MaxConnections = cmp.Or(o.MaxConnections, 8192)
	o.Timeout = min(cmp.Or(o.Timeout, maxTimeout), maxTimeout)
	o.ShutdownGrace = cmp.Or(o.ShutdownGrace, 10*time.Second)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Now == nil {
		o.Now = time.Now
	}
	if now := o.Now; o.TTLStart == nil {
		o.TTLStart = func(context.Context) (time.Time, error) { return now(), nil }
	}
	return o, nil
}

// Server serves the Redis protocol at one node. Make it with [New].
type Server struct {
	opts    Options
	layouts []*layout   // by database
	tls     *tls.Config // nil while security is off
	metrics *metrics
	lobby   lobby
	open    atomic.Int64 // connections
	lastID  atomic.Int64 // of a connection
}

// New makes a server and registers its metrics.
func New(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	s := &Server{opts: o}
	for number, own := range o.Databases {
		s.layouts = append(s.layouts, newLayout(number, own, o.Routes))
	}
	if source := o.Guard.Certs(); source != nil {
		s.tls = source.ClientPort()
	}
	if s.metrics, err = newMetrics(o.Metrics, &s.open); err != nil {
		return nil, fmt.Errorf("resp: metrics: %w", err)
	}
	return s, nil
}

// acceptPause follows a failed Accept, which mostly means that descriptors have run out.
const acceptPause = 100 * time.Millisecond

// Serve answers on ln until DrainDelay after ctx has ended. Then it closes ln, and each
// connection once it has answered the commands that it has read, or after ShutdownGrace.
func (s *Server) Serve(ctx context.Context, ln net.Listener) {
	running, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	accepting, stop := context.WithCancel(running)
	var conns sync.WaitGroup
	conns.Go(func() {
		for accepting.Err() == nil {
			nc, err := ln.Accept()
			switch {
			case err != nil:
				s.opts.Logger.Debug("resp: accepting a connection", "err", err)
				time.Sleep(acceptPause)
			case s.admit(nc):
				conns.Go(func() {
					defer s.open.Add(-1)
					newConn(running, s, nc).serve(accepting)
				})
			}
		}
	})
	<-ctx.Done()
	time.Sleep(s.opts.DrainDelay)
	stop()
	_ = ln.Close() // nothing is lost if it fails
	defer time.AfterFunc(s.opts.ShutdownGrace, cut).Stop()
	conns.Wait()
}

// admit counts a new connection, or turns it away in the words that clients know.
func (s *Server) admit(nc net.Conn) bool {
	if s.open.Load() < int64(s.opts.MaxConnections) || s.lobby.evictBeyond(0) {
		s.open.Add(1)
		return true
	}
	s.metrics.turnedAway.Inc()
	_ = nc.SetWriteDeadline(time.Now().Add(acceptPause)) // the client may be gone already
	_, _ = io.WriteString(nc, "-ERR max number of clients reached\r\n")
	_ = nc.Close()
	return false
}
