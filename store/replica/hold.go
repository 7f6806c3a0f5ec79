package replica

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/sleep"
)

// drainPollInterval is how often a hold checks whether the earlier writes have ended. It cannot
// wait for the gate's write lock, because it could not give up that wait.
const drainPollInterval = 200 * time.Microsecond

// holds counts the holds that are in force. They may overlap.
type holds struct {
	mu    sync.Mutex
	count int
	// ended is closed when count returns to 0. It is nil while count is 0.
	ended atomic.Pointer[chan struct{}]
}

func (h *holds) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.count++; h.count == 1 {
		h.ended.Store(new(make(chan struct{})))
	}
}

func (h *holds) end() {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.count--; h.count == 0 {
		close(*h.ended.Swap(nil))
	}
}

// Hold makes new writes wait, and returns once the earlier ones have ended. The writes resume when
// release is called, or after limit. release reports whether they were still held.
func (r *Replica) Hold(ctx context.Context, limit time.Duration) (release func() bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	r.holds.begin()
	expiry := time.AfterFunc(limit, r.holds.end)
	release = func() bool {
		isHeld := expiry.Stop()
		if isHeld {
			r.holds.end()
		}
		return isHeld
	}

	for !r.gate.TryLock() {
		if err := sleep.For(ctx, drainPollInterval); err != nil {
			release()
			return nil, fmt.Errorf("replica: waiting for the writes in progress: %w", err)
		}
	}

	r.gate.Unlock()
	return release, nil
}

// enterGate waits until there is no hold, and read-locks the gate.
func (r *Replica) enterGate() {
	for {
		r.gate.RLock()
		ended := r.holds.ended.Load()
		if ended == nil {
			return
		}

		r.gate.RUnlock()
		<-*ended
	}
}
