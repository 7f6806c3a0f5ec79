package gc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"starling/antientropy/purge"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/version"
)

// This file adds one rule to the purge: a round may include a key of a linked bucket only if,
// before the round began, every owner at every other site had confirmed the same object, under the
// same list of sites. docs/design/links.md has the safety argument.

// Sites sends the purge's requests to the other sites of linked buckets. Its errors are shown to
// operators, so they must not contain the names of buckets or keys.
type Sites interface {
	// CheckConnected returns an error if a request to the site is known to be futile. It does not
	// block.
	CheckConnected(b bucket.Record, to bucket.Site) error
	// CheckPurge calls [Collector.HandleCheck] at the site.
	CheckPurge(ctx context.Context, b bucket.Record, to bucket.Site, p Proposal) (Consent, error)
	// FinishPurge calls [Collector.HandleFinish] at the site.
	FinishPurge(ctx context.Context, b bucket.Record, to bucket.Site, p Proposal) ([]Observation, error)
}

// Limits on a [Proposal].
const (
	MaxProposalKeys = DefaultCollectKeys / linkedKeyWeight
	// MaxProposalBytes limits the approximate encoded size of the keys and their objects.
	MaxProposalBytes = 4 << 20
	// linkedKeyWeight is the number of ordinary keys that a key of a linked bucket displaces from a
	// round.
	linkedKeyWeight = 4
)

// A Proposal lists the keys of one bucket that a site wants to purge.
type Proposal struct {
	Keys []ProposedKey
	// Keep lists the actors that the proposing site needs in the vectors of the keys to prune.
	Keep []version.Actor
	// Sites is the [bucket.Sites.Digest] of the proposing site's list.
	Sites uint64
}

// A ProposedKey is one key of a [Proposal].
type ProposedKey struct {
	Key    string
	Action purge.Action
	// Object has no values. It takes the place of a hash, because hashes differ between sites.
	Object object.Object
}

// Consent is a site's response to a [Proposal].
type Consent struct {
	// Agreed lists the indexes of the proposed keys that all owners have confirmed.
	Agreed []uint32
	// Keep lists the actors that this site needs in the vectors of the keys to prune.
	Keep []version.Actor
	// Obstacle describes the members that have blocked keys, if any.
	Obstacle string
}

// An Observation is the result of a complete round for a proposed key whose action is
// [purge.Observe].
type Observation struct {
	// Index is the position of the key in the proposal.
	Index int
	// Vector is the union of the owners' version vectors in the new epoch.
	Vector version.Vector
}

var errListsDiffer = errors.New("the two sites do not have the same list of sites yet")

// HandleCheck reports which keys of a proposal all owners at this site hold on disk. It deletes
// nothing, but an owner may rewrite a key; see [PurgeServer.verifyDelete]. It agrees to no key
// while partitions move at this site, because [Collector.HandleFinish] could not succeed.
func (c *Collector) HandleCheck(ctx context.Context, b bucket.Record, p Proposal) (Consent, error) {
	core, err := c.newProposedRound(b, p)
	if err != nil {
		return Consent{}, err
	}

	if blockers := c.transferBlockers(); len(blockers) > 0 {
		return Consent{Obstacle: c.describe(blockers)}, nil
	}

	c.runUntil(ctx, core, purge.Bumping)
	consent := Consent{Keep: core.KeptActors(), Obstacle: c.describe(core.Blockers())}
	agreed := keysOf(core, b)
	for i, k := range p.Keys {
		if agreed[k.Key] {
			consent.Agreed = append(consent.Agreed, uint32(i))
		}
	}

	return consent, ctx.Err()
}

// HandleFinish runs a complete round for the keys of a proposal. All owners at all other sites
// must have confirmed them. It returns an error if the round was aborted, but not if single keys
// were blocked.
func (c *Collector) HandleFinish(ctx context.Context, b bucket.Record, p Proposal) ([]Observation, error) {
	core, err := c.newProposedRound(b, p)
	if err != nil {
		return nil, err
	}

	c.runUntil(ctx, core, purge.Done)
	res := core.Result()
	c.metrics.count(len(p.Keys), res)
	if res.Stopped {
		return nil, errors.New(cmp.Or(c.describe(res.Blockers), "the round was aborted"))
	}

	var observations []Observation
	stored := b.StoredName()
	for i, k := range p.Keys {
		if v, ok := core.Observed()[c.refOf(stored, k.Key)]; ok {
			observations = append(observations, Observation{Index: i, Vector: v})
		}
	}
	return observations, ctx.Err()
}

// refOf returns the Ref of a key at this site. The node must have a ring.
func (c *Collector) refOf(stored, key string) object.Ref {
	partitions := c.opts.Local.opts.Replica.View().Ring().Config().Partitions
	return object.Ref{Partition: uint32(ring.Partition(stored, key, partitions)), Bucket: stored, Key: key}
}

