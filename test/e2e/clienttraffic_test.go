//go:build clients

package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"starling/client/admin"
	"starling/internal/waittest"
)

// A kindOfCall is a call of a library, together with the way in which a node must count it.
type kindOfCall struct {
	op      string // The label in the metrics.
	isWrite bool
	// isBulk is true if the latency depends on the size of the bucket, so that headlines omit it.
	isBulk bool
	call   fields
}

var kindsOfCall = []kindOfCall{
	{op: "get", call: fields{"bucket": "docs", "op": "get"}},
	{op: "range", call: fields{"bucket": "docs", "op": "page", "prefix": "ada/", "limit": 10}},
	{op: "list", isBulk: true, call: fields{"bucket": "docs", "op": "page", "prefix": "none", "limit": 10}},
	{op: "scan", isBulk: true, call: fields{"bucket": "docs", "op": "scan_pages"}},
	{op: "put", isWrite: true, call: fields{"bucket": "docs", "op": "put", "value": "{}"}},
	{op: "patch", isWrite: true, call: fields{"bucket": "docs", "op": "patch", "merge": fields{"n": 1}}},
	{op: "patch", isWrite: true, call: fields{"bucket": "docs", "op": "patch_minimal", "merge": fields{"n": 2}}},
	{op: "delete", isWrite: true, call: fields{"bucket": "docs", "op": "delete"}},
	{op: "add", isWrite: true, call: fields{"bucket": "views", "op": "add", "delta": 1}},
	{
		op: "batch", isBulk: true,
		call: fields{"bucket": "docs", "op": "batch", "ops": []any{fields{"op": "get", "key": "ada/0"}}},
	},
	{
		op: "delete_prefix", isWrite: true, isBulk: true,
		call: fields{"bucket": "docs", "op": "delete_prefix", "prefix": "none/"},
	},
}

// callsPerBurst is the number of calls that start at once, and so share requests if they can.
const callsPerBurst = 16

// sendBurst makes callsPerBurst calls of one kind at the first node.
func (c *cluster) sendBurst(d driver, kind kindOfCall) {
	options := fields{"endpoints": strings.Fields(c.run("endpoints"))[:1], "hedging": false, "timeout_ms": 30_000}

	var calls sync.WaitGroup
	for i := range callsPerBurst {
		call := fields{"client": options, "together": callsPerBurst}
		for name, value := range kind.call {
			call[name] = value
		}
		if call["prefix"] == nil && kind.op != "scan" && kind.op != "batch" {
			call["key"] = fmt.Sprint("ada/", i)
		}

		calls.Go(func() {
			if got := d.do(c.t.Context(), call); got["error"] != nil {
				c.t.Errorf("the call %v returned %v, want no error", kind.call, got)
			}
		})
	}
	calls.Wait()
}

func (c *cluster) declareTrafficBuckets() {
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/docs", `{"conflicts":"map","partition_delimiter":"/"}`)
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/views", `{"conflicts":"counter"}`)
}

// The source is "In the node" in docs/design/sharing.md.
func TestClientsCallsAreCountedAsIfTheyCameAlone(t *testing.T) {
	t.Parallel()
	dashboard, err := os.ReadFile(filepath.Join(root, "deploy/monitoring/grafana/dashboards/starling-overview.json"))
	noError(t, err)
	headline := regexp.MustCompile(`http_request_duration_seconds:p99_5m\{op=~\\"([a-z|]+)`).FindSubmatch(dashboard)

	for _, kind := range kindsOfCall {
		if isShown := slices.Contains(strings.Split(string(headline[1]), "|"), kind.op); isShown == kind.isBulk {
			t.Errorf("%s: the dashboard's headline has the latency of %s", kind.op, headline[1])
		}
	}

	for language, d := range startDrivers(t) {
		c := startCluster(t, 1)
		c.declareTrafficBuckets()

		for _, kind := range kindsOfCall {
			// count returns the calls that the metrics and top have counted.
			count := func() [3]float64 {
				label, total := fmt.Sprintf(`op="%s"`, kind.op), getDocument[admin.Top](c, "/v1/top").Total
				inTop := map[bool]uint64{false: total.Requests - total.Writes, true: total.Writes}[kind.isWrite]
				return [3]float64{
					c.metric(1, "starling_http_requests_total", label) -
						c.metric(1, "starling_http_requests_total", label, `code="409"`),
					c.metric(1, "starling_http_request_duration_seconds_count", label),
					float64(inTop),
				}
			}

			before := count()
			c.sendBurst(d, kind)
			c.sendBurst(d, kind) // A library shares requests only once it knows the latency.

			waittest.NoError(t, language+" "+kind.op, func() error {
				for i, n := range count() {
					if n-before[i] < 2*callsPerBurst {
						return fmt.Errorf("source %d has counted %v calls", i, n-before[i])
					}
				}
				return nil
			})
		}

		if n := c.metric(1, "starling_http_requests_total", `op="batch"`, `code="200"`); n != 2*callsPerBurst {
			t.Errorf("%s: %v batches were counted, want only the application's own", language, n)
		}
	}
}

// The console draws /v1/history, and shows the findings of /v1/health.
func TestClientsSlowCallsReachTheConsoleAndTheFindings(t *testing.T) {
	t.Parallel()
	d := startDrivers(t)["typescript"]

	for _, kind := range kindsOfCall {
		if kind.isBulk && kind.op != "batch" { // A small batch has a latency in the console.
			continue
		}

		t.Run(kind.op, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 2, "LAB=1")
			c.declareTrafficBuckets()
			faults := filepath.Join(c.home, "faults")
			noError(t, os.WriteFile(faults+".new", []byte("slow n1 n2 300ms\nslow n2 n1 300ms\n"), 0o600))
			noError(t, os.Rename(faults+".new", faults))

			waittest.NoError(t, "the slow calls to be reported", func() error {
				c.sendBurst(d, kind)

				traffic := getDocument[admin.History](c, "/v1/history").Cluster
				counted, other := traffic.Reads, traffic.Writes
				if kind.isWrite {
					counted, other = other, counted
				}
				exceeds := func(values []*float64, limit float64) bool {
					return slices.ContainsFunc(values, func(v *float64) bool { return v != nil && *v > limit })
				}
				if exceeds(other, 0) {
					t.Fatal("reads and writes are mixed up in the chart")
				}
				if !exceeds(counted, callsPerBurst/4) || !exceeds(traffic.P99MS, 500) {
					return errors.New("the chart lacks the calls or their latency")
				}

				isSlow := func(f admin.Finding) bool { return f.Name == "RequestsSlow" }
				if !slices.ContainsFunc(getDocument[admin.Health](c, "/v1/health").Findings, isSlow) {
					return errors.New("RequestsSlow is not reported")
				}
				return nil
			})
		})
	}
}
