package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/antientropy"
	"starling/client"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/hint"
	"starling/coordinator/watch"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/throttle"
	"starling/internal/trace"
	"starling/ring"
	"starling/server/auth"
	"starling/server/backup"
	"starling/server/health/top"
	"starling/server/link"
)

// KV reads and writes keys. It is implemented by [coordinator.Coordinator].
type KV interface {
	Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error)
	Put(ctx context.Context, req coordinator.Write) (coordinator.PutResult, error)
}

// Batches executes several reads and writes together, and returns one result per operation in the
// same order. It is implemented by [coordinator.Coordinator].
type Batches interface {
	Batch(ctx context.Context, ops []coordinator.BatchOp) []coordinator.BatchResult
}

// Cluster provides this node's current view of the cluster.
type Cluster interface {
	// Map returns the cluster map, or the zero map if the node has not joined yet.
	Map() state.Map
	// View returns the ring view used for routing, or nil if the node has not joined yet.
	View() *ring.View
	// Alive reports whether the failure detector considers a member alive.
	Alive(id ring.NodeID) bool
}

// Diagnostics reports the state of other members and of a key's replicas.
type Diagnostics interface {
	// Explain queries every replica and fallback of a key for its stored version.
	Explain(ctx context.Context, bucket, key string) (coordinator.Explanation, error)
	// Peers returns this node's connection statistics for the other members.
	Peers() []coordinator.PeerStatus
	// Statuses returns the status of every member, including this node. Members that do not respond
	// within a fraction of a second are omitted.
	Statuses(ctx context.Context) map[ring.NodeID]coordinator.NodeStatus
}

// Hints provides access to the hinted writes that this node stores for other nodes.
type Hints interface {
	// Targets returns the nodes for which hints are stored.
	Targets() []hint.Target
	// Replay starts delivering the hints for target, or for all targets if target is the zero ID.
	// It returns the number of pending hints.
	Replay(target ring.NodeID) (int64, error)
}

// Convergence reports whether replicas are in sync, and starts repairs.
type Convergence interface {
	// Reports collects an anti-entropy report from every member, including this node. missing lists
	// the members that did not respond before ctx was done.
	Reports(ctx context.Context) (reports map[ring.NodeID]antientropy.Report, missing []ring.NodeID)
	// Repair schedules an immediate comparison of the replica pairs selected by req, on all members
	// or, if local is true, only on this node. It returns the initial status of each member that
	// responded before ctx was done. A member that is still running an earlier repair returns the
	// status of that repair. Repair returns an error only if this node cannot start the repair.
	Repair(
		ctx context.Context, req antientropy.RepairRequest, local bool,
	) (map[ring.NodeID]antientropy.RepairStatus, error)
	// RepairStatuses returns the status of the latest repair on every member, including this node.
	// Members that do not respond before ctx is done are omitted.
	RepairStatuses(ctx context.Context) map[ring.NodeID]antientropy.RepairStatus
}

// Topology plans and applies membership changes.
type Topology interface {
	// Change persists a membership change on this node and starts propagating it to all members. It
	// does not wait for data to move. Repeating a change has no effect and is not an error. If the
	// cluster's state does not allow the change, Change returns a [PreconditionError] and changes
	// nothing.
	Change(ctx context.Context, req ChangeRequest) error
	// Plan returns the data movement that c would cause. For the zero Change, it returns the
	// movement that is still outstanding. It returns [topology.ErrChange] if c is not possible.
	Plan(ctx context.Context, c topology.Change) (topology.Plan, error)
	// SafeToStop reports whether a member can safely be stopped for a while, along with the health
	// findings that the result is based on.
	SafeToStop(ctx context.Context, id ring.NodeID) (topology.Safety, []client.Finding, error)
}

// ChangeKind is the type of a [ChangeRequest].
type ChangeKind string

// Kinds of membership change.
const (
	// ChangeLeave makes a member transfer its data to other members and then leave.
	ChangeLeave ChangeKind = "leave"
	// ChangeRemove removes a member that has failed permanently.
	ChangeRemove ChangeKind = "remove"
	// ChangeReplace removes a failed member and assigns its partitions to another member.
	ChangeReplace ChangeKind = "replace"
)

