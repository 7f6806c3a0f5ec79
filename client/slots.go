package client

import (
	"container/list"
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// slots limits the requests that a client has in flight. Each slot allows one request and its
// hedge. It is safe for concurrent use.
//
// An endpoint may take a slot only while it holds fewer slots than are free. Frozen nodes therefore
// always leave some for the others, however many are frozen. See Choudhury and Hahne, "Dynamic
// Queue Length Thresholds for Shared-Memory Packet Switches" (1998).
type slots struct {
	// hasChoice reports whether the client has several endpoints. A single endpoint may hold all
	// slots.
	hasChoice func() bool

	mu     sync.Mutex
	free   int
	held   map[*endpoint]int
	queues map[*endpoint]*list.List // The elements are of type *slotWaiter. No list is empty.
}

type slotWaiter struct {
	// pick returns the endpoint that the waiter prefers now. It is called with slots.mu held.
	pick func() *endpoint
	// granted receives the endpoint whose slot the waiter has been given.
	granted chan *endpoint
	// The waiter is at element of the queue of endpoint. slots.mu guards both.
	endpoint *endpoint
	element  *list.Element
}

// urgentKey is the context key that marks the calls that do not wait behind others.
type urgentKey struct{}

// withUrgency marks ctx for the renewal or release of a lease, which a burst of other calls must
// not delay.
func withUrgency(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgentKey{}, true)
}

// tryAcquire takes a slot if that needs no wait. If it returns true, the caller must call release.
func (s *slots) tryAcquire(e *endpoint) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queues[e] == nil && s.takeLocked(e)
}

// acquire waits for a slot at the endpoint that pick prefers, which may change during the wait. The
// caller must release the returned endpoint. The error is not nil if ctx ends first.
func (s *slots) acquire(ctx context.Context, pick func() *endpoint) (*endpoint, error) {
	w := &slotWaiter{pick: pick, granted: make(chan *endpoint, 1)}

	s.mu.Lock()
	s.enqueueLocked(w, pick(), ctx.Value(urgentKey{}) != nil)
	s.dispatchLocked()
	s.mu.Unlock()

	select {
	case e := <-w.granted:
		return e, nil
	case <-ctx.Done():
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	select {
	case e := <-w.granted:
		s.releaseLocked(e)
	default:
		s.dequeueLocked(w)
	}
	return nil, fmt.Errorf("%w while the call waited for a connection; "+
		"make fewer calls at once, or raise Options.MaxConnections", context.Cause(ctx))
}

func (s *slots) release(e *endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.releaseLocked(e)
}

func (s *slots) releaseLocked(e *endpoint) {
	if s.held[e]--; s.held[e] == 0 {
		delete(s.held, e)
	}

	s.free++
	s.dispatchLocked()
}

func (s *slots) takeLocked(e *endpoint) bool {
	if s.free == 0 || s.free <= s.held[e] && s.hasChoice() {
		return false
	}

	s.held[e]++
	s.free--
	return true
}

func (s *slots) enqueueLocked(w *slotWaiter, e *endpoint, isUrgent bool) {
	if s.queues[e] == nil {
		s.queues[e] = list.New()
	}

	w.endpoint = e
	if isUrgent {
		w.element = s.queues[e].PushFront(w)
	} else {
		w.element = s.queues[e].PushBack(w)
	}
}

func (s *slots) dequeueLocked(w *slotWaiter) {
	queue := s.queues[w.endpoint]
	if queue.Remove(w.element); queue.Len() == 0 {
		delete(s.queues, w.endpoint)
	}
}

// dispatchLocked grants slots to the first waiters of each queue, and moves those that now prefer
// another endpoint.
func (s *slots) dispatchLocked() {
	for e, queue := range s.queues {
		for queue.Len() > 0 {
			w := queue.Front().Value.(*slotWaiter)
			preferred := w.pick()
			isGranted := s.takeLocked(preferred)
			if !isGranted && preferred == e {
				break
			}

			s.dequeueLocked(w)
			if isGranted {
				w.granted <- preferred
			} else {
				s.enqueueLocked(w, preferred, false)
			}
		}
	}
}

// needsSlot reports whether the attempts of k count towards Options.MaxConnections. A watch holds
// its connection for as long as nothing changes, and so do some calls that manage the cluster.
func (k *call) needsSlot() bool { return k.accessesKeys && k.wait == 0 }

// releaseSlot releases the slot of t, if it has one.
func (c *Client) releaseSlot(t *attempt) {
	if t.hasSlot.Swap(false) {
		c.slots.release(t.endpoint)
	}
}

// maxDials is the number of connections to one address that may be in the making at once.
const maxDials = 32

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// limitDials returns a function that calls dial at most maxDials times at once for each address.
// The timeout includes the wait.
//
// Slots alone do not limit these sockets. net/http continues to connect after a request has been
// cancelled, so that a later request can use the connection.
func limitDials(dial dialFunc, timeout time.Duration) dialFunc {
	var semaphores sync.Map // address → chan struct{}

	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()

		stored, _ := semaphores.LoadOrStore(address, make(chan struct{}, maxDials))
		running := stored.(chan struct{})
		select {
		case running <- struct{}{}:
			defer func() { <-running }()
			return dial(ctx, network, address)
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Net: network, Err: os.ErrDeadlineExceeded}
		}
	}
}
