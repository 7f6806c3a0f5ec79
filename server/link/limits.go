package link

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"starling/coordinator/admit"
	"starling/internal/sleep"
)

const (
	// maxWaiting limits the requests that wait for a sharedLimit, each of which holds a connection
	// or a stream.
	maxWaiting = 256
	// A waiting request checks every stallPoll for requests of other links that have been stalled
	// for stallTime. The time is longer than for clients, because links cross slow networks.
	stallPoll, stallTime = 500 * time.Millisecond, 5 * time.Second
	// The requests of another site are attributed to one of these prefixes and the site's ID. No
	// user can have such a name.
	requestUser, streamUser = "(link) ", "(link stream) "
)

var errTooManyWaiting = errors.New("too many requests of this link are waiting at this node; try again later")

// Tenant returns the tenant for the [admit.Client] of an authenticated request.
func (r Request) Tenant() admit.Tenant {
	if r.Operation == opChanges {
		return admit.Tenant{User: streamUser + formatID(r.sender()), Bucket: r.Bucket}
	}
	return admit.Tenant{User: requestUser + formatID(r.sender()), Bucket: r.Bucket}
}

// A sharedLimit is a semaphore at which the sites of all links take turns. A site that stops
// sending or receiving therefore cannot stop the others.
type sharedLimit struct {
	units     *semaphore.Weighted
	waiting   *admit.Pool
	admission *admit.Controller
	// turns holds a channel for each link that has a request in the queue of units. The channel is
	// closed when the link's next request may join that queue.
	turns sync.Map
}

func newSharedLimit(units int64, admission *admit.Controller) *sharedLimit {
	return &sharedLimit{units: semaphore.NewWeighted(units), waiting: admit.NewPool(maxWaiting), admission: admission}
}

// acquire waits for n units. Unless it returns an error, the caller must call release.
func (l *sharedLimit) acquire(ctx context.Context, link admit.Tenant, n int64) (release func(), err error) {
	release = func() { l.units.Release(n) }
	if l.units.TryAcquire(n) {
		return release, nil
	}

	var evicting sync.WaitGroup
	defer evicting.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	leave, ok := l.waiting.Enter(link, cancel)
	if !ok {
		return nil, errTooManyWaiting
	}
	defer leave()

	endTurn, err := l.awaitTurn(ctx, link)
	if err != nil {
		return nil, err
	}
	defer endTurn()

	evicting.Go(func() {
		isOtherLink := func(t admit.Tenant) bool { return strings.HasPrefix(t.User, requestUser) && t != link }
		for sleep.For(ctx, stallPoll) == nil {
			l.admission.EvictStalled(stallTime, isOtherLink)
		}
	})
	return release, l.units.Acquire(ctx, n)
}

// awaitTurn waits until the link has no other request in the queue of l.units.
func (l *sharedLimit) awaitTurn(ctx context.Context, link admit.Tenant) (end func(), err error) {
	own := make(chan struct{})
	for {
		other, isTaken := l.turns.LoadOrStore(link, own)
		if !isTaken {
			return func() {
				l.turns.Delete(link)
				close(own)
			}, nil
		}

		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
