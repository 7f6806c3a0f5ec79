package resp

import (
	"cmp"
	"container/list"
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
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/auth"
	"starling/server/health/top"
	"starling/server/health/traffic"
	"starling/store/datatype/register"
)

// KV reads and writes keys. It is implemented by [coordinator.Coordinator].
type KV interface {
	Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error)
	Put(ctx context.Context, req coordinator.Write) (coordinator.PutResult, error)
	RunBatch(ctx context.Context, n, limit int, do func(ctx context.Context, i int, err error))
	WaitAfterPause(ctx context.Context) (delay time.Duration, err error)
}

// Transactions reads and changes several linearizable keys at one instant. It is implemented by
// [coordinator.Coordinator].
type Transactions interface {
	Transact(ctx context.Context, t coordinator.Transaction) (coordinator.TransactionResult, error)
	ReadSnapshot(ctx context.Context, s coordinator.Snapshot) ([]*register.Draft, error)
	Rewrite(ctx context.Context, keys []register.Key, hold func(int) error, edit func([]*register.Draft) bool) error
}

// Lists lists keys. It is implemented by [listing.Lister].
type Lists interface {
	List(ctx context.Context, req listing.Request) (listing.Page, error)
}

// Cluster provides this node's view of the cluster. View returns nil until the node has joined.
type Cluster interface {
	Map() state.Map
	View() *ring.View
	Alive(ring.NodeID) bool
}

// Records keeps named records on this node's disk. It is implemented by [store.Meta].
type Records interface {
	Load(name string) ([]byte, error)
	Save(name string, b []byte) error
}

// Traffic holds the statistics that all protocols of a node share.
type Traffic interface {
	// Count records finished commands.
	Count(...traffic.Request)
	// CountRejection records a command that was rejected with an error of package admit.
	CountRejection(error)
	// CountPanic records that a command has panicked.
	CountPanic()
}

