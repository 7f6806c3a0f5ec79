package hint

import (
	"github.com/prometheus/client_golang/prometheus"

	"starling/ring"
	"starling/store/object"
)

// The results of deliveries.
const (
	delivered = iota
	changed   // delivered, but the hint had changed and is still here
	busy
	failed
	moved // another member keeps it now
	numResults
)

var resultNames = [numResults]string{"delivered", "changed", "busy", "failed", "moved"}

// metrics are the drainer's own counters, and a collector of what the store
// knows.
type metrics struct {
	bytes   prometheus.Counter
	damaged prometheus.Counter
}

func newMetrics(d *Drainer) (*metrics, error) {
	m := &metrics{
		bytes: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_hint_delivered_bytes_total",
			Help: "Bytes of delivered hints."}),
		damaged: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_hints_damaged_total",
			Help: "Places in the store whose hints cannot be read."}),
	}
	if d.opts.Metrics == nil {
		return m, nil
	}
	rate := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_hint_rate_bytes_per_second",
		Help: "Current limit on the rate of hint delivery; lower while client requests keep the node busy."}, d.limiter.Rate)
	for _, c := range []prometheus.Collector{m.bytes, m.damaged, rate, pending{d}} {
		if err := d.opts.Metrics.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

var (
	deliveries   = prometheus.NewDesc("starling_hint_deliveries_total", "Deliveries of hints, by peer and result.", []string{"peer", "result"}, nil)
	pendingHints = prometheus.NewDesc("starling_hints_pending", "Hints kept, by the peer that they are for.", []string{"peer"}, nil)
	pendingBytes = prometheus.NewDesc("starling_hints_pending_bytes", "Bytes of the hints kept, by the peer that they are for.", []string{"peer"}, nil)
)

// pending collects the series of every member, from the start so that they have a rate,
// and those of a removed one for as long as hints are kept for it.
type pending struct{ d *Drainer }

// Describe implements prometheus.Collector.
func (p pending) Describe(ch chan<- *prometheus.Desc) {
	ch <- deliveries
	ch <- pendingHints
	ch <- pendingBytes
}

// Collect implements prometheus.Collector.
func (p pending) Collect(ch chan<- prometheus.Metric) {
	// By name: a removed member may have had the name of one that is there.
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
	for _, t := range p.d.opts.Store.HintTotals() {
		kept[t.Target] = t
	}
	sums := make(map[string]sum)
	for id, t := range kept {
		name := p.d.opts.PeerName(id)
		s := sums[name]
		s.hints, s.bytes = s.hints+t.Hints, s.bytes+t.Bytes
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
