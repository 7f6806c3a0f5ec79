package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"time"

	"starling/lab/load"
	"starling/tools/harness"
)

// A replay sends requests that have been encoded and signed in advance. The load generator shares
// its CPUs with the servers, and an SDK would use more CPU time than they do.
type replay struct {
	itemAPI
	// connections is a multiple of the number of endpoints. The request i is for the endpoint that
	// the connection i % connections leads to.
	connections int
	requests    []encodedRequest
}

// An encodedRequest is split where the headers that identify a call are inserted.
type encodedRequest struct{ firstLine, rest []byte }

func newReplay(api itemAPI, operation string, s itemSet) *replay {
	n := len(api.endpoints)
	r := &replay{itemAPI: api, connections: (s.connections + n - 1) / n * n}
	for i := range s.count {
		r.add(api.request(api.endpoints[i%n], operation, s, i))
	}
	return r
}

func (r *replay) add(request *http.Request) {
	var encoded bytes.Buffer
	_ = request.Write(&encoded) // Neither the body nor the buffer can fail.

	firstLine, _ := encoded.ReadBytes('\n')
	r.requests = append(r.requests, encodedRequest{firstLine, encoded.Bytes()})
}

type replayConn struct {
	net.Conn
	in  *bufio.Reader
	out []byte
}

// withConnections calls run with a function that sends the request i. It may be called concurrently
// for requests of different connections.
func (r *replay) withConnections(ctx context.Context, run func(send func(i int) error) error) error {
	conns := make([]replayConn, r.connections)
	for i := range conns {
		_, address, _ := strings.Cut(r.endpoints[i%len(r.endpoints)], "://")
		conn, err := r.nodes.DialTCP(ctx, address)
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // This interrupts a request.

		conns[i] = replayConn{Conn: conn, in: bufio.NewReaderSize(conn, 64<<10)}
	}

	return run(func(i int) error {
		c, request := &conns[i%len(conns)], r.requests[i]
		c.out = fmt.Appendf(append(c.out[:0], request.firstLine...), r.idHeaders, rand.Uint64())
		c.out = append(c.out, request.rest...)
		if _, err := c.Write(c.out); err != nil {
			return err
		}

		response, err := http.ReadResponse(c.in, nil)
		if err != nil {
			return err
		}
		defer response.Body.Close()

		if response.StatusCode/100 != 2 {
			text, _ := io.ReadAll(response.Body)
			return fmt.Errorf("%.200q returned %s: %.300s", c.out, response.Status, text)
		}
		_, err = io.Copy(io.Discard, response.Body)
		return err
	})
}

// sendAll sends each request once.
func (r *replay) sendAll(ctx context.Context) error {
	return r.withConnections(ctx, func(send func(int) error) error {
		return load.ForEach(ctx, r.connections, r.connections, func(_ context.Context, first int) (err error) {
			for i := first; i < len(r.requests) && err == nil; i += r.connections {
				err = send(i)
			}
			return err
		})
	})
}

// measure sends random requests for d.
func (r *replay) measure(ctx context.Context, d time.Duration) (result harness.TrialResult, _ error) {
	err := r.withConnections(ctx, func(send func(int) error) (err error) {
		result, err = r.nodes.MeasureTrial(ctx, 0, func() (int, error) {
			engine := load.Engine{Workers: r.connections, Duration: max(d, time.Millisecond)}
			err := engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
				return load.Succeeded, send(s.Worker + r.connections*rand.N(len(r.requests)/r.connections))
			})
			return int(engine.Counts().Operations), err
		})
		return err
	})
	return result, err
}
