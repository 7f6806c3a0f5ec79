package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/coordinator/watch"
	"starling/internal/throttle"
	"starling/server/auth"
	"starling/server/health/top"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/dynamodb"
	"starling/server/httpapi/gate"
	"starling/store/object"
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
	StreamBatch(ctx context.Context, ops []coordinator.BatchOp, report func(int, coordinator.BatchResult))
}

// Transactions changes or reads several keys at one instant. It is implemented by
// [coordinator.Coordinator].
type Transactions interface {
	Transact(ctx context.Context, t coordinator.Transaction) (coordinator.TransactionResult, error)
}

// Queries reads secondary indexes. It is implemented by [listing.Lister].
type Queries interface {
	Query(ctx context.Context, req listing.QueryRequest) (listing.Page, error)
	Count(ctx context.Context, req listing.QueryRequest) (listing.Count, error)
}

// Options configures a [Server]. The fields from KV to Feeds are required.
type Options struct {
	gate.Node
	Admin adminapi.Options
	// DynamoDB is required if any bucket is a table.
	DynamoDB dynamodb.Options

	// HasMixedIDs, if set, reports whether members have recently run a release without
	// [state.ScopedIDs]. It requires RemembersID, which is [coordinator.Coordinator.RemembersID].
	HasMixedIDs func() bool
	RemembersID func(context.Context, *coordinator.Write, object.OpID) bool

	KV           KV
	Batches      Batches
	Transactions Transactions
	Queries      Queries
	Watcher      *watch.Watcher
	Feeds        Feeds

	// Draining, if set, reports whether the node is about to stop. While it returns true, /readyz
	// fails and every response closes its connection, so that clients move to other nodes. Requests
	// are still served.
	Draining func() bool

	// MaxValueBytes is the maximum size of a value. The default is 1 MiB.
	MaxValueBytes int
	// MaxObjectBytes is the maximum combined size of all siblings of one key. The default is
	// MaxValueBytes.
	MaxObjectBytes int
	// BatchReadBytes is the coordinator's limit on the bytes read by one batch. It is used to
	// estimate the cost of a batch.
	BatchReadBytes int64
	// Congestion, if set, receives the latency of every key request.
	Congestion *throttle.Congestion
	// MaxConnections limits the number of connections that [Server.Serve] keeps open. At the
	// limit, a new connection replaces the one that has been idle longest. If none is idle, key
	// requests on the new connection are rejected with 503. The default is 8192.
	MaxConnections int
	// ShutdownGrace is how long [Server.Serve] waits for in-flight requests before it closes
	// their connections. The default is 10 s.
	ShutdownGrace time.Duration
	// DrainDelay is how long [Server.Serve] keeps serving, with /readyz failing, before it
	// starts to shut down. The default is 0.
	DrainDelay time.Duration
	// OtherPortsClosed, unless it is nil, extends DrainDelay until it is closed, by up to half of
	// ShutdownGrace. A proxy cuts the connections to those ports once /readyz stops responding.
	OtherPortsClosed <-chan struct{}

	// TTLStart returns the time from which a new value's TTL is counted, or an error if the node
	// cannot determine the current time. The default is Now.
	TTLStart func(context.Context) (time.Time, error)
	// If Metrics is nil, no metrics are registered.
	Metrics prometheus.Registerer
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
		{"Transactions", o.Transactions != nil},
		{"Queries", o.Queries != nil},
		{"Watcher", o.Watcher != nil},
		{"Feeds", o.Feeds != nil},
		{"Lists", o.Lists != nil},
		{"Admin.Census", o.Admin.Census != nil},
		{"Admin.Indexes", o.Admin.Indexes != nil},
		{"Admin.Buckets", o.Admin.Buckets != nil},
		{"Admin.Diagnostics", o.Admin.Diagnostics != nil},
		{"Admin.Hints", o.Admin.Hints != nil},
		{"Admin.Convergence", o.Admin.Convergence != nil},
		{"Admin.Scrubs", o.Admin.Scrubs != nil},
		{"Admin.Eraser", o.Admin.Eraser != nil},
		{"Admin.Topology", o.Admin.Topology != nil},
		{"Admin.Host", o.Admin.Host != nil},
		{"Admin.Observer", o.Admin.Observer != nil},
		{"Admin.TransferLimit", o.Admin.TransferLimit != nil},
		{"Admin.Relay", o.Admin.Relay != nil},
		{"Admin.Links", o.Admin.Links != nil},
		{"Admin.Backups", o.Admin.Backups != nil},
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
	if o.LacksWriteQuorum == nil {
		o.LacksWriteQuorum = func() bool { return false }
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

	if o.Logger == nil {
		o.Logger = slog.Default()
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
