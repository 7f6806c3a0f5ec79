package store

// A loadThrottle is a semaphore that limits concurrent row reads, and therefore their memory use.
// The size of a row is unknown until it has been read, so without this limit all in-flight requests
// could load a maximum-size object before admission control reacts. A slot is held only for the
// duration of a Pebble read, so it is safe to wait for one while holding a row's lock. A nil
// loadThrottle imposes no limit.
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
