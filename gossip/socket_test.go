package gossip

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/gossip/state"
	"starling/internal/waittest"
)

// This is the only test that uses real sockets, on loopback. RPC is still a function call.
func TestRealSockets(t *testing.T) {
	var mu sync.Mutex
	byRPC := map[string]*Gossip{}
	rpc := exchangeFunc(func(_ context.Context, addr string, mine state.Map) (state.Map, error) {
		mu.Lock()
		g := byRPC[addr]
		mu.Unlock()
		return g.Merge(mine)
	})

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	var nodes []*Gossip
	var m state.Map

	for i := range 3 {
		self := state.Member{ID: nodeID(i + 1), Name: "n", Weight: 100, Boot: 1, Gossip: "127.0.0.1:0"}
		self.Name += self.ID.String()
		self.RPC = self.Name + ":4701"

		if i == 0 {
			var err error
			if m, err = state.NewCluster(testSettings(), self); err != nil {
				t.Fatal(err)
			}
		} else {
			m = nodes[0].Map()
		}

		g, err := New(Options{
			Self:           self,
			Map:            m,
			Save:           func(state.Map) error { return nil },
			Exchanger:      rpc,
			Bind:           "127.0.0.1:0",
			RejoinInterval: 100 * time.Millisecond,
		})
		if err != nil {
			t.Fatal(err)
		}

		_, port, _ := net.SplitHostPort(g.Addresses().Gossip)
		if port == "0" || !strings.HasPrefix(g.Addresses().Gossip, "127.0.0.1:") {
			t.Fatalf("advertises %s", g.Addresses().Gossip)
		}

		mu.Lock()
		byRPC[self.RPC] = g
		mu.Unlock()

		nodes = append(nodes, g)
		running.Go(func() {
			if err := g.Run(ctx); err != nil {
				t.Errorf("Run: %v", err)
			}
		})
	}

	converged := func() bool {
		for _, g := range nodes {
			if len(g.Peers()) != 2 || len(g.Map().Members) != 3 || g.MapHash() != nodes[0].MapHash() {
				return false
			}
		}
		return true
	}
	waittest.Eventually(t, "one map, all alive", converged, waittest.Within(10*time.Second))
	if err := nodes[2].Update(func(m *state.Member) { m.Zone = "z" }); err != nil {
		t.Fatal(err)
	}

	waittest.Eventually(t, "the update is known", func() bool {
		r, _ := nodes[0].Map().Member(nodeID(3))
		return r.Zone == "z" && converged()
	}, waittest.Within(10*time.Second))

	if took, err := nodes[0].Ping(ctx, nodeID(2)); err != nil || took <= 0 || took > 500*time.Millisecond {
		t.Errorf("a packet to a live member: %v, %v", took, err)
	}
	if _, err := nodes[0].Ping(ctx, nodeID(9)); !errors.Is(err, ErrUnknownMember) {
		t.Errorf("a packet to an unknown member: %v", err)
	}

	cancel()
	running.Wait()
	if _, err := nodes[0].Ping(t.Context(), nodeID(2)); err == nil {
		t.Error("a node that has stopped reaches others")
	}
	rebind(t, nodes[0].Addresses().Gossip)
}

// rebind checks that a gossip address is free again.
func rebind(t *testing.T, addr string) {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatalf("not released: %v", err)
	}
	_ = l.Close()
}

func TestCloseReleasesTheAddress(t *testing.T) {
	self := state.Member{ID: nodeID(1), Name: "n1", Weight: 100, Boot: 1}
	m, err := state.NewCluster(testSettings(), self)
	if err != nil {
		t.Fatal(err)
	}

	o := Options{
		Self:      self,
		Map:       m,
		Save:      func(state.Map) error { return nil },
		Exchanger: exchangeFunc(nil),
		Bind:      "localhost:0",
	}

	g, err := New(o)
	if err != nil {
		t.Fatal(err)
	}

	// A connection that is never accepted must not block Close.
	c, err := net.Dial("tcp", g.Addresses().Gossip)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if err := g.Close(); err != nil {
		t.Fatal(err)
	}

	rebind(t, g.Addresses().Gossip)
	if err := g.Run(t.Context()); !errors.Is(err, ErrStopped) {
		t.Fatalf("Run after Close: %v", err)
	}
}

func TestUnwritableStreamIsClosed(t *testing.T) {
	near, far := net.Pipe()
	far.Close()
	released := false
	conn := &boundConn{Conn: near, release: func() bool { released = true; return true }}
	if _, err := conn.Write([]byte("label")); err == nil {
		t.Fatal("a write to a closed connection succeeded")
	}
	if _, err := near.Read(nil); err != io.ErrClosedPipe || !released { // An open pipe would return io.EOF.
		t.Errorf("a read afterwards: %v; released: %v", err, released)
	}
}
