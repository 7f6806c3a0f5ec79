package antientropy

import (
	"context"
	"errors"
	"slices"
	"time"

	"starling/ring"
	"starling/store/object"
)

// catchUp goes through the keys of an owner in all partitions of a group that it
// confirmed, and gets what is lacking here.
func (c *round) catchUp(ctx context.Context, owner ring.NodeID, parts []*part) error {
	open := slices.DeleteFunc(slices.Clone(parts), func(p *part) bool {
		return p.out || p.blind || !p.streamed || p.caughtUp[owner] || !contains(p.confirmed, owner)
	})
	if len(open) == 0 || c.isLost(owner) {
		return nil
	}
	claims := make([]ring.Claim, len(open))
	for i, p := range open {
		claims[i] = p.Claim
	}
	s := c.session(owner)
	same, err := s.equal(ctx, claims)
	if err != nil {
		return err
	}
	var equal []*part
	for _, p := range open {
		err := error(nil)
		if !same[p.Partition] {
			err = c.compare(ctx, s, p)
		}
		switch {
		case err == nil:
			equal = append(equal, p)
		case errors.Is(err, errTime):
			c.goOn()
		case errors.Is(err, errPeer) || ctx.Err() != nil:
			return err
		default:
			c.abandon(p, err)
		}
	}
	return c.learn(ctx, owner, equal)
}

// learn gets what is lacking beyond the objects of an owner.
func (c *round) learn(ctx context.Context, owner ring.NodeID, parts []*part) error {
	claims := make([]ring.Claim, len(parts))
	for i, p := range parts {
		claims[i] = p.Claim
	}
	if c.f.opts.Learn != nil && len(claims) > 0 {
		ctx, cancel := context.WithTimeout(ctx, c.f.opts.CallTimeout)
		defer cancel()
		var err error
		if claims, err = c.f.opts.Learn(ctx, owner, claims); err != nil {
			return peerError(err)
		}
	}
	for _, p := range parts {
		p.caughtUp[owner] = p.caughtUp[owner] || slices.Contains(claims, p.Claim)
	}
	return nil
}

// compare goes through the keys that differ until what the owner held when it
// began is here.
func (c *round) compare(ctx context.Context, s *session, p *part) error {
	for range salts {
		err := s.walkAll(ctx, p.Claim, func(ctx context.Context, plan *keyPlan) error {
			if err := c.fetch(ctx, s, p, append(plan.fetch, plan.both...)); err != nil {
				return err
			}
			if plan.more && c.late() {
				return errTime
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// fetch gets objects and returns when they are durable here.
func (c *round) fetch(ctx context.Context, s *session, p *part, refs []object.Ref) error {
	for len(refs) > 0 {
		page, err := s.fetchPage(ctx, p.Claim, refs, c.f.pace.pageBytes(int(c.f.opts.PageBytes)))
		if err != nil {
			return err
		}
		began := time.Now()
		_, bytes, err := s.merge(p.Claim, page.Entries)
		if err != nil {
			return err
		}
		p.here.Add(int64(bytes))
		c.f.metrics.fetched.add(len(page.Entries), bytes)
		if err := c.rest(ctx, bytes, time.Since(began)); err != nil {
			return err
		}
		if refs = refs[page.Done:]; len(refs) > 0 && c.late() {
			return errTime // what was fetched will not differ any more
		}
	}
	return nil
}
