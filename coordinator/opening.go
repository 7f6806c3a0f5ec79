package coordinator

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"

	"starling/ring"
	"starling/store/bucket/register"
	"starling/store/object"
)

// An opening is the offer of a key's first proposal, for which the proposer's promise need not
// be on disk. See [register.Opening]; survey.go finds out where one may be made.

// openings is what a node knows and has promised about them. A restart loses all of it.
type openings struct {
	// wanted has an element while a survey would have allowed an opening.
	wanted chan struct{}
	// unwritten: the row of an opening could not be written, and no promise has been since. A node
	// whose disk is full would otherwise cost one epoch after another.
	unwritten atomic.Bool

	mu sync.Mutex
	// from is the first epoch in which this node cannot have forgotten a promise; 0 until that is known.
	from uint64
	// promised are the keys that this node is opening, and whose rows do not show it yet.
	promised map[object.Ref]bool
	// surveyed are the partitions in which it may make openings while view is in force.
	surveyed map[uint32]bool
	view     *ring.View
}

func newOpenings() *openings {
	return &openings{wanted: make(chan struct{}, 1), promised: map[object.Ref]bool{}}
}

// barred reports whether this node may have forgotten a promise of the epoch. The caller holds mu.
func (o *openings) barred(epoch uint64) bool { return o.from == 0 || epoch < o.from }

// remembers is the opposite of barred, for an epoch that another member has just been seen to
// have. All members had that of this node's last opening before its start, so the first such
// epoch is no lower, even if this node's disk was rolled back.
func (o *openings) remembers(epoch uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.from == 0 {
		o.from = epoch + 1
	}
	return !o.barred(epoch)
}

// allowed reports whether this node may make openings in a partition. The caller holds mu.
func (o *openings) allowed(v *ring.View, partition uint32) bool {
	return o.view == v && o.surveyed[partition] && !o.barred(v.Epoch())
}

// unsurveyed lists the partitions that a survey is to ask about. allow notes those that have passed.
func (o *openings) unsurveyed(v *ring.View, self ring.NodeID) (claims []ring.Claim, allow func([]ring.Claim)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.view != v {
		o.view, o.surveyed = v, map[uint32]bool{}
	}
	for p := range v.Ring().Config().Partitions {
		if pl := v.Placement(p); pl.Keeps(self) && !o.allowed(v, uint32(p)) {
			claims = append(claims, pl.Claim())
		}
	}
	surveyed := o.surveyed // which is no longer looked at once it is void
	return claims, func(passed []ring.Claim) {
		o.mu.Lock()
		defer o.mu.Unlock()
		for _, claim := range passed {
			surveyed[claim.Partition] = true
		}
	}
}

// void ends the results of all surveys, that of one under way included.
func (o *openings) void() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.view, o.surveyed = nil, nil
}

// doubt has a partition surveyed anew.
func (o *openings) doubt(partition uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.surveyed, partition)
	o.want()
}

func (o *openings) want() {
	select {
	case o.wanted <- struct{}{}:
	default:
	}
}

// free reports whether this node may take another's opening of a key. It is asked under the key's lock.
func (o *openings) free(ref object.Ref, epoch uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.barred(epoch) && !o.promised[ref]
}

// promise reports whether this node may open a key under a view. If so it takes no other's
// opening of it until release. The caller has the key's turn.
func (o *openings) promise(ref object.Ref, v *ring.View) bool {
	if o.unwritten.Load() {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.allowed(v, ref.Partition) {
		o.want()
		return false
	}
	o.promised[ref] = true
	return true
}

// release ends a promise of an epoch. If another replica still relies on it, it counts as forgotten.
func (o *openings) release(ref object.Ref, epoch uint64, relied bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if delete(o.promised, ref); relied {
		o.from = max(o.from, epoch+1)
		o.unwritten.Store(true)
	}
}

// MemberStarted says that a member has started anew, and so would refuse this node's openings.
func (c *Coordinator) MemberStarted() { c.openings.void() }

// open makes the opening that this node has promised, and returns no error if it is chosen.
func (p *proposer) open(ctx context.Context) (register.Proposal, error) {
	relied := false // another replica may rely on the promise, and the row does not hold it
	defer func() { p.c.openings.release(p.ref, p.epoch, relied) }()
	next, err := p.Propose(object.Object{}, register.Opening(p.epoch), p.c.nowMS())
	if err != nil {
		return next, err
	}
	r := register.Offer(next, object.Object{})
	q, _ := p.newPoll(roundOpening, r)
	// This node may have taken a rival's opening between reading its copy and promising.
	if err := q.castOwn(register.Request{}); err != nil || q.reply.Promised != 0 {
		return next, cmp.Or(err, ErrContended)
	}
	relied = true
	err = q.sendOffer(ctx, r, next)
	relied = q.reply.Promised < next.Ballot && q.castOwn(r.Promise()) != nil
	return next, p.won(next, err)
}