// Options configures a [Server]. The interfaces, Admission, Guard, OtherMembers and Databases must
// be set.
type Options struct {
	KV           KV
	Transactions Transactions
	Lists        Lists
	Cluster      Cluster
	Traffic      Traffic
	Guard        *auth.Guard
	// Records saves loaded scripts, and Peers shares them with the members that OtherMembers
	// returns.
	Records      Records
	Peers        rpc.Caller
	OtherMembers func() []ring.NodeID
	// Admission limits and queues the commands that access keys.
	Admission *admit.Controller
	// Top records the commands that access keys. The default is a recorder for only this server.
	Top *top.Recorder
	// Databases holds the default bucket of each database, indexed by database number. Routes
	// overrides it for key prefixes. The prefixes of one database must be distinct.
	Databases []string
	Routes    []Route
	// Started is closed once the node can serve keys. If it is nil, the node always can.
	Started <-chan struct{}
	// Version is the release of this program.
	Version string

	// MaxValueBytes limits the size of a string or of one field's value. The default is 1 MiB.
	MaxValueBytes int
	// MaxConnections limits the number of open connections. The default is 8192.
	MaxConnections int
	// Timeout bounds a command, or one page of a command that walks a database. The default
	// and maximum is 4 s.
	Timeout time.Duration
	// DrainDelay is how long [Server.Serve] keeps serving after its context ends. ShutdownGrace is
	// how long it then waits for running commands, 10 s by default.
	DrainDelay, ShutdownGrace time.Duration

	// Now returns the current time for evaluating expiry. The default is time.Now.
	Now func() time.Time
	// TTLStart returns the time from which a relative expiry is measured, or an error if the node's
	// clock cannot be trusted. The default is Now.
	TTLStart func(context.Context) (time.Time, error)
	// Logger defaults to slog.Default. Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// maxTimeout is below 5 s because several clients resend a command after 5 s without a reply, even
// a non-idempotent one such as INCR.
const maxTimeout = 4 * time.Second

func (o Options) withDefaults() (Options, error) {
	if o.KV == nil || o.Lists == nil || o.Cluster == nil || o.Admission == nil || o.Traffic == nil || o.Guard == nil ||
		o.Transactions == nil || o.Records == nil || o.Peers == nil || o.OtherMembers == nil || len(o.Databases) == 0 {
		return o, errors.New(
			"resp: all interfaces, Admission, Guard, OtherMembers and Databases must be set")
	}

	o.MaxValueBytes = cmp.Or(o.MaxValueBytes, 1<<20)
	o.MaxConnections = cmp.Or(o.MaxConnections, 8192)
	o.Timeout = min(cmp.Or(o.Timeout, maxTimeout), maxTimeout)
	o.ShutdownGrace = cmp.Or(o.ShutdownGrace, 10*time.Second)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Top == nil {
		o.Top = top.New(top.Options{})
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if now := o.Now; o.TTLStart == nil {
		o.TTLStart = func(context.Context) (time.Time, error) { return now(), nil }
	}

	return o, nil
}

// Server serves the Redis protocol on one node. Create it with [New].
type Server struct {
	opts     Options
	layouts  []*layout   // Indexed by database number.
	tls      *tls.Config // nil while security is off
	metrics  *metrics
	scripts  *scriptStore
	refusals refusalLog
	unauth   unauthSet
	places   *admit.Pool  // The connections of authenticated users.
	open     atomic.Int64 // The number of open connections.
	lastID   atomic.Int64 // The most recently assigned connection ID.
	started  time.Time

	mu    sync.Mutex
	conns list.List // Each element is an open *conn.
}

// New creates a server and registers its metrics.
func New(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	s := &Server{opts: o, places: admit.NewPool(o.MaxConnections), started: time.Now()}
	for number, defaultBucket := range o.Databases {
		s.layouts = append(s.layouts, newLayout(number, defaultBucket, o.Routes))
	}

	if source := o.Guard.Certs(); source != nil {
		s.tls = source.ClientPort()
	}
	s.metrics = newMetrics(o.Metrics, &s.open)

	s.refusals.total = s.metrics.refusals
	if s.scripts, err = openScriptStore(&s.opts); err != nil {
		return nil, fmt.Errorf("resp: read the saved scripts: %w", err)
	}
	return s, nil
}

// acceptPause is the delay after a failed Accept, which usually means that the process is out of
// file descriptors.
const acceptPause = 100 * time.Millisecond

// Serve accepts connections on ln until DrainDelay after ctx ends, and then closes ln. Each
// connection is closed once its client has paused and has all its replies. After half of
// ShutdownGrace, it is closed between any two commands, and after ShutdownGrace at once.
func (s *Server) Serve(ctx context.Context, ln net.Listener) {
	running, abortConns := context.WithCancel(context.WithoutCancel(ctx))
	defer abortConns()

	accepting, stop := context.WithCancel(running)
	var conns sync.WaitGroup
	conns.Go(func() {
		for accepting.Err() == nil {
			nc, err := ln.Accept()
			switch {
			case err != nil:
				s.opts.Logger.Debug("failed to accept Redis connection", "err", err)
				time.Sleep(acceptPause)
			case s.admit(nc):
				conns.Go(func() {
					defer s.open.Add(-1)

					c := newConn(running, s, nc)
					defer s.track(c)()
					c.serve(accepting)
				})
			}
		}
	})

	<-ctx.Done()
	time.Sleep(s.opts.DrainDelay)
	stop()
	_ = ln.Close() // The error is irrelevant during shutdown.
	defer time.AfterFunc(s.opts.ShutdownGrace, abortConns).Stop()
	conns.Wait()
}

// A user is known only after authentication. If that is required, a full server therefore accepts
// one more connection for each connectionsPerSpare, up to maxSpareConnections.
const connectionsPerSpare, maxSpareConnections = 16, 64

const tooManyClientsText = "ERR max number of clients reached"

// idleTime is how long a connection must have completed no command before evictIdle may close it.
const idleTime = 2 * time.Second

// track makes c known to evictIdle until untrack is called.
func (s *Server) track(c *conn) (untrack func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	elem := s.conns.PushBack(c)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.conns.Remove(elem)
	}
}

// evictIdle ends the connection that has waited longest for its client, and reports whether there
// was one. It takes the place of shares where clients need not say who they are.
func (s *Server) evictIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	var oldest *socket
	before := int64(time.Since(s.started) - idleTime)
	for e := s.conns.Back(); e != nil; e = e.Prev() {
		socket := e.Value.(*conn).socket
		if at := socket.commandAt.Load(); at <= before && socket.isBlocked.Load() && !socket.isEvicted.Load() {
			oldest, before = socket, at
		}
	}

	if oldest != nil {
		oldest.evict()
	}
	return oldest != nil
}

// admit counts a new connection and returns true. If the limit is reached, it closes the connection
// with the standard Redis error that clients recognize.
func (s *Server) admit(nc net.Conn) bool {
	limit := s.opts.MaxConnections
	hasShares := s.opts.Guard.Certs().Level() == certs.Require
	if hasShares {
		limit += min(limit/connectionsPerSpare, maxSpareConnections)
	}

	if s.open.Load() < int64(limit) || s.unauth.evictBeyond(0) || !hasShares && s.evictIdle() {
		s.open.Add(1)
		return true
	}

	s.metrics.rejectedConns.Inc()
	// Ignore errors, because the client may already have disconnected.
	_ = nc.SetWriteDeadline(time.Now().Add(acceptPause))
	_, _ = io.WriteString(nc, "-"+tooManyClientsText+"\r\n")
	_ = nc.Close()
	return false
}
