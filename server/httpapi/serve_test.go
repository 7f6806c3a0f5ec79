package httpapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator"
	"starling/internal/waittest"
	"starling/server/httpapi/gate"
	"starling/store/object"
)

// panicKV panics when it is released.
type panicKV struct{ *heldKV }

func (kv panicKV) Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
	_, _ = kv.heldKV.Get(ctx, req)
	panic("too late")
}

// The connection that has been idle longest is evicted for a new connection.
func TestMaxConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		p, stop, served := bubble(t, Options{KV: &memoryKV{now: time.Now}, MaxConnections: 3, Metrics: registry})
		f := &fixture{t: t, server: &Server{opts: Options{Metrics: registry}}}

		ask := func(c net.Conn) {
			t.Helper()
			if _, err := io.WriteString(c, probe); err != nil {
				t.Fatal(err)
			}
			f.receive(bufio.NewReader(c), probe).want(200).wantClose(false)
			synctest.Wait() // The connections become idle in the order of the calls.
		}
		connect := func() net.Conn {
			c, err := p.dial()
			if err != nil {
				t.Fatal(err)
			}
			ask(c)
			return c
		}

		kept := []net.Conn{connect(), connect(), connect()}
		ask(kept[0])
		for _, oldest := range []int{1, 2, 0} {
			connect()
			_ = kept[oldest].SetReadDeadline(time.Now().Add(time.Millisecond))
			if n, err := kept[oldest].Read(make([]byte, 1)); n != 0 || err != io.EOF {
				t.Fatalf("connection %d has been idle longest, but is not closed: %d, %v", oldest, n, err)
			}
		}

		if n := f.counter("idle_connections_closed"); n != 3 {
			t.Errorf("%v idle connections were counted as closed", n)
		}
		if n := f.counter("refused", "connections"); n != 0 {
			t.Errorf("%v refusals are counted", n)
		}

		stop()
		<-served
	})
}

// If no connection is idle, a surplus connection gets an error but can still use the probes. A
// later connection takes the slot of one that has closed.
func TestTooManyBusyConnections(t *testing.T) {
	kv := newHeldKV(2)
	f := serve(t, func(o *Options) { o.MaxConnections, o.KV = 2, kv })
	ended := make(chan int, 2)
	for range 2 {
		go func() { ended <- f.do("GET", testKey+"?timeout=1m", "").status }()
		<-kv.entered
	}

	for range 2 * maxOverLimit {
		conn := f.dial()
		if _, err := io.WriteString(conn, "GET "+testKey+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		a := f.receive(bufio.NewReader(conn), "GET "+testKey+" HTTP/1.1\r\nHost: x\r\n\r\n")
		a.wantProblem(503, "overloaded", "2 connections")
		a.wantHeader("Retry-After", "1").wantClose(true)
		conn.Close()
	}

	f.do("PUT", testKey, strings.Repeat("x", 300_000)).wantProblem(503, "overloaded", "Nothing was written")
	f.raw(probe).want(200).wantClose(true)
	if n := f.counter("refused", "connections"); n != 2*maxOverLimit+2 {
		t.Errorf("%v refusals are counted", n)
	}

	close(kv.leave)
	for range 2 {
		if status := <-ended; status != 404 {
			t.Errorf("an admitted request returned %d", status)
		}
	}
	waittest.Eventually(t, "a connection is closed", func() bool {
		open, _ := f.server.Connections()
		return open < 2
	})
	f.do("GET", testKey, "").want(404)
}

// A connection with an incomplete header is evicted once its slot is needed. At the hard limit, a
// probe replaces the oldest connection that has sent no request.
func TestIncompleteHeadersAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop, served := bubble(t, Options{KV: &memoryKV{now: time.Now}, MaxConnections: 2})
		var slow []kept
		for range 2 {
			k := keep(t, p)
			if _, err := io.WriteString(k, probe[:5]); err != nil {
				t.Fatal(err)
			}
			slow = append(slow, k)
		}

		synctest.Wait()
		keep(t, p).ask(probe, true) // This is a surplus connection, because the others may only be slow.
		time.Sleep(slowHeader)

		for _, k := range slow {
			if _, err := io.WriteString(k, "x"); err != nil {
				t.Fatal(err)
			}
		}

		for _, k := range slow {
			next := keep(t, p)
			next.ask(probe, false)
			k.end()
			if _, err := io.WriteString(next, "GET"); err != nil {
				t.Fatal(err)
			}
		}

		synctest.Wait()
		for range maxOverLimit {
			keep(t, p)
		}

		keep(t, p).ask(probe, false)
		stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
}

