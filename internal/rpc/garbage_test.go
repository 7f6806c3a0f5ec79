package rpc

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"starling/internal/rpc/internal/wire"
)

// raw sends bytes that are not a valid message.
func raw(t *testing.T, tr *Transport, m uint8, payload string) error {
	t.Helper()
	conn, err := tr.connect(short(t), targetOf(t, tr), pingMethod.Endpoint)
	if err != nil {
		t.Fatal(err)
	}

	b := wire.NewBuffer(len(payload))
	b.B = append(b.B, payload...)
	if _, err = conn.Call(short(t), m, b); err != nil {
		err = translateError(context.Background(), target{}, err)
	}
	return err
}

func targetOf(t *testing.T, tr *Transport) target {
	t.Helper()
	addr, ok := tr.opts.Resolve(nodeB)
	if !ok {
		t.Fatal("no address")
	}
	return target{addr, nodeB}
}

func TestRejectsMalformedRequest(t *testing.T) {
	n := &fakeNode{
		greet: func(_ context.Context, m string) (string, error) { return m, nil },
		read:  func(context.Context, readRequest) (readReply, error) { return readReply{}, nil },
		write: func(context.Context, writeRequest) error { return nil },
	}

	caller, _, _ := pair(t, n)
	for _, e := range []*Endpoint{
		pingMethod.Endpoint, greetMethod.Endpoint, readMethod.Endpoint, writeMethod.Endpoint,
	} {
		err := raw(t, caller, e.Number, "\x02\x00")
		wantErr(t, err, ErrInvalid)
		certain(t, err)
	}

	for _, m := range []uint8{0, 5, 255} {
		err := raw(t, caller, m, "")
		wantErr(t, err, ErrMethod)
		certain(t, err)
	}
}

// An undecodable reply leaves the outcome unknown.
func TestGarbageInReply(t *testing.T) {
	c := newCluster(t)
	metrics := wire.NewMetrics(nil)

	srv, err := wire.NewServer(wire.ServerOptions{
		Options: wire.Options{
			Node:    nodeB,
			Cluster: func() [16]byte { return testCluster },
			Metrics: metrics,
			Logger:  slog.New(slog.DiscardHandler),
		},
		Handle: func(_ context.Context, m uint8, _ []byte, reply *wire.Buffer) error {
			if m == pingMethod.Number {
				return errors.New("x")
			}
			reply.B = append(reply.B, 0x02, 0x00)
			return nil
		},
		EncodeError: func(dst []byte, _ error) []byte { return append(dst, 0x02, 0x00) },
	})
	if err != nil {
		t.Fatal(err)
	}

	ln := listen(t, "127.0.0.1:0")
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- srv.Serve(ctx, ln) }()
	c.locate(nodeB, ln.Addr().String())
	caller := c.transport(c.options(nodeA))

	_, err = readMethod.Call(short(t), caller, nodeB, readRequest{})
	wantErr(t, err, ErrUnknown, ErrMalformed)
	wantErr(t, Ping(short(t), caller, nodeB), ErrUnknown, ErrMalformed)

	caller.Close()
	cancel()
	wantErr(t, <-done, nil)
}
