package monitoring

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Record is a recording rule.
type Record struct {
	Name, Expr string
	// EmptyReason explains why the rule may produce no data in a healthy cluster. If it is empty,
	// the rule must produce data under load.
	EmptyReason string
}

// Records returns the recording rules, named level:metric:operation. The dashboards use them, and
// custom alerts can too.
func Records() []Record {
	return []Record{
		{
			Name: "cluster:starling_errors:ratio_rate5m",
			Expr: errorRatio("cluster"),
		},
		{
			Name: "cluster:starling_http_request_duration_seconds:p50_5m",
			Expr: quantile(0.5, "cluster, op", "starling_http_request_duration_seconds", `{op!="admin"}[5m]`),
		},
		{
			Name: "cluster:starling_http_request_duration_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, op", "starling_http_request_duration_seconds", `{op!="admin"}[5m]`),
		},
		{
			Name: "instance:starling_requests:rate5m",
			Expr: "sum by (cluster, instance) " + requestRates,
		},
		{
			Name: "instance:starling_errors:ratio_rate5m",
			Expr: errorRatio("cluster, instance"),
		},
		{
			Name: "instance:starling_http_request_duration_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, instance, op",
				"starling_http_request_duration_seconds", `{op!="admin"}[5m]`),
		},
		{
			Name: "cluster:starling_redis_command_duration_seconds:p50_5m",
			Expr: quantile(0.5, "cluster, op",
				"starling_redis_command_duration_seconds", `{op!="other"}[5m]`),
			EmptyReason: noRedis,
		},
		{
			Name: "cluster:starling_redis_command_duration_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, op",
				"starling_redis_command_duration_seconds", `{op!="other"}[5m]`),
			EmptyReason: noRedis,
		},
		{
			Name: "instance:starling_redis_command_duration_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, instance, op",
				"starling_redis_command_duration_seconds", `{op!="other"}[5m]`),
			EmptyReason: noRedis,
		},
		{
			Name: "cluster:starling_quorum_failures:rate5m",
			Expr: `sum by (cluster, op, reason) (rate(starling_quorum_failures_total{reason!="canceled"}[5m]))`,
		},
		{
			Name: "instance:starling_replica_errors:ratio_rate5m",
			Expr: `sum by (cluster, instance, peer) (rate(starling_peer_request_failures_total[5m]))
/ sum by (cluster, instance, peer) (rate(starling_peer_requests_total[5m]))`,
		},
		{
			Name: "cluster:starling_peer_request_duration_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, peer", "starling_peer_request_duration_seconds", `[5m]`),
		},
		{
			Name: "cluster:starling_ring_partitions:max",
			Expr: `max by (cluster, owners) (starling_ring_partitions)`,
		},
		{Name: "cluster:starling_hints:sum", Expr: `sum by (cluster) (starling_store_hints)`},
		{
			Name: "cluster:starling_antientropy_oldest_proof_seconds:max",
			Expr: `max by (cluster) (starling_antientropy_oldest_proof_seconds)`,
		},
		{
			Name: "cluster:starling_antientropy_open_pairs:ratio",
			Expr: `sum by (cluster) (starling_antientropy_open_pairs) / sum by (cluster) (starling_antientropy_pairs)`,
		},
		{
			Name: "instance:starling_store_sync_wait_seconds:p99_5m",
			Expr: quantile(0.99, "cluster, instance", "starling_store_sync_wait_seconds", `[5m]`),
		},
		{
			Name: "instance:starling_store_block_cache_hits:ratio_rate5m",
			Expr: `sum by (cluster, instance) (rate(starling_store_block_cache_hits_total[5m]))
/ (sum by (cluster, instance) (rate(starling_store_block_cache_hits_total[5m])) + sum by (cluster, instance) (rate(starling_store_block_cache_misses_total[5m])))`,
			EmptyReason: "no block was read, as all is in memtables",
		},
		{
			Name: "instance:starling_store_disk_free:ratio",
			Expr: `(starling_store_disk_free_bytes - starling_store_disk_floor_bytes) / ` +
				`(starling_store_disk_total_bytes > 0)`,
		},
		{
			Name: "instance:starling_process_cpu:rate5m",
			Expr: `sum by (cluster, instance) (rate(process_cpu_seconds_total{job="starling"}[5m]))`,
		},
	}
}

// noRedis is the EmptyReason of queries that read only the metrics of the Redis port.
const noRedis = "the Redis port is not in use"

// requestRates and failureRates select the key requests of both protocols. A batch that ran counts
// as its operations, because its own status is 200 even if they all fail. The three metrics have
// different label names, so "or" drops no series.
const (
	requestRates = `(
  rate(starling_http_requests_total{op!~"admin|batch"}[5m])
  or rate(starling_http_requests_total{op="batch",code!="200"}[5m])
  or rate(starling_http_batch_operations_total[5m])
  or rate(starling_redis_commands_total{op!="other"}[5m])
  or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
)`
	failureRates = `(
  rate(starling_http_requests_total{op!="admin",code=~"5.."}[5m])
  or rate(starling_http_batch_operations_total{code=~"5.."}[5m])
  or rate(starling_redis_commands_total{result=~"unavailable|uncertain"}[5m])
)`
)