// newProposedRound starts a round for the keys that another site of bucket b has proposed.
func (c *Collector) newProposedRound(b bucket.Record, p Proposal) (*purge.Round, error) {
	local := c.opts.Local.opts.Replica
	stored := b.StoredName()
	buckets := local.Buckets()
	v, ok := c.view()

	// The proposing site checks only the sites in its own list. The round ends unless all members
	// have the list that is compared here.
	if l := buckets.Find(b.Name).Link; !ok || l.ID != b.Link.ID || l.Sites.Digest() != p.Sites {
		return nil, errListsDiffer
	}

	v.Links = buckets.LinkDigest()
	v.Keep = p.Keep
	keys := make([]purge.Key, len(p.Keys))
	for i, k := range p.Keys {
		if k.Object.Absent() && k.Action != purge.Observe || k.Action < purge.Delete || k.Action > purge.Observe {
			return nil, errors.New("a proposed key has no object or no valid action")
		}
		keys[i] = purge.Key{
			Ref:    c.refOf(stored, k.Key),
			Hash:   k.Object.Hash(stored, k.Key),
			Action: k.Action,
			Vector: k.Object.Vector,
		}
	}

	slices.SortFunc(keys, func(a, b purge.Key) int { return a.Ref.Compare(b.Ref) })
	return purge.New(v, keys), nil
}

func (c *Collector) describe(blockers []purge.Blocker) string {
	var texts []string
	for _, b := range blockers {
		texts = append(texts, c.opts.PeerName(b.Node)+" "+b.Reason)
	}
	return strings.Join(texts, "; ")
}

// keysOf returns the keys of bucket b that are still part of a round.
func keysOf(core *purge.Round, b bucket.Record) map[string]bool {
	keys := map[string]bool{}
	stored := b.StoredName()
	for ref := range core.Refs() {
		if ref.Bucket == stored {
			keys[ref.Key] = true
		}
	}
	return keys
}

// linkedRound holds a leader's state for the linked buckets during one round.
type linkedRound struct {
	r *Collector
	// buckets is the registry by which the round decides which buckets are linked.
	buckets bucket.Registry
	// links has an element for each linked bucket in which the scan has found a candidate.
	links []*linkedBucket
}

// linkedBucket holds the keys of one linked bucket during a round.
type linkedBucket struct {
	record   bucket.Record
	stored   string
	proposal Proposal
	bytes    int
	// peers lists the other sites. errs has an element for each, which explains why some or all of
	// the keys cannot be purged.
	peers []bucket.Site
	errs  []error
}

func (b *linkedBucket) hasFailed() bool { return errors.Join(b.errs...) != nil }

// find returns the state of the bucket with the given stored name, or nil if the bucket is not
// linked.
func (l *linkedRound) find(stored string) *linkedBucket {
	name, _, _ := bucket.ParseStoredName(stored)
	record := l.buckets.Find(name)
	if !record.Link.IsPaired() {
		return nil
	}

	if i := slices.IndexFunc(l.links, func(b *linkedBucket) bool { return b.stored == stored }); i >= 0 {
		return l.links[i]
	}

	b := &linkedBucket{record: record, stored: stored, peers: record.Link.Peers()}
	b.proposal.Sites = record.Link.Sites.Digest()
	for _, peer := range b.peers {
		err := errors.New("this node cannot contact other sites")
		if sites := l.r.opts.Sites; sites != nil && stored == record.StoredName() {
			err = sites.CheckConnected(record, peer)
		}
		b.errs = append(b.errs, err)
	}

	l.links = append(l.links, b)
	return b
}

// weight returns how much of a round's capacity a key of the bucket takes, or 0 if the scan should
// skip the bucket. The tombstones that pile up while a site is away then do not delay other
// buckets.
func (l *linkedRound) weight(stored string) int {
	switch b := l.find(stored); {
	case b == nil:
		return 1
	case b.hasFailed():
		return 0
	}
	return linkedKeyWeight
}

// proposeAll adds the candidates in linked buckets to the proposals of those buckets.
func (l *linkedRound) proposeAll(candidates []purge.Key) {
	for i := range candidates {
		if b := l.find(candidates[i].Ref.Bucket); b != nil {
			l.propose(b, &candidates[i])
		}
	}
}

// check sends the proposals to the other sites. It returns the candidates that the round may
// include, in their original order, and the actors that it must not prune.
func (l *linkedRound) check(ctx context.Context, candidates []purge.Key) (keys []purge.Key, keep []version.Actor) {
	var mu sync.Mutex
	votes := map[[2]string]int{}
	l.forEachPeer(func(b *linkedBucket, peer bucket.Site) error {
		consent, err := l.r.opts.Sites.CheckPurge(ctx, b.record, peer, b.proposal)
		if err != nil {
			return err
		}

		mu.Lock()
		defer mu.Unlock()

		keep = append(keep, consent.Keep...)
		for _, i := range slices.Compact(slices.Sorted(slices.Values(consent.Agreed))) {
			if int(i) < len(b.proposal.Keys) {
				votes[[2]string{b.stored, b.proposal.Keys[i].Key}]++
			}
		}

		if consent.Obstacle != "" {
			return errors.New(consent.Obstacle)
		}
		return nil
	})

	return slices.DeleteFunc(candidates, func(k purge.Key) bool {
		b := l.find(k.Ref.Bucket)
		return b != nil && votes[[2]string{k.Ref.Bucket, k.Ref.Key}] < len(b.peers)
	}), keep
}

