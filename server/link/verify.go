package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/internal/sleep"
	"starling/store/bucket"
	"starling/store/object"
)

// This file compares the two sites of a link. Each site checks that it has what the other site has,
// by reading the versions of all keys from a separate change feed. A verification changes nothing.

const (
	// A step of a verification stops reading after stepDuration, or once it has found maxStepKeys
	// keys that this site lacks. One more frame may follow.
	stepDuration, maxStepKeys = 5 * time.Second, 1000
	// catchUpTimeout is how long a step waits for the link to deliver the keys that this site
	// lacks, and recheckInterval is how often it reads them again.
	catchUpTimeout, recheckInterval = 20 * time.Second, 250 * time.Millisecond
	// maxClockDifference is how far the other site's clock may be ahead without a false result.
	maxClockDifference = 2 * time.Second
	// maxVerifySteps limits the steps that a node performs at a time.
	maxVerifySteps = 2
	// maxStepAttempts is the number of times that CatchUp tries a step.
	maxStepAttempts = 10
)

// The cursor of a verification is one of these prefixes, followed by a cursor of a change feed.
const checkingHere, checkingThere = "here.", "there."

// A Verification is the result of one step of [Service.Verify].
type Verification struct {
	verifyStep
	// IsAtPeer is true if the step has checked the other site, and false if it has checked this
	// site.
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

// Verify performs one step of comparing a bucket at the two sites, which takes less than
// [admin.VerifyTimeout]. The first step has an empty cursor. Any node can continue a verification.
func (s *Service) Verify(ctx context.Context, name, cursor string) (v Verification, err error) {
	r := s.opts.Cluster.Map().Buckets.Find(name)
	switch {
	case !r.Link.Exists():
		return v, noLink(name)
	case !r.Link.IsPaired():
		return v, fmt.Errorf("%w: the invitation for bucket %s has not been accepted yet", ErrConflict, name)
	case r.Link.IsPaused:
		return v, ErrPaused
	}

	if feedCursor, ok := strings.CutPrefix(cursor, checkingThere); ok {
		err = s.tryEachURL(ctx, r, func(p *peer) (err error) {
			v.verifyStep, err = call(ctx, p, opVerify,
				verifyRequestEncoding.Append(nil, feedCursor), verificationEncoding)
			return err
		})
		v.IsAtPeer = true
		if v.Cursor != "" {
			v.Cursor = checkingThere + v.Cursor
		}
	} else if feedCursor, ok := strings.CutPrefix(cursor, checkingHere); ok || cursor == "" {
		v.verifyStep, err = s.findLacking(ctx, r, feedCursor)
		if v.Cursor != "" {
			v.Cursor = checkingHere + v.Cursor
		} else {
			v.Cursor = checkingThere
		}
	} else {
		err = fmt.Errorf("%w: the cursor does not come from a verification", ErrInvalid)
	}

	if err == nil && v.Cursor == "" {
		s.pollPullers(ctx)
		v.DifferingProperties = s.status(r).DifferingProperties
	}

	if errors.Is(err, ErrRejected) || errors.Is(err, errExpired) {
		err = fmt.Errorf("%w: %v", ErrConflict, err)
	}
	return v, err
}

// CatchUp waits until the other site has every write that this site had acknowledged before the
// call, and then until this site has every write that the other site had acknowledged by then. It
// compares all keys of the bucket. It fails if the link is down or paused, or does not deliver a
// write within 20 seconds.
func (s *Service) CatchUp(ctx context.Context, name string) error {
	for _, direction := range []string{checkingThere, checkingHere} {
		for cursor, failures := direction, 0; strings.HasPrefix(cursor, direction); {
			if err := s.CheckConnected(s.opts.Cluster.Map().Buckets.Find(name)); err != nil {
				return err
			}

			switch v, err := s.Verify(ctx, name, cursor); {
			case err != nil:
				failures++
				if failures == maxStepAttempts || sleep.For(ctx, retryBackoff.Delay(failures)) != nil {
					return err
				}
			case len(v.Lacking) > 0:
				return fmt.Errorf("the link has not delivered all changes within %v", catchUpTimeout)
			default:
				cursor, failures = v.Cursor, 0
			}
		}
	}

	return nil
}

// serveVerify handles opVerify.
func (s *Service) serveVerify(ctx context.Context, r bucket.Record, body []byte) ([]byte, error) {
	cursor, err := decodeRequest(verifyRequestEncoding, body)
	if err != nil {
		return nil, err
	}
	v, err := s.findLacking(ctx, r, cursor)
	return verificationEncoding.Append(nil, v), err
}

// findLacking finds the writes that this site lacks among the next keys of the other site. The
// cursors are those of the other site's feed.
func (s *Service) findLacking(ctx context.Context, r bucket.Record, cursor string) (verifyStep, error) {
	if !s.verifications.TryAcquire(1) {
		return verifyStep{}, fmt.Errorf("%w: this node is already running %d verifications; try again later",
			ErrConflict, maxVerifySteps)
	}
	defer s.verifications.Release(1)

	v, lacking, err := s.scan(ctx, r, cursor)
	// Most of these writes are merely on their way. A write is missing only if this site still
	// lacks it after the link has passed the time at which it was read.
	readAt := s.opts.Now().Add(maxClockDifference)
	deadline := time.Now().Add(catchUpTimeout)
	for isLast := false; err == nil && len(lacking) > 0 && !isLast; {
		if err = sleep.For(ctx, recheckInterval); err == nil {
			v.IsDelayed = s.status(r).Through.Before(readAt)
			isLast = !v.IsDelayed || time.Now().After(deadline)
			lacking, err = s.filterLacking(ctx, r, lacking)
		}
	}

	if err == nil && len(lacking) > 0 && s.status(r).State == admin.LinkCopying {
		err = fmt.Errorf(
			"%w: bucket %s is still being copied; verify it when both sites report the state following",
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
	ctx context.Context, r bucket.Record, cursor string,
) (v verifyStep, lacking []keyVersion, err error) {
	var stream *response
	var f changesFrame
	err = s.tryEachURL(ctx, r, func(p *peer) (err error) {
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
	if err != nil {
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
