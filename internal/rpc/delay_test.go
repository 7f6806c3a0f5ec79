package rpc

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestWithDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 300 * time.Millisecond
		var handled atomic.Int64 // the time at which the handler ran
		reg := prometheus.NewRegistry()
		now := func() { handled.Store(time.Now().UnixNano()) }
		n := &fakeNode{
			read:  func(context.Context, readRequest) (readReply, error) { now(); return readReply{}, nil },
			write: func(context.Context, writeRequest) error { now(); return ErrInvalid },
		}

		caller, node, _ := pipePair(t, n, func(_, node *Options) { node.Metrics = reg })
		node.SetHandlers(WithDelay(n.handlers(), delay)...)
		for _, c := range []struct {
			name string
			call func(ctx context.Context) error
			err  error
			want time.Duration
		}{
			{"read", func(ctx context.Context) error {
				_, err := readMethod.Call(ctx, caller, nodeB, readRequest{})
				return err
			}, nil, delay},
			{"write", func(ctx context.Context) error {
				_, err := writeMethod.Call(ctx, caller, nodeB, writeRequest{})
				return err
			}, ErrInvalid, delay},
			{"ping", func(ctx context.Context) error { return Ping(ctx, caller, nodeB) }, nil, 0},
		} {
			start := time.Now()
			wantErr(t, c.call(t.Context()), c.err)
			if took := time.Since(start); took != c.want {
				t.Errorf("%s took %v", c.name, took)
			}
			if c.want == 0 {
				continue
			}
			if handled.Load() != start.UnixNano() {
				t.Errorf("%s: the request was delayed instead of the reply", c.name)
			}

			ctx, cancel := context.WithTimeout(t.Context(), delay/3)
			start = time.Now()

			// The deadline ends the delay too, so the reply and the end of the call come at the
			// same instant, and either may win.
			if err := c.call(ctx); !errors.Is(err, c.err) && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s with a deadline: %v", c.name, err)
			}

			cancel()
			if took := time.Since(start); took != delay/3 {
				t.Errorf("%s with a deadline took %v", c.name, took)
			}

			synctest.Wait()
			if n := gather(t, reg)["starling_rpc_in_flight_requests side=server"]; n != 0 {
				t.Errorf("%s: %v still run after their deadline", c.name, n)
			}
		}
	})
}
