package gc

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"starling/antientropy/purge"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// PurgeServerOptions configures a [PurgeServer]. Replica, Boot and Epoch are required.
type PurgeServerOptions struct {
	// Replica holds this node's data.
	Replica *replica.Replica
	// Boot is the boot number of the store. It differs for every start.
	Boot  uint64
	Epoch Epoch
	// BumpInterval is the minimum interval between epoch bumps by this node.
	BumpInterval time.Duration
	// Hold, if not nil, suspends this node's exchanges of the partitions for d; see
	// [antientropy.Exchanger.Hold].
	Hold func(partitions []uint32, d time.Duration)
	// MinAge is how long a key must have been deleted or expired, by this node's clock, before it
	// may be purged.
	MinAge time.Duration
	// SteadyNow returns the time without the clock's forward steps within the given period, or the
	// Unix epoch if that time is unknown. The default returns time.Now.
	SteadyNow func(period time.Duration) time.Time
}

// PurgeServer handles the verify, purge and epoch requests of the tombstone purge protocol. Every
// member runs one.
type PurgeServer struct {
	opts   PurgeServerOptions
	bumper *bumper
}

// NewPurgeServer validates the options and returns a PurgeServer.
func NewPurgeServer(o PurgeServerOptions) (*PurgeServer, error) {
	switch {
	case o.Replica == nil || o.Epoch == nil:
		return nil, errors.New("gc: Replica and Epoch must be set")
	case o.MinAge < 0 || o.BumpInterval < 0:
		return nil, errors.New("gc: MinAge and BumpInterval must not be negative")
	}

	if o.Hold == nil {
		o.Hold = func([]uint32, time.Duration) {}
	}
	if o.SteadyNow == nil {
		o.SteadyNow = func(time.Duration) time.Time { return time.Now() }
	}
	return &PurgeServer{opts: o, bumper: newBumper(o.Epoch, o.Replica, o.BumpInterval)}, nil
}

// holdTime is how long anti-entropy is suspended for a partition during a purge. It gives all
// owners time to delete a tombstone, so that anti-entropy does not copy it back to an owner that
// has already deleted it. If that does happen, the tombstone is purged again.
const holdTime = 5 * time.Second

// HandleBump raises the epoch to a value that exceeds the argument above. Requests that arrive at
// about the same time share one bump.
func (s *PurgeServer) HandleBump(ctx context.Context, above uint64) (BumpReply, error) {
	return s.bumper.bump(ctx, above)
}

// cutoffMS returns the time, in Unix milliseconds, before which a key must have been deleted or
// expired to be purged.
func (s *PurgeServer) cutoffMS() int64 { return s.cutoffForAge(s.opts.MinAge) }

// cutoffForAge returns the time, in Unix milliseconds, before which a timestamp has at least the
// given age. If the time is unknown, no timestamp precedes the result.
func (s *PurgeServer) cutoffForAge(age time.Duration) int64 {
	return s.opts.SteadyNow(age).Add(-age).UnixMilli()
}

// candidates returns the next batch of purgeable keys in the given partitions, starting after the
// given key. The batch has at most limit keys and approximately the given size in bytes. A key
// counts as often as the weight of its bucket, and buckets of weight 0 are skipped. next is the
// position to resume from, or zero if no candidates remain.
func (s *PurgeServer) candidates(
	ctx context.Context, partitions []uint32, after object.Ref, limit, bytes int, weight func(bucket string) int,
) (keys []purge.Key, next object.Ref, err error) {
	var slice slicer
	due := s.cutoffMS()
	for _, p := range partitions {
		if p < after.Partition {
			continue
		}
		if p > after.Partition {
			after = object.Ref{}
		}

		for c, err := range s.candidatesIn(p, after, due, weight) {
			if err = errors.Join(err, slice.step(ctx)); err != nil {
				return nil, next, fmt.Errorf("list purge candidates of partition %d: %w", p, err)
			}
			if limit <= 0 || bytes < 0 {
				return keys, keys[len(keys)-1].Ref, nil
			}

			k := purge.Key{Ref: c.Ref, Hash: c.Hash, Action: purge.Prune, Vector: c.Vector}
			if c.Delete {
				k.Action = purge.Delete
			}

			keys = append(keys, k)
			w := weight(c.Ref.Bucket)
			limit, bytes = limit-w, bytes-w*purge.Size(c.Ref, c.Vector)
		}
	}

	return keys, object.Ref{}, ctx.Err()
}

