package store

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// syncYields is the number of times that the syncer yields before a sync, so that more writes can
// join the group. A write passes through several goroutines on its way here. Six yields saved 7% of
// the CPU time of a put, and twenty saved no more.
const syncYields = 6

// syncer implements group commit. Batches are written to the log without a sync, and all writers
// that start waiting during one sync share the next. A sync goes through Pebble's commit pipeline,
// so a write stall also delays writers that committed just before it.
type syncer struct {
	sync   func() (seq uint64) // syncs the log and returns the last sequence number covered
	waited func(time.Duration) // called with the wait time of each writer

	// durableSeqNum is the highest Pebble sequence number known to be durable. The log holds
	// batches in sequence order, so syncing one batch covers all earlier ones. This includes older
	// log files, which are synced when they are closed.
	durableSeqNum atomic.Uint64

	mu         sync.Mutex
	hasWaiters sync.Cond
	waiters    []waiter // in arrival order
	stopped    bool
	err        error // passed to waiters after stop
}

type waiter struct {
	since    time.Time
	callback func(error)
}

func newSyncer(sync func() uint64, waited func(time.Duration)) *syncer {
	s := &syncer{sync: sync, waited: waited}
	s.hasWaiters.L = &s.mu
	return s
}

func (s *syncer) isSynced(seq uint64) bool { return s.durableSeqNum.Load() >= seq }

// after registers a callback that runs once everything currently in the log is durable. The
// callback must not block.
func (s *syncer) after(callback func(error)) {
	s.mu.Lock()
	if s.stopped {
		s.mu.Unlock()
		callback(s.err)
		return
	}

	s.waiters = append(s.waiters, waiter{time.Now(), callback})
	s.mu.Unlock()
	s.hasWaiters.Signal()
}

// wait blocks until the commit with sequence number seq is durable.
func (s *syncer) wait(seq uint64) error {
	if s.isSynced(seq) {
		return nil
	}

	var w struct {
		sync.WaitGroup
		err error
	}

	w.Add(1)
	s.after(func(err error) {
		w.err = err
		w.Done()
	})

	w.Wait()
	return w.err
}

// run syncs the log for the waiters until it is stopped.
func (s *syncer) run() {
	var group []waiter
	for s.awaitWaiter() {
		// Let writers that are about to wait join this sync. A yield returns immediately if nothing
		// else is runnable.
		for range syncYields {
			runtime.Gosched()
		}

		s.mu.Lock()
		covered := len(s.waiters)
		s.mu.Unlock()

		s.durableSeqNum.Store(s.sync())
		group = s.take(group[:0], covered)
		now := time.Now()
		for _, w := range group {
			s.waited(now.Sub(w.since))
			w.callback(nil)
		}
		clear(group)
	}
}

// awaitWaiter blocks until there is a waiter. It returns false if the syncer has been stopped.
func (s *syncer) awaitWaiter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.waiters) == 0 && !s.stopped {
		s.hasWaiters.Wait()
	}
	return !s.stopped
}

// take removes the first n waiters and appends them to group. It takes fewer if stop has already
// notified them.
func (s *syncer) take(group []waiter, n int) []waiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	n = min(n, len(s.waiters))
	group = append(group, s.waiters[:n]...)
	s.waiters = slices.Delete(s.waiters, 0, n)
	return group
}

// stop makes run return, and passes err to all current and future waiters. err may be nil only if
// all commits are durable and no more will follow.
func (s *syncer) stop(err error) {
	s.mu.Lock()
	remaining := s.waiters
	s.waiters = nil
	s.stopped = true
	s.err = err
	s.mu.Unlock()

	s.hasWaiters.Signal()
	for _, w := range remaining {
		w.callback(err)
	}
}
