package resp

import (
	"container/list"
	"sync"
	"time"
)

// Limits for unauthenticated connections, which include those whose credential is no longer valid.
const (
	// authTimeout is how long a connection may remain unauthenticated.
	authTimeout = 10 * time.Second
	// maxUnauthBytes limits the size of an unauthenticated command, so that it never uses the
	// node's memory budget.
	maxUnauthBytes = unchargedBytes
	// maxUnauthConns limits the number of unauthenticated connections. It is large enough for the
	// connection pools that all reconnect when another node fails.
	maxUnauthConns = 1024
)

// unauthSet tracks unauthenticated connections. When it is full, the oldest connection is closed,
// so that idle connections cannot lock out a client that authenticates promptly.
type unauthSet struct {
	mu    sync.Mutex
	conns list.List // Each element is a func() that closes a connection, oldest first.
}

// add tracks a connection until remove is called. It calls disconnect if authTimeout elapses or the
// connection is evicted first.
func (s *unauthSet) add(disconnect func()) (remove func()) {
	s.mu.Lock()
	elem := s.conns.PushBack(disconnect)
	s.mu.Unlock()

	s.evictBeyond(maxUnauthConns)
	timer := time.AfterFunc(authTimeout, disconnect)
	return func() {
		timer.Stop()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.conns.Remove(elem)
	}
}

// evictBeyond closes the oldest connection if the set has more than n, and reports whether it did.
func (s *unauthSet) evictBeyond(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns.Len() <= n {
		return false
	}
	s.conns.Remove(s.conns.Front()).(func())()
	return true
}