// errorRatio returns a query for the share of key requests that fail. Nodes expose their failure
// counters from the start, so the numerator always exists.
func errorRatio(by string) string {
	return fmt.Sprintf("sum by (%[1]s) %[2]s / sum by (%[1]s) %[3]s", by, failureRates, requestRates)
}

// quantile returns a query for the q-quantile of a histogram that works for both classic and native
// histograms. A Prometheus that scrapes native histograms drops the classic series, so a classic
// query would silently return nothing. selector holds the label matchers and the range.
func quantile(q float64, by, histogram, selector string) string {
	return fmt.Sprintf(
		"histogram_quantile(%[1]v, sum by (%[2]s, le) (rate(%[3]s_bucket%[4]s)))\n"+
			"or histogram_quantile(%[1]v, sum by (%[2]s) (rate(%[3]s%[4]s)))",
		q, by, histogram, selector)
}

// Timing holds the Prometheus scrape and evaluation intervals.
type Timing struct {
	Scrape, Evaluate time.Duration
	// For, if nonzero, overrides the "for" duration of every alert.
	For time.Duration
}

// DefaultTiming returns the timing used in deploy/monitoring.
func DefaultTiming() Timing { return Timing{Scrape: 15 * time.Second, Evaluate: 15 * time.Second} }

// Rules renders the file of recording and alerting rules.
func Rules(t Timing) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "# %s\ngroups:\n", generatedNotice)
	fmt.Fprintf(&b, "  - name: starling-records\n    interval: %s\n    rules:\n", seconds(t.Evaluate))

	for _, r := range Records() {
		fmt.Fprintf(&b, "      - record: %s\n        expr: %s\n", r.Name, block(r.Expr, 10))
	}

	fmt.Fprintf(&b, "  - name: starling-alerts\n    interval: %s\n    rules:\n", seconds(t.Evaluate))
	for _, a := range Alerts() {
		wait := a.For
		if t.For > 0 {
			wait = t.For
		}
		fmt.Fprintf(&b, "      - alert: %s\n        expr: %s\n        for: %s\n",
			a.Name, block(a.Expr, 10), seconds(wait))
		fmt.Fprintf(&b, "        labels:\n          severity: %s\n        annotations:\n", a.Severity)
		fmt.Fprintf(&b, "          summary: %s\n          runbook_url: %s\n", quote(a.Summary), a.Runbook())
	}

	return b.Bytes()
}

// RuleTests renders a promtool test file with one firing and one silent case per alert. rules is
// the path of the rules file, relative to the test file.
func RuleTests(rules string, alerts []Alert) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "# %s\nrule_files:\n  - %s\nevaluation_interval: 1m\ntests:\n", generatedNotice, rules)
	for _, a := range alerts {
		for subject, c := range [...]Case{a.Fires, a.Silent} {
			fmt.Fprintf(&b, "  - name: %s %s\n    interval: 1m\n    input_series:\n",
				a.Name, [...]string{"fires", "is silent"}[subject])
			for i := 0; i < len(c.Series); i += 2 {
				fmt.Fprintf(&b, "      - series: %s\n        values: %s\n",
					singleQuote(c.Series[i]), singleQuote(c.Series[i+1]))
			}

			fmt.Fprintf(&b, "    alert_rule_test:\n      - eval_time: %s\n        alertname: %s\n",
				seconds(c.At), a.Name)
			if subject == 1 {
				fmt.Fprintf(&b, "        exp_alerts: []\n")
				continue
			}

			fmt.Fprintf(&b, "        exp_alerts:\n          - exp_labels:\n              severity: %s\n", a.Severity)
			for _, name := range slices.Sorted(maps.Keys(c.Labels)) {
				fmt.Fprintf(&b, "              %s: %s\n", name, c.Labels[name])
			}

			fmt.Fprintf(&b, "            exp_annotations:\n              summary: %s\n              runbook_url: %s\n",
				quote(a.expandSummary(c.Labels)), a.Runbook())
		}
	}

	return b.Bytes()
}

// Config renders a Prometheus configuration that loads the given rules file and scrapes nodes, a
// map from name to address.
func Config(t Timing, rules, cluster string, nodes map[string]string) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b,
		"global:\n  scrape_interval: %s\n  evaluation_interval: %s\nrule_files:\n  - %s\nscrape_configs:\n"+
			"  - job_name: starling\n    static_configs:\n",
		seconds(t.Scrape), seconds(t.Evaluate), rules)

	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		fmt.Fprintf(&b, "      - targets: [%s]\n        labels: {cluster: %s, instance: %s}\n",
			quote(nodes[name]), cluster, name)
	}
	return b.Bytes()
}

// seconds formats d as a Prometheus duration.
func seconds(d time.Duration) string {
	switch {
	case d >= time.Minute && d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d%time.Second == 0:
		return fmt.Sprintf("%ds", d/time.Second)
	default:
		return fmt.Sprintf("%dms", d/time.Millisecond)
	}
}

// block formats text as a YAML block scalar.
func block(text string, indent int) string {
	pad := "\n" + strings.Repeat(" ", indent)
	return "|-" + pad + strings.ReplaceAll(text, "\n", pad)
}

// quote formats text as a double-quoted YAML string.
func quote(text string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(text) + `"`
}

func singleQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
