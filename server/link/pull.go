package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// This file copies keys from another site.

const (
	// maxConcurrentKeys limits the keys that one puller or request reads or merges at a time.
	maxConcurrentKeys = 64
	// keysTimeout limits the reads or merges of up to maxFetchKeys keys within one site.
	keysTimeout = 10 * time.Second
	// objectSizeFactor is the size limit for an object from another site, as a multiple of this
	// node's limit for a key. Merges may push an object beyond the limit of either site.
	objectSizeFactor = 4
)

// pull makes this site include the given versions of the other site. It reads up to concurrency
// keys at a time, and calls report with the number of remaining versions before each fetch. After
// an error, it returns the versions that this site may still lack.
func (s *Service) pull(
	ctx context.Context, peer *peer, versions []keyVersion, concurrency int, report func(remaining int),
) (rest []keyVersion, _ error) {
	for len(versions) > 0 {
		group := versions[:min(len(versions), maxFetchKeys)]
		later := versions[len(group):]

		// The claim precedes the comparison, which could otherwise miss a merge that has just
		// ended.
		c, own, busy, holder := s.claims.claim(peer.record.StoredName(), group)
		own, err := s.pullClaimed(ctx, peer, own, concurrency, func(remaining int) {
			s.claims.advance(c)
			report(remaining + len(busy) + len(later))
		})
		s.claims.release(c)

		if err == nil && len(own) == 0 && holder != nil {
			invariant.Rare("link: a puller waits for a key that is being fetched from another site")
			err = s.claims.await(ctx, holder)
		}

		versions = later
		if len(own)+len(busy) > 0 {
			versions = slices.Concat(own, busy, later)
		}
		if err != nil {
			return versions, err
		}
	}

	return nil, nil
}

// pullClaimed is like pull for at most maxFetchKeys versions, whose keys the caller has claimed. It
// may also return some of them without an error.
func (s *Service) pullClaimed(
	ctx context.Context, peer *peer, versions []keyVersion, concurrency int, report func(remaining int),
) (rest []keyVersion, _ error) {
	if len(versions) == 0 {
		return nil, nil
	}

	wanted, compared, err := s.compare(ctx, peer.record.StoredName(), versions, concurrency)
	for err == nil && len(wanted) > 0 {
		report(len(wanted) + len(versions) - compared)

		var bytes int
		if wanted, bytes, err = s.fetch(ctx, peer, wanted); err == nil {
			err = s.limiter.Wait(ctx, bytes)
		}
	}

	if err != nil {
		return versions, err
	}
	return versions[compared:], nil
}

// forEachKey calls do for the indexes from 0 to n-1 as one batch of the coordinator. It returns the
// error of the lowest index that failed.
func (s *Service) forEachKey(ctx context.Context, n, concurrency int, do func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithTimeout(ctx, keysTimeout)
	defer cancel()

	errs := make([]error, n)
	s.opts.Coordinator.RunBatch(ctx, n, max(1, concurrency), func(ctx context.Context, i int, err error) {
		errs[i] = err
		if err == nil {
			errs[i] = do(ctx, i)
		}
	})
	return cmp.Or(errs...)
}

// read performs a stable read of a key at this site.
func (s *Service) read(ctx context.Context, stored, key string) (object.Object, error) {
	res, err := s.opts.Coordinator.GetStable(ctx, stored, key, ring.NodeID{})
	if err != nil {
		return object.Object{}, fmt.Errorf("cannot read key %q: %w", key, err)
	}
	return res.Object, nil
}

func largestOf(versions []keyVersion) keyVersion {
	return slices.MaxFunc(versions, func(a, b keyVersion) int { return cmp.Compare(a.Size, b.Size) })
}

// objectsPerFetch returns how many objects of the given size fit in the memory of one fetch. It is
// at least 1.
func objectsPerFetch(size int) int { return max(1, maxFetchBytes/max(1, size)) }

// forEachVersion is like forEachKey for a function that reads the keys of versions. It lowers the
// concurrency until their objects fit in the memory of one fetch.
func (s *Service) forEachVersion(
	ctx context.Context, versions []keyVersion, concurrency int, do func(ctx context.Context, i int) error,
) error {
	if err := s.versionReads.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.versionReads.Release(1)
	return s.forEachKey(ctx, len(versions), min(concurrency, objectsPerFetch(largestOf(versions).Size)), do)
}