// ChangeRequest describes a membership change.
type ChangeRequest struct {
	Kind ChangeKind
	// Node is the member that leaves or is removed.
	Node ring.NodeID
	// Successor is the replacement for Node. It is set only for [ChangeReplace].
	Successor ring.NodeID
	// Force removes the member even if data would be lost. It is never set for [ChangeLeave].
	Force bool
}

// PreconditionError explains why a membership change was rejected.
type PreconditionError struct {
	// Reason is shown to the client. It should identify the members involved and say what to do,
	// and must not end with a period.
	Reason string
	// Lost lists the partitions that the change would leave without an in-sync replica. AtRisk
	// lists the partitions that would have fewer in-sync replicas than a quorum. Both are sorted.
	// If either is non-empty, the response mentions that Force overrides the check.
	Lost, AtRisk []int
}

// Error implements error.
func (e *PreconditionError) Error() string { return "precondition not met: " + e.Reason }

// Options configures a [Server]. The fields from KV to Backups are required.
type Options struct {
	KV            KV
	Cluster       Cluster
	Batches       Batches
	Watcher       *watch.Watcher
	Feeds         Feeds
	Lists         Lists
	Census        Census
	Buckets       Buckets
	Diagnostics   Diagnostics
	Hints         Hints
	Convergence   Convergence
	Scrubs        Scrubs
	Topology      Topology
	Host          Host
	Observer      Observer
	TransferLimit TransferLimit
	Relay         Relay
	Links         *link.Service
	Backups       *backup.Service
	// Guard authenticates and authorizes requests, and provides the TLS certificate. If it is nil,
	// security is disabled.
	Guard *auth.Guard
	// CORSOrigins lists the origins whose pages may call the API, spelled exactly as in an Origin
	// header.
	CORSOrigins []string
	// HostNames, unless empty, lists the host names that requests without TLS may use, in lower
	// case. IP addresses and names without a dot are always allowed.
	HostNames []string
	// Tracer records request traces. If it is nil, tracing is disabled.
	Tracer *trace.Tracer
	// Profiles enables the profiling routes under /debug/pprof/.
	Profiles bool

	// Self is this node's ID, and Name is the name used for it in responses. Name defaults to Self
	// in hex.
	Self ring.NodeID
	Name string
	// Version is the release of this program, shown by /healthz.
	Version string

	// Ready implements /readyz. A non-nil error fails the probe and is shown to the client. If
	// Ready is nil, the probe fails only while the node is draining.
	Ready func() error
	// Draining, if set, reports whether the node is about to stop. While it returns true, /readyz
	// fails and every response closes its connection, so that clients move to other nodes. Requests
	// are still served.
	Draining func() bool
	// WaitAfterPause, if set, is called before an administrative change, to avoid applying a
	// request whose client timed out while this process was paused (for example, by a VM
	// migration). After a recent pause, WaitAfterPause must block long enough for the server to
	// notice a closed connection and cancel ctx. If WaitAfterPause returns an error, the change is
	// not made.
	WaitAfterPause func(ctx context.Context) (delay time.Duration, err error)

	// MaxValueBytes is the maximum size of a value. The default is 1 MiB.
	MaxValueBytes int
	// MaxObjectBytes is the maximum combined size of all siblings of one key. The default is
	// MaxValueBytes.
	MaxObjectBytes int
	// Admission limits and queues the requests that access keys. Its limit on bytes must be at
	// least MaxValueBytes. The default is a controller with default options.
	Admission *admit.Controller
	// Top records the requests that access keys. The default is a recorder for only this server.
	Top *top.Recorder
	// BatchReadBytes is the coordinator's limit on the bytes read by one batch. It is used to
	// estimate the cost of a batch.
	BatchReadBytes int64
	// Congestion, if set, receives the latency of every key request.
	Congestion *throttle.Congestion
	// MaxConnections limits the number of connections that [Server.Serve] keeps open. At the limit,
	// a new connection replaces the one that has been idle longest. If none is idle, key requests
	// on the new connection are rejected with 503. The default is 8192.
	MaxConnections int
	// DefaultTimeout is the timeout of a request that does not specify one, and MaxTimeout is the
	// largest timeout that a request may specify. The time spent reading the request is not
	// counted. The defaults are 5 s and 60 s.
	DefaultTimeout, MaxTimeout time.Duration
	// ShutdownGrace is how long [Server.Serve] waits for in-flight requests before it closes their
	// connections. The default is 10 s.
	ShutdownGrace time.Duration
	// DrainDelay is how long [Server.Serve] keeps serving, with /readyz failing, before it starts
	// to shut down. The default is 0.
	DrainDelay time.Duration

	// Now returns the current time for the purpose of expiring values. The default is time.Now.
	Now func() time.Time
	// TTLStart returns the time from which a new value's TTL is counted, or an error if the node
	// cannot determine the current time. The default is Now.
	TTLStart func(context.Context) (time.Time, error)
	// Wall reads the machine's uncorrected clock, which /v1/node reports. The default is Now.
	Wall func() time.Time
	// Logger defaults to slog.Default. If Metrics is nil, no metrics are registered. If Gatherer is
	// nil, /metrics is empty.
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
	Gatherer prometheus.Gatherer
}

