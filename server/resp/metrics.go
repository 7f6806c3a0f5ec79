package resp

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// outcome is how a command ended.
type outcome uint8

const (
	done        outcome = iota
	rejected            // the client's mistake
	unavailable         // TRYAGAIN
	uncertain           // UNCERTAIN
)

var outcomeNames = [...]string{"ok", "rejected", "unavailable", "uncertain"}

// class groups commands by what they cost.
type class uint8

const (
	classOther class = iota
	classRead
	classWrite
	classList
)

var classNames = [...]string{"other", "read", "write", "list"}

type metrics struct {
	commands   [len(classNames)][len(outcomeNames)]prometheus.Counter
	durations  [len(classNames)]prometheus.Observer
	turnedAway prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, open *atomic.Int64) (*metrics, error) {
	commands := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_redis_commands_total", Help: "Redis commands answered, by operation and result.",
	}, []string{"op", "result"})
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "starling_redis_command_duration_seconds", Help: "Time from reading a Redis command to having its reply.",
		Buckets:                     []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5},
		NativeHistogramBucketFactor: 1.1, NativeHistogramMaxBucketNumber: 100, NativeHistogramMinResetDuration: time.Hour,
	}, []string{"op"})
	connections := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_redis_connections", Help: "Open connections of Redis clients.",
	}, func() float64 { return float64(open.Load()) })
	m := &metrics{turnedAway: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "starling_redis_refused_connections_total", Help: "Connections of Redis clients refused because the limit was reached.",
	})}
	for i, op := range classNames {
		m.durations[i] = durations.WithLabelValues(op)
		for j, result := range outcomeNames {
			m.commands[i][j] = commands.WithLabelValues(op, result)
		}
	}
	if reg == nil {
		return m, nil
	}
	return m, errors.Join(reg.Register(commands), reg.Register(durations), reg.Register(connections), reg.Register(m.turnedAway))
}

func (m *metrics) observe(c class, o outcome, took time.Duration) {
	m.commands[c][o].Inc()
	m.durations[c].Observe(took.Seconds())
}
