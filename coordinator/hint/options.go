package hint

import (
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
	// ErrNotRunning: [Drainer.Run] is not running.
	ErrNotRunning = errors.New("hint: not running")
	// ErrOptions: an option is missing or wrong.
	ErrOptions = errors.New("hint: invalid options")
)

// Defaults of Options.
const (
	DefaultBytesPerSecond = 8 << 20
	DefaultTick           = 250 * time.Millisecond
	DefaultMaxWindow      = 32
	DefaultTimeout        = 5 * time.Second
)

// Options configures a [Drainer]. Zero values are the defaults.
type Options struct {
	Store     Store
	Deliverer Deliverer
	// Mover may be nil: hints wait for their targets.
	Mover Mover
	// Pressure says how busy this node is with requests of clients: 0 idle, 1
	// completely. May be nil: always idle.
	Pressure func() float64
	// BytesPerSecond is the rate of this node's deliveries to all targets
	// together, counted in encoded objects with their names.
	BytesPerSecond int64
	// Tick is how often the totals of the hints are looked at.
	Tick time.Duration
	// MaxWindow bounds the deliveries under way to one target.
	MaxWindow int
	// Timeout bounds one delivery.
	Timeout time.Duration
	// Logger may be nil: nothing is logged.
	Logger *slog.Logger
	// Metrics may be nil.
	Metrics prometheus.Registerer
	// Members lists the other members, which have metrics even while no hint is kept for
	// them. It may be nil.
	Members func() []ring.NodeID
	// PeerName labels a target in metrics and logs; default its ID.
	PeerName func(ring.NodeID) string
}

// complete checks the options and fills in the defaults.
func (o Options) complete() (Options, error) {
	switch {
	case o.Store == nil || o.Deliverer == nil:
		return o, fmt.Errorf("%w: Store and Deliverer are needed", ErrOptions)
	case o.BytesPerSecond < 0 || o.Tick < 0 || o.MaxWindow < 0 || o.Timeout < 0:
		return o, fmt.Errorf("%w: below zero", ErrOptions)
	}
	setDefault(&o.BytesPerSecond, DefaultBytesPerSecond)
	setDefault(&o.Tick, DefaultTick)
	setDefault(&o.MaxWindow, DefaultMaxWindow)
	setDefault(&o.Timeout, DefaultTimeout)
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

func setDefault[T int | int64 | time.Duration](v *T, d T) {
	if *v == 0 {
		*v = d
	}
}

// Store keeps the hints on disk.
type Store interface {
	// HintTotals counts them by target.
	HintTotals() []object.HintTotals
	// Hints ranges over a target's hints in the order of partition, bucket
	// and key, starting behind after, or with the first if after is zero.
	Hints(target [16]byte, after object.Ref) iter.Seq2[object.Hint, error]
	// DropHint deletes a hint whose object still has this hash, and reports
	// whether it did.
	DropHint(target [16]byte, ref object.Ref, hash uint64) (bool, error)
}

// Deliverer brings a hint to where it belongs. Its methods are called
// concurrently, and must not wait for the [Drainer].
type Deliverer interface {
	// Usable reports whether the target takes requests now. A target that is
	// no member any more is usable: its hints go elsewhere.
	Usable(target ring.NodeID) bool
	// Deliver returns nil once the object is durable at the target, or, where
	// the target keeps the partition no more, at all nodes that do. It returns
	// soon after ctx ends. A refusal for overload wraps [rpc.ErrOverloaded].
	Deliver(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error
}

// Mover hands the hints of a node that leaves the cluster to others. Its methods
// are called concurrently, and must not wait for the [Drainer].
type Mover interface {
	// Leaving: this node keeps no hints any longer than it must.
	Leaving() bool
	// Move returns nil once another member keeps the object, durably, as its own
	// hint for the target; or, where the target keeps the partition no more,
	// once it is durable at all nodes that do. It returns soon after ctx ends. A
	// refusal for overload wraps [rpc.ErrOverloaded].
	Move(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error
}

// Target is what this node keeps for one other node.
type Target struct {
	Node         ring.NodeID
	Hints, Bytes int64
	State        State
	// Delivered counts the hints delivered, or moved, since the node started.
	Delivered int64
	// LastError is why the last delivery failed, or why the hints that are left
	// cannot be read; "" after a success.
	LastError string
}

// State is what the drainer does for a target.
type State uint8

// The states: the target is down, or is left alone for a while after a
// failure; hints are on their way; nothing to do.
const (
	Waiting State = iota
	Draining
	Idle
)

// String is the state's name in answers.
func (s State) String() string { return [...]string{"waiting", "draining", "idle"}[s] }
