package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
)

// stream copies the partitions of g from g.source, page by page. It skips partitions that were
// already copied or whose placement has changed on either node.
func (r *round) stream(ctx context.Context, g group) error {
	remaining := slices.DeleteFunc(slices.Clone(g.parts), func(p *part) bool { return p.abandoned || p.streamed })
	for len(remaining) > 0 {
		if r.shouldStop() || lacksSpace(r.f.opts.Disk) {
			r.requestNextRound()
			return nil
		}

		run := remaining[:runLength(remaining)]
		page, err := r.page(ctx, g.source, run)
		if errors.Is(err, replica.ErrStaleRing) { // The error refers to the first partition; see HandlePull.
			r.abandon(remaining[0], err)
			remaining = remaining[1:]
			continue
		}

		if err != nil {
			return err
		}

		began := time.Now()
		bytes, err := r.merge(page, run)
		if err != nil {
			return err
		}

		advance(page, run)
		remaining = remaining[page.Done:]
		if len(remaining) > 0 && remaining[0].abandoned {
			remaining = remaining[1:]
		}

		if err := r.throttle(ctx, bytes, time.Since(began)); err != nil {
			return err
		}
	}

	return nil
}

// runLength returns how many partitions from the start of parts can be pulled in one request. A
// partly copied partition must be the first in its request, because a request has only one resume
// position.
func runLength(parts []*part) int {
	n := 1
	for n < len(parts) && parts[n].after == (object.Ref{}) {
		n++
	}
	return n
}

// page requests one page. The owner sends nothing more until the next request.
func (r *round) page(ctx context.Context, source ring.NodeID, run []*part) (page PullPage, err error) {
	req := PullRequest{
		Partitions: make([]ring.PartitionVersion, len(run)),
		After:      run[0].after,
		MaxBytes:   uint32(pageBytes(r.f.limiter, r.limits.pageBytes)),
	}

	for i, p := range run {
		req.Partitions[i] = p.PartitionVersion
	}

	page, err = r.session(source).call(ctx, pullMethod, req)
	if err == nil && (int64(page.Done) > int64(len(run)) || page.Done == 0 && len(page.Entries) == 0) {
		err = fmt.Errorf("%w: %w: page makes no progress (%d of %d partitions done)",
			errPeer, errBadReply, page.Done, len(run))
	}
	return page, err
}

// merge merges the objects of a page into the local replica and waits until they are durable. It
// skips any partition whose placement has changed since the page was requested.
func (r *round) merge(page PullPage, run []*part) (bytes int, err error) {
	writes := make([]replica.Write, 0, len(page.Entries))
	parts := make([]*part, 0, len(page.Entries)) // the partition of each write
	for _, e := range page.Entries {
		for len(run) > 0 && run[0].Partition != e.Ref.Partition { // The entries and run are in the same order.
			run = run[1:]
		}

		if len(run) == 0 {
			err = fmt.Errorf("%w: %w: page contains an object of partition %d, which was not requested",
				errPeer, errBadReply, e.Ref.Partition)
			break
		}

		bytes += sizeOf(e.Ref, e.Object)
		if !run[0].abandoned {
			w := store.Write{Ref: e.Ref, Object: e.Object, Transferred: true, FromOwner: true}
			writes = append(writes, replica.Write{Write: w, PlacementHash: run[0].PlacementHash})
			parts = append(parts, run[0])
		}
	}

	r.f.opts.Replica.Apply(writes)
	stored := 0
	for i, p := range parts {
		w := &writes[i]
		switch mergeErr := awaitMerge(w); {
		case mergeErr == nil:
			p.received.Add(int64(sizeOf(w.Ref, w.Object)))
		case !errors.Is(mergeErr, replica.ErrStaleRing):
			err = cmp.Or(err, mergeErr)
		case !p.abandoned:
			invariant.Rare("transfer: the placement changes during a page")
			r.abandon(p, mergeErr)
		}

		if w.Err == nil {
			stored++
		}
	}

	r.f.metrics.streamed.add(stored, bytes)
	return bytes, err
}

// advance records the progress that a page made in each partition of run.
func advance(page PullPage, run []*part) {
	for _, p := range run[:page.Done] {
		if !p.abandoned {
			p.streamed = true
			p.after = object.Ref{}
		}
	}

	n := len(page.Entries)
	if n == 0 || int(page.Done) == len(run) {
		return
	}
	if p := run[page.Done]; page.Entries[n-1].Ref.Partition == p.Partition && !p.abandoned {
		p.after = page.Entries[n-1].Ref
	}
}

