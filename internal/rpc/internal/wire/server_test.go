package wire

import (
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/waittest"
)

func TestServerBoundsItsConnections(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newRig(t, echo)
		r.srv.MaxConns = 2
		r.start()
		a, err := r.net.dial(t.Context(), "srv")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.call(t.Context(), ""); err != nil {
			t.Fatal(err)
		}

		_, err = r.pool.Get(t.Context(), "srv", anyone, Bulk)
		wantErr(t, err, ErrDown)
		a.Close()
		synctest.Wait()
		time.Sleep(minBackoff)
		if _, err := r.pool.Get(t.Context(), "srv", anyone, Bulk); err != nil {
			t.Fatalf("after one has gone: %v", err)
		}
	})
}

func TestServerRejectsGarbage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newRig(t, echo)
		r.start()
		nc, err := r.net.dial(t.Context(), "srv")
		if err != nil {
			t.Fatal(err)
		}

		go nc.Write([]byte("GET / HTTP/1.1\r\n\r\n"))
		if n, err := nc.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Fatalf("answered %d bytes, %v", n, err)
		}
		nc.Close()
	})
}

func TestOptionsAreChecked(t *testing.T) {
	for name, breakIt := range map[string]func(o *Options){
		"Cluster":    func(o *Options) { o.Cluster = nil },
		"MaxPending": func(o *Options) { o.MaxPending = -1 },
		"LivenessTimeout": func(o *Options) {
			o.PingInterval = time.Second
			o.LivenessTimeout = 1999 * time.Millisecond
		},
		"BusyLivenessTimeout": func(o *Options) {
			o.BusyPingInterval = time.Second
			o.BusyLivenessTimeout = 1999 * time.Millisecond
		},
		"MaxServerInFlight": func(o *Options) { o.MaxServerInFlight = -1 },
		"DrainTimeout":      func(o *Options) { o.DrainTimeout = -1 },
	} {
		o := testOptions(t, &fabric{})
		if _, err := NewPool(o); err != nil {
			t.Fatal(err)
		}
		breakIt(&o)
		if _, err := NewPool(o); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("NewPool with an invalid %s returned %v, want an error that names the option", name, err)
		}
	}
}

// No goroutines leak with real sockets either.
func TestNoGoroutineLeak(t *testing.T) {
	before := runtime.NumGoroutine()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	opts := testOptions(t, nil)
	opts.Dial = nil
	srv, err := NewServer(ServerOptions{
		Options:     opts,
		Handle:      echo,
		EncodeError: func(dst []byte, err error) []byte { return dst },
	})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- srv.Serve(ctx, ln) }()
	pool, err := NewPool(opts)
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			conn, err := pool.Get(context.Background(), ln.Addr().String(), anyone, Class(i%2))
			if err != nil {
				t.Error(err)
				return
			}

			for n := range 20 {
				if got, err := callConn(context.Background(), conn, numbered(n)); err != nil || got != numbered(n) {
					t.Errorf("the call returned %q, %v, want %q", got, err, numbered(n))
				}
			}
		})
	}

	wg.Wait()
	pool.Close()
	cancel()
	if err := <-served; err != nil {
		t.Fatal(err)
	}

	waittest.Eventually(
		t,
		"the goroutines end",
		func() bool { return runtime.NumGoroutine() <= before },
		waittest.Within(5*time.Second),
		waittest.Reason(func() string {
			buf := make([]byte, 1<<20)
			return fmt.Sprintf("%d goroutines, %d before:\n%s",
				runtime.NumGoroutine(), before, buf[:runtime.Stack(buf, true)])
		}),
	)
}
