package store

// A loadThrottle bounds the memory that loading rows takes. The size of a row is unknown until it
// has been read, so without a throttle every request in progress could load the largest object
// before its coordinator notices. A slot is held only while the engine reads, so waiting for one
// under a row's lock is like waiting for the disk. A nil loadThrottle does not throttle.
type loadThrottle chan struct{}

func newLoadThrottle(o Options) loadThrottle {
	if o.MaxConcurrentLoads <= 0 {
		return nil
	}
	return make(loadThrottle, o.MaxConcurrentLoads)
}

// acquire waits for a free slot. The caller must call release.
func (t loadThrottle) acquire() {
	if t != nil {
		t <- struct{}{}
	}
}

func (t loadThrottle) release() {
	if t != nil {
		<-t
	}
}
