package link

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"starling/client/admin"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/bucket"
)

const (
	// stopTimeout limits the wait for the members to confirm a pause.
	stopTimeout = 5 * time.Second
	// stopPollInterval is how often a member checks whether it can confirm a pause.
	stopPollInterval = 10 * time.Millisecond
)

var errPausedHere = errors.New("the link is paused at this site")

// SetPaused pauses or resumes a link. While either site has paused it, no changes cross the link in
// either direction, and the bucket's tombstones are kept at both sites.
//
// A pause succeeds once every member of this site has stopped pulling. Otherwise the link stays
// paused, and the error names the members that have not confirmed.
func (s *Service) SetPaused(ctx context.Context, name string, paused bool) (admin.Link, error) {
	r, err := s.change(ctx, name, false, func(_ bucket.Registry, r bucket.Record) (bucket.Link, error) {
		if !r.Link.Exists() {
			return r.Link, noLink(name)
		}
		r.Link.IsPaused = paused
		return r.Link, nil
	})
	if err != nil {
		return admin.Link{}, err
	}

	if paused {
		err = s.awaitAllStopped(ctx, name)
	}
	return s.status(r), err
}

// awaitAllStopped calls awaitStopped at every member. A member that appears to be down counts too,
// because it may be cut off from this node and still reach the other site.
func (s *Service) awaitAllStopped(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()

	members := s.opts.Cluster.Map().CurrentIDs()
	_, pending := rpc.Gather(ctx, members, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == s.opts.Replica.Self() {
			return s.awaitStopped(ctx, name)
		}
		return stoppedMethod.Call(ctx, s.opts.Peers, id, name)
	})
	if len(pending) == 0 {
		return nil
	}

	return fmt.Errorf(
		"%w: the link of bucket %s stays paused, but %s did not confirm the pause, so changes may still cross; "+
			"pause it again when all members are up, or also pause it at the other site",
		ErrConflict, name, s.listMembers(pending))
}

// awaitStopped waits until this node has applied the pause of a bucket's link, and has finished
// the merges that began earlier.
func (s *Service) awaitStopped(ctx context.Context, name string) (struct{}, error) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()

	// A fetch counts its merge before it checks for a pause. The opposite order here ensures that
	// either the fetch sees the pause, or this loop sees the merge.
	for !s.isPaused(name) || s.merges.has(name) {
		if err := sleep.For(ctx, stopPollInterval); err != nil {
			return struct{}{}, err
		}
	}
	return struct{}{}, nil
}

func (s *Service) isPaused(name string) bool {
	return s.opts.Replica.Buckets().Find(name).Link.IsPaused
}

// mergeCounts counts the fetches of each bucket that are merging their objects. The zero value is
// empty.
type mergeCounts struct {
	mu       sync.Mutex
	byBucket map[string]int
}

func (c *mergeCounts) add(name string, delta int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byBucket == nil {
		c.byBucket = map[string]int{}
	}

	c.byBucket[name] += delta
	if c.byBucket[name] == 0 {
		delete(c.byBucket, name)
	}
}

func (c *mergeCounts) has(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byBucket[name] > 0
}
