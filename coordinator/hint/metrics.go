package hint

import (
	"github.com/prometheus/client_golang/prometheus"

	"starling/ring"
	"starling/store/object"
)

// Values of the result label of deliveries.
const (
	delivered = iota
	changed   // delivered, but kept because it changed during the delivery
	busy
	failed
	moved // transferred to other members
	numResults
)

var resultNames = [numResults]string{"delivered", "changed", "busy", "failed", "moved"}

// metrics holds the drainer's counters. The per-target series come from pendingCollector.
type metrics struct {
	bytes   prometheus.Counter
	damaged prometheus.Counter
}

func newMetrics(d *Drainer) *metrics {
	m := &metrics{
		bytes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_hint_delivered_bytes_total",
			Help: "Bytes of delivered hints.",
		}),
		damaged: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_hints_damaged_total",
			Help: "Locations in the store at which hints were found to be unreadable.",
		}),
	}

	if d.opts.Metrics == nil {
		return m
	}

	rate := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_hint_rate_bytes_per_second",
		Help: "Current limit on the rate of hint delivery; lower while client requests keep the node busy.",
	}, d.limiter.Rate)

	d.opts.Metrics.MustRegister(m.bytes, m.damaged, rate, pendingCollector{d})
	return m
}

var (
	deliveries = prometheus.NewDesc("starling_hint_deliveries_total", "Deliveries of hints, by peer and result.",
		[]string{"peer", "result"}, nil)
	pendingHints = prometheus.NewDesc("starling_hints_pending", "Number of stored hints, by target peer.",
		[]string{"peer"}, nil)
	pendingBytes = prometheus.NewDesc("starling_hints_pending_bytes", "Size of stored hints in bytes, by target peer.",
		[]string{"peer"}, nil)
)

// pendingCollector exports the metrics for each hint target. It reports every member, even one
// without hints, so that rate() works from the first hint. It reports a removed member for as long
// as hints for it remain.
type pendingCollector struct{ d *Drainer }

// Describe implements prometheus.Collector.
func (p pendingCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- deliveries
	ch <- pendingHints
	ch <- pendingBytes
}

// Collect implements prometheus.Collector.
func (p pendingCollector) Collect(ch chan<- prometheus.Metric) {
	// Sum by name, because a removed member and a current one may share a name.
	type sum struct {
		hints, bytes int64
		results      [numResults]uint64
	}

	kept := make(map[ring.NodeID]object.HintTotals)
	if p.d.opts.Members != nil {
		for _, id := range p.d.opts.Members() {
			kept[id] = object.HintTotals{}
		}
	}

	for _, t := range p.d.opts.Store.Totals() {
		kept[t.Target] = t
	}

	sums := make(map[string]sum)
	for id, t := range kept {
		name := p.d.opts.PeerName(id)
		s := sums[name]
		s.hints = s.hints + t.Hints
		s.bytes = s.bytes + t.Bytes

		p.d.mu.Lock()
		for r := 0; r < numResults && p.d.targets[id] != nil; r++ {
			s.results[r] += p.d.targets[id].results[r].Load()
		}
		p.d.mu.Unlock()
		sums[name] = s
	}

	for name, s := range sums {
		for r, n := range s.results {
			ch <- prometheus.MustNewConstMetric(deliveries, prometheus.CounterValue, float64(n), name, resultNames[r])
		}
		ch <- prometheus.MustNewConstMetric(pendingHints, prometheus.GaugeValue, float64(s.hints), name)
		ch <- prometheus.MustNewConstMetric(pendingBytes, prometheus.GaugeValue, float64(s.bytes), name)
	}
}
