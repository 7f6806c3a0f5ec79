package resp

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// outcome is the result of a command, as reported in metrics.
type outcome uint8

const (
	succeeded   outcome = iota
	rejected            // a client error
	unavailable         // UNAVAILABLE
	uncertain           // UNCERTAIN
)

var outcomeNames = [...]string{"ok", "rejected", "unavailable", "uncertain"}

// class groups commands of similar cost for metrics.
type class uint8

const (
	classOther class = iota
	classRead
	classWrite
	classList
)

var classNames = [...]string{"other", "read", "write", "list"}

type metrics struct {
	commands      [len(classNames)][len(outcomeNames)]prometheus.Counter
	durations     [len(classNames)]prometheus.Observer
	rejectedConns prometheus.Counter
	refusals      *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer, open *atomic.Int64) *metrics {
	factory := promauto.With(reg)
	commands := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_redis_commands_total",
		Help: "Redis commands completed, by class (read, write, list or other) and result.",
	}, []string{"op", "result"})

	durations := factory.NewHistogramVec(prometheus.HistogramOpts{
		Name: "starling_redis_command_duration_seconds",
		Help: "Time from reading a Redis command until its reply is ready.",
		Buckets: []float64{
			.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5,
		},
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	}, []string{"op"})

	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_redis_connections",
		Help: "Open connections of Redis clients.",
	}, func() float64 { return float64(open.Load()) })

	m := &metrics{rejectedConns: factory.NewCounter(prometheus.CounterOpts{
		Name: "starling_redis_refused_connections_total",
		Help: "Redis connections rejected because the connection limit was reached.",
	})}

	m.refusals = factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_redis_refused_commands_total",
		Help: "Redis commands refused because Starling or its configuration does not allow them, by name.",
	}, []string{"command"})

	m.refusals.WithLabelValues(unknownCommand)
	for i, op := range classNames {
		m.durations[i] = durations.WithLabelValues(op)
		for j, result := range outcomeNames {
			m.commands[i][j] = commands.WithLabelValues(op, result)
		}
	}

	return m
}

func (m *metrics) observe(c class, o outcome, elapsed time.Duration) {
	m.commands[c][o].Inc()
	m.durations[c].Observe(elapsed.Seconds())
}
