package transaction

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/store/datatype/register"
)

const (
	// forgetDelay is how long a commit record waits for another commit at its anchor, whose round
	// removes the record for free.
	forgetDelay = 200 * time.Millisecond
	// maxFinished limits the attempts that wait. The search for due keys removes any other record.
	maxFinished = 1 << 15
)

// finishedAttempts holds this node's committed attempts whose intents are gone, by anchor.
type finishedAttempts struct {
	added chan struct{}

	mu       sync.Mutex
	byAnchor map[register.Key][]uint64
	count    int
}

func newFinishedAttempts() finishedAttempts {
	return finishedAttempts{added: make(chan struct{}, 1), byAnchor: map[register.Key][]uint64{}}
}

func (f *finishedAttempts) add(anchor register.Key, ids ...uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if len(ids) > 0 && f.count+len(ids) <= maxFinished {
		f.byAnchor[anchor] = append(f.byAnchor[anchor], ids...)
		f.count += len(ids)
		sleep.Wake(f.added)
	}
}

func (f *finishedAttempts) take(anchor register.Key) []uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	ids := f.byAnchor[anchor]
	delete(f.byAnchor, anchor)
	f.count -= len(ids)
	return ids
}

func (f *finishedAttempts) anchors() []register.Key {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.byAnchor))
}

// Run removes the commit records of this node's transactions until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		select {
		case <-s.finished.added:
		case <-ctx.Done():
			return
		}
		if sleep.For(ctx, forgetDelay) != nil {
			return
		}

		anchors := s.finished.anchors()
		_ = s.forEach(len(anchors), func(i int) error { // It fails only if ctx has ended.
			if ids := s.finished.take(anchors[i]); len(ids) > 0 {
				ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
				defer cancel()
				_ = s.forget(ctx, anchors[i], ids) // The search for due keys tries again.
			}
			return ctx.Err()
		})
	}
}

func (s *Service) forget(ctx context.Context, anchor register.Key, ids []uint64) error {
	return s.cleanUp(ctx, anchor, &register.Step{Action: register.Forget, Finished: ids})
}
