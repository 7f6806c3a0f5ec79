package hint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/ring"
	"starling/store/object"
)

// Errors of this package.
var (
	// ErrNotRunning is returned by [Drainer.Replay] if [Drainer.Run] is not running.
	ErrNotRunning = errors.New("hint: not running")
	// ErrOptions is returned by [New] if an option is missing or invalid.
	ErrOptions = errors.New("hint: invalid options")
)

// Defaults of Options.
const (
	DefaultBytesPerSecond = 8 << 20
	DefaultTick           = 250 * time.Millisecond
	DefaultMaxWindow      = 32
	DefaultTimeout        = 5 * time.Second
)

// Options configures a [Drainer]. Zero values select the defaults.
type Options struct {
	Store     Store
	Deliverer Deliverer
	// Mover may be nil, in which case hints always wait for their targets.
	Mover Mover
	// Pressure returns the pressure from clients, from 0 to 1; see package throttle. If it is nil,
	// the node is considered idle.
	Pressure func() float64
	// BytesPerSecond limits the combined rate of deliveries to all targets. It counts encoded
	// objects plus their bucket names and keys.
	BytesPerSecond int64
	// Tick is the interval between checks for deliverable hints.
	Tick time.Duration
	// MaxWindow limits the deliveries in flight to one target.
	MaxWindow int
	// Timeout limits the duration of one delivery.
	Timeout time.Duration
	// Logger may be nil, which disables logging.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
	// Members returns the other members of the cluster, so that metrics can be exported for members
	// that have no hints. It may be nil.
	Members func() []ring.NodeID
	// PeerName returns a target's label in metrics and logs. The default is its ID.
	PeerName func(ring.NodeID) string
}

// withDefaults validates the options and fills in the defaults.
func (o Options) withDefaults() (Options, error) {
	switch {
	case o.Store == nil || o.Deliverer == nil:
		return o, fmt.Errorf("%w: Store and Deliverer must be set", ErrOptions)
	case o.BytesPerSecond < 0 || o.Tick < 0 || o.MaxWindow < 0 || o.Timeout < 0:
		return o, fmt.Errorf("%w: BytesPerSecond, Tick, MaxWindow and Timeout must not be negative", ErrOptions)
	}

	o.BytesPerSecond = cmp.Or(o.BytesPerSecond, DefaultBytesPerSecond)
	o.Tick = cmp.Or(o.Tick, DefaultTick)
	o.MaxWindow = cmp.Or(o.MaxWindow, DefaultMaxWindow)
	o.Timeout = cmp.Or(o.Timeout, DefaultTimeout)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Pressure == nil {
		o.Pressure = func() float64 { return 0 }
	}
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}

	return o, nil
}

// Store keeps the hints on disk.
type Store interface {
	// Totals returns the number and size of the hints for each target.
	Totals() []object.HintTotals
	// Scan iterates over a target's hints, ordered by partition, bucket and key. It starts after
	// the given reference, or at the beginning if that is zero.
	Scan(target [16]byte, after object.Ref) iter.Seq2[object.Hint, error]
	// Drop deletes a hint if its object still has the given hash, and reports whether it did.
	Drop(target [16]byte, ref object.Ref, hash uint64) (bool, error)
}

// Deliverer sends hints to their targets. Its methods are called concurrently, and must not wait
// for the [Drainer].
type Deliverer interface {
	// Usable reports whether hints for target can be delivered now. It is true for a removed
	// member, because its hints go to other nodes.
	Usable(target ring.NodeID) bool
	// Deliver returns nil once the object is durable on target or, if target no longer replicates
	// the partition, on all nodes that do. It returns soon after ctx ends. If the receiver is
	// overloaded, the error wraps [rpc.ErrOverloaded].
	Deliver(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error
}

// Mover transfers the hints of a leaving node to other members. Its methods are called
// concurrently, and must not wait for the [Drainer].
type Mover interface {
	// Leaving reports whether this node is leaving the cluster and should move its hints.
	Leaving() bool
	// Move returns nil once N/2+1 other members have durably stored the object as a hint for
	// target, where N is the number of replicas of a partition. If target no longer replicates the
	// partition, the object must instead be durable on all nodes that do. Move returns soon after
	// ctx ends. If it fails because a receiver is overloaded, the error wraps [rpc.ErrOverloaded].
	Move(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error
}

// Target is the status of the hints that this node stores for one other node.
type Target struct {
	Node         ring.NodeID
	Hints, Bytes int64
	State        State
	// Delivered counts the hints delivered, or moved, since the node started.
	Delivered int64
	// LastError is the error of the last delivery, or of reading the remaining hints. It is empty
	// after a successful delivery.
	LastError string
}

// State is the delivery state of a target.
type State uint8

// The delivery states. Waiting means that the target is down or in backoff after a failure,
// Draining that a pass is running, and Idle that it has no hints.
const (
	Waiting State = iota
	Draining
	Idle
)

// String returns the state's name in API responses.
func (s State) String() string { return [...]string{"waiting", "draining", "idle"}[s] }