// propose adds a candidate to the proposal of its bucket, and updates k to describe the proposed
// object. It skips a key that does not fit, cannot be read, or has been written since it became a
// tombstone.
func (l *linkedRound) propose(b *linkedBucket, k *purge.Key) {
	o, err := l.r.opts.Local.opts.Replica.Get(k.Ref)
	if err != nil || o.Absent() && k.Action != purge.Observe ||
		k.Action == purge.Delete && o.Hash(k.Ref.Bucket, k.Ref.Key) != k.Hash {
		return
	}

	o = o.WithoutValues()
	b.bytes += len(k.Ref.Key) + o.Size()
	if b.bytes <= MaxProposalBytes && len(b.proposal.Keys) < MaxProposalKeys {
		k.Vector = o.Vector
		b.proposal.Keys = append(b.proposal.Keys, ProposedKey{Key: k.Ref.Key, Action: k.Action, Object: o})
	}
}

// finish asks the other sites to purge the keys that the round has proven. It withdraws a bucket's
// keys if a site fails to do so, because that site would only send the tombstones back.
func (l *linkedRound) finish(ctx context.Context, core *purge.Round) {
	for _, b := range l.links {
		proven := keysOf(core, b.record)
		b.proposal.Keys = slices.DeleteFunc(b.proposal.Keys, func(k ProposedKey) bool { return !proven[k.Key] })
		b.proposal.Keep = core.KeptActors()
	}

	var mu sync.Mutex
	l.forEachPeer(func(b *linkedBucket, peer bucket.Site) error {
		_, err := l.r.opts.Sites.FinishPurge(ctx, b.record, peer, b.proposal)
		if err != nil {
			mu.Lock()
			defer mu.Unlock()
			core.Withdraw(b.stored)
		}
		return err
	})
}

// observe asks the other sites to run a round for the keys that this site has observed. It returns
// the keys that have passed at all of their sites, with the union of the sites' vectors.
func (l *linkedRound) observe(ctx context.Context, local vectors) vectors {
	for _, b := range l.links {
		b.proposal.Keys = slices.DeleteFunc(b.proposal.Keys, func(k ProposedKey) bool {
			_, ok := local[l.r.refOf(b.stored, k.Key)]
			return !ok
		})
	}

	var mu sync.Mutex
	all, votes := maps.Clone(local), map[object.Ref]int{}
	l.forEachPeer(func(b *linkedBucket, peer bucket.Site) error {
		observations, err := l.r.opts.Sites.FinishPurge(ctx, b.record, peer, b.proposal)
		if err != nil {
			return err
		}

		mu.Lock()
		defer mu.Unlock()

		isCounted := map[int]bool{}
		for _, o := range observations {
			if o.Index < len(b.proposal.Keys) && !isCounted[o.Index] {
				ref := l.r.refOf(b.stored, b.proposal.Keys[o.Index].Key)
				all[ref] = version.Merge(all[ref], o.Vector)
				votes[ref]++
				isCounted[o.Index] = true
			}
		}
		return nil
	})

	maps.DeleteFunc(all, func(ref object.Ref, _ version.Vector) bool {
		b := l.find(ref.Bucket)
		return b != nil && votes[ref] < len(b.peers)
	})
	return all
}

// forEachPeer calls send concurrently for each other site of the buckets that have proposed keys.
// It waits for all calls, and records their errors.
func (l *linkedRound) forEachPeer(send func(*linkedBucket, bucket.Site) error) {
	var calls sync.WaitGroup
	for _, b := range l.links {
		if len(b.proposal.Keys) == 0 {
			continue
		}

		for i, peer := range b.peers {
			calls.Go(func() { b.errs[i] = cmp.Or(send(b, peer), b.errs[i]) })
		}
	}
	calls.Wait()
}

// addBlockers adds the sites that have blocked keys to the blockers of a round. They are attributed
// to this node, because the nodes of other sites are not members.
func (l *linkedRound) addBlockers(blockers []purge.Blocker) []purge.Blocker {
	self := l.r.opts.Local.opts.Replica.Self()
	for _, b := range l.links {
		for n, err := range b.errs {
			if err == nil {
				continue
			}

			reason := fmt.Sprintf("waits for site %s of link %s: %v", b.peers[n].Name, b.record.Link.Name(), err)
			if i := slices.IndexFunc(blockers, func(x purge.Blocker) bool { return x.Node == self }); i >= 0 {
				blockers[i].Reason += "; " + reason
			} else {
				blockers = append(blockers, purge.Blocker{Node: self, Reason: reason})
			}
		}
	}

	return blockers
}

// blockingSites returns the names of the sites that have blocked keys.
func (l *linkedRound) blockingSites() (names []string) {
	for _, b := range l.links {
		for i, err := range b.errs {
			if err != nil {
				names = append(names, b.peers[i].Name)
			}
		}
	}
	return names
}
