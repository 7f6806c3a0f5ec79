package httpapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator"
	"starling/server/httpapi/gate"
	"starling/store/object"
)

// stops returns the number of shutdowns in each case of TestShutdownDropsNoRequests. Set
// STARLING_TEST_STOPS for a longer search.
func stops(t *testing.T) int {
	n := 4
	if text := os.Getenv("STARLING_TEST_STOPS"); text != "" {
		var err error
		if n, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

// unevenKV delays some of its results.
type unevenKV struct{ *memoryKV }

func (kv unevenKV) Get(ctx context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
	if rand.IntN(4) == 0 {
		time.Sleep(time.Duration(rand.IntN(2000)) * time.Microsecond)
	}
	return kv.memoryKV.Get(ctx, req)
}

// Clients send requests on persistent connections, some with pauses. Every request gets a response
// during the shutdown, and new connections are refused after it.
func TestShutdownDropsNoRequests(t *testing.T) {
	for _, delay := range []time.Duration{0, 20 * time.Millisecond} {
		t.Run(fmt.Sprint("drain delay ", delay), func(t *testing.T) {
			for range stops(t) {
				stopUnderLoad(t, delay)
			}
		})
	}
}

func stopUnderLoad(t *testing.T, delay time.Duration) {
	t.Helper()
	cluster := &staticCluster{}
	cluster.set(t, testMap())

	s, err := New(withDependencies(t, Options{
		KV:         unevenKV{&memoryKV{now: time.Now, objects: map[string]object.Object{}}},
		DrainDelay: delay,
		Node:       gate.Node{Cluster: cluster, Logger: slog.New(slog.DiscardHandler)},
	}))
	if err != nil {
		t.Fatal(err)
	}

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	served := make(chan error, 1)
	go func() { served <- s.Serve(ctx, ln) }()
	const callers = 12
	var warm, calling sync.WaitGroup
	warm.Add(callers)

	for i := range callers {
		calling.Go(func() {
			n, err := callUntilRefused(ln.Addr().String(),
				time.Duration(i%3)*time.Millisecond, sync.OnceFunc(warm.Done))
			if !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("after %d answers: %v", n, err)
			}
		})
	}

	warm.Wait()
	start := time.Now()
	stop()
	if err := <-served; err != nil {
		t.Errorf("Serve: %v", err)
	}

	calling.Wait()
	if took := time.Since(start); took > s.opts.ShutdownGrace {
		t.Errorf("stopping took %v, so a connection was closed by force", took)
	}
}

// callUntilRefused sends requests with random pauses until one fails. It calls warm after the first
// few responses, or when it returns.
func callUntilRefused(addr string, pause time.Duration, warm func()) (answers int, err error) {
	defer warm()
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()

	for ; ; answers++ {
		if answers == 10 {
			warm()
		}

		method, body := http.MethodGet, ""
		if answers%2 == 0 {
			method, body = http.MethodPut, "value"
		}

		req, err := http.NewRequest(method, fmt.Sprint("http://", addr, testKey, answers), strings.NewReader(body))
		if err != nil {
			return answers, err
		}

		resp, err := transport.RoundTrip(req)
		if err != nil {
			return answers, err
		}

		_, err = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		if err != nil {
			return answers, err
		}
		if pause > 0 {
			time.Sleep(time.Duration(rand.Int64N(int64(pause))))
		}
	}
}

// kept is the client's end of an in-process persistent connection.
type kept struct {
	t *testing.T
	net.Conn
	r *bufio.Reader
}

func keep(t *testing.T, p *pipes) kept {
	t.Helper()
	conn, err := p.dial()
	if err != nil {
		t.Fatal(err)
	}
	return kept{t, conn, bufio.NewReader(conn)}
}

const probe = "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"

// ask sends the rest of a request, and checks whether the response closes the connection.
func (k kept) ask(rest string, last bool) {
	k.t.Helper()
	if _, err := io.WriteString(k, rest); err != nil {
		k.t.Fatal(err)
	}

	resp, err := http.ReadResponse(k.r, nil)
	if err != nil {
		k.t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != 200 || resp.Close != last {
		k.t.Errorf("%d, the last on its connection: %v; %v", resp.StatusCode, resp.Close, err)
	}
}

// end waits for the end of the connection.
func (k kept) end() time.Time {
	k.t.Helper()
	if b, err := k.r.ReadByte(); err != io.EOF {
		k.t.Errorf("reading from the connection returned %q, %v, want EOF", b, err)
	}
	return time.Now()
}

// During a shutdown, a persistent connection that is in use stays open until a response announces
// its closing.
func TestQuietConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, stop, served := bubble(t, Options{KV: &memoryKV{now: time.Now}})
		quiet := keep(t, p)
		late := keep(t, p)
		slow := keep(t, p)
		again := keep(t, p)
		unused := keep(t, p)

		for _, k := range []kept{quiet, late, slow, again} {
			k.ask(probe, false)
		}

		time.Sleep(time.Minute)
		start := time.Now()
		stop()
		synctest.Wait()
		again.ask(probe, false) // Clients are not told to reconnect just before the listener closes.
		time.Sleep(reconnectTime)
		synctest.Wait()
		if _, err := p.dial(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a connection that comes too late: %v", err)
		}
		if _, err := io.WriteString(slow, probe[:len(probe)/2]); err != nil {
			t.Fatal(err)
		}

		again.ask(probe, true)
		again.end()
		time.Sleep(quietTime - 2*quietPoll)
		late.ask(probe, true)
		late.end()

		for _, k := range []kept{quiet, unused} {
			took := k.end().Sub(start)
			if took < reconnectTime+quietTime || took > reconnectTime+quietTime+2*quietPoll {
				t.Errorf("a quiet connection was closed after %v", took)
			}
		}

		time.Sleep(2 * quietTime)
		slow.ask(probe[len(probe)/2:], true)
		slow.end()
		if err := <-served; err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took > 2*time.Second {
			t.Errorf("it took %v to stop", took)
		}
	})
}

// Without connections there is nothing to wait for.
func TestIdleServerStopsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, stop, served := bubble(t, Options{KV: &memoryKV{now: time.Now}})
		synctest.Wait()
		start := time.Now()
		stop()
		if err := <-served; err != nil || time.Since(start) != reconnectTime {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
	})
}
