package antientropy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// stream gets the snapshots of a group that are still lacking from its source,
// page by page. A partition whose placement has changed, there or here, is left
// out, and the others go on.
func (c *round) stream(ctx context.Context, g group) error {
	rest := slices.DeleteFunc(slices.Clone(g.parts), func(p *part) bool { return p.out || p.streamed })
	for len(rest) > 0 {
		if c.late() {
			c.goOn()
			return nil
		}
		run := rest[:runLength(rest)]
		page, err := c.page(ctx, g.source, run)
		if errors.Is(err, replica.ErrStaleRing) { // it is about the first, see HandlePull
			c.abandon(rest[0], err)
			rest = rest[1:]
			continue
		}
		if err != nil {
			return err
		}
		began := time.Now()
		bytes, err := c.merge(page, run)
		if err != nil {
			return err
		}
		advance(page, run)
		if rest = rest[page.Done:]; len(rest) > 0 && rest[0].out {
			rest = rest[1:]
		}
		if err := c.rest(ctx, bytes, time.Since(began)); err != nil {
			return err
		}
	}
	return nil
}

// runLength is how many of the partitions one request may be about: only the
// first can go on from the middle.
func runLength(parts []*part) int {
	n := 1
	for n < len(parts) && parts[n].after == (object.Ref{}) {
		n++
	}
	return n
}

// page asks for one page, which is the credit that the owner gets.
func (c *round) page(ctx context.Context, source ring.NodeID, run []*part) (page PullPage, err error) {
	req := PullRequest{Claims: make([]ring.PartitionVersion, len(run)), After: run[0].after, MaxBytes: uint32(pageBytes(c.f.pace, int(c.f.opts.PageBytes)))}
	for i, p := range run {
		req.Claims[i] = p.PartitionVersion
	}
	page, err = call(ctx, c.session(source), pullMethod, req)
	if err == nil && (int64(page.Done) > int64(len(run)) || page.Done == 0 && len(page.Entries) == 0) {
		err = fmt.Errorf("%w: %w: a page that makes no progress (%d of %d partitions)", errPeer, errPage, page.Done, len(run))
	}
	return page, err
}

// merge returns when every object of the page is durable. Each is merged under
// the stamp that it was read under; a partition where that is not in force any
// more is left out.
func (c *round) merge(page PullPage, run []*part) (bytes int, err error) {
	b := batch{replica: c.f.opts.Replica}
	for _, e := range page.Entries {
		for len(run) > 0 && run[0].Partition != e.Ref.Partition { // both are in the same order
			run = run[1:]
		}
		if len(run) == 0 {
			err = fmt.Errorf("%w: %w: an object of partition %d, which was not asked for", errPeer, errPage, e.Ref.Partition)
			break
		}
		size := sizeOf(e.Ref, e.Object)
		bytes += size
		if run[0].out {
			continue
		}
		b.stamp = run[0].PlacementHash
		if _, err = b.apply(e); errors.Is(err, replica.ErrStaleRing) {
			c.abandon(run[0], err)
			err = nil
			continue
		}
		if err != nil {
			break
		}
		run[0].here.Add(int64(size))
	}
	c.f.metrics.streamed.add(len(b.waits), bytes)
	return bytes, errors.Join(err, b.wait())
}

// advance notes how far the partitions of a run came with a page.
func advance(page PullPage, run []*part) {
	for _, p := range run[:page.Done] {
		if !p.out {
			p.streamed, p.after = true, object.Ref{}
		}
	}
	n := len(page.Entries)
	if n == 0 || int(page.Done) == len(run) {
		return
	}
	if p := run[page.Done]; page.Entries[n-1].Ref.Partition == p.Partition && !p.out {
		p.after = page.Entries[n-1].Ref
	}
}

// catchUp goes through the keys of an owner in all partitions of a group that it
// confirmed, and gets what is lacking here.
func (c *round) catchUp(ctx context.Context, owner ring.NodeID, parts []*part) error {
	open := slices.DeleteFunc(slices.Clone(parts), func(p *part) bool {
		return p.out || !p.streamed || p.caughtUp[owner] || !contains(p.confirmed, owner)
	})
	if len(open) == 0 || c.isLost(owner) {
		return nil
	}
	claims := make([]ring.PartitionVersion, len(open))
	for i, p := range open {
		claims[i] = p.PartitionVersion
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
	claims := make([]ring.PartitionVersion, len(parts))
	for i, p := range parts {
		claims[i] = p.PartitionVersion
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
		p.caughtUp[owner] = p.caughtUp[owner] || slices.Contains(claims, p.PartitionVersion)
	}
	return nil
}

// compare goes through the keys that differ until what the owner held when it
// began is here.
func (c *round) compare(ctx context.Context, s *session, p *part) error {
	for range salts {
		err := s.walkAll(ctx, p.PartitionVersion, func(ctx context.Context, plan *keyPlan) error {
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
		page, err := s.fetchPage(ctx, p.PartitionVersion, refs, pageBytes(c.f.pace, int(c.f.opts.PageBytes)))
		if err != nil {
			return err
		}
		began := time.Now()
		_, bytes, err := s.merge(p.PartitionVersion, page.Entries)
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
