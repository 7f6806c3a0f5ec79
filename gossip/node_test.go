package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"starling/gossip/state"
	"starling/internal/certs"
	"starling/ring"
)

// node is one data directory and the process that runs on it now, if any.
type node struct {
	t    *testing.T
	net  *network
	ip   string
	self state.Member

	mu      sync.Mutex
	seeds   []string
	renew   time.Duration
	replace ring.NodeID
	logger  *slog.Logger
	disk    state.Map
	saves   int
	saveErr error
	saving  func(state.Map) (crashed bool) // called before a map is saved

	security certs.Level
	keys     Keyring

	backup     state.Map
	backupBoot uint64

	g    *Gossip
	host *host
	stop context.CancelFunc
	done chan struct{} // closed with err set when Run returns
	err  error
}

var errCrashed = errors.New("crashed")

func nodeID(n int) ring.NodeID { return ring.NodeID{0: byte(n), 1: byte(n >> 8), 15: 0xee} }

func newNode(t *testing.T, net *network, n int) *node {
	d := &node{t: t, net: net, self: state.Member{ID: nodeID(n), Name: fmt.Sprintf("n%d", n), Weight: 100}}
	d.move(n)
	net.nodes = append(net.nodes, d)
	return d
}

// move changes the address for the next start.
func (d *node) move(n int) {
	d.ip = fmt.Sprintf("10.0.%d.%d", n/256, n%256)
	d.self.HTTP = d.ip + ":4700"
	d.self.RPC = d.ip + ":4701"
	d.self.Gossip = d.ip + ":4702"
}

func (d *node) save(m state.Map) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.saveErr != nil {
		return d.saveErr
	}
	if d.saving != nil && d.saving(m) {
		return errCrashed
	}

	d.disk = m
	d.saves++
	return nil
}

func (d *node) saved() state.Map {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.disk
}

func (d *node) options() Options {
	return Options{
		Self:          d.self,
		Map:           d.saved(),
		Save:          d.save,
		Exchanger:     exchanger{d.net, d.ip},
		Offer:         exchanger{d.net, d.ip}.Offer,
		Identify:      exchanger{d.net, d.ip}.Identify,
		Security:      d.security,
		Keys:          &d.keys,
		Seeds:         d.seeds,
		Transport:     d.host,
		Replace:       d.replace,
		Logger:        d.logger,
		RenewInterval: cmp.Or(d.renew, time.Hour),
	}
}

// start boots the node, and fails the test on an error.
func (d *node) start() {
	d.t.Helper()
	if err := d.tryStart(); err != nil {
		d.t.Fatalf("starting the node %s: %v", d.self.Name, err)
	}
}

func (d *node) tryStart() error {
	if err := d.boot(); err != nil {
		return err
	}
	d.run()
	return nil
}

// boot makes the component, and run runs it.
func (d *node) boot() error {
	d.self.Boot++
	d.host = d.net.plug(d.self.Gossip)
	g, err := New(d.options())
	if err != nil {
		d.host.unplug()
		return err
	}

	d.g = g
	return nil
}

func (d *node) run() {
	g := d.g
	d.net.serve(d.self.RPC, g)
	var ctx context.Context
	ctx, d.stop = context.WithCancel(context.Background())
	d.done = make(chan struct{})
	go func() {
		defer close(d.done)
		d.err = g.Run(ctx)
	}()
}

// wait waits for Run to end by itself.
func (d *node) wait() error {
	<-d.done
	return d.err
}

// leave stops the process as SIGTERM does and returns what Run returned.
func (d *node) leave() error {
	d.net.serve(d.self.RPC, nil)
	d.stop()
	return d.wait()
}

// crash stops the node as SIGKILL does, without notifying its peers.
func (d *node) crash() {
	d.host.unplug()
	_ = d.leave()
}

func testSettings() state.Settings {
	return state.Settings{
		Cluster:     [16]byte{0xc1},
		Partitions:  16,
		Replicas:    3,
		HashVersion: state.HashVersion,
		Secret:      [32]byte{7},
	}
}

// found creates a new cluster with the node as its first member.
func (d *node) found() {
	d.t.Helper()
	d.foundWith(testSettings())
}

func (d *node) foundWith(s state.Settings) {
	d.t.Helper()
	self := d.self
	self.Boot = 1
	m, err := state.NewCluster(s, self)
	if err != nil {
		d.t.Fatal(err)
	}

	d.disk = m
	d.start()
}

// join makes the node a member of another's cluster.
func (d *node) join(addrs ...string) {
	d.t.Helper()
	m, err := Join(context.Background(), d.joinOptions(addrs...))
	if err != nil {
		d.t.Fatal(err)
	}
	d.disk = m
	d.start()
}

func (d *node) joinOptions(addrs ...string) JoinOptions {
	return JoinOptions{Addrs: addrs, Fetch: exchanger{d.net, d.ip}, ID: d.self.ID, Name: d.self.Name, RPC: d.self.RPC}
}

// cluster starts a cluster of n nodes.
func cluster(t *testing.T, net *network, n int) []*node {
	t.Helper()
	var nodes []*node
	for i := range n {
		d := newNode(t, net, i+1)
		if i == 0 {
			d.found()
		} else {
			d.join(nodes[0].self.RPC)
		}
		nodes = append(nodes, d)
	}

	return nodes
}

func leaveAll(nodes []*node) {
	var wg sync.WaitGroup
	for _, d := range nodes {
		wg.Go(func() {
			if err := d.leave(); err != nil {
				d.t.Errorf("%s: Run: %v", d.self.Name, err)
			}
		})
	}
	wg.Wait()
}

// agree reports whether all nodes have the same map, with the given number of records.
func agree(nodes []*node, records int) func() bool {
	return func() bool {
		for _, d := range nodes {
			if d.g.MapHash() != nodes[0].g.MapHash() || len(d.g.Map().Members) != records {
				return false
			}
		}
		return true
	}
}

// alive reports whether all nodes see each other as alive.
func alive(nodes []*node) func() bool {
	return func() bool {
		for _, d := range nodes {
			for _, e := range nodes {
				if !d.g.Alive(e.self.ID) {
					return false
				}
			}
		}
		return true
	}
}
