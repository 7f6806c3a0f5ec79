package rpctest

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"starling/internal/rpc"
	"starling/ring"
)

// Pair starts a server with the given handlers, and a client that calls it over a real TCP
// connection. It returns the client's transport and the server's ID and address.
func Pair(t testing.TB, handlers ...rpc.Handler) (caller *rpc.Transport, to ring.NodeID, addr string) {
	t.Helper()
	to = ring.NodeID{0: 0xb0, 15: 2}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	addr = ln.Addr().String()
	transport := func(id ring.NodeID) *rpc.Transport {
		tr, err := rpc.New(rpc.Options{
			Node:    id,
			Cluster: [16]byte{0xc1},
			Logger:  slog.New(slog.DiscardHandler),
			Resolve: func(id ring.NodeID) (string, bool) { return addr, id == to },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(tr.Close)
		return tr
	}

	caller, node := transport(ring.NodeID{0: 0xa0, 15: 1}), transport(to)
	node.SetHandlers(handlers...)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- node.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})

	return caller, to, addr
}
