package admit

import (
	"errors"
	"sync"
	"time"
)

// ErrEvicted means that a request was ended while it waited for its client, because other requests
// needed its resources.
var ErrEvicted = errors.New("admit: a slow client was evicted")

const (
	// A client is stalled once it has fallen stallTime behind minRate, in bytes per second. It
	// cannot get ahead of that rate, so a silence of stallTime is always a stall.
	stallTime = 2 * time.Second
	minRate   = 500
	// An upload that has been below minRate from its start is stalled after only startTime.
	// Otherwise a client that repeats each evicted upload would keep all of them below stallTime.
	startTime = 100 * time.Millisecond
	// After slowTransfer of client I/O, a bulk request is not load during further I/O, and any
	// request may lose what its tenant has beyond its share.
	slowTransfer = 25 * time.Millisecond
	// SlowTime is the amount of client I/O after which a request is reported as slow, and may lose
	// its connection or stream.
	SlowTime = 250 * time.Millisecond
	// writeChunkBytes is the unit in which the progress of a large response is measured.
	writeChunkBytes = 256 << 10
)

// A Conn is the front end's side of a [Client].
type Conn interface {
	// Interrupt makes the current read or write return promptly. It runs on its own goroutine.
	// [Client.End] closes returned, and then waits for Interrupt.
	Interrupt(returned <-chan struct{})
}

// A Client tracks the time that a request, or a series of requests, waits for its client to send or
// receive data. A front end must surround all such I/O with Begin and End. In between, the request
// can be evicted, and the caller must use neither the Client nor its ticket.
//
// A Client is not safe for concurrent use, and must not be copied after first use.
type Client struct {
	// Tenant.Bucket must be empty unless the user is known to have rights on the bucket.
	Tenant Tenant
	// Stranger identifies the connection of a request that has no valid credentials, and is empty
	// otherwise. An address would not do, because all clients of a proxy share one.
	Stranger string
	// Ticket and Buffers are what an eviction takes. Either may be nil.
	Ticket  *Ticket
	Buffers *Buffers
	// Overhead is the memory of the request that no other limit covers, in bytes.
	Overhead int64

	c    *Controller
	conn Conn
	// changedAt is the time of the last Begin or End. waited is the time spent in I/O until then,
	// and lag is how far the client was behind minRate. Both decay between transfers, so that a
	// long-lived request is judged by its recent behavior.
	changedAt, waited, lag time.Duration
	// isUploading is true during Receive, and uploaded counts the bytes of all calls to it.
	isUploading bool
	uploaded    int

	// The remaining fields are guarded by c.clients.mu. The channels are set by an eviction.
	index                 int // in c.clients.waiting
	charge                int64
	returned, interrupted chan struct{}
}

// clientSet holds the clients that are between Begin and End, and have not been evicted.
type clientSet struct {
	origin time.Time

	mu               sync.Mutex // acquired after Controller.mu
	waiting          []*Client
	users, strangers overheadBudget
	// nextShed is the earliest time at which ShedConnections searches again.
	nextShed time.Duration
}

func (s *clientSet) now() time.Duration { return time.Since(s.origin) }

// Client returns a client that has not waited yet.
func (c *Controller) Client(conn Conn) Client { return Client{c: c, conn: conn} }

// Begin reports that the request starts to wait for its client.
func (cl *Client) Begin() {
	s := &cl.c.clients
	now := s.now()
	pause := now - cl.changedAt
	cl.changedAt, cl.waited, cl.lag = now, max(cl.waited-pause, 0), max(cl.lag-pause, 0)

	charge := cl.Overhead
	if t := cl.Ticket; t != nil {
		t.beginTransfer()
		charge = max(charge-t.need[slots]*slotBytes, 0)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	cl.index, cl.charge = len(s.waiting), charge
	s.waiting = append(s.waiting, cl)

	budget := s.budgetOf(cl)
	budget.used += charge
	s.enforce(budget)
}

// End reports that the wait has ended after a transfer of n bytes. If it returns [ErrEvicted], the
// request must end without further work, even if the transfer has succeeded.
func (cl *Client) End(n int) (err error) {
	s := &cl.c.clients
	s.mu.Lock()
	isEvicted := cl.returned != nil
	if !isEvicted {
		s.remove(cl)
	}
	s.mu.Unlock()

	if isEvicted {
		close(cl.returned)
		<-cl.interrupted
		cl.returned, cl.interrupted, err = nil, nil, ErrEvicted
	}

	now := s.now()
	if cl.Ticket != nil {
		cl.Ticket.endTransfer(now - cl.changedAt)
	}

	cl.waited = cl.waitedAt(now)
	cl.lag = max(cl.lagAt(now)-timeFor(n), 0)
	cl.changedAt = now
	return err
}

// Transfer calls io, which is a Read or Write method, between Begin and End.
func (cl *Client) Transfer(io func([]byte) (int, error), b []byte) (n int, err error) {
	cl.Begin()
	defer func() {
		if evicted := cl.End(n); evicted != nil {
			n, err = 0, evicted // io.ReadFull would drop an error that comes with the last bytes.
		}
	}()
	return io(b)
}

// Receive is like Transfer for the Read method of a single request's body.
func (cl *Client) Receive(read func([]byte) (int, error), b []byte) (int, error) {
	cl.isUploading = true
	n, err := cl.Transfer(read, b)
	cl.isUploading = false

	cl.uploaded += n
	return n, err
}

// Send is like Transfer for a Write method. It splits b, so that progress is visible.
func (cl *Client) Send(write func([]byte) (int, error), b []byte) (sent int, _ error) {
	for {
		n, err := cl.Transfer(write, b[sent:min(sent+writeChunkBytes, len(b))])
		if sent += n; err != nil || sent == len(b) {
			return sent, err
		}
	}
}

// timeFor returns the time that n bytes take at minRate.
func timeFor(n int) time.Duration { return time.Duration(n) * (time.Second / minRate) }

func (cl *Client) isStalled(now time.Duration) bool {
	return cl.lagAt(now) >= stallTime || cl.isUploading && cl.waitedAt(now) >= startTime+timeFor(cl.uploaded)
}

func (cl *Client) waitedAt(now time.Duration) time.Duration { return cl.waited + now - cl.changedAt }

func (cl *Client) lagAt(now time.Duration) time.Duration { return cl.lag + now - cl.changedAt }

// remove takes cl out of the set. s.mu must be held.
func (s *clientSet) remove(cl *Client) {
	last := len(s.waiting) - 1
	s.waiting[cl.index] = s.waiting[last]
	s.waiting[cl.index].index = cl.index
	s.waiting[last] = nil
	s.waiting = s.waiting[:last]

	s.budgetOf(cl).used -= cl.charge
}

// A SlowRequest is a request that is waiting for its client, and has done so for [SlowTime].
type SlowRequest struct {
	Tenant
	IsWrite bool
	Waited  time.Duration
}

// SlowRequests returns the requests that slow clients are holding up, in no particular order.
func (c *Controller) SlowRequests() (slow []SlowRequest) {
	s := &c.clients
	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.now()
	for _, cl := range s.waiting {
		if waited := cl.waitedAt(now); waited >= SlowTime {
			slow = append(slow, SlowRequest{cl.Tenant, cl.Ticket != nil && cl.Ticket.Kind() == Write, waited})
		}
	}
	return slow
}
