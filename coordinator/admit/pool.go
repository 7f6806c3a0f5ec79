package admit

import (
	"cmp"
	"container/list"
	"slices"
	"sync"
)

// A Pool shares a number of places among long-lived requests, such as change feeds. Such requests
// may never end, so a full pool takes a place from the tenant that has the most. A Pool is safe for
// concurrent use.
type Pool struct {
	limit int

	mu     sync.Mutex
	places ledger
}

type place struct {
	bucket *account // nil once the place has been vacated
	elem   *list.Element
	evict  func()
}

// NewPool returns a pool with the given number of places.
func NewPool(limit int) *Pool { return &Pool{limit: limit} }

// Limit returns the number of places.
func (p *Pool) Limit() int { return p.limit }

// Len returns the number of occupied places.
func (p *Pool) Len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int(p.places.root.used[entries])
}

// Enter occupies a place until leave is called. ok is false if the pool is full and the tenant has
// its share. If another tenant takes the place, the pool calls evict, which must not block, and
// must make the request end promptly.
func (p *Pool) Enter(t Tenant, evict func()) (leave func(), ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	entered := &place{bucket: p.places.open(t.User, t.Bucket), evict: evict}
	entered.elem = entered.bucket.queue.PushBack(entered)

	if p.places.root.used[entries] > int64(p.limit) {
		user := largestChild(&p.places.root, entered.bucket.parent)
		newest := largestChild(user, entered.bucket).queue.Back().Value.(*place)
		p.vacate(newest)
		if newest == entered {
			return nil, false
		}
		newest.evict()
	}

	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.vacate(entered)
	}, true
}

func (p *Pool) vacate(pl *place) {
	if pl.bucket != nil {
		pl.bucket.queue.Remove(pl.elem)
		p.places.close(pl.bucket)
		pl.bucket = nil
	}
}

// largestChild returns the child of a with the most entries. In a tie it prefers own, so that equal
// tenants do not keep evicting each other.
func largestChild(a, own *account) *account {
	largest := slices.MaxFunc(a.children, func(x, y *account) int {
		return cmp.Compare(x.used[entries], y.used[entries])
	})
	if own.parent == a && own.used[entries] == largest.used[entries] {
		return own
	}
	return largest
}