// afterAllKeys sorts after every valid key.
var afterAllKeys = strings.Repeat("\xff", store.MaxKeyBytes+1)

// candidatesIn is like [replica.Replica.Candidates], but seeks past the buckets of weight 0.
func (s *PurgeServer) candidatesIn(
	partition uint32, after object.Ref, dueMS int64, weight func(bucket string) int,
) iter.Seq2[store.Candidate, error] {
	return func(yield func(store.Candidate, error) bool) {
		for mustSeek := true; mustSeek; {
			mustSeek = false
			for c, err := range s.opts.Replica.Candidates(partition, after, dueMS) {
				mustSeek = err == nil && weight(c.Ref.Bucket) == 0
				if mustSeek {
					after = object.Ref{
						Partition: partition,
						Bucket:    c.Ref.Bucket,
						Key:       afterAllKeys,
					}
					break
				}
				if !yield(c, err) {
					return
				}
			}
		}
	}
}

// HandleVerify returns the local state of the requested partitions and keys, after making that
// state durable. Only a request with an epoch also protects deleted hints against a loss of the
// log. HandleVerify rejects partitions for which this node's placement does not match the request
// or its epoch is too old.
//
// It is enough to check the ring view once at the start, because a view is installed only after all
// writes under the previous view have finished.
func (s *PurgeServer) HandleVerify(ctx context.Context, req purge.Request) (purge.Verification, error) {
	p, err := s.matchPlacements(req)
	if err != nil {
		return purge.Verification{}, err
	}

	reply := purge.Verification{
		Boot:       s.opts.Boot,
		Presence:   make([]purge.Presence, len(req.Partitions)),
		HintWrites: make([]uint64, len(req.Partitions)),
		States:     make([]purge.State, len(req.Keys)),
	}

	actors := map[version.Actor]struct{}{}
	due := s.cutoffMS()

	var slice slicer
	for i := range req.Keys {
		if err := slice.step(ctx); err != nil {
			return purge.Verification{}, err
		}
		k := &req.Keys[i]
		var vector version.Vector
		if pl, ok := p.of(k.Ref.Partition); ok {
			reply.States[i], vector = s.verifyKey(slices.Contains(pl.Owners, s.opts.Replica.Self()), k, due, actors)
		}
		if k.Action == purge.Observe {
			reply.Vectors = append(reply.Vectors, slices.Clone(vector)) // The clone does not pin the values.
		}
	}

	for i, part := range req.Partitions {
		if pl, ok := p.of(part.Number); ok {
			isOwner := slices.Contains(pl.Owners, s.opts.Replica.Self())
			reply.Presence[i], reply.HintWrites[i] = s.checkPresence(isOwner, part.Number)
		}

		// Read the actors after the rows, so that the list includes every actor that wrote to those
		// rows.
		if part.Actors && len(actors) <= MaxActors {
			for _, a := range s.opts.Replica.Actors(part.Number) {
				actors[a] = struct{}{}
			}
		}
	}

	if len(actors) > MaxActors {
		rejectPrunes(req, &reply)
	} else {
		reply.Actors = slices.Collect(maps.Keys(actors))
	}

	reply.Links = s.opts.Replica.Buckets().LinkDigest()
	reply.Epoch = s.opts.Replica.View().Epoch()
	var agreed []store.PersistKey
	for i, state := range reply.States {
		k := &req.Keys[i]
		if state != purge.Agreed || len(k.Vector) == 0 {
			continue
		}

		// Unless the key is to be deleted, an owner confirms only that it has seen the vector.
		key := store.PersistKey{Ref: k.Ref}
		pl, _ := p.of(k.Ref.Partition)
		if k.Action != purge.Delete && slices.Contains(pl.Owners, s.opts.Replica.Self()) {
			key.Seen = k.Vector
		}
		agreed = append(agreed, key)
	}

	if err := s.opts.Replica.Sync(); err != nil {
		return purge.Verification{}, err
	}

	// Only the proof in the new epoch relies on hints and old replicas staying deleted. The earlier
	// steps must not flush for them, because hints are deleted all the time after a node returns.
	if req.Epoch == 0 {
		return reply, s.opts.Replica.PersistKeys(ctx, agreed)
	}
	return reply, s.opts.Replica.Persist(ctx, agreed)
}

