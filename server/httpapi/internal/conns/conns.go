package conns

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"starling/coordinator/admit"
	"starling/internal/certs"
)

const (
	// maxOverLimit is the number of connections beyond MaxConnections that are accepted in order to
	// send an error response.
	maxOverLimit = 128
	// slowHeader is how long a request header may take to arrive before its connection is treated
	// as idle. Well-behaved clients send the header all at once.
	slowHeader = time.Second
	// maxScanned is the maximum number of idle connections that are examined when looking for one
	// to evict. If all of them have just received a request, the others probably have too.
	maxScanned = 64
	// The memory limit allows for a header of LargeHeaderBytes on every connection. One connection
	// in costlyDivisor, but at least minCostly, may be in openConns.costly.
	LargeHeaderBytes         = 32 << 10
	costlyDivisor, minCostly = 64, 16
)

// servedConn is a connection accepted by [Server.Serve]. It tracks when data arrives, because
// net/http considers a connection idle until it has read a complete request header.
type servedConn struct {
	net.Conn
	open *openConns
	// activity is incremented by every read that returns data, and whenever the connection becomes
	// idle.
	activity atomic.Uint64
	// requestStart is the time, in Unix nanoseconds, at which the current request started to
	// arrive, or 0 if there is no request. While serving a request, net/http reads one byte ahead
	// to detect a disconnect. If that byte starts the next request, it is noticed only when more
	// data arrives, which happens well within quietTime.
	requestStart atomic.Int64
	// overLimit is true if the connection exceeds MaxConnections. It is closed after its first
	// response.
	overLimit bool
	// certificate is the client's certificate, if it presented one. handshakeTime is the time of
	// the TLS handshake.
	certificate   *certs.Peer
	handshakeTime time.Time
	// unauthenticated is true until a request on the connection has been authenticated. Until then,
	// the connection can be evicted even while it is active.
	unauthenticated atomic.Bool
	active          atomic.Bool
	// isEncrypted is true after a TLS handshake.
	isEncrypted bool
	// multiplexed is true for HTTP/2, where incoming bytes do not necessarily belong to a request.
	multiplexed bool
	// counted is true while the connection is included in openConns.count.
	counted bool

	// idleElem is the connection's element in openConns.idle. It is nil while a request is being
	// served.
	idleElem  *list.Element
	idleSince time.Time
	// headerBytes estimates the memory of the header that is arriving. costlyElem is the
	// connection's element in openConns.costly, or nil.
	headerBytes atomic.Int64
	costlyElem  *list.Element

	// gathered collects the writes during [servedConn.gather], and is nil otherwise.
	gathered *[]byte

	// tail is the HTTP/1 request whose response net/http is completing, or nil. streams counts the
	// HTTP/2 requests in progress that may have valid credentials.
	tail    *admit.Client
	streams atomic.Int32
	// tracker is nil for HTTP/1. hasUnhandled is the result of its latest check.
	tracker      atomic.Pointer[streamTracker]
	hasUnhandled atomic.Bool
	// While isWatched is true, the timer watch is running; see watchStreams.
	watch     *time.Timer
	isWatched bool

	// lastActivity is the value of activity that isQuiet last observed, and lastActivityTime is
	// when it first observed that value.
	lastActivity     uint64
	lastActivityTime time.Time
}

// Read implements [net.Conn].
func (c *servedConn) Read(b []byte) (int, error) {
	if c.hasLargeHeader() {
		c.open.noteLargeHeader(c)
	}

	n, err := c.Conn.Read(b)
	if n > 0 {
		if !c.isEncrypted || c.multiplexed {
			c.countHeader(b[:n])
		}
		if c.requestStart.Load() == 0 && !c.multiplexed {
			c.requestStart.Store(time.Now().UnixNano())
		}
		c.activity.Add(1)
	}
	return n, err
}

// countHeader adds received bytes to c.HeaderBytes, unless a request is being served. Short fields
// take far more memory than their text, and HTTP/2 can encode a field in a single byte.
func (c *servedConn) countHeader(b []byte) {
	switch {
	case c.active.Load():
	case c.multiplexed:
		c.headerBytes.Add(int64(len(b) * fieldBytes / 2))
	default:
		c.headerBytes.Add(int64(len(b) + bytes.Count(b, []byte("\n"))*fieldBytes))
	}
}

func (c *servedConn) hasLargeHeader() bool {
	return c.headerBytes.Load() > LargeHeaderBytes && !c.active.Load()
}

// hasUncountedMemory is the condition of [openConns.watchStreams].
func (c *servedConn) hasUncountedMemory() bool {
	return c.hasLargeHeader() || c.hasUnhandled.Load() || c.active.Load() && c.streams.Load() == 0
}

// Close implements [net.Conn]. It also ends a read that the tracker has paused.
func (c *servedConn) Close() error {
	if t := c.tracker.Load(); t != nil {
		t.close()
	}
	return c.Conn.Close()
}

