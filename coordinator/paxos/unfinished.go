package paxos

import (
	"context"
	"errors"
	"sync"
	"time"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/replica"
)

// A proposal replaces the index entries of its proposer's replica before it is chosen, and it may
// never be. The proposer therefore tells queries which keys it is changing, and which ones it has
// failed to change. It reads the latter until a read succeeds, which either completes the proposal
// or rules it out.

const (
	// finishInterval is the time after a failure at which the keys are read again. It is also the
	// timeout of those reads.
	finishInterval = time.Second
	// concurrentFinishes limits the keys that are read at a time.
	concurrentFinishes = 64
)

// Unfinished returns up to limit keys of a bucket for which this node may hold a proposal of its
// own that has not been chosen. It knows nothing of the time before this node started, or before
// the bucket had an index.
func (s *Service) Unfinished(bucket string, limit int) (keys []string) {
	t := s.proposals
	t.mu.Lock()
	defer t.mu.Unlock()

	add := func(ref object.Ref) {
		if ref.Bucket == bucket && len(keys) < limit {
			keys = append(keys, ref.Key)
		}
	}
	for ref := range t.queues {
		add(ref)
	}
	for ref := range t.failed {
		if _, isQueued := t.queues[ref]; !isQueued {
			add(ref)
		}
	}
	return keys
}

// recordFailure adds a key to [proposalTable.failed] after an Accept round has failed.
func (s *Service) recordFailure(ref object.Ref) {
	if !s.Replica.Indexes().Exist(ref.Bucket) {
		return
	}

	t := s.proposals
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.failed[ref]++; !t.isFinishing {
		t.isFinishing = true
		time.AfterFunc(finishInterval, s.finishFailed)
	}
}

// finishFailed reads some of the failed keys, and schedules itself again while any are left.
func (s *Service) finishFailed() {
	if !s.Tasks.Start(1) {
		return
	}
	defer s.Tasks.Done(1)

	ctx, cancel := context.WithTimeout(context.Background(), finishInterval)
	defer cancel()

	t := s.proposals
	delay := finishInterval

	var reads sync.WaitGroup
	for ref, failures := range t.someFailed() {
		reads.Go(func() {
			read := Request{Ref: ref, Via: s.Self, IsFirstAttempt: true}
			read.Change.If.NoneMatch.Any = true // The condition omits the value.
			_, err := s.Decide(ctx, read)
			isOver := err == nil || errors.Is(err, replica.ErrGone) || !s.Replica.Indexes().Exist(ref.Bucket)

			t.mu.Lock()
			defer t.mu.Unlock()

			if isOver && t.failed[ref] == failures {
				invariant.Rare("paxos: a proposer finishes a failed write")
				delete(t.failed, ref)
				delay = 0
			}
		})
	}
	reads.Wait()

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.isFinishing = len(t.failed) > 0; t.isFinishing {
		time.AfterFunc(delay, s.finishFailed)
	}
}

// someFailed returns up to concurrentFinishes arbitrary entries of t.failed.
func (t *proposalTable) someFailed() map[object.Ref]int {
	t.mu.Lock()
	defer t.mu.Unlock()

	some := map[object.Ref]int{}
	for ref, failures := range t.failed {
		if some[ref] = failures; len(some) == concurrentFinishes {
			break
		}
	}
	return some
}
