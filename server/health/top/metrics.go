package top

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// BucketLabel is the label that holds a bucket's name. The handler of /metrics must hide its
	// values from scrapers that may not see them.
	BucketLabel = "bucket"
	// OtherBuckets is the label value for all buckets that have no series of their own. It is not a
	// valid bucket name.
	OtherBuckets = "(other)"

	// maxLabeled is the number of buckets that may have their own series. At that limit, a bucket
	// loses its series after idlePeriods without a request.
	maxLabeled  = 32
	idlePeriods = int64(10 * time.Minute / periodLength)
)

// bucketMetrics holds the Prometheus metrics of buckets.
type bucketMetrics struct {
	isDeclared       func(bucket string) bool
	requests, errors *prometheus.CounterVec
	durations        *prometheus.HistogramVec

	labeled map[string]*series
	other   *series
}

// series holds the metrics for one value of BucketLabel.
type series struct {
	requests, errors prometheus.Counter
	durations        prometheus.Observer
	lastPeriod       int64 // guarded by Recorder.mu
}

func newBucketMetrics(isDeclared func(string) bool) bucketMetrics {
	labels := []string{BucketLabel}
	m := bucketMetrics{
		isDeclared: isDeclared,
		labeled:    map[string]*series{},
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_bucket_requests_total",
			Help: "HTTP requests, operations of batches and transactions, and keys of Redis and DynamoDB calls, " +
				"for up to 32 declared buckets " +
				"that are in use. All remaining buckets are counted as (other).",
		}, labels),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_bucket_errors_total",
			Help: "Requests to a bucket that failed with a server error or were rejected because of overload.",
		}, labels),
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:                            "starling_bucket_request_duration_seconds",
			Help:                            "Duration of the requests to a bucket, including the wait for admission.",
			Buckets:                         []float64{.001, .0025, .01, .025, .1, .25, 1, 5},
			NativeHistogramBucketFactor:     1.5,
			NativeHistogramMaxBucketNumber:  100,
			NativeHistogramMinResetDuration: time.Hour,
		}, labels),
	}

	m.other = m.newSeries(OtherBuckets)
	return m
}

func (m *bucketMetrics) newSeries(label string) *series {
	return &series{
		requests:  m.requests.WithLabelValues(label),
		errors:    m.errors.WithLabelValues(label),
		durations: m.durations.WithLabelValues(label),
	}
}

// seriesOf returns the series for a request to a bucket in the period now.
func (m *bucketMetrics) seriesOf(bucket string, now int64) *series {
	s := m.labeled[bucket]
	if s == nil {
		if len(m.labeled) == maxLabeled || !m.isDeclared(bucket) {
			return m.other
		}

		name := strings.Clone(bucket) // The caller's string may be a part of a long URL.
		s = m.newSeries(name)
		m.labeled[name] = s
	}

	s.lastPeriod = now
	return s
}

func (s *series) observe(q *Request) {
	s.requests.Inc()
	if q.Failed {
		s.errors.Inc()
	}
	s.durations.Observe(q.Duration.Seconds())
}

// expire deletes the series of dropped and idle buckets. It deletes their handles too, because the
// handle of a deleted series would count invisibly.
func (m *bucketMetrics) expire(now int64) {
	isFull := len(m.labeled) == maxLabeled

	for bucket, s := range m.labeled {
		if !m.isDeclared(bucket) || isFull && now-s.lastPeriod > idlePeriods {
			delete(m.labeled, bucket)
			m.requests.DeleteLabelValues(bucket)
			m.errors.DeleteLabelValues(bucket)
			m.durations.DeleteLabelValues(bucket)
		}
	}
}

// Describe implements [prometheus.Collector].
func (r *Recorder) Describe(ch chan<- *prometheus.Desc) {
	r.metrics.requests.Describe(ch)
	r.metrics.errors.Describe(ch)
	r.metrics.durations.Describe(ch)
}

// Collect implements [prometheus.Collector].
func (r *Recorder) Collect(ch chan<- prometheus.Metric) {
	r.mu.Lock()
	r.metrics.expire(r.currentPeriod())
	r.mu.Unlock()

	r.metrics.requests.Collect(ch)
	r.metrics.errors.Collect(ch)
	r.metrics.durations.Collect(ch)
}
