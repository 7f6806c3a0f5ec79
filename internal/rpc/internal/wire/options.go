package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"starling/internal/certs"
	"starling/internal/throttle"
)

// Default values for [Options].
const (
	DefaultQueueBytes             = 16 << 20
	DefaultMaxPending             = 4096
	DefaultMaxInFlight            = 4096
	DefaultMaxInFlightBytes       = 64 << 20
	DefaultMaxServerInFlight      = 8192
	DefaultMaxServerInFlightBytes = 256 << 20
	DefaultMaxConns               = 4096
	DefaultPingInterval           = 5 * time.Second
	DefaultLivenessTimeout        = 10 * time.Second
	DefaultBusyPingInterval       = 250 * time.Millisecond
	DefaultBusyLivenessTimeout    = time.Second
	DefaultPrefaceTimeout         = time.Second
	DefaultDialTimeout            = time.Second
	DefaultDrainTimeout           = 10 * time.Second
)

// Options configures both the client and the server side of a node. Node, Cluster, Metrics and
// Logger are required. A zero value in any other field selects the default.
type Options struct {
	Node [16]byte
	// Cluster returns this node's current cluster ID, which is zero until it has joined.
	Cluster func() [16]byte
	// AllowUnjoined reports whether a method may be called when one of the nodes has not joined a
	// cluster. If it is nil, no method may.
	AllowUnjoined func(method uint8) bool
	// OnMisdirected, if non-nil, is called before rejecting a caller that expected a member of a
	// different cluster at this node's address.
	OnMisdirected func(caller Preface, from net.Addr)
	// OnSent, if non-nil, is called with the size of each batch of frames written to a peer.
	// It must not block.
	OnSent  func(peer [16]byte, bytes int)
	Metrics *Metrics
	Logger  *slog.Logger
	// Congestion supplies the level that is sent with each request, and records the levels that
	// peers send. It may be nil.
	Congestion *throttle.Congestion

	// Certs secures connections according to its security level. If it is nil, connections are
	// unencrypted. Otherwise Admit, OnAuthFailure and RequiresTLS must also be set.
	Certs *certs.Source
	// Admit returns an error if the verified certificate is not authorized to act as the given
	// node.
	Admit func(peer *certs.Peer, node [16]byte) error
	// OnAuthFailure is called for every caller that is rejected with [ErrUntrustedPeer]. peer may
	// be nil.
	OnAuthFailure func(from net.Addr, peer *certs.Peer, cause error)
	// RequiresTLS reports whether a method may only be served over TLS.
	RequiresTLS func(method uint8) bool

	Versions Versions
	Features uint64

	// QueueBytes limits the size of each connection's send queue.
	QueueBytes int
	// MaxPending limits the number of calls waiting for a reply on each connection.
	MaxPending int
	// MaxInFlight and MaxInFlightBytes limit the number and total payload size of the requests that
	// a server runs for one connection.
	MaxInFlight, MaxInFlightBytes int
	// MaxServerInFlight and MaxServerInFlightBytes are the corresponding limits across all
	// connections. They may be exceeded by a small share that is reserved for each connection.
	MaxServerInFlight, MaxServerInFlightBytes int
	// MaxConns limits the number of connections to a server and the number of peers in a pool.
	MaxConns int

	// If nothing is received for PingInterval, a ping is sent. If nothing is received for
	// LivenessTimeout, the connection is closed. LivenessTimeout must be at least twice
	// PingInterval.
	PingInterval, LivenessTimeout time.Duration
	// BusyPingInterval and BusyLivenessTimeout replace PingInterval and LivenessTimeout on the
	// client while calls are pending. BusyLivenessTimeout must be at least twice BusyPingInterval.
	// It must also be long enough for the socket's send buffer to drain, so it has to be raised on
	// links slower than 4 MB/s.
	BusyPingInterval, BusyLivenessTimeout time.Duration
	// PrefaceTimeout limits the preface exchange. DialTimeout limits connecting and the preface
	// exchange together.
	PrefaceTimeout, DialTimeout time.Duration
	// DrainTimeout is how long a server waits for running requests during shutdown.
	DrainTimeout time.Duration
	// Dial opens a connection. The default uses TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	maxPayload int // overrides MaxPayload in tests
}

