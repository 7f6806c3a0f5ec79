package store

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// syncYields is how often the syncer yields before a sync: a write passes through several
// goroutines on its way here. Six saved 7 % of the CPU time of a put, and twenty no more.
const syncYields = 6

// syncer is the group commit. Batches go into the log without a sync, and all who want
// one while the disk is busy share the next. A sync passes through the engine as a commit
// does, so a write stall also holds up the writers of the moment before it.
type syncer struct {
	sync   func() (seq uint64) // syncs the log, and says how far
	waited func(time.Duration) // hears of each writer's wait

	// horizon is how far the log is known to be on disk, as an engine sequence number: the
	// log holds batches in the order of these numbers, and a sync of one covers all before
	// it, in older log files too, for those are synced when they are closed.
	horizon atomic.Uint64

	mu      sync.Mutex
	wanted  sync.Cond
	waiters []waiter // in the order of their coming
	stopped bool
	err     error // the answer once it has stopped
}

type waiter struct {
	since time.Time
	then  func(error)
}

func newSyncer(sync func() uint64, waited func(time.Duration)) *syncer {
	s := &syncer{sync: sync, waited: waited}
	s.wanted.L = &s.mu
	return s
}

func (s *syncer) reaches(seq uint64) bool { return s.horizon.Load() >= seq }

// after calls then once all that is in the log now is on disk. then must not wait for anything.
func (s *syncer) after(then func(error)) {
	s.mu.Lock()
	if s.stopped {
		s.mu.Unlock()
		then(s.err)
		return
	}
	s.waiters = append(s.waiters, waiter{time.Now(), then})
	s.mu.Unlock()
	s.wanted.Signal()
}

// wait returns when the commit with that sequence number is on disk.
func (s *syncer) wait(seq uint64) error {
	if s.reaches(seq) {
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
		// Writers that are about to wait go first. With nothing else to run, a yield returns at once.
		for range syncYields {
			runtime.Gosched()
		}
		s.mu.Lock()
		covered := len(s.waiters)
		s.mu.Unlock()
		s.horizon.Store(s.sync())
		group = s.take(group[:0], covered)
		now := time.Now()
		for _, w := range group {
			s.waited(now.Sub(w.since))
			w.then(nil)
		}
		clear(group)
	}
}

// awaitWaiter reports false once the syncer is stopped.
func (s *syncer) awaitWaiter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.waiters) == 0 && !s.stopped {
		s.wanted.Wait()
	}
	return !s.stopped
}

// take moves the first n waiters to the end of group, unless stop has answered them.
func (s *syncer) take(group []waiter, n int) []waiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	n = min(n, len(s.waiters))
	group = append(group, s.waiters[:n]...)
	s.waiters = slices.Delete(s.waiters, 0, n)
	return group
}

// stop ends run, and answers all who wait, now or later, with err. That may be nil only if
// all that will ever be committed is on disk.
func (s *syncer) stop(err error) {
	s.mu.Lock()
	left := s.waiters
	s.waiters, s.stopped, s.err = nil, true, err
	s.mu.Unlock()
	s.wanted.Signal()
	for _, w := range left {
		w.then(err)
	}
}
