package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"starling/antientropy"
	"starling/client/admin"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/backup"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/gate"
	"starling/server/link"
	"starling/store/bucket"
	"starling/store/object"
)

// withDependencies fills in the required options that o lacks, except for KV and Cluster.
func withDependencies(t testing.TB, o Options) Options {
	var idle idleNode
	o.Batches = cmp.Or[Batches](o.Batches, &memoryKV{objects: map[string]object.Object{}, now: time.Now})
	o.Transactions = cmp.Or[Transactions](o.Transactions, struct{ Transactions }{})
	o.Feeds = cmp.Or[Feeds](o.Feeds, &fakeFeed{openErr: errIdle})
	o.Lists = cmp.Or[gate.Lists](o.Lists, &memoryLists{})
	o.Admin.Census = cmp.Or[adminapi.Census](o.Admin.Census, namedCensus{})
	if o.Admin.Quotas == nil {
		o.Admin.Quotas = fixedQuotas{}
	}
	o.Queries = cmp.Or[Queries](o.Queries, &fakeIndexes{})
	o.Admin.Indexes = cmp.Or[adminapi.Indexes](o.Admin.Indexes, &fakeIndexes{})
	o.Admin.Buckets = cmp.Or[adminapi.Buckets](o.Admin.Buckets, idle)
	o.Admin.Diagnostics = cmp.Or[adminapi.Diagnostics](o.Admin.Diagnostics, idle)
	o.Admin.Hints = cmp.Or[adminapi.Hints](o.Admin.Hints, &fakeHints{})
	o.Admin.Convergence = cmp.Or[adminapi.Convergence](o.Admin.Convergence, idle)
	o.Admin.Scrubs = cmp.Or[adminapi.Scrubs](o.Admin.Scrubs, &fakeScrubs{})
	o.Admin.Eraser = cmp.Or[adminapi.Eraser](o.Admin.Eraser, &fakeEraser{})
	o.Admin.Topology = cmp.Or[adminapi.Topology](o.Admin.Topology, idle)
	o.Admin.Host = cmp.Or[adminapi.Host](o.Admin.Host, &fakeHost{})
	o.Admin.Observer = cmp.Or[adminapi.Observer](o.Admin.Observer, idle)
	o.Admin.TransferLimit = cmp.Or[adminapi.TransferLimit](o.Admin.TransferLimit,
		&fakeTransferLimit{rate: 1 << 20, setting: 1 << 20})
	o.Admin.Relay = cmp.Or[adminapi.Relay](o.Admin.Relay, idle)

	// The remaining dependencies are concrete types. They run on a separate cluster with one node.
	c := clustertest.New(t, clustertest.Options{Nodes: 1, Partitions: 4})
	node := c.Nodes[0]
	noPressure := func() float64 { return 0 }
	if o.Watcher == nil {
		_, o.Watcher = startWatcher(t, c)
	}

	o.Admin.Links = link.New(link.Options{
		Replica:    node.Replica,
		Cluster:    idle,
		Peers:      node.Peers,
		IsVerified: func() bool { return true },
		Pressure:   noPressure,
		Now:        time.Now,
		Logger:     slog.New(slog.DiscardHandler),
	})

	o.Admin.Backups = backup.New(backup.Options{
		Replica:    node.Replica,
		Peers:      node.Peers,
		Membership: idle,
		Pressure:   noPressure,
		PeerName:   ring.NodeID.String,
		Now:        time.Now,
		Logger:     slog.New(slog.DiscardHandler),
	})

	return o
}

// idleNode stands in for the components that a test does not use. Its methods return errIdle if
// they can fail, and empty results otherwise.
type idleNode struct{ loneMember }

var errIdle = fmt.Errorf("%w: the component is not enabled in this test", rpc.ErrNotReady)

func (idleNode) Map() state.Map { return testMap() }

func (idleNode) ChangeBuckets(
	context.Context, func(bucket.Registry) (bucket.Registry, error),
) (bucket.Registry, []ring.NodeID, error) {
	return nil, nil, errIdle
}

func (idleNode) MarkRewound([]string, string) error { return errIdle }

func (idleNode) LossesAcceptedAfter(uint64) []state.AcceptedLoss { return nil }

func (idleNode) AcceptLoss(context.Context) (int, []ring.NodeID, error) { return 0, nil, errIdle }

func (idleNode) Explain(context.Context, string, string) (coordinator.Explanation, error) {
	return coordinator.Explanation{}, errIdle
}

func (idleNode) Peers() []coordinator.PeerStatus { return nil }

func (idleNode) Statuses(context.Context) map[ring.NodeID]coordinator.NodeStatus { return nil }

func (idleNode) Reports(context.Context) (map[ring.NodeID]antientropy.Report, []ring.NodeID) {
	return nil, nil
}

func (idleNode) Repair(
	context.Context, antientropy.RepairRequest, bool,
) (map[ring.NodeID]antientropy.RepairStatus, error) {
	return nil, errIdle
}

func (idleNode) RepairStatuses(context.Context) map[ring.NodeID]antientropy.RepairStatus { return nil }

func (idleNode) Change(context.Context, adminapi.ChangeRequest, topology.Plan) error { return errIdle }

func (idleNode) Plan(context.Context, topology.Change) (topology.Plan, error) {
	return topology.Plan{}, errIdle
}

func (idleNode) SafeToStop(context.Context, []ring.NodeID) (topology.Safety, []admin.Finding, error) {
	return topology.Safety{}, nil, errIdle
}

func (idleNode) Health(ctx context.Context) (admin.Health, error) {
	if hold, ok := ctx.Value(holdKey{}).(func()); ok {
		hold()
	}
	return admin.Health{}, errIdle
}

type holdKey struct{}

// holdFanOuts occupies every slot for requests that query other members, until release is called.
func (f *fixture) holdFanOuts() (release func()) {
	entered, leave := make(chan struct{}), make(chan struct{})
	ctx := context.WithValue(f.t.Context(), holdKey{}, func() {
		entered <- struct{}{}
		<-leave
	})

	var requests sync.WaitGroup
	for range maxFanOuts {
		r := httptest.NewRequestWithContext(ctx, "GET", "/v1/health", nil)
		requests.Go(func() { f.server.Handler().ServeHTTP(httptest.NewRecorder(), r) })
		<-entered
	}

	return func() {
		close(leave)
		requests.Wait()
	}
}

func (idleNode) History() admin.History {
	none := []*float64{}
	return admin.History{
		Cluster: admin.Traffic{Reads: none, Writes: none, Errors: none, P50MS: none, P99MS: none},
		Nodes:   map[string]admin.Traffic{},
	}
}

func (idleNode) Events() admin.Events { return admin.Events{Events: []admin.Event{}} }

func (idleNode) RecordAction(string) {}

func (idleNode) Relay(context.Context, ring.NodeID, adminapi.RelayRequest) (adminapi.RelayResponse, error) {
	return adminapi.RelayResponse{}, errIdle
}