// rejectPrunes marks the partitions with keys to prune as Unknown. It is used when there are too
// many actors to list.
func rejectPrunes(req purge.Request, reply *purge.Verification) {
	for i := range req.Partitions {
		if req.Partitions[i].Actors {
			reply.Presence[i] = purge.Unknown
		}
	}
}

// placements holds the requested partitions for which this node has the same placement as the
// leader.
type placements map[uint32]ring.Placement

func (p placements) of(partition uint32) (ring.Placement, bool) {
	pl, ok := p[partition]
	return pl, ok
}

func (s *PurgeServer) matchPlacements(req purge.Request) (placements, error) {
	if count := max(len(req.Keys), len(req.Partitions)); count > MaxPurgeKeys {
		return nil, fmt.Errorf("purge request has %d keys or partitions, the limit is %d", count, MaxPurgeKeys)
	}

	v := s.opts.Replica.View()
	if v == nil {
		return nil, errors.New("gc: no ring yet")
	}

	p := placements{}
	for _, part := range req.Partitions {
		if pl, ok := v.LookupPlacement(part.Number); ok && v.Epoch() >= req.Epoch && pl.LayoutHash() == part.Layout {
			p[part.Number] = pl
		}
	}
	return p, nil
}

// checkPresence reports whether this node has any data in a partition. An owner always reports
// [purge.HasData], because the leader queries owners about each key anyway. The hint write count
// is read before and after the check for hints, so that a concurrent hint write is not missed.
func (s *PurgeServer) checkPresence(owner bool, partition uint32) (presence purge.Presence, writes uint64) {
	writes = s.opts.Replica.Hints().Writes(partition)
	mayReread := func() bool {
		return s.opts.Replica.LostKeys().HasSetAsideRows(partition) ||
			s.opts.Replica.LostKeys().CheckDroppable(partition) != nil
	}
	if owner || mayReread() {
		return purge.HasData, writes
	}

	root, err := s.opts.Replica.Root(partition)
	if err != nil {
		return purge.Unknown, writes
	}

	hints, err := s.opts.Replica.Hints().HasPartition(partition)
	switch {
	case err != nil:
		return purge.Unknown, writes
	case root.Keys > 0 || hints || mayReread() || s.opts.Replica.Hints().Writes(partition) != writes:
		return purge.HasData, writes
	default:
		return purge.NoData, writes
	}
}

// verifyKey returns the state and vector of one key, or Rejected if the key cannot be read. For a
// key to prune, it adds the actors of the siblings to actors.
func (s *PurgeServer) verifyKey(
	owner bool, k *purge.Key, due int64, actors map[version.Actor]struct{},
) (purge.State, version.Vector) {
	// Rows may be restored or set aside during the reads, so check before and after them.
	if s.opts.Replica.LostKeys().MayReread(k.Ref) {
		return purge.Rejected, nil
	}

	hints, err := s.opts.Replica.Hints().ForKey(k.Ref)
	if err != nil {
		return purge.Rejected, nil
	}
	if len(hints) > 0 {
		return purge.Hinted, nil
	}

	o, err := s.opts.Replica.Get(k.Ref)
	switch {
	case err != nil || s.opts.Replica.LostKeys().MayReread(k.Ref):
		return purge.Rejected, nil
	case !owner && k.Vector.Descends(o.Vector):
		return purge.Agreed, o.Vector
	case owner && k.Action == purge.Observe && o.Vector.Descends(k.Vector):
		return purge.Agreed, o.Vector
	case owner && k.Action == purge.Prune && o.Vector.Descends(k.Vector):
		for i := range o.Siblings {
			actors[o.Siblings[i].Dot.Actor] = struct{}{}
		}
		return purge.Agreed, o.Vector
	case owner && k.Action == purge.Delete && o.Hash(k.Ref.Bucket, k.Ref.Key) == k.Hash:
		return s.verifyDelete(k, o, due)
	default:
		return purge.Differs, nil
	}
}

