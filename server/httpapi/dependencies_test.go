package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"starling/antientropy"
	"starling/client"
	"starling/coordinator"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/backup"
	"starling/server/link"
	"starling/store/bucket"
	"starling/store/object"
)

// withDependencies fills in the required options that o lacks, except for KV and Cluster.
func withDependencies(t testing.TB, o Options) Options {
	var idle idleNode
	o.Batches = cmp.Or[Batches](o.Batches, &memoryKV{objects: map[string]object.Object{}, now: time.Now})
	o.Feeds = cmp.Or[Feeds](o.Feeds, &fakeFeed{openErr: errIdle})
	o.Lists = cmp.Or[Lists](o.Lists, &memoryLists{})
	o.Census = cmp.Or[Census](o.Census, namedCensus{})
	o.Buckets = cmp.Or[Buckets](o.Buckets, idle)
	o.Diagnostics = cmp.Or[Diagnostics](o.Diagnostics, idle)
	o.Hints = cmp.Or[Hints](o.Hints, &fakeHints{})
	o.Convergence = cmp.Or[Convergence](o.Convergence, idle)
	o.Scrubs = cmp.Or[Scrubs](o.Scrubs, &fakeScrubs{})
	o.Topology = cmp.Or[Topology](o.Topology, idle)
	o.Host = cmp.Or[Host](o.Host, &fakeHost{})
	o.Observer = cmp.Or[Observer](o.Observer, idle)
	o.TransferLimit = cmp.Or[TransferLimit](o.TransferLimit, &fakeTransferLimit{rate: 1 << 20, setting: 1 << 20})
	o.Relay = cmp.Or[Relay](o.Relay, idle)

	// The remaining dependencies are concrete types. They run on a separate cluster with one node.
	c := clustertest.New(t, clustertest.Options{Nodes: 1, Partitions: 4})
	node := c.Nodes[0]
	noPressure := func() float64 { return 0 }
	if o.Watcher == nil {
		_, o.Watcher = startWatcher(t, c)
	}

	o.Links = link.New(link.Options{
		Replica:    node.Replica,
		Cluster:    idle,
		Peers:      node.Peers,
		IsVerified: func() bool { return true },
		Pressure:   noPressure,
		Now:        time.Now,
		Logger:     slog.New(slog.DiscardHandler),
	})

	o.Backups = backup.New(backup.Options{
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

func (idleNode) Change(context.Context, ChangeRequest) error { return errIdle }

func (idleNode) Plan(context.Context, topology.Change) (topology.Plan, error) {
	return topology.Plan{}, errIdle
}

func (idleNode) SafeToStop(context.Context, ring.NodeID) (topology.Safety, []client.Finding, error) {
	return topology.Safety{}, nil, errIdle
}

func (idleNode) Health(context.Context) (client.Health, error) { return client.Health{}, errIdle }

func (idleNode) History() client.History {
	none := []*float64{}
	return client.History{
		Cluster: client.Traffic{Reads: none, Writes: none, Errors: none, P50MS: none, P99MS: none},
		Nodes:   map[string]client.Traffic{},
	}
}

func (idleNode) Events() client.Events { return client.Events{Events: []client.Event{}} }

func (idleNode) RecordAction(string) {}

func (idleNode) Relay(context.Context, ring.NodeID, RelayRequest) (RelayResponse, error) {
	return RelayResponse{}, errIdle
}
