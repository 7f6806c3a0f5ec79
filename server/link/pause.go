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
	// pauseProbeTimeout limits how long a resume waits for the other sites to report their pauses.
	pauseProbeTimeout = 3 * time.Second
)

var errPausedHere = errors.New("the link is paused at this site")

// A source is a site from which a bucket is pulled. The Site 0 stands for all sites.
type source struct {
	Bucket string
	Site   uint64
}

// SetPaused pauses or resumes the link with the site that has the given name or ID, or with all
// sites if that is empty. It returns the status of the link with each other site.
//
// While either site of a pair has paused it, no changes cross between the two. The changes still
// reach both through any third site, and only a site that reaches all others can purge tombstones.
//
// A pause succeeds once every member of this site has stopped pulling. Otherwise the link stays
// paused, and the error names the members that have not confirmed. A resume asks the other
// sites whether they have paused the link too.
func (s *Service) SetPaused(ctx context.Context, name, nameOrID string, paused bool) ([]admin.Link, error) {
	from := source{Bucket: name}
	r, err := s.change(ctx, name, false, func(_ bucket.Registry, r bucket.Record) (_ bucket.Link, err error) {
		if from.Site, err = findPeerID(r, nameOrID); err == nil {
			r.Link.SetPaused(from.Site, paused)
		}
		return r.Link, err
	})
	if err != nil {
		return nil, err
	}

	if !paused {
		return s.statusesAfterResume(ctx, r, from.Site), nil
	}

	err = s.awaitAllStopped(ctx, from)
	return s.statuses(r), err
}

// statusesAfterResume is like statuses, but asks the site with the given ID, or all sites if the ID
// is 0, whether they have paused the link. No puller runs during this site's pause, so the progress
// does not show a pause that has begun or ended at another site in the meantime.
func (s *Service) statusesAfterResume(ctx context.Context, r bucket.Record, id uint64) []admin.Link {
	ctx, cancel := context.WithTimeout(ctx, pauseProbeTimeout)
	defer cancel()

	docs := s.statuses(r)
	var probes sync.WaitGroup
	for i, site := range r.Link.Peers() {
		if id != 0 && id != site.ID {
			continue
		}

		probes.Go(func() {
			err := s.tryEachURL(ctx, r, site, func(p *peer) error {
				_, err := p.call(ctx, opFetch, fetchRequestEncoding.Append(nil, nil), fetchReplyEncoding)
				return err
			})

			switch doc := &docs[i]; {
			case errors.Is(err, ErrPaused):
				doc.State, doc.Error = admin.LinkPeerPaused, err.Error()
			case err == nil && doc.State == admin.LinkPeerPaused:
				doc.State, doc.Error = admin.LinkFollowing, ""
			}
		})
	}

	probes.Wait()
	return docs
}

// awaitAllStopped calls awaitStopped at every member. A member that appears to be down counts too,
// because it may be cut off from this node and still reach the other site.
func (s *Service) awaitAllStopped(ctx context.Context, from source) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()

	members := s.opts.Cluster.Map().CurrentIDs()
	_, pending := rpc.Gather(ctx, members, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == s.opts.Replica.Self() {
			return s.awaitStopped(ctx, from)
		}
		return stoppedMethod.Call(ctx, s.opts.Peers, id, from)
	})
	if len(pending) == 0 {
		return nil
	}

	return fmt.Errorf(
		"%w: the link of bucket %s stays paused, but %s did not confirm the pause, so changes may still cross; "+
			"pause it again when all members are up, or also pause it at the other site",
		ErrConflict, from.Bucket, s.listMembers(pending))
}

// awaitStopped waits until this node has applied the pause of a source, and has finished
// the merges that began earlier.
func (s *Service) awaitStopped(ctx context.Context, from source) (struct{}, error) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()

	// A fetch counts its merge before it checks for a pause. The opposite order here ensures that
	// either the fetch sees the pause, or this loop sees the merge.
	for !s.isPaused(from) || s.merges.has(from) {
		if err := sleep.For(ctx, stopPollInterval); err != nil {
			return struct{}{}, err
		}
	}
	return struct{}{}, nil
}

func (s *Service) isPaused(from source) bool {
	l := s.opts.Replica.Buckets().Find(from.Bucket).Link
	return l.IsPausedFor(from.Site)
}

// mergeCounts counts the fetches from each source that are merging their objects. The zero value is
// empty.
type mergeCounts struct {
	mu       sync.Mutex
	bySource map[source]int
}

func (c *mergeCounts) add(from source, delta int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.bySource == nil {
		c.bySource = map[source]int{}
	}

	for _, key := range []source{from, {Bucket: from.Bucket}} {
		c.bySource[key] += delta
		if c.bySource[key] == 0 {
			delete(c.bySource, key)
		}
	}
}

func (c *mergeCounts) has(from source) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bySource[from] > 0
}
