package harness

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
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/sleep"
	"starling/lab"
	"starling/lab/fault"
	"starling/lab/load"
	"starling/lab/rig"
)

// Bench is the state of a running scenario.
type Bench struct {
	*lab.Cluster
	Report
	Access client.Options // TLS and the token of a secure cluster
	Home   string
	Base   int      // base of the nodes' port numbers
	others []*Bench // additional clusters, which are stopped with this one
	// contexts holds, for each bucket, the latest context of each key that Fill wrote.
	contexts map[string][][]byte
}

// useScript sets b.Cluster to a cluster that the given cluster.sh runs in b.Home.
func (b *Bench) useScript(script string) {
	b.Cluster = &lab.Cluster{
		Script: script,
		Env:    []string{"STARLING_HOME=" + b.Home, fmt.Sprint("STARLING_PORT_BASE=", b.Base)},
	}

	// Joins and repairs end sooner with these settings, and requests survive a stalled machine.
	if b.isShort {
		b.Env = append(b.Env,
			"STARLING_PARTITIONS=128", "STARLING_ANTIENTROPY_INTERVAL=2s", "STARLING_DEFAULT_TIMEOUT=30s")
	}
}

// NewSideCluster reserves a directory and ports for an additional three-node cluster.
func (b *Bench) NewSideCluster() *Bench {
	n := len(b.others) + 1
	other := &Bench{Home: filepath.Join(b.Home, fmt.Sprint("other", n)), Base: b.Base + 30*n}
	other.isShort = b.isShort
	other.useScript(b.Script)

	b.others = append(b.others, other)
	return other
}

// Shorten returns the length of a fixed wait or measurement: d, or a tenth of d in the short form.
func (b *Bench) Shorten(d time.Duration) time.Duration {
	if b.isShort {
		return d / 10
	}
	return d
}

// StartNodes starts n nodes. The settings override those in the environment.
func (b *Bench) StartNodes(ctx context.Context, n int, settings ...string) error {
	b.Env = append(b.Env, settings...)
	lab.Logf("starting %d nodes %s", n, strings.Join(settings, " "))
	return b.Up(ctx, n)
}

// StartWithBuckets starts n nodes that sync every write by default, and declares buckets with the
// given conflict modes.
func (b *Bench) StartWithBuckets(ctx context.Context, n int, modes map[string]string, settings ...string) error {
	err := b.StartNodes(ctx, n, append([]string{Durability("sync")}, settings...)...)
	for bucket, mode := range modes {
		if err == nil {
			err = lab.Declare(ctx, b.Endpoint(1), bucket, mode)
		}
	}
	return err
}

// Kill kills processes that a scenario has started, and waits until they have exited.
func Kill(processes ...*exec.Cmd) {
	for _, p := range processes {
		_ = p.Process.Kill() // It may have exited already.
	}
	for _, p := range processes {
		_ = p.Wait()
	}
}

// BackupTarget returns the directory for the cluster's backups, which is empty at first.
func (b *Bench) BackupTarget() string { return filepath.Join(b.Home, "backups") }

// ZoneSetting assigns the nodes to the zones a, b and c in turn.
func ZoneSetting(node int) string { return fmt.Sprintf("STARLING_ZONE=%c", 'a'+(node-1)%3) }

// StartInZones starts n nodes in three zones. The settings in b.Env override its defaults.
func (b *Bench) StartInZones(ctx context.Context, n int) error {
	b.Env = append([]string{Durability("sync"), "STARLING_CACHE_BYTES=32MiB"}, b.Env...)
	for i := 1; i <= n; i++ {
		lab.Logf("starting n%d", i)
		if err := b.Node(ctx, "up", i, ZoneSetting(i)); err != nil {
			return err
		}
		b.Endpoints = append(b.Endpoints, b.Endpoint(i))
	}

	return nil
}

// OnNodes runs a command of cluster.sh on several nodes at once, which [Bench.StartInZones] has
// started.
func (b *Bench) OnNodes(ctx context.Context, verb string, nodes ...int) error {
	return load.ForEach(ctx, len(nodes), len(nodes), func(ctx context.Context, i int) error {
		return b.Node(ctx, verb, nodes[i], ZoneSetting(nodes[i]))
	})
}

// SeparateZones delays the traffic between the zones of nodes 1 to n, which must run with
// [lab.RigEnv].
func (b *Bench) SeparateZones(n int, roundTrip time.Duration) error {
	var delays []rig.Fault
	for i := 1; i <= n; i++ {
		for k := 1; k <= n; k++ {
			if ZoneSetting(i) != ZoneSetting(k) {
				delays = append(delays, rig.Fault{Kind: fault.Slow, Node: i, Peer: k, By: roundTrip / 2})
			}
		}
	}

	return b.Inject(delays...)
}

