package store

import (
	"sync"
	"sync/atomic"
)

// gate counts in-flight operations so that Close can wait for them. Unlike a sync.RWMutex it is
// reentrant, which allows a caller to write to the store while iterating over it.
type gate struct {
	state   atomic.Int64 // operations in flight, plus gateClosed once closed
	once    sync.Once
	drained chan struct{}
}

const gateClosed = -1 << 62

func newGate() *gate { return &gate{drained: make(chan struct{})} }

// enter reports whether the gate is open. If it returns true, the caller must call leave.
func (g *gate) enter() bool {
	if g.state.Add(1) > 0 {
		return true
	}
	g.leave()
	return false
}

func (g *gate) isClosed() bool { return g.state.Load() < 0 }

func (g *gate) leave() {
	if g.state.Add(-1) == gateClosed {
		g.once.Do(func() { close(g.drained) })
	}
}

// close makes all further calls to enter fail. It returns a channel that is closed when all
// in-flight operations have finished. It must be called only once.
func (g *gate) close() <-chan struct{} {
	if g.state.Add(gateClosed) == gateClosed {
		g.once.Do(func() { close(g.drained) })
	}
	return g.drained
}
