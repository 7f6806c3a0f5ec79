package store

import "time"

const (
	// memoryPoll is the time between two checks of a load that waits for memory.
	memoryPoll = 5 * time.Millisecond
	// maxMemoryWait bounds that wait. The memory may be held by requests that need this very load
	// in order to finish.
	maxMemoryWait = time.Second
)

// A loadThrottle bounds the memory that loading rows takes. The size of a row is unknown until it
// has been read, so without a throttle every request in progress could load the largest object
// before any of them notices that memory is low. The zero value does not throttle.
type loadThrottle struct {
	slots     chan struct{}
	lowMemory func() bool
}

func newLoadThrottle(o Options) loadThrottle {
	if o.LowMemory == nil {
		return loadThrottle{}
	}
	return loadThrottle{slots: make(chan struct{}, max(1, o.MaxConcurrentLoads)), lowMemory: o.LowMemory}
}

// acquire waits for a free slot and for memory. The caller must call release.
func (t loadThrottle) acquire() {
	if t.slots == nil {
		return
	}
	t.slots <- struct{}{}
	for waited := time.Duration(0); waited < maxMemoryWait && t.lowMemory(); waited += memoryPoll {
		time.Sleep(memoryPoll)
	}
}

func (t loadThrottle) release() {
	if t.slots != nil {
		<-t.slots
	}
}
