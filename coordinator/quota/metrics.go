package quota

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"
)

// undeclaredLabel is the label value for all undeclared buckets. It is not a valid bucket name.
const undeclaredLabel = "(undeclared)"

var (
	usedDesc = prometheus.NewDesc("starling_bucket_quota_used_bytes",
		"Size of the live values and index entries of a bucket with a quota, as this node estimates it. "+
			"All undeclared buckets together are reported as (undeclared).", []string{"bucket"}, nil)
	maxDesc = prometheus.NewDesc("starling_bucket_quota_max_bytes",
		"The property max_bytes of a bucket, or the setting undeclared_max_bytes.", []string{"bucket"}, nil)
	bookkeepingDesc = prometheus.NewDesc("starling_bucket_bookkeeping_used_ratio",
		"Size of the tombstones, expired values and retry records of a bucket with a quota, relative to their "+
			"separate limit.", []string{"bucket"}, nil)
)

// Describe implements [prometheus.Collector].
func (t *Tracker) Describe(ch chan<- *prometheus.Desc) {
	ch <- usedDesc
	ch <- maxDesc
	ch <- bookkeepingDesc
}

// Collect implements [prometheus.Collector].
func (t *Tracker) Collect(ch chan<- prometheus.Metric) {
	for _, u := range t.Uses() {
		label := cmp.Or(u.Bucket, undeclaredLabel)
		ch <- prometheus.MustNewConstMetric(usedDesc, prometheus.GaugeValue, float64(u.Bytes), label)
		ch <- prometheus.MustNewConstMetric(maxDesc, prometheus.GaugeValue, float64(u.MaxBytes), label)

		ratio := float64(u.BookkeepingBytes) / float64(u.MaxBookkeepingBytes)
		ch <- prometheus.MustNewConstMetric(bookkeepingDesc, prometheus.GaugeValue, ratio, label)
	}
}
