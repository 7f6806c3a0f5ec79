package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/client"
	"starling/config"
	"starling/internal/waittest"
	"starling/server"
	"starling/tools/check/clients"
)

// common are settings of every node.
var common = []string{
	"STARLING_DATA_DIR=/data", "STARLING_PARTITIONS=64", "STARLING_CACHE_BYTES=1MiB", "STARLING_FREE_FLOOR_BYTES=1MiB",
}

// Options are those of a cluster.
type Options struct {
	// Nodes is how many it has at first.
	Nodes int
	// Settings are further STARLING_ settings of all nodes.
	Settings []string
	// Seed decides how long the network takes.
	Seed uint64
	// Log is the log of a node; without it there is none.
	Log func(node int) *slog.Logger
}

// Cluster is some nodes on a network of their own, and a client's machine.
type Cluster struct {
	t       *testing.T
	o       Options
	net     *network
	desk    *host // the client's machine
	http    *http.Client
	crashed sync.WaitGroup // nodes of hosts that crashed

	mu      sync.Mutex // guards members where several goroutines start nodes
	members []*member  // by number, from 1
}

// machine is what is wrong with a node's hardware. It outlasts the node.
type machine struct {
	clock    atomic.Int64 // nanoseconds ahead
	slowDisk atomic.Int64 // faults
}

// member is one life of a node.
type member struct {
	*machine
	host    *host
	disk    *vfs.MemFS
	drive   *drive // disk, as the node sees it
	process process
	node    *server.Node
	stop    context.CancelFunc
	done    chan struct{} // closed when the node's Run returned err
	err     error
}

func (c *Cluster) member(i int) *member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[i]
}

func (c *Cluster) size() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.members) - 1
}

// ended reports whether the node's Run has returned.
func (m *member) ended() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// descriptors counts open files and connections.
func (m *member) descriptors() int { return int(m.drive.files.Load() + m.host.conns.Load()) }

// ip is that of node i. All are loopback addresses: there the first node makes a
// cluster without being asked to.
func ip(i int) string { return fmt.Sprintf("127.0.%d.%d", i/256, i%256) }

const clientIP = "127.1.0.1"

// New starts nodes and waits until all of them are members. It must be called in a
// bubble of [testing/synctest], and End at the end of it.
func New(t *testing.T, o Options) *Cluster {
	c := &Cluster{t: t, o: o, net: newNetwork(o.Seed), members: make([]*member, 1)}
	c.desk = c.net.host(clientIP)
	c.http = &http.Client{Transport: &http.Transport{
		MaxIdleConnsPerHost: 64,
		DisableCompression:  true,
		DialContext:         func(ctx context.Context, _, addr string) (net.Conn, error) { return c.desk.dial(ctx, addr) },
	}}
	for range o.Nodes {
		c.Join()
	}
	c.await("all nodes are members and hold what they own", c.settled)
	c.poll(time.Second, "nobody has what is not its own any more", c.still)
	return c
}

// Client is one that reaches the nodes.
func (c *Cluster) Client() *http.Client { return c.http }

// URL is the address of node i, from 1 on.
func (c *Cluster) URL(i int) string { return "http://" + net.JoinHostPort(ip(i), "4700") }

// DialRedis connects to the Redis port of node i.
func (c *Cluster) DialRedis(i int) (net.Conn, error) {
	return c.desk.dial(c.t.Context(), net.JoinHostPort(ip(i), "6379"))
}

// Start starts node i on what is on its disk, and waits until it is ready.
func (c *Cluster) Start(i int, settings ...string) {
	c.start(i, c.members[i].disk, settings...)
	c.await(fmt.Sprintf("n%d is ready", i), c.members[i].node.Ready)
}

// Kill ends node i as SIGKILL does: its disk keeps what was written.
func (c *Cluster) Kill(i int) {
	c.members[i].disk = c.crash(i, vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(c.o.Seed, 1))})
}

// SetClock makes the wall clock of node i jump, so that it is wrong by the given offset.
func (c *Cluster) SetClock(i int, offset time.Duration) { c.member(i).clock.Store(int64(offset)) }

