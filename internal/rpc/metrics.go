package rpc

import (
	"context"
	"errors"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/internal/rpc/internal/wire"
)

// result classifies the outcome of a request for metrics.
type result uint8

const (
	resultOK          result = iota
	resultError              // the handler returned an error
	resultRejected           // not run because the node was overloaded, shutting down or not joined
	resultExpired            // not run because the deadline had passed
	resultUnreachable        // client only: no connection
	resultUnknown            // client only: the request was sent but no reply arrived
	resultPanic              // server only: the handler panicked

	numResults // number of result values
)

var resultNames = [numResults]string{"ok", "error", "refused", "expired", "unreachable", "unknown", "panic"}

// requestCounters holds the client or server request counters, indexed by method number and result.
type requestCounters [256][numResults]prometheus.Counter

func (c *requestCounters) count(number uint8, r result) { c[number][r].Inc() }

// newRequestCounters creates the client and server counters and registers them with reg, which may
// be nil.
func newRequestCounters(reg prometheus.Registerer) (client, server *requestCounters) {
	vec := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Namespace: "starling",
		Subsystem: "rpc",
		Name:      "requests_total",
		Help:      "Requests between nodes, by method, result and side (client or server).",
	}, []string{"side", "method", "result"})

	client, server = &requestCounters{}, &requestCounters{}
	for m, e := range endpoints {
		if e == nil {
			continue
		}

		for r := range numResults {
			if side := "client"; r != resultPanic && m != 0 {
				client[m][r] = vec.WithLabelValues(side, e.Name, resultNames[r])
			}
			if r != resultUnreachable && r != resultUnknown {
				server[m][r] = vec.WithLabelValues("server", e.Name, resultNames[r])
			}
		}
	}

	return client, server
}

// byteCounters holds the counters of request and reply bytes, indexed by method number.
type byteCounters [256]struct{ in, out prometheus.Counter }

// received and sent record the size of one message, excluding the frame header.
func (c *byteCounters) received(number uint8, bytes int) { c[number].in.Add(float64(bytes)) }
func (c *byteCounters) sent(number uint8, bytes int)     { c[number].out.Add(float64(bytes)) }

// newByteCounters creates the counters and registers them with reg, which may be nil.
func newByteCounters(reg prometheus.Registerer) *byteCounters {
	vec := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "starling_rpc_message_bytes_total",
		Help: "Bytes of requests and replies received from (in) and sent to (out) other nodes, by method. " +
			"Error responses are not counted.",
	},
		[]string{"method", "direction"})

	c := &byteCounters{}
	for m, e := range endpoints {
		if e == nil {
			continue
		}
		c[m].in = vec.WithLabelValues(e.Name, "in")
		c[m].out = vec.WithLabelValues(e.Name, "out")
	}

	return c
}

// newZoneBytes creates the counters of bytes between zones and registers them with reg, which may
// be nil.
func newZoneBytes(reg prometheus.Registerer) *prometheus.CounterVec {
	return promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "starling_rpc_cross_zone_bytes_total",
		Help: "Bytes sent to members in other zones, without gossip and the overhead of TLS and TCP/IP.",
	}, []string{"from_zone", "to_zone"})
}

// countZoneBytes counts a batch of frames if it has left this node's zone. It looks up both zones
// for every batch, because a connection can be older than the peer's record in the cluster map.
func (t *Transport) countZoneBytes(peer [16]byte, bytes int) {
	if t.opts.ZoneOf == nil {
		return
	}

	from := t.opts.ZoneOf(t.opts.Node)
	if from == "" {
		return
	}

	if to := t.opts.ZoneOf(peer); to != "" && to != from {
		t.zoneBytes.WithLabelValues(from, to).Add(float64(bytes))
	}
}

// serveCounted calls serve and records the sizes of the request and the reply.
func (t *Transport) serveCounted(ctx context.Context, number uint8, payload []byte, reply *wire.Buffer) error {
	m := declaredOrZero(number)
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
		return resultOK // return early to avoid allocating remote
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
		return resultRejected
	}
}

// serverResult classifies the outcome of a request served by this node.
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
		return resultRejected
	default:
		return resultError
	}
}
