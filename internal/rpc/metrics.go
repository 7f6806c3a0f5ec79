package rpc

import (
	"context"
	"errors"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/rpc/internal/wire"
)

// result is how a request ended, for the metrics.
type result uint8

const (
	resultOK          result = iota
	resultError              // the handler's own error
	resultRefused            // it did not run: overloaded, stopping, not joined
	resultExpired            // it did not run: its deadline had passed
	resultUnreachable        // client: no connection
	resultUnknown            // client: sent, and no reply
	resultPanic              // server

	results // one more than the last
)

var resultNames = [results]string{"ok", "error", "refused", "expired", "unreachable", "unknown", "panic"}

// requestCounters has a handle for every method and result of one side.
type requestCounters [256][results]prometheus.Counter

func (c *requestCounters) count(number uint8, r result) { c[number][r].Inc() }

// newRequestCounters registers the counters of both sides; reg may be nil.
func newRequestCounters(reg prometheus.Registerer) (client, server *requestCounters, err error) {
	vec := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "starling", Subsystem: "rpc", Name: "requests_total",
		Help: "Requests between nodes, by method, result and side (caller or server).",
	}, []string{"side", "method", "result"})
	if reg != nil {
		if err := reg.Register(vec); err != nil {
			return nil, nil, err
		}
	}
	client, server = &requestCounters{}, &requestCounters{}
	for m, e := range endpoints {
		if e == nil {
			continue
		}
		for r := range results {
			if side := "client"; r != resultPanic && m != 0 {
				client[m][r] = vec.WithLabelValues(side, e.Name, resultNames[r])
			}
			if r != resultUnreachable && r != resultUnknown {
				server[m][r] = vec.WithLabelValues("server", e.Name, resultNames[r])
			}
		}
	}
	return client, server, nil
}

// byteCounters count the bytes of requests and replies, for every method.
type byteCounters [256]struct{ in, out prometheus.Counter }

// received and sent count one message without its frame's header.
func (c *byteCounters) received(number uint8, bytes int) { c[number].in.Add(float64(bytes)) }
func (c *byteCounters) sent(number uint8, bytes int)     { c[number].out.Add(float64(bytes)) }

// newByteCounters registers the counters; reg may be nil.
func newByteCounters(reg prometheus.Registerer) (*byteCounters, error) {
	vec := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_rpc_message_bytes_total",
		Help: "Bytes of requests and replies between nodes, errors left out, by method: in is what this node received, out what it sent."},
		[]string{"method", "direction"})
	if reg != nil {
		if err := reg.Register(vec); err != nil {
			return nil, err
		}
	}
	c := &byteCounters{}
	for m, e := range endpoints {
		if e == nil {
			continue
		}
		c[m].in, c[m].out = vec.WithLabelValues(e.Name, "in"), vec.WithLabelValues(e.Name, "out")
	}
	return c, nil
}

// serveCounted is serve, and counts the bytes.
func (t *Transport) serveCounted(ctx context.Context, number uint8, payload []byte, reply *wire.Buffer) error {
	m := known(number)
	t.bytes.received(m, len(payload))
	err := t.serve(ctx, number, payload, reply)
	if err == nil {
		t.bytes.sent(m, len(reply.B)-wire.HeaderBytes)
	}
	return err
}

// clientResult classifies the outcome of a call.
func clientResult(err error) result {
	if err == nil {
		return resultOK // without an allocation
	}
	var remote *RemoteError
	switch {
	case errors.As(err, &remote):
		return resultError
	case errors.Is(err, ErrUnknown):
		return resultUnknown
	case errors.Is(err, ErrUnreachable):
		return resultUnreachable
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return resultExpired
	default:
		return resultRefused
	}
}

// serverResult classifies how a request ended here.
func serverResult(err error) result {
	if err == nil {
		return resultOK
	}
	var panicked *wire.PanicError
	switch {
	case errors.As(err, &panicked):
		return resultPanic
	case errors.Is(err, wire.ErrExpired):
		return resultExpired
	case errors.Is(err, wire.ErrOverloaded), errors.Is(err, wire.ErrGoingAway),
		errors.Is(err, wire.ErrNotJoined), errors.Is(err, wire.ErrWrongCluster):
		return resultRefused
	default:
		return resultError
	}
}