// compare reads at least one of the leading keys of versions. It returns those that merging would
// change, and the number that it has read. A slow site may never be able to read all keys within
// keysTimeout.
func (s *Service) compare(
	ctx context.Context, stored string, versions []keyVersion, concurrency int,
) (wanted []wantedKey, compared int, err error) {
	largest := largestOf(versions)
	if limit := objectSizeFactor * s.opts.MaxObjectBytes; largest.Size > limit {
		return nil, 0, fmt.Errorf(
			"key %q has %d bytes at the other site, but this node accepts at most %d: "+
				"raise max_value_bytes at this site, or make the key smaller",
			largest.Key, largest.Size, limit)
	}

	wanted = make([]wantedKey, len(versions))
	isRead := make([]bool, len(versions))
	err = s.forEachVersion(ctx, versions, concurrency, func(ctx context.Context, i int) error {
		v := &versions[i]
		local, err := s.read(ctx, stored, v.Key)
		if err == nil && !object.Merge(local, v.Object).Equal(local) {
			// The vector is copied, because it may share memory with the values.
			wanted[i] = wantedKey{Key: v.Key, Have: slices.Clone(local.Vector), size: v.Size}
		}
		isRead[i] = err == nil
		return err
	})

	compared = len(versions)
	if err != nil {
		compared = slices.Index(isRead, false)
		if compared == 0 {
			return nil, 0, err
		}
	}
	return slices.DeleteFunc(wanted[:compared], func(k wantedKey) bool { return k.Key == "" }), compared, nil
}

var errLinkChanged = errors.New("the link has been changed")

// fetch requests and merges at least one of the wanted keys. It returns the others, and the number
// of bytes that it has received.
func (s *Service) fetch(ctx context.Context, peer *peer, wanted []wantedKey) (rest []wantedKey, bytes int, err error) {
	if err := s.imports.Acquire(ctx, 1); err != nil {
		return nil, 0, err
	}
	defer s.imports.Release(1)

	// The view must be read first, then the link, and then the objects. See invariant 1.
	view := s.opts.Replica.View()
	r := peer.record
	current := s.opts.Replica.Buckets().Find(r.Name)
	if _, isListed := current.Link.Peer(peer.site.ID); !isListed || current.Link.ID != r.Link.ID {
		return nil, 0, errLinkChanged
	}

	from := source{r.Name, peer.site.ID}
	if current.Link.IsPausedFor(from.Site) {
		return nil, 0, errPausedHere
	}

	asked := wanted[:countThatFit(wanted)]
	reply, err := peer.call(ctx, opFetch, fetchRequestEncoding.Append(nil, asked), fetchReplyEncoding)
	if err != nil {
		return nil, 0, err
	}

	s.peerPressure.Observe(float64(reply.Pressure) / 100)

	isUnexpected := func(o fetchedObject) bool { return o.Index >= len(asked) || o.Object.IsRegister() }
	if len(reply.Objects) == 0 || slices.ContainsFunc(reply.Objects, isUnexpected) {
		return nil, 0, errors.New("the other site responded with objects that were not requested")
	}

	// The link may have been paused while the request was under way. See invariant 7.
	s.merges.add(from, 1)
	defer s.merges.add(from, -1)
	if s.isPaused(from) {
		return nil, 0, errPausedHere
	}

	err = s.forEachKey(ctx, len(reply.Objects), maxFetchKeys, func(ctx context.Context, i int) error {
		return s.merge(ctx, view, r.StoredName(), asked[reply.Objects[i].Index], reply.Objects[i].Object)
	})
	if err != nil {
		return nil, 0, err
	}

	for _, o := range reply.Objects {
		asked[o.Index].Key, bytes = "", bytes+o.Object.Size()
	}

	return slices.DeleteFunc(wanted, func(k wantedKey) bool { return k.Key == "" }), bytes, nil
}

// countThatFit returns how many of the leading keys to request at once. It is at least 1.
func countThatFit(wanted []wantedKey) int {
	bytes := 0
	for i, k := range wanted {
		bytes += len(k.Key) + version.SizeVector(k.Have) + k.size
		if bytes > maxFetchBytes && i > 0 {
			return i
		}
	}
	return len(wanted)
}

// merge writes a fetched object to this site's replicas, under the view from before the fetch.
func (s *Service) merge(ctx context.Context, view *ring.View, stored string, k wantedKey, o object.Object) error {
	if o.Absent() {
		return nil // The other site has purged the key, so this site has had its tombstone.
	}

	if slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return k.Have.Covers(s.Dot) }) {
		local, err := s.read(ctx, stored, k.Key)
		if err != nil {
			return err
		}
		var ok bool
		if o, ok = object.MergeOmitted(local, o, k.Have); !ok {
			return fmt.Errorf("key %q was purged or pruned while it was being fetched", k.Key)
		}
	}

	if err := s.opts.Coordinator.MergeStable(ctx, view, stored, k.Key, o); err != nil {
		return fmt.Errorf("cannot write key %q: %w", k.Key, err)
	}

	s.metrics.mergedKeys.Inc()
	return nil
}
