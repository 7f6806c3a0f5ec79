package store

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// syncYields is how often the syncer yields before a sync: a write passes through several
// goroutines on its way here. Six saved 7 % of the CPU time of a put, and twenty no more.
const syncYields = 6

// syncer is the group commit. Batches go into the log without a sync, and all who want
// one while the disk is busy share the next.
type syncer struct {
	sync   func() (seq uint64) // syncs the log, and says how far
	waited func(time.Duration) // hears of each writer's wait

	// horizon is how far the log is known to be on disk, as an engine sequence number: the
	// log holds batches in the order of these numbers, and a sync of one covers all before
	// it, in older log files too, for those are synced when they are closed.
	horizon atomic.Uint64
	ended   chan struct{} // closed by run

	mu      sync.Mutex
	wanted  sync.Cond
	waiters []waiter
	stopped bool
	err     error // the answer once it has stopped
}

type waiter struct {
	since time.Time
	then  func(error)
}

func newSyncer(sync func() uint64, waited func(time.Duration)) *syncer {
	s := &syncer{sync: sync, waited: waited, ended: make(chan struct{})}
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
	defer close(s.ended)
	var group []waiter
	for {
		if group = s.next(group); len(group) == 0 {
			return
		}
		s.horizon.Store(s.sync())
		now := time.Now()
		for _, w := range group {
			s.waited(now.Sub(w.since))
			w.then(nil)
		}
		clear(group)
	}
}

// next waits for the next group, and takes the memory of the last. It is empty after the stop.
func (s *syncer) next(last []waiter) []waiter {
	s.mu.Lock()
	for len(s.waiters) == 0 && !s.stopped {
		s.wanted.Wait()
	}
	s.mu.Unlock()
	// Writers that are about to wait go first. With nothing else to run, a yield returns at once.
	for range syncYields {
		runtime.Gosched()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	group := s.waiters
	s.waiters = last[:0]
	return group
}

// stop ends run once it has served those that wait. Later ones are answered with err.
func (s *syncer) stop(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped, s.err = true, err
	s.wanted.Signal()
}