// withDefaults returns a validated copy of o with zero fields set to their defaults.
func (o Options) withDefaults() (*Options, error) {
	if o.Cluster == nil || o.Metrics == nil || o.Logger == nil {
		return nil, fmt.Errorf("wire: Cluster, Metrics and Logger are required")
	}
	if o.AllowUnjoined == nil {
		o.AllowUnjoined = func(uint8) bool { return false }
	}
	if o.Certs != nil && (o.Admit == nil || o.OnAuthFailure == nil || o.RequiresTLS == nil) {
		return nil, errors.New("wire: Certs requires Admit, OnAuthFailure and RequiresTLS")
	}
	if o.OnMisdirected == nil {
		o.OnMisdirected = func(Preface, net.Addr) {}
	}

	if o.Versions == (Versions{}) {
		o.Versions = Versions{Min: MinVersion, Max: MaxVersion}
	}

	o.QueueBytes = cmp.Or(o.QueueBytes, DefaultQueueBytes)
	o.MaxPending = cmp.Or(o.MaxPending, DefaultMaxPending)
	o.MaxInFlight = cmp.Or(o.MaxInFlight, DefaultMaxInFlight)
	o.MaxInFlightBytes = cmp.Or(o.MaxInFlightBytes, DefaultMaxInFlightBytes)
	o.MaxServerInFlight = cmp.Or(o.MaxServerInFlight, DefaultMaxServerInFlight)
	o.MaxServerInFlightBytes = cmp.Or(o.MaxServerInFlightBytes, DefaultMaxServerInFlightBytes)
	o.MaxConns = cmp.Or(o.MaxConns, DefaultMaxConns)
	o.maxPayload = cmp.Or(o.maxPayload, MaxPayload)

	o.PingInterval = cmp.Or(o.PingInterval, DefaultPingInterval)
	o.LivenessTimeout = cmp.Or(o.LivenessTimeout, max(DefaultLivenessTimeout, 2*o.PingInterval))
	o.BusyPingInterval = cmp.Or(o.BusyPingInterval, DefaultBusyPingInterval)
	o.BusyLivenessTimeout = cmp.Or(o.BusyLivenessTimeout, max(DefaultBusyLivenessTimeout, 2*o.BusyPingInterval))
	o.PrefaceTimeout = cmp.Or(o.PrefaceTimeout, DefaultPrefaceTimeout)
	o.DialTimeout = cmp.Or(o.DialTimeout, DefaultDialTimeout)
	o.DrainTimeout = cmp.Or(o.DrainTimeout, DefaultDrainTimeout)

	if o.Dial == nil {
		d := &net.Dialer{KeepAlive: -1} // the protocol has its own pings
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return d.DialContext(ctx, "tcp", addr)
		}
	}

	return &o, o.check()
}

// check validates the options. Defaults must already have been applied.
func (o *Options) check() error {
	limits := map[string]int64{
		"QueueBytes":             int64(o.QueueBytes),
		"MaxPending":             int64(o.MaxPending),
		"MaxInFlight":            int64(o.MaxInFlight),
		"MaxInFlightBytes":       int64(o.MaxInFlightBytes),
		"MaxServerInFlight":      int64(o.MaxServerInFlight),
		"MaxServerInFlightBytes": int64(o.MaxServerInFlightBytes),
		"MaxConns":               int64(o.MaxConns),
		"PingInterval":           int64(o.PingInterval),
		"BusyPingInterval":       int64(o.BusyPingInterval),
		"PrefaceTimeout":         int64(o.PrefaceTimeout),
		"DialTimeout":            int64(o.DialTimeout),
		"DrainTimeout":           int64(o.DrainTimeout),
	}
	for name, v := range limits {
		if v < 0 {
			return fmt.Errorf("wire: %s is negative", name)
		}
	}

	if o.LivenessTimeout < 2*o.PingInterval {
		return fmt.Errorf("wire: LivenessTimeout (%v) must be at least twice PingInterval (%v)",
			o.LivenessTimeout, o.PingInterval)
	}
	if o.BusyLivenessTimeout < 2*o.BusyPingInterval {
		return fmt.Errorf("wire: BusyLivenessTimeout (%v) must be at least twice BusyPingInterval (%v)",
			o.BusyLivenessTimeout, o.BusyPingInterval)
	}

	return nil
}

// preface returns the preface that this node currently sends.
func (o *Options) preface() Preface {
	return Preface{Versions: o.Versions, Features: o.Features, Cluster: o.Cluster(), Node: o.Node}
}
