package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/fault"
	"starling/tools/lab"
	"starling/tools/lab/rig"
	"starling/tools/load"
)

// bench is the state of a running scenario.
type bench struct {
	*lab.Cluster
	report
	access client.Options // TLS and the token of a secure cluster
	home   string
	base   int      // base of the nodes' port numbers
	others []*bench // additional clusters, which are stopped with this one
	// contexts holds, for each bucket, the latest context of each key that fill wrote.
	contexts map[string][][]byte
}

// newSideCluster reserves a directory and ports for an additional three-node cluster.
func (b *bench) newSideCluster() *bench {
	n := len(b.others) + 1
	other := &bench{home: filepath.Join(b.home, fmt.Sprint("other", n)), base: b.base + 30*n}
	other.Cluster = &lab.Cluster{
		Script: b.Script,
		Env:    []string{"STARLING_HOME=" + other.home, fmt.Sprint("STARLING_PORT_BASE=", other.base)},
	}

	b.others = append(b.others, other)
	return other
}

// startNodes starts n nodes. The settings override those in the environment.
func (b *bench) startNodes(ctx context.Context, n int, settings ...string) error {
	b.Env = append(b.Env, settings...)
	lab.Logf("starting %d nodes %s", n, strings.Join(settings, " "))
	return b.Up(ctx, n)
}

// zoneSetting assigns the nodes to the zones a, b and c in turn.
func zoneSetting(node int) string { return fmt.Sprintf("STARLING_ZONE=%c", 'a'+(node-1)%3) }

// startInZones starts n nodes in three zones. The settings in b.Env override its defaults.
func (b *bench) startInZones(ctx context.Context, n int) error {
	b.Env = append([]string{durability("sync"), "STARLING_CACHE_BYTES=32MiB"}, b.Env...)
	for i := 1; i <= n; i++ {
		lab.Logf("starting n%d", i)
		if err := b.Node(ctx, "up", i, zoneSetting(i)); err != nil {
			return err
		}
		b.Endpoints = append(b.Endpoints, b.endpoint(i))
	}

	return nil
}

// separateZones delays the traffic between the zones of nodes 1 to n, which must run with
// [lab.RigEnv].
func (b *bench) separateZones(n int, roundTrip time.Duration) error {
	var delays []rig.Fault
	for i := 1; i <= n; i++ {
		for k := 1; k <= n; k++ {
			if zoneSetting(i) != zoneSetting(k) {
				delays = append(delays, rig.Fault{Kind: fault.Slow, Node: i, Peer: k, By: roundTrip / 2})
			}
		}
	}

	return b.Inject(delays...)
}

// durability returns the STARLING_DURABILITY setting from the environment, or with the value
// fallback if it is unset.
func durability(fallback string) string {
	return "STARLING_DURABILITY=" + cmp.Or(os.Getenv("STARLING_DURABILITY"), fallback)
}

// endpoint returns the URL of node i, whether or not the node exists.
func (b *bench) endpoint(i int) string {
	scheme := "http"
	if b.access.TLS != nil {
		scheme = "https"
	}
	return fmt.Sprintf("%s://127.0.0.1:%d", scheme, b.base+10*i)
}

// command returns a starling command that is sent to n1, and whose output is discarded.
func (b *bench) command(ctx context.Context, args ...string) *exec.Cmd {
	flags := []string{"--endpoint", b.endpoint(1)}
	if b.access.TLS != nil {
		flags = append(flags, "--certs-dir", b.adminCerts())
	}

	binary := filepath.Join(filepath.Dir(b.Script), "..", "..", "bin", "starling")
	cmd := exec.CommandContext(ctx, binary, append(flags, args...)...)
	cmd.Stderr = os.Stderr
	return cmd
}

// dialNode returns a client that sends each request once, and always to node i.
func (b *bench) dialNode(i int) (*client.Client, error) {
	return client.New(client.Options{Endpoints: []string{b.endpoint(i)}, DisableRing: true, Attempts: 1})
}