// Durability returns the STARLING_DURABILITY setting from the environment, or with the value
// fallback if it is unset.
func Durability(fallback string) string {
	return "STARLING_DURABILITY=" + cmp.Or(os.Getenv("STARLING_DURABILITY"), fallback)
}

// Endpoint returns the URL of node i, whether or not the node exists.
func (b *Bench) Endpoint(i int) string {
	scheme := "http"
	if b.Access.TLS != nil {
		scheme = "https"
	}
	return fmt.Sprintf("%s://127.0.0.1:%d", scheme, b.Base+10*i)
}

// Command returns a starling command that is sent to n1, and whose output is discarded.
func (b *Bench) Command(ctx context.Context, args ...string) *exec.Cmd {
	flags := []string{"--endpoint", b.Endpoint(1)}
	if b.Access.TLS != nil {
		flags = append(flags, "--certs-dir", b.AdminCerts())
	}

	binary := filepath.Join(filepath.Dir(b.Script), "..", "..", "bin", "starling")
	cmd := exec.CommandContext(ctx, binary, append(flags, args...)...)
	cmd.Stderr = os.Stderr
	return cmd
}

// Connect returns a client that is closed when ctx ends, at the latest. By default, it uses all
// nodes and the cluster's TLS configuration. Connect panics if o is invalid.
func (b *Bench) Connect(ctx context.Context, o client.Options) *client.Client {
	if o.Endpoints == nil {
		o.Endpoints = b.Endpoints
	}
	o.TLS = cmp.Or(o.TLS, b.Access.TLS)

	c, err := client.New(o)
	if err != nil {
		panic(err)
	}
	context.AfterFunc(ctx, c.Close)
	return c
}

// Dial is like [Bench.Connect], with the cluster's credentials and a timeout of a minute.
func (b *Bench) Dial(ctx context.Context) *client.Client {
	o := b.Access
	o.Timeout = time.Minute
	return b.Connect(ctx, o)
}

// DialTCP connects to an address of the cluster, with TLS if the cluster is secure.
func (b *Bench) DialTCP(ctx context.Context, address string) (net.Conn, error) {
	if b.Access.TLS != nil {
		return (&tls.Dialer{Config: b.Access.TLS}).DialContext(ctx, "tcp", address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// DialRedis connects to the Redis port of node i.
func (b *Bench) DialRedis(ctx context.Context, i int) (*load.RedisConn, error) {
	conn, err := b.DialTCP(ctx, fmt.Sprint("127.0.0.1:", b.Base+10*i+3))
	if err != nil {
		return nil, err
	}
	return load.NewRedisConn(conn, time.Minute), nil
}

// DoRedis sends a command to n1, on a new connection.
func (b *Bench) DoRedis(ctx context.Context, command ...string) (any, error) {
	conn, err := b.DialRedis(ctx, 1)
	if err != nil {
		return nil, err
	}

	reply, err := conn.Do(command...)
	return reply, errors.Join(err, conn.Close())
}

func (b *Bench) keepLogs(dir string) error {
	err := os.MkdirAll(dir, 0o755)
	for i := 1; i <= lab.MaxNodes; i++ {
		text, readErr := os.ReadFile(filepath.Join(b.Dir(i), "log"))
		if readErr == nil {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, fmt.Sprintf("n%d.log", i)), text, 0o644))
		}
	}
	return err
}

// KeyName returns the name of the key with the number i. The names sort like the numbers.
func KeyName(i int) string { return fmt.Sprintf("key%08d", i) }

// InBatches executes op(0) to op(n-1) in batch requests, four at a time.
func InBatches(ctx context.Context, c *client.Client, bucket string, n int, op func(i int) client.Op) error {
	return CheckBatches(ctx, c, bucket, nil, n, op, func(_ int, r client.Result) error { return r.Err })
}

// CheckBatches is like [InBatches], but check decides whether the result of an operation is an
// error. It is called concurrently.
func CheckBatches(
	ctx context.Context, c *client.Client, bucket string, o *client.BatchOptions,
	n int, op func(i int) client.Op, check func(i int, r client.Result) error,
) error {
	const size = 500
	return load.ForEach(ctx, (n+size-1)/size, 4, func(ctx context.Context, k int) error {
		ops := make([]client.Op, min(size, n-k*size))
		for i := range ops {
			ops[i] = op(k*size + i)
		}

		results, err := c.Batch(ctx, bucket, ops, o)
		for i, r := range results {
			err = errors.Join(err, check(k*size+i, r))
		}
		return err
	})
}