// catchUp compares the given partitions with an owner's replicas and fetches the objects that are
// missing locally. It skips partitions whose placement that owner has not confirmed, and returns
// the partitions that it has finished.
func (r *round) catchUp(ctx context.Context, owner ring.NodeID, parts []*part) (current []*part, _ error) {
	open := slices.DeleteFunc(slices.Clone(parts), func(p *part) bool {
		return p.abandoned || !p.streamed || p.caughtUp[owner] || !slices.Contains(p.confirmed, owner)
	})
	if len(open) == 0 || r.isUnreachable(owner) {
		return nil, nil
	}

	s := r.session(owner)
	same, err := s.equal(ctx, versionsOf(open))
	if err != nil {
		return nil, err
	}

	for _, p := range open {
		err := error(nil)
		if !same[p.Partition] {
			err = r.compare(ctx, s, p)
		}

		switch {
		case err == nil:
			current = append(current, p)
		case errors.Is(err, errRoundTimeout):
			r.requestNextRound()
		case errors.Is(err, errPeer) || ctx.Err() != nil:
			return nil, err
		default:
			r.abandon(p, err)
		}
	}

	return current, nil
}

// fetchMetadata copies the partitions' metadata from an owner, and then marks the partitions as
// caught up with that owner.
func (r *round) fetchMetadata(ctx context.Context, owner ring.NodeID, parts []*part) error {
	versions := versionsOf(parts)
	if r.f.opts.FetchMetadata != nil && len(versions) > 0 {
		var err error
		if versions, err = r.f.opts.FetchMetadata(ctx, owner, versions); err != nil {
			return peerError(err)
		}
	}

	for _, p := range parts {
		p.caughtUp[owner] = p.caughtUp[owner] || slices.Contains(versions, p.PartitionVersion)
	}

	return nil
}

// compare compares a partition key by key with an owner's replica and fetches the newer versions.
// On success, this node has all data that the owner held when the comparison began, which
// may have been in an earlier round.
//
// A version may arrive without a journal entry only if all owners have it; see "Ring changes" in
// docs/design/changes.md. The snapshot and the versions from the first owner get no entries,
// because the comparisons with the other owners follow. Each of those journals every difference
// that it finds.
func (r *round) compare(ctx context.Context, s *session, p *part) error {
	s.isTransfer = !slices.ContainsFunc(p.confirmed, func(id ring.NodeID) bool { return p.caughtUp[id] })

	// Only the latest comparison can resume. An earlier one would skip the versions that have since
	// arrived without journal entries.
	at := &p.comparison
	if at.owner != s.peer {
		*at = comparisonProgress{owner: s.peer}
	}

	for ; at.passes < salts; at.passes++ {
		err := s.walkAfter(ctx, p.PartitionVersion, at.after, nil, func(ctx context.Context, plan *keyPlan) error {
			if err := r.f.opts.Replica.Journals().AddKeys(slices.Concat(plan.push, plan.concurrent)); err != nil {
				return err
			}
			if err := r.fetch(ctx, s, p, append(plan.fetch, plan.concurrent...)); err != nil {
				return err
			}

			at.after = plan.upTo // The last page resets the position.
			if plan.more && r.shouldStop() {
				return errRoundTimeout
			}

			return nil
		})
		if err != nil {
			return err
		}
	}

	*at = comparisonProgress{}
	return nil
}

// fetch fetches objects and waits until they are durable locally.
func (r *round) fetch(ctx context.Context, s *session, p *part, refs []object.Ref) error {
	for len(refs) > 0 {
		page, err := s.fetchPage(ctx, p.PartitionVersion, refs, pageBytes(r.f.limiter, r.limits.pageBytes))
		if err != nil {
			return err
		}

		began := time.Now()
		_, bytes, err := s.merge(p.PartitionVersion, page.Entries)
		if err != nil {
			return err
		}

		p.received.Add(int64(bytes))
		r.f.metrics.fetched.add(len(page.Entries), bytes)

		var worked time.Duration
		if r.limits.pausesAfterFetch {
			worked = time.Since(began)
		}
		if err := r.throttle(ctx, bytes, worked); err != nil {
			return err
		}

		refs = refs[page.Done:]
		if len(refs) > 0 && r.shouldStop() {
			return errRoundTimeout // The objects fetched so far are durable, so no progress is lost.
		}
	}

	return nil
}
