package wire

import (
	"fmt"
	"sync/atomic"
)

// shares determines the capacity reserved for each connection: 1/shares of the server's limits,
// which is 64 requests and 2 MiB by default. The reservation prevents one connection from starving
// the others, so latency-sensitive requests are admitted regardless of other load. As long as the
// number of connections does not exceed shares (64 peers with two connections each), the
// reservations add up to no more than the limits. The server then never exceeds twice its limits.
const shares = 128

// load tracks the number and size of the requests running on a server, across all connections.
type load struct {
	maxRequests, maxBytes int64

	requests, bytes atomic.Int64
}

// acquire reserves capacity for a request of size bytes, or returns ErrOverloaded. connRequests and
// connBytes describe the requests already running on the same connection.
//
// A request on an otherwise idle connection is admitted regardless of its size. The request is
// already in memory, so rejecting it would save little, and large requests would otherwise starve
// while small ones fill the limit.
func (l *load) acquire(size, connRequests, connBytes int) error {
	requests, bytes := l.requests.Add(1), l.bytes.Add(int64(size))
	switch {
	case requests <= l.maxRequests && bytes <= l.maxBytes,
		connRequests == 0,
		int64(connRequests) < l.maxRequests/shares && int64(connBytes+size) <= l.maxBytes/shares:
		return nil
	}

	l.release(size)
	return fmt.Errorf("%w: %d requests (%d bytes) are running for all peers",
		ErrOverloaded, requests-1, bytes-int64(size))
}

// release returns the capacity reserved by acquire.
func (l *load) release(size int) {
	l.requests.Add(-1)
	l.bytes.Add(-int64(size))
}
