package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
)

// Cluster is a local cluster, by way of its script. Its nodes are numbered from 1.
type Cluster struct {
	Script string
	// Env has settings for the script and for the nodes that it starts, beside those of
	// this process.
	Env []string
	// Endpoints are those of the nodes that there were after the last Up.
	Endpoints []string

	injecting sync.Mutex
	scratch
}

// Up starts nodes 1 to n, and waits until all are ready.
func (c *Cluster) Up(ctx context.Context, n int) error {
	out, err := c.Call(ctx, nil, "up", strconv.Itoa(n))
	if err == nil {
		c.Endpoints = strings.Fields(out)
	}
	return err
}

// Call runs a verb of the script and gives what it printed; settings are added
// to the environment.
func (c *Cluster) Call(ctx context.Context, settings []string, args ...string) (string, error) {
	cmd := c.bash(ctx, append([]string{c.Script}, args...)...)
	cmd.Env = append(cmd.Env, settings...)
	var out, problems strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &problems
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("cluster.sh %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(problems.String()))
	}
	return out.String(), nil
}

// Node runs a verb about one node.
func (c *Cluster) Node(ctx context.Context, verb string, i int, settings ...string) error {
	_, err := c.Call(ctx, settings, verb, strconv.Itoa(i))
	return err
}

// Dir is where a node has its data, in "data", its log, "log", and the ID of its
// process, "pid".
func (c *Cluster) Dir(i int) string {
	home := cmp.Or(os.Getenv("STARLING_HOME"), filepath.Join(filepath.Dir(c.Script), "..", ".."))
	for _, text := range c.Env {
		if value, ok := strings.CutPrefix(text, "STARLING_HOME="); ok {
			home = value
		}
	}
	return filepath.Join(home, ".starling", fmt.Sprint("n", i))
}

// caller keeps as many connections as any measurement has requests at a time.
var caller = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}}

// Do sends a request and reads an answer of at most 16 MiB, within ten seconds: a node
// that hangs is to hold up nobody. A status of 300 or more is an error.
func Do(ctx context.Context, method, target, body string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := caller.Do(req)
	if err != nil {
		return nil, err
	}
	answer, err := io.ReadAll(io.LimitReader(resp.Body, 16<<20))
	err = errors.Join(err, resp.Body.Close())
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: status %d: %.300s", method, target, resp.StatusCode, answer)
	}
	return answer, err
}

// GetJSON reads a document.
func GetJSON(ctx context.Context, target string, doc any) error {
	text, err := Do(ctx, http.MethodGet, target, "")
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, doc); err != nil {
		return fmt.Errorf("%s: %w", target, err)
	}
	return nil
}

// View is the cluster as the node at an endpoint sees it.
func View(ctx context.Context, endpoint string) (doc client.Cluster, err error) {
	return doc, GetJSON(ctx, endpoint+"/v1/cluster", &doc)
}

// Declare sets how a bucket resolves conflicts. It is an error if some member has not heard of that yet.
func Declare(ctx context.Context, endpoint, bucket, mode string) error {
	text, err := Do(ctx, http.MethodPut, endpoint+"/v1/buckets/"+url.PathEscape(bucket), fmt.Sprintf(`{"conflicts":%q}`, mode))
	if err != nil {
		return err
	}
	var b client.Bucket
	if err = json.Unmarshal(text, &b); err == nil && len(b.Pending) > 0 {
		err = fmt.Errorf("%s is declared, but that has not reached %s yet", bucket, strings.Join(b.Pending, " and "))
	}
	return err
}

// Metrics are a node's, by name and labels as they stand in /metrics. Those of a node that
// is down are nil.
type Metrics map[string]float64

// Scrape reads the metrics of the node at an endpoint.
func Scrape(ctx context.Context, endpoint string) (Metrics, error) {
	text, err := Do(ctx, http.MethodGet, endpoint+"/metrics", "")
	if err != nil {
		return nil, err
	}
	return ParseMetrics(string(text))
}

// ParseMetrics reads the text of /metrics.
func ParseMetrics(text string) (Metrics, error) {
	m := make(Metrics)
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		end := strings.LastIndexByte(line, ' ')
		value, err := strconv.ParseFloat(line[end+1:], 64)
		if end < 0 || err != nil {
			return nil, fmt.Errorf("metrics: cannot read %q", line)
		}
		m[line[:end]] = value
	}
	return m, nil
}

// Sum adds up a metric over its labels, or over those series that have these, such as
// `result="ok"`.
func (m Metrics) Sum(name string, labels ...string) (sum float64) {
	for series, value := range m {
		if Is(series, name, labels...) {
			sum += value
		}
	}
	return sum
}

// Is tells whether a series is one of a metric, with these labels.
func Is(series, name string, labels ...string) bool {
	rest, ok := strings.CutPrefix(series, name)
	return ok && (rest == "" || rest[0] == '{') &&
		!slices.ContainsFunc(labels, func(l string) bool { return !strings.Contains(rest, l) })
}

// Until tries again and again until there is no error. At the end of ctx it gives the last
// one.
func Until(ctx context.Context, every time.Duration, try func(context.Context) error) error {
	var last error
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil { // a try that was cut short says nothing of the cause
			last = err
		}
		if sleep.For(ctx, every) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}

// Say tells whoever watches what is going on.
func Say(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }
