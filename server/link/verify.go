package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/client/admin"
	"starling/internal/sleep"
	"starling/store/bucket"
	"starling/store/object"
)

// This file compares the sites of a link in pairs. Each site of a pair checks that it has what the
// other has, by reading the versions of all keys from a separate change feed. A verification
// changes nothing.

const (
	// A step of a verification stops reading after stepDuration, or once it has found maxStepKeys
	// keys that this site lacks. One more frame may follow.
	stepDuration, maxStepKeys = 5 * time.Second, 1000
	// catchUpTimeout is how long a step waits for the link to deliver the keys that this site
	// lacks, and recheckInterval is how often it reads them again.
	catchUpTimeout, recheckInterval = 20 * time.Second, 250 * time.Millisecond
	// maxClockDifference is how far the other site's clock may be ahead without a false result.
	maxClockDifference = 2 * time.Second
	// probeTimeout is how long a step waits for a site that is known to be disconnected. The site
	// may have just returned, because the state of a link changes only after some seconds.
	probeTimeout = 2 * time.Second
	// maxVerifySteps limits the steps that a node performs at a time.
	maxVerifySteps = 2
	// maxStepAttempts is the number of times that CatchUp tries a step.
	maxStepAttempts = 10
)

// A comparison checks that one site of a pair has the writes of the other.
type comparison struct {
	site bucket.Site
	// isAtPeer is true if that site is checked, and false if this site is.
	isAtPeer bool
}

// prefix returns the start of the cursors of c. A cursor of a change feed follows it.
func (c comparison) prefix() string {
	if c.isAtPeer {
		return "there." + formatID(c.site.ID) + "."
	}
	return "here." + formatID(c.site.ID) + "."
}

// isAboutSite reports whether cursor continues a comparison with the site that has the given ID.
func isAboutSite(cursor string, id uint64) bool {
	_, rest, _ := strings.Cut(cursor, ".")
	return strings.HasPrefix(rest, formatID(id)+".")
}

// comparisonsWith returns a comparison with each of the sites.
func comparisonsWith(sites []bucket.Site, isAtPeer bool) (list []comparison) {
	for _, site := range sites {
		list = append(list, comparison{site, isAtPeer})
	}
	return list
}

// A Verification is the result of one step of [Service.Verify].
type Verification struct {
	verifyStep
	// Site names the other site of the step. IsAtPeer is true if the step has checked that site,
	// and false if it has checked this site.
	Site     string
	IsAtPeer bool
	// DifferingProperties is set in the last step.
	DifferingProperties []admin.LinkProperty
}

// verifyStep is the result of checking that one site has some of the keys of the other.
type verifyStep struct {
	// Cursor continues the verification. It is empty after the last step.
	Cursor       string
	ComparedKeys int64
	// Lacking lists the keys of which the site lacks a write.
	Lacking []string
	// IsDelayed is true if the link had not yet passed those writes in the feed, so it may still
	// deliver them.
	IsDelayed bool
}

// Verify performs one step of comparing a bucket with the site that has the given name or ID, or
// with all sites if that is empty. A step takes less than [admin.VerifyTimeout], and the first has
// an empty cursor. Any node can continue a verification.
//
// This site is checked against all others first. Once the others have what this site has, they
// therefore also have each other's writes.
func (s *Service) Verify(ctx context.Context, name, nameOrID, cursor string) (v Verification, err error) {
	r := s.opts.Cluster.Map().Buckets.Find(name)
	id, err := findPeerID(r, nameOrID)
	if err != nil {
		return v, err
	}

	peers := selectPeers(&r.Link, id)
	if len(peers) == 0 && r.Link.IsPaired() {
		return v, fmt.Errorf("%w: all other sites of bucket %s have been removed", ErrConflict, name)
	}
	if len(peers) == 0 {
		return v, fmt.Errorf("%w: the invitation for bucket %s has not been accepted yet", ErrConflict, name)
	}

	// The previous step may have run on a node that had not yet learned of a site's removal.
	if slices.ContainsFunc(r.Link.Sites.Removed(), func(id uint64) bool { return isAboutSite(cursor, id) }) {
		cursor = ""
	}

	all := append(comparisonsWith(peers, false), comparisonsWith(peers, true)...)
	i := slices.IndexFunc(all, func(c comparison) bool { return cursor == "" || strings.HasPrefix(cursor, c.prefix()) })
	if i < 0 {
		return v, fmt.Errorf("%w: the cursor does not come from a verification of these sites", ErrInvalid)
	}

	c := all[i]
	v = Verification{Site: c.site.Name, IsAtPeer: c.isAtPeer}
	v.verifyStep, err = s.compareStep(ctx, r, c, strings.TrimPrefix(cursor, c.prefix()))

	switch {
	case errors.Is(err, ErrRejected) || errors.Is(err, errExpired):
		return v, fmt.Errorf("%w: site %s: %v", ErrConflict, c.site.Name, err)
	case err != nil:
		return v, fmt.Errorf("cannot compare with site %s: %w", c.site.Name, err)
	case v.Cursor != "":
		v.Cursor = c.prefix() + v.Cursor
	case i+1 < len(all):
		v.Cursor = all[i+1].prefix()
	default:
		s.pollPullers(ctx)
		for _, site := range peers {
			v.DifferingProperties = append(v.DifferingProperties, s.status(r, site).DifferingProperties...)
		}
	}

	return v, nil
}

// compareStep performs one step of c. It takes and returns a cursor of a change feed.
func (s *Service) compareStep(
	ctx context.Context, r bucket.Record, c comparison, cursor string,
) (step verifyStep, err error) {
	switch {
	case r.Link.IsPausedFor(c.site.ID):
		return step, ErrPaused
	case !c.isAtPeer:
		return s.findLacking(ctx, r, c.site, cursor)
	}

	err = s.tryEachURL(ctx, r, c.site, func(p *peer) (err error) {
		step, err = p.call(ctx, opVerify, verifyRequestEncoding.Append(nil, cursor), verificationEncoding)
		return err
	})
	return step, err
}

// CatchUp waits until all other sites have every write that this site had acknowledged before the
// call, and then until this site has every write that they had acknowledged by then. It compares
// all keys of the bucket. It fails if the link with any site is down or paused, or does not deliver
// a write within 20 seconds, and as soon as the sites change.
func (s *Service) CatchUp(ctx context.Context, name string) error {
	l := s.opts.Cluster.Map().Buckets.Find(name).Link
	haveSitesChanged := func() bool {
		return s.opts.Cluster.Map().Buckets.Find(name).Link.Sites.Digest() != l.Sites.Digest()
	}

	var watcher sync.WaitGroup
	defer watcher.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// A removed site may never respond.
	watcher.Go(func() {
		for sleep.For(ctx, recheckInterval) == nil {
			if haveSitesChanged() {
				cancel()
			}
		}
	})

	err := s.catchUpWithAll(ctx, name, &l)
	if haveSitesChanged() {
		return errors.New("a site was added or removed during the comparison, so try again")
	}
	return err
}

// catchUpWithAll runs the comparisons of [Service.CatchUp] with the sites of l.
func (s *Service) catchUpWithAll(ctx context.Context, name string, l *bucket.Link) error {
	for _, c := range append(comparisonsWith(l.Peers(), true), comparisonsWith(l.Peers(), false)...) {
		if err := s.catchUpWith(ctx, name, c); err != nil {
			return fmt.Errorf("site %s: %w", c.site.Name, err)
		}
	}

	// Another site may know of a newcomer whose increments have not reached it yet.
	for _, site := range l.Peers() {
		if err := s.awaitSameList(ctx, name, site); err != nil {
			return fmt.Errorf("site %s: %w", site.Name, err)
		}
	}
	return nil
}

// catchUpWith runs all steps of c, and fails if a write is lacking.
func (s *Service) catchUpWith(ctx context.Context, name string, c comparison) error {
	for cursor, failures := "", 0; ; {
		r := s.opts.Cluster.Map().Buckets.Find(name)
		if err := s.CheckConnected(r, c.site); err != nil {
			return err
		}

		switch step, err := s.compareStep(ctx, r, c, cursor); {
		case err != nil:
			failures++
			if failures == maxStepAttempts || sleep.For(ctx, retryBackoff.Delay(failures)) != nil {
				return err
			}
		case len(step.Lacking) > 0:
			return fmt.Errorf("the link has not delivered all changes within %v", catchUpTimeout)
		case step.Cursor == "":
			return nil
		default:
			cursor, failures = step.Cursor, 0
		}
	}
}

// serveVerify handles opVerify.
func (s *Service) serveVerify(ctx context.Context, r bucket.Record, from bucket.Site, body []byte) ([]byte, error) {
	cursor, err := decodeRequest(verifyRequestEncoding, body)
	if err != nil {
		return nil, err
	}
	v, err := s.findLacking(ctx, r, from, cursor)
	return verificationEncoding.Append(nil, v), err
}

// findLacking finds the writes that this site lacks among the next keys of the other site. The
// cursors are those of the other site's feed.
func (s *Service) findLacking(
	ctx context.Context, r bucket.Record, site bucket.Site, cursor string,
) (verifyStep, error) {
	if !s.verifications.TryAcquire(1) {
		return verifyStep{}, fmt.Errorf("%w: this node is already running %d verifications; try again later",
			ErrConflict, maxVerifySteps)
	}
	defer s.verifications.Release(1)

	v, lacking, err := s.scan(ctx, r, site, cursor)
	// Most of these writes are merely on their way. A write is missing only if this site still
	// lacks it after the link has passed the time at which it was read.
	readAt := s.opts.Now().Add(maxClockDifference)
	deadline := time.Now().Add(catchUpTimeout)
	for isLast := false; err == nil && len(lacking) > 0 && !isLast; {
		if err = sleep.For(ctx, recheckInterval); err == nil {
			v.IsDelayed = s.status(r, site).Through.Before(readAt)
			isLast = !v.IsDelayed || time.Now().After(deadline)
			lacking, err = s.filterLacking(ctx, r, lacking)
		}
	}

	if err == nil && len(lacking) > 0 && s.status(r, site).State == admin.LinkCopying {
		err = fmt.Errorf(
			"%w: bucket %s is still being copied; verify it when all sites report the state following",
			ErrConflict, r.Name)
	}

	for _, k := range lacking {
		v.Lacking = append(v.Lacking, k.Key)
	}

	slices.Sort(v.Lacking)
	v.Lacking = slices.Compact(v.Lacking)
	return v, err
}

// scan reads the other site's feed for one step, and returns the versions that this site lacks.
func (s *Service) scan(
	ctx context.Context, r bucket.Record, site bucket.Site, cursor string,
) (v verifyStep, lacking []keyVersion, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	stopProbe := func() bool { return false }
	if state := s.CheckConnected(r, site); state != nil {
		silence := fmt.Errorf("%w, and the site did not respond within %v", state, probeTimeout)
		stopProbe = time.AfterFunc(probeTimeout, func() { cancel(silence) }).Stop
	}

	var stream *response
	var f changesFrame
	err = s.tryEachURL(ctx, r, site, func(p *peer) (err error) {
		stream, err = p.open(ctx, opChanges,
			changesRequestEncoding.Append(nil, changesRequest{Shards: 1, Cursor: cursor}))
		if err != nil {
			return err
		}

		// A node that cannot open its feed reports the failure in the first frame.
		if f, err = receiveFrame(stream); err != nil {
			stream.close()
		}
		return err
	})
	if stopProbe(); err != nil {
		return v, nil, err
	}
	defer stream.close()

	for start := time.Now(); ; f, err = receiveFrame(stream) {
		if err == nil {
			err = s.limiter.Wait(ctx, keyCost*len(f.Changes))
		}
		if err == nil {
			f.Changes, err = s.filterLacking(ctx, r, f.Changes)
		}
		if err != nil {
			return v, nil, err
		}

		v.ComparedKeys = v.ComparedKeys + f.SnapshotKeys
		lacking = append(lacking, f.Changes...)
		if !f.InSnapshot {
			return v, lacking, nil
		}
		if f.Blocked != "" && v.ComparedKeys == 0 && time.Since(start) >= stepDuration {
			return v, nil, fmt.Errorf("%w: it %s", ErrUnreachable, f.Blocked)
		}
		if f.Cursor != "" && (len(lacking) >= maxStepKeys || time.Since(start) >= stepDuration) {
			v.Cursor = f.Cursor
			return v, lacking, nil
		}
	}
}

// filterLacking returns the versions that this site does not include. It reorders versions.
func (s *Service) filterLacking(
	ctx context.Context, r bucket.Record, versions []keyVersion,
) (lacking []keyVersion, _ error) {
	// All keys of a group are read concurrently, so that even a slow site finishes a group within
	// keysTimeout. Sorting keeps a few large objects from making all groups small.
	slices.SortFunc(versions, func(a, b keyVersion) int { return cmp.Compare(b.Size, a.Size) })

	for len(versions) > 0 {
		group := versions[:min(len(versions), maxConcurrentKeys, objectsPerFetch(versions[0].Size))]
		versions = versions[len(group):]
		isLacking := make([]bool, len(group))
		err := s.forEachVersion(ctx, group, maxConcurrentKeys, func(ctx context.Context, i int) error {
			local, err := s.read(ctx, r.StoredName(), group[i].Key)
			isLacking[i] = lacksWrite(local, group[i].Object, s.opts.Now().UnixMilli())
			return err
		})
		if err != nil {
			return nil, err
		}

		for i, k := range group {
			if isLacking[i] {
				lacking = append(lacking, k)
			}
		}
	}

	return lacking, nil
}

// lacksWrite reports whether remote holds a write or a delete that local has not seen. It ignores
// what the sites may purge or prune at different times: keys without a live value, and entries of
// the vectors.
func lacksWrite(local, remote object.Object, nowMS int64) bool {
	if local.DeadAtMS() <= nowMS && remote.DeadAtMS() <= nowMS {
		return false
	}
	return !slices.EqualFunc(object.Merge(local, remote).Siblings, local.Siblings, func(s, t object.Sibling) bool {
		return s.Dot == t.Dot
	})
}
