package e2e

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/tools/monitoring"
)

// prometheus is a real Prometheus server that scrapes the nodes of a cluster.
type prometheus struct {
	t    *testing.T
	url  string
	http *http.Client
}

// needsPrometheus skips the test if Prometheus is not installed.
func needsPrometheus(t *testing.T) string {
	t.Helper()
	path, err := exec.LookPath("prometheus")
	if err != nil {
		skiptest.Missing(t, "Prometheus (Debian: apt-get install prometheus)")
	}
	return path
}

// watch runs Prometheus against the first n nodes until the test ends. It uses the repository's
// rules with shorter intervals. One instance with a flag and one without can run at the same time.
func (c *cluster) watch(timing monitoring.Timing, n int, flags ...string) *prometheus {
	c.t.Helper()
	path := needsPrometheus(c.t)
	dir := c.t.TempDir()

	nodes := make(map[string]string)
	for i := 1; i <= n; i++ {
		nodes[fmt.Sprint("n", i)] = fmt.Sprintf("127.0.0.1:%d", c.base+10*i)
	}

	rules := filepath.Join(dir, "rules.yml")
	file := filepath.Join(dir, "prometheus.yml")
	for name, text := range map[string][]byte{
		rules: monitoring.Rules(timing),
		file:  monitoring.Config(timing, rules, "e2e", nodes),
	} {
		if err := os.WriteFile(name, text, 0o644); err != nil {
			c.t.Fatal(err)
		}
	}

	address := fmt.Sprintf("127.0.0.1:%d", c.base+97+len(flags)) // within the range that this test has found free
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close() // The child process has its own descriptor.

	cmd := exec.Command(path, "--config.file="+file,
		"--storage.tsdb.path="+filepath.Join(dir, "data"), "--web.listen-address="+address)
	cmd.Args = append(cmd.Args, flags...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}

	c.t.Cleanup(func() {
		_ = cmd.Process.Kill() // Its data is removed with the test's directory.
		_ = cmd.Wait()         // The error only reports the kill.
		if c.t.Failed() {
			text, _ := os.ReadFile(log.Name())
			c.t.Logf("Prometheus:\n%s", tail(text, 4000))
		}
	})

	p := &prometheus{t: c.t, url: "http://" + address, http: c.http}
	waittest.Eventually(c.t, "Prometheus to be ready", func() bool {
		resp, err := p.http.Get(p.url + "/-/ready")
		if err != nil {
			return false
		}
		_ = resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})

	return p
}

// get calls the Prometheus API, and fails the test on an error.
func (p *prometheus) get(path string, query url.Values, into any) {
	p.t.Helper()
	resp, err := p.http.Get(p.url + path + "?" + query.Encode())
	if err != nil {
		p.t.Fatal(err)
	}
	defer resp.Body.Close()

	var body struct {
		Status, Error string
		Data          json.RawMessage
	}

	if err := json.NewDecoder(resp.Body).Decode(&body); err != nil {
		p.t.Fatal(err)
	}
	if body.Status != "success" {
		p.t.Fatalf("%s of %v: %s", path, query, body.Error)
	}
	if err := json.Unmarshal(body.Data, into); err != nil {
		p.t.Fatal(err)
	}
}

// sample is a value in the API's format: a timestamp, and a number encoded as a string.
type sample [2]any

func (s sample) value() float64 {
	text, _ := s[1].(string)
	v, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return math.NaN()
	}
	return v
}

// numbers counts the numeric samples that a query returns between two times.
func (p *prometheus) numbers(query string, from, to time.Time) (n int) {
	p.t.Helper()
	var data struct{ Result []struct{ Values []sample } }
	timestamp := func(t time.Time) string { return fmt.Sprintf("%.3f", float64(t.UnixMilli())/1e3) }
	p.get("/api/v1/query_range", url.Values{
		"query": {query},
		"start": {timestamp(from)},
		"end":   {timestamp(to)},
		"step":  {"1"},
	}, &data)

	for _, r := range data.Result {
		for _, s := range r.Values {
			if !math.IsNaN(s.value()) {
				n++
			}
		}
	}

	return n
}

// sum returns the sum of the current results of a query, and whether there are any.
func (p *prometheus) sum(query string) (sum float64, exists bool) {
	p.t.Helper()
	var data struct{ Result []struct{ Value sample } }
	p.get("/api/v1/query", url.Values{"query": {query}}, &data)
	for _, r := range data.Result {
		sum += r.Value.value()
	}
	return sum, len(data.Result) > 0
}

// isFiring reports whether an alert about a node fires.
func (p *prometheus) isFiring(alert, subject string) bool {
	p.t.Helper()
	var data struct {
		Alerts []struct {
			State               string
			Labels, Annotations map[string]string
		}
	}

	p.get("/api/v1/alerts", nil, &data)
	for _, a := range data.Alerts {
		if a.State == "firing" && a.Labels["alertname"] == alert && a.Labels["subject"] == subject {
			return true
		}
	}
	return false
}

// panel finds the first query of a panel.
func (p *prometheus) panel(dashboard, title string) string {
	p.t.Helper()
	for _, d := range monitoring.Dashboards() {
		for _, panel := range d.Panels() {
			if d.Name == dashboard && panel.Title == title {
				return d.ExpandPlain(panel.Queries[0].Expr, rateWindow)
			}
		}
	}

	p.t.Fatalf("there is no panel %q in %s", title, dashboard)
	return ""
}