// verifyDelete implements verifyKey for an owner that stores o, the version that is to be deleted.
func (s *PurgeServer) verifyDelete(k *purge.Key, o object.Object, due int64) (purge.State, version.Vector) {
	switch sinceMS, err := s.opts.Replica.DeadSinceMS(k.Ref, k.Hash); {
	case err != nil:
		return purge.Rejected, nil
	case sinceMS >= due:
		return purge.TooRecent, nil
	}

	name, _, _ := bucket.ParseStoredName(k.Ref.Bucket)
	mode := s.opts.Replica.Buckets().Find(name).Properties.Mode
	if !datatype.OutlivesSiblings(mode, o, due) {
		return purge.Agreed, o.Vector
	}

	// The store knows only when the siblings expire, and would propose this key in every round.
	if err := s.rewrite(mode, k.Ref, datatype.JoinOutlived); err != nil {
		return purge.Rejected, nil
	}
	return purge.Differs, nil
}

// isDead reports whether every sibling of o was deleted or expired before the given time, in Unix
// milliseconds.
func isDead(o object.Object, beforeMS int64) bool {
	return !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.DeadAtMS() >= beforeMS })
}

// HandlePurge durably deletes or prunes the requested keys. It returns the number of keys that need
// no further work, including those that were already absent or pruned. It skips keys for which this
// node's placement does not match the request or its epoch is too old. After an error some keys may
// already be deleted, which is safe.
func (s *PurgeServer) HandlePurge(ctx context.Context, req purge.Request) (done uint32, err error) {
	p, err := s.matchPlacements(req)
	if err != nil {
		return 0, err
	}

	held := make([]uint32, len(req.Partitions))
	for i, part := range req.Partitions {
		held[i] = part.Number
	}

	s.opts.Hold(held, holdTime)
	var waits []func() error
	var oldReplicas []store.PersistKey // Keys deleted from non-owners, whose rows may hold stale live values.
	var slice slicer
	for i := range req.Keys {
		if err = slice.step(ctx); err != nil {
			break
		}

		k := &req.Keys[i]
		pl, ok := p.of(k.Ref.Partition)
		if !ok {
			continue
		}

		finished, wait, failure := s.purgeKeyUnder(pl, k)
		if wait != nil {
			waits = append(waits, wait)
			if !slices.Contains(pl.Owners, s.opts.Replica.Self()) {
				oldReplicas = append(oldReplicas, store.PersistKey{Ref: k.Ref})
			}
		}
		if failure == nil && finished {
			done++
		}
	}

	for _, wait := range slices.Backward(waits) { // Waiting for the last write covers the earlier ones.
		err = errors.Join(err, wait())
	}

	if err == nil && len(oldReplicas) > 0 {
		err = s.opts.Replica.Persist(ctx, oldReplicas)
	}
	if err != nil {
		return 0, err
	}
	return done, nil
}

// purgeKeyUnder purges a key, provided that its partition is still assigned to the nodes in pl. It
// retries if only the epoch has changed, which may happen at any time.
func (s *PurgeServer) purgeKeyUnder(pl ring.Placement, k *purge.Key) (finished bool, wait func() error, err error) {
	owner := slices.Contains(pl.Owners, s.opts.Replica.Self())
	for {
		err = s.opts.Replica.WithPlacement(k.Ref, pl.Hash, func() (err error) {
			finished, wait, err = s.purgeKey(owner, k)
			return err
		})
		current, ok := s.opts.Replica.View().LookupPlacement(k.Ref.Partition)
		if err == nil || !ok || current.Hash == pl.Hash || current.LayoutHash() != pl.LayoutHash() {
			return finished, wait, err
		}
		pl = current
	}
}

// purgeKey deletes or prunes one key. finished is true if the key needs no further work on this
// node.
func (s *PurgeServer) purgeKey(owner bool, k *purge.Key) (finished bool, wait func() error, err error) {
	if owner && k.Action == purge.Prune {
		return s.opts.Replica.Prune(k.Ref, k.Vector)
	}

	o, err := s.opts.Replica.Get(k.Ref)
	if err != nil {
		return false, nil, err
	}

	hash := o.Hash(k.Ref.Bucket, k.Ref.Key)
	if o.Absent() || owner && hash == k.Hash && isDead(o, math.MaxInt64) || !owner && k.Vector.Descends(o.Vector) {
		// An earlier deletion may not be durable yet, so call Purge even for an absent key to get
		// its wait function.
		return s.opts.Replica.Purge(k.Ref, hash)
	}
	return false, nil, nil
}
