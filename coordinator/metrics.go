package coordinator

import (
	"context"
	"errors"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/coordinator/peers"
	"starling/coordinator/route"
	"starling/store"
	"starling/store/replica"
)

type metrics struct {
	failures *prometheus.CounterVec

	hintsPlaced, hintsLost, fallbackPuts, extended prometheus.Counter
	combined                                       prometheus.Counter
	settled, duplicates                            prometheus.Counter
	repairsDone, repairsFailed, repairsDropped     prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	auto := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return auto.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	repairs := auto.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_read_repairs_total",
		Help: "Read repairs of stale owners, by result.",
	}, []string{"result"})

	m := &metrics{
		failures: auto.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_quorum_failures_total",
			Help: "Requests that this node coordinated and that failed, except on a condition, by operation and " +
				"reason.",
		}, []string{"op", "reason"}),
		hintsPlaced: counter("starling_hints_placed_total",
			"Hints stored, on any node, for replicas that missed a write coordinated by this node."),
		hintsLost: counter("starling_hints_unplaced_total",
			"Hints that no node accepted. The put fails only if it needed the hint for its quorum. "+
				"Read repair and anti-entropy repair the replica."),
		fallbackPuts: counter("starling_puts_without_owner_total",
			"Puts that this node coordinated as a fallback because no owner could be reached."),
		extended: counter("starling_puts_extended_total",
			"Puts without a context that found other values at a replica, and needed a second round of "+
				"messages to replace them."),
		combined: counter("starling_writes_combined_total",
			"Edits and linearizable writes that shared their commit and replication with other writes of the same key."),
		settled: counter("starling_edits_settled_total",
			"Edits of maps and counters that this node has settled, so that their keys no longer note their IDs."),
		duplicates: counter("starling_edit_duplicates_removed_total",
			"Duplicates of retried edits of maps and counters that this node has removed while settling."),
		repairsDone:    repairs.WithLabelValues("done"),
		repairsFailed:  repairs.WithLabelValues("failed"),
		repairsDropped: repairs.WithLabelValues("dropped"),
	}

	reasons := []string{"not_visible", "hints_full", "over_quota", "too_few_owners", "gone"}
	for r := peers.ResultOK + 1; r <= peers.ResultOther; r++ {
		reasons = append(reasons, r.String())
	}

	for _, op := range []string{"get", "put", "list"} {
		for _, reason := range reasons {
			// Create the series now, because rate() misses a counter's first nonzero sample.
			m.failures.WithLabelValues(op, reason)
		}
	}

	return m
}

// RecordFailure counts a failed "get", "put" or "list" that ran under ctx, and returns err. It
// ignores nil and failed conditions.
func (c *Coordinator) RecordFailure(ctx context.Context, op string, err error) error {
	if _, rejected := errors.AsType[*ConditionError](err); err == nil || rejected {
		return err
	}

	var q *route.QuorumError
	reason := peers.ResultOf(err).String()
	switch {
	case errors.Is(err, route.ErrNotVisible):
		reason = "not_visible"
	case errors.Is(err, store.ErrHintsFull):
		reason = "hints_full"
	case errors.Is(err, store.ErrOverQuota):
		reason = "over_quota"
	case errors.Is(err, route.ErrTooFewOwners):
		reason = "too_few_owners"
	case errors.Is(err, replica.ErrGone):
		reason = "gone"
	case errors.Is(ctx.Err(), context.Canceled): // For example, another attempt of a hedged call has won.
		reason = peers.ResultCanceled.String()
	case errors.As(err, &q) && q.Timeout:
		reason = "timeout"
	}

	c.metrics.failures.WithLabelValues(op, reason).Inc()
	return err
}