// dialTCP connects to an address of the cluster, with TLS if the cluster is secure.
func (b *bench) dialTCP(ctx context.Context, address string) (net.Conn, error) {
	if b.access.TLS != nil {
		return (&tls.Dialer{Config: b.access.TLS}).DialContext(ctx, "tcp", address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// dialRedis connects to the Redis port of node i.
func (b *bench) dialRedis(ctx context.Context, i int) (*load.RedisConn, error) {
	conn, err := b.dialTCP(ctx, fmt.Sprint("127.0.0.1:", b.base+10*i+3))
	if err != nil {
		return nil, err
	}
	return load.NewRedisConn(conn, time.Minute), nil
}

func (b *bench) keepLogs(dir string) error {
	err := os.MkdirAll(dir, 0o755)
	for i := 1; i <= maxNodes; i++ {
		text, readErr := os.ReadFile(filepath.Join(b.Dir(i), "log"))
		if readErr == nil {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, fmt.Sprintf("n%d.log", i)), text, 0o644))
		}
	}
	return err
}

// maxNodes is the maximum number of nodes that cluster.sh can start.
const maxNodes = 9

// inBatches executes op(0) to op(n-1) in batch requests, four at a time. It skips operations with
// an empty key.
func inBatches(ctx context.Context, c *client.Client, bucket string, n int, op func(i int) client.Op) error {
	const size = 500
	return load.ForEach(ctx, (n+size-1)/size, 4, func(ctx context.Context, k int) error {
		var ops []client.Op
		for i := k * size; i < min(n, (k+1)*size); i++ {
			if o := op(i); o.Key != "" {
				ops = append(ops, o)
			}
		}

		if len(ops) == 0 {
			return nil
		}

		results, err := c.Batch(ctx, bucket, ops, nil)
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		return err
	})
}

// snapshot holds the metrics of all nodes, scraped at about the same time.
type snapshot []lab.Metrics

// read scrapes the metrics of every node except the one numbered down. Pass 0 to scrape all nodes.
func (b *bench) read(ctx context.Context, down int) (snapshot, error) {
	all := make(snapshot, len(b.Endpoints))
	for i := range all {
		if i+1 == down {
			continue
		}
		var err error
		if all[i], err = b.scrape(ctx, b.Endpoints[i]); err != nil {
			return nil, err
		}
	}

	return all, nil
}

func (r snapshot) sum(name string, labels ...string) (sum float64) {
	for _, m := range r {
		sum += m.Sum(name, labels...)
	}
	return sum
}

// outgoingLabel is the metric label that selects outgoing traffic.
const outgoingLabel = `direction="out"`

// span is the interval between two snapshots.
type span struct {
	before, after snapshot
	took          time.Duration
}

// measureSpan takes one snapshot now and another after d.
func (b *bench) measureSpan(ctx context.Context, d time.Duration) (span, error) {
	before, err := b.read(ctx, 0)
	if err != nil {
		return span{}, err
	}
	return b.finishSpan(ctx, before, d)
}

// measureRequests takes a snapshot before send, and another shortly after it, because a write
// reaches its last replica after the response.
func (b *bench) measureRequests(ctx context.Context, send func() error) (span, error) {
	before, err := b.read(ctx, 0)
	if err != nil {
		return span{}, err
	}

	began := time.Now()
	if err := send(); err != nil {
		return span{}, err
	}

	s, err := b.finishSpan(ctx, before, 200*time.Millisecond)
	s.took = time.Since(began)
	return s, err
}

func (b *bench) finishSpan(ctx context.Context, before snapshot, d time.Duration) (span, error) {
	if err := sleep.For(ctx, d); err != nil {
		return span{}, err
	}
	after, err := b.read(ctx, 0)
	return span{before, after, d}, err
}

// increase returns how much a counter increased, summed over all nodes. A node that was down at the
// start counts from zero.
func (s span) increase(name string, labels ...string) float64 {
	return s.after.sum(name, labels...) - s.before.sum(name, labels...)
}