// AwaitIndex waits for up to an hour until every node has built an index.
func AwaitIndex(ctx context.Context, c *client.Client, bucket, name string) error {
	isBuilding := func(n client.IndexNodeStatus) bool { return n.State != client.IndexReady }
	return lab.Within(ctx, time.Hour, 100*time.Millisecond, func(ctx context.Context) error {
		indexes, err := c.Indexes(ctx, bucket)
		i := slices.IndexFunc(indexes, func(s client.IndexStatus) bool { return s.Name == name })
		if i < 0 || slices.ContainsFunc(indexes[i].Nodes, isBuilding) {
			return cmp.Or(err, fmt.Errorf("a node has not built the index %s", name))
		}
		return nil
	})
}

// FirstNodes returns the numbers 1 to n.
func FirstNodes(n int) (nodes []int) {
	for i := range n {
		nodes = append(nodes, i+1)
	}
	return nodes
}

// AwaitViews reads the cluster state from each of the nodes in turn, until check accepts all states
// of one round.
func (b *Bench) AwaitViews(ctx context.Context, nodes []int, check func(node int, doc admin.Cluster) error) error {
	return lab.Until(ctx, 250*time.Millisecond, func(ctx context.Context) error {
		for _, i := range nodes {
			doc, err := lab.View(ctx, b.Endpoint(i))
			if err == nil {
				err = check(i, doc)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// Snapshot holds the metrics of all nodes, scraped at about the same time.
type Snapshot []lab.Metrics

// ScrapeAll scrapes the metrics of every node except node down. Pass 0 to scrape all nodes.
func (b *Bench) ScrapeAll(ctx context.Context, down int) (Snapshot, error) {
	all := make(Snapshot, len(b.Endpoints))
	for i := range all {
		if i+1 == down {
			continue
		}
		var err error
		if all[i], err = b.Scrape(ctx, b.Endpoints[i]); err != nil {
			return nil, err
		}
	}

	return all, nil
}

// Sum adds up the series of a metric that have all the given labels, over all nodes.
func (r Snapshot) Sum(name string, labels ...string) (sum float64) {
	for _, m := range r {
		sum += m.Sum(name, labels...)
	}
	return sum
}

// ShippedKeys is the metric of keys that anti-entropy sent in the exchanges that a node initiated.
const ShippedKeys = "starling_antientropy_shipped_keys_total"

// Span is the interval between two snapshots.
type Span struct {
	Before, After Snapshot
	Took          time.Duration
}

// Measure takes a snapshot, calls run, waits for d, and takes another snapshot.
func (b *Bench) Measure(ctx context.Context, d time.Duration, run func() error) (Span, error) {
	before, err := b.ScrapeAll(ctx, 0)
	if err != nil {
		return Span{}, err
	}

	began := time.Now()
	if err := run(); err != nil {
		return Span{}, err
	}
	if err := sleep.For(ctx, d); err != nil {
		return Span{}, err
	}

	after, err := b.ScrapeAll(ctx, 0)
	return Span{before, after, time.Since(began)}, err
}

// MeasureSpan takes one snapshot now and another after d.
func (b *Bench) MeasureSpan(ctx context.Context, d time.Duration) (Span, error) {
	return b.Measure(ctx, d, func() error { return nil })
}

// ReplicaLag is how long a measurement waits for writes to reach their last replica, which they do
// after the response.
const ReplicaLag = 200 * time.Millisecond

// Increase returns how much a counter increased, summed over all nodes. A node that was down at the
// start counts from zero.
func (s Span) Increase(name string, labels ...string) float64 {
	return s.After.Sum(name, labels...) - s.Before.Sum(name, labels...)
}

// AwaitCompactions waits until no node has run a compaction for three seconds.
func (b *Bench) AwaitCompactions(ctx context.Context) error {
	began := time.Now()
	for quiet := 0; quiet < 3; {
		if err := sleep.For(ctx, b.Shorten(time.Second)); err != nil {
			return err
		}

		r, err := b.ScrapeAll(ctx, 0)
		if err != nil {
			return err
		}

		quiet++
		if r.Sum("starling_store_compactions_running") > 0 {
			quiet = 0
		}
	}

	lab.Logf("compactions finished after %.0f s", time.Since(began).Seconds())
	return nil
}

// PeakMiB returns the peak resident memory of node i. It needs Linux.
func (b *Bench) PeakMiB(i int) (mib int, isRunning bool) {
	pid, _ := os.ReadFile(filepath.Join(b.Dir(i), "pid"))
	status, _ := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/status")
	_, peak, isRunning := strings.Cut(string(status), "VmHWM:")
	kib, _ := strconv.Atoi(strings.Fields(peak + " 0")[0])
	return kib >> 10, isRunning
}
