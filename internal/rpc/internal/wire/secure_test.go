package wire

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"starling/internal/certs"
	"starling/internal/certs/certstest"
)

// Adjacent security levels interoperate, only the highest rejects plaintext, and no level sends a
// secret in plaintext.
func TestLevels(t *testing.T) {
	const ordinary, secret = 1, 2
	ca := certstest.New(t)
	at := func(level certs.Level) Options {
		metrics := NewMetrics(nil)
		o := Options{
			Cluster:        func() [16]byte { return [16]byte{1} },
			Metrics:        metrics,
			Logger:         slog.New(slog.DiscardHandler),
			PrefaceTimeout: time.Minute,
			DialTimeout:    time.Minute,
			Admit:          func(*certs.Peer, [16]byte) error { return nil },
			OnAuthFailure:  func(net.Addr, *certs.Peer, error) {},
			RequiresTLS:    func(m uint8) bool { return m == secret },
		}

		if level != certs.Off {
			o.Certs = ca.Node("n", level)
		}
		return o
	}

	var servers sync.WaitGroup
	t.Cleanup(servers.Wait)

	for serving := range certs.Require + 1 {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		server, serverErr := NewServer(ServerOptions{
			Options:     at(serving),
			Handle:      func(context.Context, uint8, []byte, *Buffer) error { return nil },
			EncodeError: func(b []byte, _ error) []byte { return b },
		})

		if err := errors.Join(err, serverErr); err != nil {
			t.Fatal(err)
		}

		servers.Go(func() { _ = server.Serve(t.Context(), ln) })
		for calling := range certs.Require + 1 {
			pool, err := NewPool(at(calling))
			if err != nil {
				t.Fatal(err)
			}

			try := func(class Class, method uint8, want bool) {
				conn, err := pool.Get(t.Context(), ln.Addr().String(), [16]byte{}, class)
				if err == nil {
					_, err = conn.Call(t.Context(), method, NewBuffer(0))
				}
				if (err == nil) != want {
					t.Errorf("%v calls %v, method %d on class %d: %v", calling, serving, method, class, err)
				}
			}

			encrypts := calling >= certs.Prefer
			try(Interactive, ordinary, encrypts && serving != certs.Off || !encrypts && serving != certs.Require)
			try(Secret, secret, calling != certs.Off && serving != certs.Off)
			if serving != certs.Off { // Level Off has no secrets.
				try(Bulk, secret, encrypts)
			}
			pool.Close()
		}
	}
}
