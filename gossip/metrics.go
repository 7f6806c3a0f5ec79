package gossip

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"starling/gossip/state"
)

// metrics holds the counters of one Gossip. It also computes the gauges from the current map and
// live peers on each scrape.
type metrics struct {
	g *Gossip

	changes, dropped                                                prometheus.Counter
	exchanges                                                       *prometheus.CounterVec
	exchangeChanged, exchangeSame, exchangeFailed, exchangeRejected prometheus.Counter
	rejoins                                                         *prometheus.CounterVec
	rejoinDone, rejoinFailed                                        prometheus.Counter
	liveness                                                        *prometheus.CounterVec
	cameAlive, wentDown                                             prometheus.Counter
}

var (
	membersDesc = prometheus.NewDesc("starling_members",
		"Number of members in the cluster map, by state and by liveness as seen from this node.",
		[]string{"state", "alive"}, nil)
	mapHashDesc = prometheus.NewDesc("starling_cluster_map_hash",
		"Hash of the partition ownership in this node's cluster map. It is equal on nodes that agree, "+
			"and is not affected by purges or restarts.",
		nil, nil)
	healthDesc = prometheus.NewDesc("starling_gossip_health_score",
		"Local health score of the failure detector. 0 is healthy; "+
			"higher values mean that this node is slow to probe or respond, for example because it is short of CPU.",
		nil, nil)
)

func newMetrics(g *Gossip) *metrics {
	m := &metrics{
		g: g,
		changes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_cluster_map_changes_total",
			Help: "Number of changes to this node's cluster map, whether made locally or merged from a peer.",
		}),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_gossip_dropped_events_total",
			Help: "Number of failure detector events that were dropped because the peer's metadata was invalid or " +
				"the peer table was full.",
		}),
		exchanges: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_map_exchanges_total",
			Help: "Number of cluster map exchanges started by this node, by result: news (the map changed), same, " +
				"failed or refused.",
		}, []string{"result"}),
		rejoins: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_rejoin_attempts_total",
			Help: "Number of attempts to reconnect to members that are down, by result: reached or failed.",
		}, []string{"result"}),
	}

	m.liveness = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_liveness_changes_total",
		Help: "Number of times this node saw a peer come up (including restarts) or go down.",
	}, []string{"to"})

	m.cameAlive = m.liveness.WithLabelValues("alive")
	m.wentDown = m.liveness.WithLabelValues("down")
	m.exchangeChanged = m.exchanges.WithLabelValues("news")
	m.exchangeSame = m.exchanges.WithLabelValues("same")
	m.exchangeFailed = m.exchanges.WithLabelValues("failed")
	m.exchangeRejected = m.exchanges.WithLabelValues("refused")
	m.rejoinDone = m.rejoins.WithLabelValues("reached")
	m.rejoinFailed = m.rejoins.WithLabelValues("failed")
	return m
}

func (m *metrics) register(r prometheus.Registerer) error {
	if r == nil {
		return nil
	}
	return r.Register(m)
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- membersDesc
	ch <- mapHashDesc
	ch <- healthDesc
	for _, c := range m.counters() {
		c.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	for _, c := range m.counters() {
		c.Collect(ch)
	}

	// Keep only the top 53 bits of the hash, so that a float64 represents it exactly.
	ch <- prometheus.MustNewConstMetric(mapHashDesc, prometheus.GaugeValue, float64(m.g.LayoutHash()>>11))
	if s := m.g.session.Load(); s != nil {
		ch <- prometheus.MustNewConstMetric(healthDesc, prometheus.GaugeValue, float64(s.list.GetHealthScore()))
	}

	type group struct {
		state state.Lifecycle
		alive bool
	}

	count := map[group]int{}
	for _, r := range m.g.Map().Members {
		count[group{r.State, m.g.Alive(r.ID)}]++
	}

	for s := state.Joining; s <= state.Removed; s++ {
		for _, alive := range []bool{false, true} {
			ch <- prometheus.MustNewConstMetric(membersDesc, prometheus.GaugeValue,
				float64(count[group{s, alive}]), s.String(), strconv.FormatBool(alive))
		}
	}
}

func (m *metrics) counters() []prometheus.Collector {
	return []prometheus.Collector{m.changes, m.dropped, m.exchanges, m.rejoins, m.liveness}
}