// A draining node keeps serving, but tells its clients to close their connections.
func TestDraining(t *testing.T) {
	var draining atomic.Bool
	f := serve(t, func(o *Options) { o.Draining = draining.Load })
	conn := f.dial()
	defer conn.Close()

	r := bufio.NewReader(conn)
	ask := func(method, target string) *answer {
		t.Helper()
		request := method + " " + target + " HTTP/1.1\r\nHost: x\r\n\r\n"
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
		return f.receive(r, request)
	}

	ask("PUT", testKey).want(204).wantClose(false)
	ask("GET", "/readyz").want(200).wantClose(false)
	draining.Store(true)
	a := ask("GET", testKey).want(200).wantClose(true)
	if n, err := conn.Read(make([]byte, 1)); n != 0 || err != io.EOF {
		t.Errorf("the connection is still there: %d %v", n, err)
	}

	for _, target := range []string{testKey, "/healthz", "/v1/ring"} {
		f.raw("GET " + target + " HTTP/1.1\r\nHost: x\r\n\r\n").want(200).wantClose(true)
	}

	f.raw("PUT " + testKey + " HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n" + withContext(a.context()) + "\r\n\r\nv").
		want(204).wantClose(true)
	ready := f.raw("GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n")
	ready.wantProblem(503, "not-ready", "stopping")
	ready.wantClose(true)
}

// pipes is an in-process listener for synctest.
type pipes struct {
	conns chan net.Conn
	done  chan struct{}
}

func newPipes() *pipes { return &pipes{conns: make(chan net.Conn), done: make(chan struct{})} }

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	close(p.done)
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// dial returns the client's end of a new connection, or an error if the listener is closed.
func (p *pipes) dial() (net.Conn, error) {
	mine, theirs := net.Pipe()
	select {
	case p.conns <- theirs:
		return mine, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

// bubble serves within a synctest bubble.
func bubble(t *testing.T, o Options) (p *pipes, stop func(), served <-chan error) {
	t.Helper()
	cluster := &staticCluster{}
	cluster.set(t, testMap())
	o.Cluster = cluster
	o.Logger = slog.New(slog.DiscardHandler)

	s, err := New(withDependencies(t, o))
	if err != nil {
		t.Fatal(err)
	}

	p = newPipes()
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, p) }()
	return p, stop, done
}

// After its context ends, a server reports that it is not ready, but keeps serving for a while
// before it closes its listener.
func TestDrainDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop, served := bubble(t, Options{KV: &memoryKV{now: time.Now}, DrainDelay: 3 * time.Second})
		client := &http.Client{Transport: &http.Transport{
			DialContext: func(context.Context, string, string) (net.Conn, error) { return p.dial() },
		}}

		ask := func(path string) (int, bool) {
			t.Helper()
			resp, err := client.Get("http://node" + path)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			return resp.StatusCode, resp.Close
		}

		if status, last := ask("/readyz"); status != 200 || last {
			t.Errorf("before: %d, %v", status, last)
		}

		start := time.Now()
		stop()
		synctest.Wait()
		time.Sleep(3*time.Second - time.Millisecond)
		if status, last := ask("/readyz"); status != 503 || !last {
			t.Errorf("while it drains /readyz: %d, %v", status, last)
		}
		if status, last := ask(testKey); status != 404 || !last {
			t.Errorf("while it drains: %d, %v", status, last)
		}
		if err := <-served; err != nil {
			t.Error(err)
		}

		if took := time.Since(start); took < 3*time.Second || took > 4*time.Second {
			t.Errorf("it took %v", took)
		}
		if _, err := client.Get("http://node/healthz"); !errors.Is(err, net.ErrClosed) {
			t.Errorf("after it: %v", err)
		}
		client.CloseIdleConnections()
	})
}

// A body that arrives byte by byte is cut off at the read timeout, which frees its slot.
func TestSlowBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := &memoryKV{now: time.Now}
		p, stop, served := bubble(t, Options{KV: kv, Node: gate.Node{Admission: limits(1, 0)}})
		conn, err := p.dial()
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		sent := make(chan int)
		go func() {
			_, err := io.WriteString(conn, "PUT "+testKey+" HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n")
			n := 0
			for ; err == nil && n < 1000; n++ {
				time.Sleep(time.Second)
				_, err = io.WriteString(conn, "x")
			}
			sent <- n
		}()

		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); resp.StatusCode != 400 || took != readTimeout || !resp.Close {
			t.Errorf("answered %d after %v, the connection closed: %v", resp.StatusCode, took, resp.Close)
		}

		_ = conn.Close()
		if n := <-sent; n > 61 || kv.calls() != 0 {
			t.Errorf("%d bytes were taken, and the KV called %d times", n, kv.calls())
		}

		stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
}

// A read from a pipe returns the bytes of only one write.
func TestMediumResponseIsWrittenAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop, served := bubble(t, Options{KV: &memoryKV{objects: map[string]object.Object{}, now: time.Now}})
		conn, err := p.dial()
		if err != nil {
			t.Fatal(err)
		}

		exchange := func(method, body string) string {
			go fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n%s",
				method, testKey, len(body), body)

			b := make([]byte, 64<<10)
			n, _ := conn.Read(b)
			return string(b[:n])
		}

		value := strings.Repeat("0123456789", 2000)
		if got := exchange("PUT", value); !strings.HasPrefix(got, "HTTP/1.1 2") {
			t.Errorf("the put returned %q", got)
		}
		for range 2 {
			if got := exchange("GET", ""); !strings.HasPrefix(got, "HTTP/1.1 200") || !strings.HasSuffix(got, value) {
				t.Errorf("the first write has %d bytes, want a header and the %d of the value", len(got), len(value))
			}
		}

		_ = conn.Close()
		stop()
		<-served
	})
}