// CloseWrite half-closes the connection. net/http calls it before closing a connection that may
// have unread data.
func (c *servedConn) CloseWrite() error {
	if halfCloser, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return halfCloser.CloseWrite()
	}
	return errors.ErrUnsupported
}

// isQuiet reports whether the connection has been idle for at least quietTime. It detects activity
// by comparing with the previous call, so it must be called periodically.
func (c *servedConn) isQuiet(now time.Time) bool {
	if activity := c.activity.Load(); activity != c.lastActivity || c.lastActivityTime.IsZero() {
		c.lastActivity, c.lastActivityTime = activity, now
		return false
	}
	return c.requestStart.Load() == 0 && now.Sub(c.lastActivityTime) >= quietTime && !hasInput(c.Conn)
}

// isEvictable reports whether an idle connection may be closed to make room for a new one. This is
// the case if no request has started to arrive, or if its header is still incomplete after
// slowHeader.
func (c *servedConn) isEvictable(now time.Time) bool {
	began := c.requestStart.Load()
	if began == 0 {
		return !hasInput(c.Conn)
	}
	return now.Sub(time.Unix(0, began)) >= slowHeader
}

// openConns tracks a server's open connections.
type openConns struct {
	limit     int
	admission *admit.Controller
	count     atomic.Int64 // modified only while holding mu

	mu        sync.Mutex
	overLimit int
	// idle holds a *servedConn for each connection that is not serving a request, with the
	// longest-idle connection first.
	idle list.List
	// costly holds the connections that may use more memory than the memory limit allows for each,
	// oldest first. They are receiving a large header, or have HTTP/2 streams that are unhandled or
	// all anonymous.
	costly list.List
}

// enter counts the new connection c, and returns the connections that the caller must close to make
// room for it. If there is no room, it marks c as over the limit. ok is false if there are also too
// many connections over the limit, in which case the caller must close c.
func (o *openConns) enter(c *servedConn, now time.Time) (evicted []*servedConn, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	isFull := func() bool { return int(o.count.Load())-o.overLimit >= o.limit }
	evict := func(old *servedConn) {
		if old != nil && old.counted {
			o.remove(old)
			evicted = append(evicted, old)
		}
	}

	// Slow clients go before a connection that has only just become idle, which is probably about
	// to send a request.
	if isFull() {
		idle := o.longestIdle(now)
		if idle == nil || now.Sub(idle.idleSince) < admit.SlowTime {
			for _, w := range admit.ShedConnections[*Exchange](o.admission, min(o.limit/8, maxOverLimit/2)) {
				evict(w.conn)
			}
		}
		if isFull() {
			evict(idle)
		}
	}

	// Connections that never complete a header must not use up the spare ones.
	if oldest := o.idle.Front(); oldest != nil && isFull() && o.overLimit >= maxOverLimit {
		evict(oldest.Value.(*servedConn))
	}

	if c.overLimit = isFull(); c.overLimit {
		if o.overLimit >= maxOverLimit {
			return evicted, false
		}
		o.overLimit++
	}

	c.counted = true
	o.count.Add(1)
	o.enterIdle(c)
	return evicted, true
}

// longestIdle returns the evictable connection that has been idle longest, or nil.
func (o *openConns) longestIdle(now time.Time) *servedConn {
	scanned := 0
	for e := o.idle.Front(); e != nil && scanned < maxScanned; e = e.Next() {
		switch c := e.Value.(*servedConn); {
		case c.overLimit:
			continue // Closing this connection would not free a slot.
		case scanned > 0 && now.Sub(c.idleSince) < admit.SlowTime:
			return nil // The unfinished headers of others must not make a new connection the victim.
		case c.isEvictable(now):
			return c
		}
		scanned++
	}

	return nil
}

