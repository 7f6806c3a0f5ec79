package paxos

import (
	"errors"

	"starling/coordinator/route"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// roundKind is a kind of [register.Round].
type roundKind int

const (
	roundPrepare roundKind = iota
	roundAccept
	roundConfirm
	numRounds
)

var roundNames = [numRounds]string{"prepare", "accept", "confirm"}

type roundMetrics [numRounds]struct{ won, outvoted, failed prometheus.Counter }

func newRoundMetrics(reg prometheus.Registerer) (m roundMetrics) {
	rounds := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "starling_register_rounds_total",
		Help: "Consensus rounds that this node started for keys in linearizable buckets, by kind (prepare, accept, " +
			"confirm) and result.",
	}, []string{"round", "result"})

	for kind, name := range roundNames {
		r := &m[kind]
		r.won = rounds.WithLabelValues(name, "won")
		r.outvoted = rounds.WithLabelValues(name, "outvoted")
		r.failed = rounds.WithLabelValues(name, "failed")
	}

	return m
}

func newWaitCounter(reg prometheus.Registerer) prometheus.Counter {
	return promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "starling_transaction_waits_total",
		Help: "Reads, writes and steps of transactions that had to wait because a transaction held their key.",
	})
}

func (m *roundMetrics) count(kind roundKind, err error) {
	switch r := &m[kind]; {
	case err == nil:
		r.won.Inc()
	case errors.Is(err, route.ErrContended):
		r.outvoted.Inc()
	default:
		r.failed.Inc()
	}
}
