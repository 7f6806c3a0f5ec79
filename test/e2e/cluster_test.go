package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/skiptest"
)

// root is the top of the repository.
var root = filepath.Join("..", "..")

// TestMain builds bin/starling, which cluster.sh runs, and stops the shared cluster after the
// tests.
func TestMain(m *testing.M) {
	build := exec.Command("make", "-s", "-C", root, "build")
	build.Env = append(os.Environ(), "MAKEFLAGS=") // Do not inherit the parent make's job server.
	build.Stdout, build.Stderr = os.Stderr, os.Stderr
	if err := build.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "building bin/starling:", err)
		os.Exit(1)
	}

	// Tests wait for other processes most of the time.
	flag.Parse()
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		_ = p.Value.Set(strconv.Itoa(2 * runtime.GOMAXPROCS(0))) // Set cannot fail for a number.
	}

	code := m.Run()
	if shared.cluster != nil {
		if out, err := shared.script(nil, "wipe"); err != nil {
			fmt.Fprintln(os.Stderr, out, err)
			code = 1
		}
		_ = os.RemoveAll(filepath.Dir(shared.home)) // best effort: it is a temporary directory
	}
	os.Exit(code)
}

// cluster is a local cluster with its own ports and directory, or a simulated one.
type cluster struct {
	t    *testing.T
	n    int
	http *http.Client

	base int
	home string
	env  []string

	sim *simulated // nil if the nodes are real processes
}

// startCluster starts n nodes and stops them when the test ends. env holds additional STARLING_
// settings for every node.
func startCluster(t *testing.T, n int, env ...string) *cluster {
	t.Helper()
	c := newProcessCluster(t, n, t.TempDir(), env...)
	t.Cleanup(func() {
		c.showLogs()
		c.http.CloseIdleConnections()
		c.run("down")
	})

	c.run("up", fmt.Sprint(n))
	return c
}

// newProcessCluster reserves ports for a cluster, but does not start it.
func newProcessCluster(t *testing.T, n int, home string, env ...string) *cluster {
	t.Helper()
	c := &cluster{
		t:    t,
		n:    n,
		base: freeBase(t),
		home: filepath.Join(home, ".starling"),
		http: &http.Client{
			Timeout:   30 * time.Second,
			Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true},
		},
	}

	c.env = slices.Concat(os.Environ(), smallClusterEnv, env, []string{
		"STARLING_HOME=" + home, fmt.Sprintf("STARLING_PORT_BASE=%d", c.base),
	})

	return c
}

// smallClusterEnv holds settings for tests that store little data and share a machine. Fewer
// partitions speed up joins, repairs and leaves, and fewer processors reduce scheduler overhead.
var smallClusterEnv = []string{"STARLING_PARTITIONS=64", "GOMAXPROCS=1"}

// shared is the cluster that sharedCluster returns.
var shared struct {
	sync.Mutex
	*cluster
}

// sharedCluster returns five nodes that other tests also use. The caller must not inject faults,
// and must use its own keys.
func sharedCluster(t *testing.T) *cluster {
	t.Helper()
	shared.Lock()
	defer shared.Unlock()

	if shared.cluster == nil {
		needsProcesses(t)
		home, err := os.MkdirTemp("", "starling-e2e-")
		if err != nil {
			t.Fatal(err)
		}
		shared.cluster = newProcessCluster(t, 5, home)
		shared.run("up", "5")
	}

	c := *shared.cluster
	c.t = t
	t.Cleanup(c.showLogs)
	return &c
}

// showLogs shows the end of every node's log if the test has failed.
func (c *cluster) showLogs() {
	if !c.t.Failed() {
		return
	}

	logs, _ := filepath.Glob(filepath.Join(c.home, "n*", "log"))
	for _, f := range logs {
		text, _ := os.ReadFile(f)
		c.t.Logf("%s:\n%s", f, tail(text, 4000))
	}
}

func tail(b []byte, n int) []byte { return b[max(0, len(b)-n):] }

func needsProcesses(t *testing.T) {
	t.Helper()
	skiptest.InShortMode(t, "it starts real processes")
}

// portBaseCount counts the port bases that were tried, so that concurrent tests never share one.
var portBaseCount atomic.Int64