// noteLargeHeader records that c waits for the rest of a large header. The estimate for HTTP/2 is
// usually far too high, so such a header first gets some time to arrive.
func (o *openConns) noteLargeHeader(c *servedConn) {
	if !c.multiplexed {
		o.enterCostly(c, c.hasLargeHeader)
		return
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	o.watchStreams(c)
}

// noteUnhandled records whether c has had unhandled streams for some time; see [streamTracker].
func (o *openConns) noteUnhandled(c *servedConn, hasUnhandled bool) {
	hadUnhandled := c.hasUnhandled.Swap(hasUnhandled)
	if hasUnhandled {
		o.enterCostly(c, c.hasUncountedMemory)
	} else if hadUnhandled {
		o.mu.Lock()
		defer o.mu.Unlock()

		if !c.hasUncountedMemory() {
			o.leaveCostly(c)
		}
	}
}

// enterCostly adds c to o.costly if isCostly, which is called with o.mu held, returns true. If the
// list is full, it closes the oldest connection.
func (o *openConns) enterCostly(c *servedConn, isCostly func() bool) {
	var oldest *servedConn

	o.mu.Lock()
	if isCostly() && c.counted && c.costlyElem == nil {
		c.costlyElem = o.costly.PushBack(c)
	}
	if o.costly.Len() > max(o.limit/costlyDivisor, minCostly) {
		oldest = o.costly.Front().Value.(*servedConn)
		o.remove(oldest)
	}
	o.mu.Unlock()

	if oldest != nil {
		_ = oldest.Close() // The goroutine that reads from it sees the error and cleans up.
	}
}

// watchStreams makes an HTTP/2 connection costly if its large header stays unfinished, or if it
// stays active without an authenticated request.
func (o *openConns) watchStreams(c *servedConn) {
	switch {
	case c.isWatched || !c.counted || !c.hasUncountedMemory():
		return
	case c.watch != nil:
		c.watch.Reset(admit.SlowTime)
	default:
		c.watch = time.AfterFunc(admit.SlowTime, func() {
			o.enterCostly(c, func() bool {
				c.isWatched = false
				return c.hasUncountedMemory()
			})
		})
	}
	c.isWatched = true
}

func (o *openConns) leaveCostly(c *servedConn) {
	c.headerBytes.Store(0)
	if c.isWatched {
		c.watch.Stop()
		c.isWatched = false
	}
	if c.costlyElem != nil {
		o.costly.Remove(c.costlyElem)
		c.costlyElem = nil
	}
}

// endStream records that an HTTP/2 request has ended, or has no valid credentials. After the last
// other request, the connection can be evicted until a request is authenticated again.
func (o *openConns) endStream(c *servedConn) {
	if c.streams.Add(-1) > 0 {
		return
	}

	o.mu.Lock()
	defer o.mu.Unlock()

	// A request that starts now either sees the flag, or is seen in streams.
	wasUnauthenticated := c.unauthenticated.Swap(true)
	if c.streams.Load() > 0 {
		c.unauthenticated.Store(wasUnauthenticated)
		return
	}

	o.watchStreams(c)
	if c.idleElem == nil {
		o.enterIdle(c)
	}
}

// remove stops counting a connection that is closed, or is about to be.
func (o *openConns) remove(c *servedConn) {
	if !c.counted {
		return
	}

	c.counted = false
	o.count.Add(-1)
	if c.overLimit {
		o.overLimit--
	}
	o.leaveIdle(c)
	o.leaveCostly(c)
}

func (o *openConns) enterIdle(c *servedConn) {
	o.leaveIdle(c)
	if c.counted {
		c.idleElem, c.idleSince = o.idle.PushBack(c), time.Now()
	}
}

func (o *openConns) leaveIdle(c *servedConn) {
	if c.idleElem != nil {
		o.idle.Remove(c.idleElem)
		c.idleElem = nil
	}
}

// trackState records a connection's state change. It is used as [http.Server.ConnState].
func (o *openConns) trackState(nc net.Conn, state http.ConnState) {
	c := unwrapConn(nc)
	if c.tail != nil {
		_ = c.tail.End(0) // An eviction has already closed the connection.
		c.tail = nil
	}

	o.mu.Lock()
	defer o.mu.Unlock()

	switch state {
	case http.StateActive:
		c.active.Store(true)
		o.leaveCostly(c)
		if !c.unauthenticated.Load() {
			o.leaveIdle(c)
		} else if c.multiplexed {
			o.enterIdle(c) // The request needs a moment to be authenticated.
			o.watchStreams(c)
		}
	case http.StateIdle:
		c.active.Store(false)
		o.leaveCostly(c)
		c.requestStart.Store(0)
		c.activity.Add(1)
		o.enterIdle(c)
	case http.StateClosed, http.StateHijacked:
		o.remove(c)
	}
}

// closeQuiet closes the connections that have been idle for quietTime. It returns the number of
// open connections, which still includes the ones that it has just closed.
func (o *openConns) closeQuiet(now time.Time) int {
	o.mu.Lock()
	defer o.mu.Unlock()

	for e := o.idle.Front(); e != nil; e = e.Next() {
		if c := e.Value.(*servedConn); !c.active.Load() && c.isQuiet(now) {
			_ = c.Close() // The goroutine that reads from c sees the error and cleans up.
		}
	}
	return int(o.count.Load())
}

// connKey is the context key under which [Server.Serve] stores a request's *servedConn.
type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, unwrapConn(c))
}

// IsOverLimit reports whether a request came over a connection beyond MaxConnections.
func IsOverLimit(r *http.Request) bool {
	c, ok := r.Context().Value(connKey{}).(*servedConn)
	return ok && c.overLimit
}

// Detach returns a context for a request whose response does not go to the connection of ctx.
func Detach(ctx context.Context) context.Context { return context.WithValue(ctx, connKey{}, nil) }

// ClientCertificate returns the certificate that the client of r has presented, or nil.
func ClientCertificate(r *http.Request) *certs.Peer {
	if c, ok := r.Context().Value(connKey{}).(*servedConn); ok {
		return c.certificate
	}
	return nil
}
