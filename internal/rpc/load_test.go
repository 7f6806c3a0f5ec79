package rpc

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc/internal/wire"
)

// A call that exceeds a limit on either side is rejected without running.
func TestOverload(t *testing.T) {
	for name, set := range map[string]func(caller, node *Options){
		"calls that wait":       func(caller, _ *Options) { caller.MaxPending = 2 },
		"requests of a peer":    func(_, node *Options) { node.MaxInFlight = 2 },
		"requests of all peers": func(_, node *Options) { node.MaxServerInFlight = 2 },
		"bytes of all its peers": func(_, node *Options) {
			node.MaxServerInFlightBytes = 2*len(writeMethod.Request.Append(nil, testWrite())) + 1
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				gate := make(chan struct{})
				open := sync.OnceFunc(func() { close(gate) })
				defer open()

				var ran atomic.Int64
				caller, _, _ := pipePair(t, &fakeNode{write: func(context.Context, writeRequest) error {
					ran.Add(1)
					<-gate
					return nil
				}}, set)

				var wg sync.WaitGroup
				for range 2 {
					wg.Go(func() {
						_, err := writeMethod.Call(t.Context(), caller, nodeB, testWrite())
						wantErr(t, err, nil)
					})
				}

				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()

				_, err := writeMethod.Call(ctx, caller, nodeB, testWrite())
				wantErr(t, err, ErrOverloaded)
				certain(t, err)
				if ran.Load() != 2 {
					t.Errorf("%d ran", ran.Load())
				}

				open()
				wg.Wait()
				_, err = writeMethod.Call(t.Context(), caller, nodeB, testWrite())
				wantErr(t, err, nil)
			})
		})
	}
}

// Calls in flight to a hung peer have an unknown outcome, and later calls fail without being sent.
// A ping waits until the peer recovers.
func TestHungPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := newPipeListener()
		defer ln.Close()

		var wg sync.WaitGroup
		defer wg.Wait()

		accept := func() net.Conn {
			nc, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			if _, err := wire.ReadPreface(nc); err != nil {
				t.Fatal(err)
			}

			nc.Write(wire.AppendPreface(nil, wire.Preface{
				Versions: wire.Versions{Min: wire.MinVersion, Max: wire.MaxVersion},
				Cluster:  testCluster,
				Node:     nodeB,
			}))
			return nc
		}

		c := newCluster(t)
		o := c.options(nodeA)
		o.Dial = ln.dial
		o.BusyPingInterval = 100 * time.Millisecond
		o.BusyLivenessTimeout = 400 * time.Millisecond
		c.locate(nodeB, "pipe")

		caller := c.transport(o)
		defer caller.Close()

		wg.Go(func() { io.Copy(io.Discard, accept()) })
		start := time.Now()
		_, err := writeMethod.Call(t.Context(), caller, nodeB, testWrite())
		wantErr(t, err, ErrUnknown)
		if took := time.Since(start); took < o.BusyLivenessTimeout || took > o.BusyLivenessTimeout+o.BusyPingInterval {
			t.Errorf("noticed after %v", took)
		}

		start = time.Now()
		_, err = writeMethod.Call(t.Context(), caller, nodeB, testWrite())
		wantErr(t, err, ErrUnreachable)

		certain(t, err)
		if took := time.Since(start); took != 0 {
			t.Errorf("a call to a peer known to be hung took %v", took)
		}

		pinged := make(chan error, 1)
		wg.Go(func() { pinged <- Ping(t.Context(), caller, nodeB) })
		synctest.Wait()
		nc := accept()
		defer nc.Close()

		frame := make([]byte, wire.HeaderBytes)
		if _, err := io.ReadFull(nc, frame); err != nil {
			t.Fatal(err)
		}
		if frame[17] != pingMethod.Number {
			t.Errorf("frame %x came first", frame)
		}

		caller.Close()
		wantErr(t, <-pinged, ErrUnknown)
	})
}

// A node stops under load. Every call either runs and gets its reply or is rejected, so no outcome
// is unknown.
func TestStopUnderLoad(t *testing.T) {
	var ran, answered atomic.Int64
	c := newCluster(t)
	node := c.transport(c.options(nodeB))
	node.SetHandlers((&fakeNode{write: func(context.Context, writeRequest) error {
		time.Sleep(time.Duration(ran.Add(1)%3) * time.Millisecond)
		return nil
	}}).handlers()...)

	stop := c.serve(node, listen(t, "127.0.0.1:0"))
	caller := c.transport(c.options(nodeA))
	stopping := make(chan struct{})
	var wg sync.WaitGroup
	for range 32 {
		wg.Go(func() {
			for {
				_, err := writeMethod.Call(short(t), caller, nodeB, testWrite())
				if err == nil {
					if answered.Add(1) == 200 {
						close(stopping)
					}
					continue
				}
				if !errors.Is(err, ErrNotReady) && !errors.Is(err, ErrUnreachable) {
					t.Errorf("got %v", err)
				}

				certain(t, err)
				return
			}
		})
	}

	<-stopping
	stop()
	wg.Wait()
	if ran.Load() != answered.Load() {
		t.Errorf("%d ran, %d were answered", ran.Load(), answered.Load())
	}
}

func testWrite() writeRequest {
	return writeRequest{Ref: testRef, Stamp: 1, Object: testObject}
}