// freeBase finds a port base whose ports for nine nodes are free now. It stays
// below the ports that systems give to outgoing connections (32768 and up on
// Linux): one of those could take a node's port while the node is down.
func freeBase(t *testing.T) int {
	t.Helper()
	needsProcesses(t)
	const first, last, step = 10_000, 32_000, 100
	const bases = (last - first) / step
	for range bases {
		base := first + (os.Getpid()+int(portBaseCount.Add(1)))%bases*step
		if portsFree(base) {
			return base
		}
	}

	t.Fatal("no range of free ports")
	return 0
}

func portsFree(base int) bool {
	for i := 10; i <= 99; i++ { // the ports of nine nodes and their monitoring
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+i))
		if err != nil {
			return false
		}
		_ = l.Close()
	}
	return true
}

// run runs a cluster.sh subcommand, and fails the test on an error.
func (c *cluster) run(args ...string) string {
	c.t.Helper()
	return c.runWith(nil, args...)
}

// runWith is like run, but passes additional settings to the nodes that it starts.
func (c *cluster) runWith(settings []string, args ...string) string {
	c.t.Helper()
	out, err := c.script(settings, args...)
	if err != nil {
		c.t.Fatalf("cluster.sh %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// script runs a cluster.sh subcommand that is allowed to fail.
func (c *cluster) script(settings []string, args ...string) (string, error) {
	if c.sim != nil {
		return "", c.sim.run(settings, args[0], args[1:]...)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, filepath.Join(root, "deploy", "local", "cluster.sh"), args...)
	cmd.Env = append(slices.Clip(c.env), settings...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// url returns the URL of a path on node i. Nodes are numbered from 1.
func (c *cluster) url(i int, path string) string {
	if c.sim != nil {
		return c.sim.URL(i) + path
	}
	return fmt.Sprintf("http://127.0.0.1:%d%s", c.base+10*i, path)
}

// response is an HTTP response whose body has been read.
type response struct {
	*http.Response
	body []byte
}

func (a response) context() string { return a.Header.Get("X-Starling-Context") }

// problem is the body of an error response.
type problem struct {
	Type, Title, Detail string
	Status              int
	Required, Received  *int
	MaybeApplied        *bool `json:"maybe_applied"`
}

func (a response) problem(t *testing.T) problem {
	t.Helper()
	var p problem
	if err := json.Unmarshal(a.body, &p); err != nil {
		t.Fatalf("status %d with a body that is not a problem document: %q", a.StatusCode, a.body)
	}
	return p
}

// try sends one request. header holds alternating names and values.
func (c *cluster) try(method string, i int, path, body string, header ...string) (response, error) {
	req, err := http.NewRequest(method, c.url(i, path), strings.NewReader(body))
	if err != nil {
		return response{}, err
	}

	for k := 0; k < len(header); k += 2 {
		req.Header.Set(header[k], header[k+1])
	}
	return c.send(req)
}

func (c *cluster) send(req *http.Request) (response, error) {
	resp, err := c.http.Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return response{resp, b}, err
}

// do sends one request and checks the response's status.
func (c *cluster) do(want int, method string, i int, path, body string, header ...string) response {
	c.t.Helper()
	a, err := c.try(method, i, path, body, header...)
	if err != nil {
		c.t.Fatalf("%s %s at n%d: %v", method, path, i, err)
	}
	if a.StatusCode != want {
		c.t.Fatalf("%s %s at n%d: status %d, want %d: %s", method, path, i, a.StatusCode, want, bytes.TrimSpace(a.body))
	}

	return a
}

// owners returns the numbers of the nodes that own a key, according to the given node.
func (c *cluster) owners(at int, bucket, key string) []int {
	c.t.Helper()
	a := c.do(200, "GET", at, "/v1/ring/"+bucket+"/"+key, "")
	var r struct{ Owners, Pending []string }
	if err := json.Unmarshal(a.body, &r); err != nil {
		c.t.Fatal(err)
	}
	if len(r.Pending) > 0 {
		c.t.Fatalf("%s/%s has pending replicas %v", bucket, key, r.Pending)
	}

	var nodes []int
	for _, name := range r.Owners {
		var i int
		if _, err := fmt.Sscanf(name, "n%d", &i); err != nil {
			c.t.Fatalf("owner %q: %v", name, err)
		}
		nodes = append(nodes, i)
	}

	return nodes
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
