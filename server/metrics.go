package server

import (
	"cmp"
	"runtime"
	"runtime/debug"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"starling/gossip/state"
	"starling/ring"
)

// newRegistry returns a registry with the build, Go runtime and process metrics.
func newRegistry(version string) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "starling_build_info",
		Help: "Always 1; the labels give the release, its commit and the Go version that built it.",
		ConstLabels: prometheus.Labels{
			"version":   version,
			"revision":  cmp.Or(revision(), "unknown"),
			"goversion": runtime.Version(),
		},
	})
	build.Set(1)

	runtimeMetrics := collectors.WithGoCollectorRuntimeMetrics(collectors.MetricsScheduler, collectors.MetricsGC)
	goRuntime := collectors.NewGoCollector(runtimeMetrics)
	process := collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})
	reg.MustRegister(goRuntime, process, build)

	return reg
}

// revision returns the commit that the binary was built from, or "" if it is unknown.
func revision() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value
			}
		}
	}
	return ""
}

// Availability levels of a partition, based on how many of its owners this node's failure detector
// considers alive.
const (
	ownersAlive    = iota // the partition has all its owners, and all are alive
	ownersDown            // some owners are down or missing, but a majority is alive
	ownersNoQuorum        // too few replicas are alive for a strict write
	numOwners
)

var ownersNames = [numOwners]string{"all_alive", "some_down", "no_quorum"}

var (
	infoDesc = prometheus.NewDesc("starling_node_info",
		"Always 1; the labels identify this node.", []string{"name", "id", "zone"}, nil)
	readyDesc = prometheus.NewDesc("starling_node_ready",
		"1 while /readyz succeeds; see the setting readiness.", nil, nil)
	stateDesc = prometheus.NewDesc("starling_node_state",
		"1 for this node's current state in the cluster map, 0 for the other states.", []string{"state"}, nil)
	clockDesc = prometheus.NewDesc("starling_clock_seconds",
		"This node's uncorrected wall clock, in seconds since the Unix epoch.", nil, nil)
	pressureDesc = prometheus.NewDesc("starling_background_pressure_ratio",
		"How far background work yields to clients. At 0 it runs at its configured rate. "+
			"Delayed requests raise the value up to 0.5, and a shortage of request slots up to 1.",
		nil, nil)
	partitionsDesc = prometheus.NewDesc("starling_ring_partitions",
		"Partitions of the whole ring as this node sees them, by the state of their owners: "+
			"all_alive, some_down (or missing), no_quorum (too few are alive for a strict write).",
		[]string{"owners"}, nil)
	movingDesc = prometheus.NewDesc("starling_ring_moving_partitions",
		"Partitions of the whole ring that a new owner is still receiving or a former one has not released yet.",
		nil, nil)
	ownedDesc = prometheus.NewDesc("starling_owned_partitions",
		"Partitions that this node owns and has complete data for.", nil, nil)
)

// collector exports node-level metrics. Ring metrics are omitted until the node has joined a
// cluster.
type collector struct{ n *Node }

// Describe implements prometheus.Collector.
func (collector) Describe(ch chan<- *prometheus.Desc) {
	descs := []*prometheus.Desc{
		infoDesc, readyDesc, stateDesc, clockDesc, pressureDesc, partitionsDesc, movingDesc, ownedDesc,
	}
	for _, d := range descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}

	n := c.n
	zone := n.cfg.Zone
	if self, ok := n.knownMap().Member(n.id); ok {
		zone = self.Zone
	}

	gauge(infoDesc, 1, n.cfg.Name, n.id.String(), zone)
	gauge(readyDesc, boolToFloat(n.Ready() == nil))
	gauge(clockDesc, float64(n.wallTime().UnixMicro())/1e6)
	gauge(pressureDesc, n.pressure())
	g := n.gossip.Load()

	view := n.local.View()
	if g == nil || view == nil {
		return
	}

	self, _ := g.Map().Member(n.id)
	for s := state.Joining; s <= state.Removed; s++ {
		gauge(stateDesc, boolToFloat(s == self.State), s.String())
	}

	owners, moving := countPartitions(view, g.Alive)
	for o, count := range owners {
		gauge(partitionsDesc, float64(count), ownersNames[o])
	}

	gauge(movingDesc, float64(moving))
	gauge(ownedDesc, float64(view.OwnedBy(n.id)))
}

// countPartitions counts the partitions of a view by the state of their owners, and counts those
// that are being moved.
func countPartitions(view *ring.View, alive func(ring.NodeID) bool) (owners [numOwners]int, moving int) {
	up := make(map[ring.NodeID]bool)
	for _, m := range view.Ring().Members() {
		up[m.ID] = alive(m.ID)
	}
	isUp := func(id ring.NodeID) bool { return up[id] }
	isDown := func(id ring.NodeID) bool { return !up[id] }

	for p := range view.Ring().Config().Partitions {
		pl := view.Placement(p)
		switch {
		case !pl.MajorityWrite().IsMetBy(isUp):
			owners[ownersNoQuorum]++
		case view.IsUnderReplicated(p) || slices.ContainsFunc(pl.Owners, isDown):
			owners[ownersDown]++
		default:
			owners[ownersAlive]++
		}

		if pl.IsMoving() {
			moving++
		}
	}

	return owners, moving
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
