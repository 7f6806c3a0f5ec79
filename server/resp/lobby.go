package resp

import (
	"container/list"
	"sync"
	"time"
)

// A stranger is a client that has not authenticated, or whose credential is no longer good.
const (
	// strangerTime is how long it may stay connected.
	strangerTime = 10 * time.Second
	// strangerBytes bounds its commands, so that they take nothing of the node's budget.
	strangerBytes = freeBytes
	// maxStrangers leaves room for the pools that reconnect at once when another node fails.
	maxStrangers = 1024
)

// lobby holds the connections of strangers. The oldest makes room for a new one, so that they
// cannot keep out a client that authenticates promptly.
type lobby struct {
	mu      sync.Mutex
	hangUps list.List // of func(), oldest first
}

// enter calls hangUp when a stranger's time is up or its place is needed, unless it has left.
func (l *lobby) enter(hangUp func()) (leave func()) {
	l.mu.Lock()
	place := l.hangUps.PushBack(hangUp)
	l.mu.Unlock()
	l.evictBeyond(maxStrangers)
	timer := time.AfterFunc(strangerTime, hangUp)
	return func() {
		timer.Stop()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.hangUps.Remove(place)
	}
}

// evictBeyond hangs up on the oldest stranger if there are more than n, and reports whether it did.
func (l *lobby) evictBeyond(n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hangUps.Len() <= n {
		return false
	}
	l.hangUps.Remove(l.hangUps.Front()).(func())()
	return true
}
