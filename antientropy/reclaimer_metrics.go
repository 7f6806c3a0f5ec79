package antientropy

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// waiting is why an old copy is still here.
type waiting uint8

// The reasons.
const (
	waitMoving      waiting = iota // the partition has pending or outgoing nodes
	waitPlacement                  // an owner goes by another placement, or this node by a new one
	waitUnreachable                // an owner does not answer
	waitHeld                       // transfers are held
	waitFailed                     // it cannot be read or dropped, or an owner does not keep what it is given
	numWaiting
)

var waitingNames = [numWaiting]string{"moving", "placement", "unreachable", "held", "failed"}

// reclaimMetrics are handles, so that nothing is looked up per copy.
type reclaimMetrics struct {
	kept    [numWaiting]prometheus.Gauge
	due     prometheus.Gauge
	dropped prometheus.Counter
	pushed  shippedMetrics
}

func newReclaimMetrics(reg prometheus.Registerer) (*reclaimMetrics, error) {
	kept := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "starling_old_copies_waiting",
		Help: "Old copies that could not be dropped at the last try, by reason: moving (the partition still moves), placement (nodes use different rings), unreachable (an owner is), held (transfers are paused), failed."},
		[]string{"waits_for"})
	pushed := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_old_copies_pushed_total",
		Help: "What this node sent to owners before dropping its old copies, in objects and in bytes."}, []string{"unit"})
	m := &reclaimMetrics{
		pushed: shippedMetrics{pushed.WithLabelValues("objects"), pushed.WithLabelValues("bytes")},
		due: prometheus.NewGauge(prometheus.GaugeOpts{Name: "starling_old_copies",
			Help: "Partitions of which this node holds a copy that it is not to keep, except those that it has handed over in order to leave."}),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_old_copies_dropped_total",
			Help: "Copies of partitions that this node dropped once every owner had everything in them."}),
	}
	for w := range m.kept {
		m.kept[w] = kept.WithLabelValues(waitingNames[w])
	}
	if reg == nil {
		return m, nil
	}
	return m, errors.Join(reg.Register(kept), reg.Register(m.due), reg.Register(pushed), reg.Register(m.dropped))
}