// checkRequired returns an error that names the first required field that is not set.
func (o *Options) checkRequired() error {
	for _, field := range []struct {
		name  string
		isSet bool
	}{
		{"KV", o.KV != nil},
		{"Cluster", o.Cluster != nil},
		{"Batches", o.Batches != nil},
		{"Watcher", o.Watcher != nil},
		{"Feeds", o.Feeds != nil},
		{"Lists", o.Lists != nil},
		{"Census", o.Census != nil},
		{"Buckets", o.Buckets != nil},
		{"Diagnostics", o.Diagnostics != nil},
		{"Hints", o.Hints != nil},
		{"Convergence", o.Convergence != nil},
		{"Scrubs", o.Scrubs != nil},
		{"Topology", o.Topology != nil},
		{"Host", o.Host != nil},
		{"Observer", o.Observer != nil},
		{"TransferLimit", o.TransferLimit != nil},
		{"Relay", o.Relay != nil},
		{"Links", o.Links != nil},
		{"Backups", o.Backups != nil},
	} {
		if !field.isSet {
			return fmt.Errorf("httpapi: Options.%s must be set", field.name)
		}
	}

	return nil
}

func (o Options) withDefaults() (Options, error) {
	if err := o.checkRequired(); err != nil {
		return o, err
	}

	if o.Guard == nil {
		var err error
		if o.Guard, err = auth.New(auth.Options{}); err != nil {
			return o, err
		}
	}
	if o.Ready == nil {
		o.Ready = func() error { return nil }
	}
	if o.WaitAfterPause == nil {
		o.WaitAfterPause = func(context.Context) (time.Duration, error) { return 0, nil }
	}

	if o.Draining == nil {
		o.Draining = func() bool { return false }
	}
	if o.Admission == nil {
		o.Admission = admit.New(admit.Options{})
	}
	if o.Top == nil {
		o.Top = top.New(top.Options{SlowRequests: o.Admission.SlowRequests})
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if now := o.Now; o.TTLStart == nil {
		o.TTLStart = func(context.Context) (time.Time, error) { return now(), nil }
	}

	if o.Wall == nil {
		o.Wall = o.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Gatherer == nil {
		o.Gatherer = prometheus.NewRegistry()
	}

	o.Name = cmp.Or(o.Name, o.Self.String())
	o.MaxValueBytes = cmp.Or(o.MaxValueBytes, 1<<20)
	o.MaxObjectBytes = max(o.MaxObjectBytes, o.MaxValueBytes)
	o.MaxConnections = cmp.Or(o.MaxConnections, 8192)
	o.DefaultTimeout = cmp.Or(o.DefaultTimeout, 5*time.Second)
	o.MaxTimeout = cmp.Or(o.MaxTimeout, time.Minute)

	o.ShutdownGrace = cmp.Or(o.ShutdownGrace, 10*time.Second)
	if o.MaxValueBytes < 0 || o.MaxConnections < 0 || o.ShutdownGrace < 0 || o.DrainDelay < 0 {
		return o, errors.New(
			"httpapi: MaxValueBytes, MaxConnections, ShutdownGrace and DrainDelay must not be negative")
	}
	if o.Admission.MaxBytes() < int64(o.MaxValueBytes) {
		return o, errors.New(
			"httpapi: Admission must allow MaxValueBytes, or the largest values could never be written")
	}
	if o.DefaultTimeout < minTimeout || o.MaxTimeout < o.DefaultTimeout {
		return o, errors.New("httpapi: DefaultTimeout must be between 1ms and MaxTimeout")
	}

	return o, nil
}