// Wipe gives node i, which does not run, an empty disk.
func (c *Cluster) Wipe(i int) { c.members[i].disk = vfs.NewCrashableMem() }

// Add is Join, and waits until the new node is ready.
func (c *Cluster) Add(settings ...string) {
	c.Join(settings...)
	c.await("the new node is ready", c.members[len(c.members)-1].node.Ready)
}

// Join starts a node more, on an empty disk.
func (c *Cluster) Join(settings ...string) {
	c.start(c.grow(), vfs.NewCrashableMem(), settings...)
}

// grow adds a machine on which nothing runs yet, and returns its number.
func (c *Cluster) grow() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := len(c.members)
	m := &member{machine: &machine{}, host: c.net.host(ip(i)), disk: vfs.NewCrashableMem(), drive: &drive{}, stop: func() {}, done: make(chan struct{})}
	close(m.done)
	c.members = append(c.members, m)
	return i
}

// start starts node i on what is on a disk.
func (c *Cluster) start(i int, disk *vfs.MemFS, settings ...string) {
	if err := c.boot(i, disk, settings...); err != nil {
		c.t.Fatal(err)
	}
}

// boot is start for a node that may refuse its disk or its settings.
func (c *Cluster) boot(i int, disk *vfs.MemFS, settings ...string) error {
	last := c.member(i)
	last.host.crash() // frees its ports
	m := &member{machine: last.machine, host: c.net.host(ip(i)), disk: disk, done: make(chan struct{})}
	m.drive = &drive{MemFS: disk, machine: m.machine}
	addr := func(port string) string { return net.JoinHostPort(ip(i), port) }
	var others []string
	for other := range c.size() {
		if other+1 != i {
			others = append(others, net.JoinHostPort(ip(other+1), "4701"))
		}
	}
	cfg, err := config.Load(nil, slices.Concat(common, []string{
		fmt.Sprintf("STARLING_NAME=n%d", i), "STARLING_HTTP=" + addr("4700"), "STARLING_RPC=" + addr("4701"), "STARLING_GOSSIP=" + addr("4702"),
		"STARLING_MEMORY_LIMIT=0", // a run must not depend on the machine that it runs on
		"STARLING_REDIS=" + addr("6379"), "STARLING_JOIN=" + strings.Join(others, ","),
	}, c.o.Settings, settings))
	if err != nil {
		return err
	}
	gossip, err := m.host.gossip(cfg.Gossip)
	if err != nil {
		return err
	}
	o := server.Options{Config: cfg, Version: "sim", Machine: server.Machine{
		Listen: m.host.listen, Dial: m.host.dial, Gossip: gossip, FS: m.drive,
		Now:         func() time.Time { return time.Now().Add(time.Duration(m.clock.Load())) },
		Descriptors: func() (open, limit int) { return m.descriptors(), 1 << 20 },
	}}
	if c.o.Log != nil {
		o.Logger = c.o.Log(i)
	}
	if m.process.Do(func() { m.node, err = server.New(o) }); err != nil {
		m.host.crash()
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	m.stop = stop
	go m.process.Do(func() {
		defer close(m.done)
		if m.err = m.node.Run(ctx); m.err != nil {
			_ = gossip.Shutdown() // a node that fails before it has found its cluster has not taken this port over
		}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[i] = m
	return nil
}

// crash ends node i without a word, and returns what its disk has then: all that
// was synced, and some of the rest.
func (c *Cluster) crash(i int, left vfs.CrashCloneCfg) *vfs.MemFS {
	m := c.member(i)
	m.host.crash()
	m.process.Pause(false) // it may hold a lock of the disk
	disk := m.disk.CrashClone(left)
	// It reaches nobody any more, and what it still writes is lost.
	m.drive.mend()
	m.stop()
	c.crashed.Go(func() { <-m.done })
	return disk
}

// Stop ends node i as an operator does.
func (c *Cluster) Stop(i int) {
	m := c.member(i)
	m.stop()
	if <-m.done; m.err != nil && !m.host.dead {
		c.t.Errorf("n%d ended with %v", i, m.err)
	}
}

// End ends all nodes.
func (c *Cluster) End() {
	c.http.CloseIdleConnections()
	var stopping sync.WaitGroup
	for i := range c.members[1:] {
		stopping.Go(func() { c.Stop(i + 1) })
	}
	stopping.Wait()
	c.crashed.Wait()
	time.Sleep(15 * time.Second) // memberlist's last goroutines
}

// patience is how long a cluster without faults may take for anything.
const patience = 10 * time.Minute

// await waits until a condition holds.
func (c *Cluster) await(what string, holds func() error) {
	c.t.Helper()
	c.poll(100*time.Millisecond, what, holds)
}

// poll checks a condition at an interval until it holds.
func (c *Cluster) poll(interval time.Duration, what string, holds func() error) {
	c.t.Helper()
	waittest.NoError(c.t, what, holds, waittest.Within(patience), waittest.Every(interval))
}

// settled is nil once every node is ready and knows all of them as members that
// wait for nothing.
func (c *Cluster) settled() error {
	for i, m := range c.members[1:] {
		if err := m.node.Ready(); err != nil {
			return fmt.Errorf("n%d: %w", i+1, err)
		}
		ring, err := c.ring(i + 1)
		if err != nil {
			return err
		}
		for _, m := range ring.Members {
			if m.State != "active" {
				return fmt.Errorf("%s is %s for n%d", m.Name, m.State, i+1)
			}
		}
		for _, waiting := range ring.Pending {
			if len(waiting) > 0 {
				return fmt.Errorf("for n%d a partition has pending nodes", i+1)
			}
		}
		if have, want := len(ring.Members), len(c.members)-1; have != want {
			return fmt.Errorf("n%d knows %d members of %d", i+1, have, want)
		}
	}
	return nil
}

// still is nil once no node knows of a partition that moves.
func (c *Cluster) still() error {
	for i := range c.size() {
		var doc client.Cluster
		if err := c.getJSON(i+1, "/v1/cluster", &doc); err != nil {
			return err
		}
		if moving(doc) {
			return fmt.Errorf("for n%d some partitions move", i+1)
		}
	}
	return nil
}

// moving reports whether a partition has more complete copies than it should, or fewer.
func moving(doc client.Cluster) bool {
	members, copies, pending := 0, 0, 0
	for _, m := range doc.Members {
		if m.State != "removed" {
			members, copies, pending = members+1, copies+m.InSync, pending+m.Pending
		}
	}
	return pending > 0 || copies != doc.Partitions*min(members, doc.Replicas)
}

// ringDoc is what a node says of the ring, in part.
type ringDoc struct {
	Members []struct{ Name, State string }
	Pending [][]int
}

func (c *Cluster) ring(i int) (ring ringDoc, err error) {
	err = c.getJSON(i, "/v1/ring", &ring)
	return ring, err
}

// agree is nil if all replicas of a key are equal.
func (c *Cluster) agree(key string) error {
	var doc struct {
		Agree   bool
		Verdict string
	}
	err := c.getJSON(1, "/v1/explain/b/"+key, &doc)
	if err == nil && !doc.Agree {
		err = fmt.Errorf("%s: %s", key, doc.Verdict)
	}
	return err
}

// request asks node i. header holds names and values in turns.
func (c *Cluster) request(i int, method, path, body string, header ...string) clients.Response {
	return c.requestWithin(patience, i, method, path, body, header...)
}

func (c *Cluster) requestWithin(limit time.Duration, i int, method, path, body string, header ...string) clients.Response {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return clients.Send(ctx, c.http, clients.Request{Method: method, URL: c.URL(i) + path, Body: body, Header: header})
}

func (c *Cluster) getJSON(i int, path string, into any) error {
	a := c.request(i, "GET", path, "")
	if a.Status != http.StatusOK {
		return fmt.Errorf("n%d answers %s with %d: %s", i, path, a.Status, a.Body)
	}
	return json.Unmarshal(a.Body, into)
}
