package antientropy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"starling/antientropy/purge"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// PurgeServerOptions configures a [PurgeServer]. All is needed but Hold, the times
// and Now.
type PurgeServerOptions struct {
	// Replica is this node's copies.
	Replica *replica.Replica
	// Boot numbers the start of the store. It is never the same for two starts.
	Boot  uint64
	Epoch Epoch
	// BumpEvery is the least time between two bumps of the epoch by this node.
	BumpEvery time.Duration
	// Hold has this node's exchanges leave partitions alone for a while; may be
	// nil.
	Hold func(partitions []uint32, d time.Duration)
	// MinAge is how old, by this node's clock, a tombstone must be before it is
	// a candidate, and how long ago a value must have expired.
	MinAge time.Duration
	// Now is the wall clock; default time.Now.
	Now func() time.Time
}

// PurgeServer does a member's part of a purge.
type PurgeServer struct {
	opts   PurgeServerOptions
	bumper *bumper
}

// NewPurgeServer checks the options.
func NewPurgeServer(o PurgeServerOptions) (*PurgeServer, error) {
	switch {
	case o.Replica == nil || o.Epoch == nil:
		return nil, errors.New("antientropy: Replica and Epoch must be set")
	case o.MinAge < 0 || o.BumpEvery < 0:
		return nil, errors.New("antientropy: a time is below zero")
	}
	if o.Hold == nil {
		o.Hold = func([]uint32, time.Duration) {}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return &PurgeServer{opts: o, bumper: newBumper(o.Epoch, o.Replica, o.BumpEvery)}, nil
}

// holdTime is how long exchanges leave a partition alone that is purged: longer
// than it takes all owners to do it, so that none gives its tombstones back to
// another that has purged already. Should one, they are purged again.
const holdTime = 5 * time.Second

// HandleBump has the epoch bumped above this one, for all who ask at about the same
// time at once.
func (s *PurgeServer) HandleBump(ctx context.Context, above uint64) (Bumped, error) {
	return s.bumper.bump(ctx, above)
}

// due is the time before which what dies now is old enough, Unix milliseconds.
func (s *PurgeServer) due() int64 { return s.opts.Now().Add(-s.opts.MinAge).UnixMilli() }

// candidates lists keys of some partitions that are due, from behind after: so
// many, and about so many bytes of names and vectors, at most. next is where to go
// on, zero if there are no others.
func (s *PurgeServer) candidates(ctx context.Context, partitions []uint32, after object.Ref, most, bytes int) (keys []purge.Key, next object.Ref, err error) {
	due := s.due()
	for _, p := range partitions {
		if p < after.Partition {
			continue
		}
		if p > after.Partition {
			after = object.Ref{}
		}
		for c, err := range s.opts.Replica.Candidates(p, after, due) {
			if err = errors.Join(err, ctx.Err()); err != nil {
				return nil, next, fmt.Errorf("antientropy: candidates of partition %d: %w", p, err)
			}
			if len(keys) == most || bytes < 0 {
				return keys, keys[len(keys)-1].Ref, nil
			}
			k := purge.Key{Ref: c.Ref, Hash: c.Hash, Action: purge.Prune, Vector: c.Vector}
			if c.Delete {
				k.Action = purge.Delete
			}
			keys = append(keys, k)
			bytes -= purge.Size(c.Ref, c.Vector)
		}
	}
	return keys, object.Ref{}, ctx.Err()
}

// HandleVerify answers about times at which this node went by what the request names.
// What it says is on disk. A view is in force only when all that was written under
// another is done, so it is enough to look at the view first.
func (s *PurgeServer) HandleVerify(ctx context.Context, req purge.Request) (purge.Verification, error) {
	p, err := s.place(req)
	if err != nil {
		return purge.Verification{}, err
	}
	reply := purge.Verification{Boot: s.opts.Boot, Holdings: make([]purge.Holding, len(req.Partitions)),
		HintWrites: make([]uint64, len(req.Partitions)), States: make([]purge.State, len(req.Keys))}
	actors, due := map[version.Actor]struct{}{}, s.due()
	for i := range req.Keys {
		if err := ctx.Err(); err != nil {
			return purge.Verification{}, err
		}
		k := &req.Keys[i]
		if pl, ok := p.of(k.Ref.Partition); ok {
			reply.States[i] = s.look(contains(pl.Owners, s.opts.Replica.Self()), k, due, actors)
		}
	}
	for i, part := range req.Partitions {
		if pl, ok := p.of(part.Number); ok {
			reply.Holdings[i], reply.HintWrites[i] = s.survey(contains(pl.Owners, s.opts.Replica.Self()), part.Number)
		}
		// They are read after the rows: whoever minted in one before is named.
		if part.Actors && len(actors) <= MaxActors {
			for _, a := range s.opts.Replica.Actors(part.Number) {
				actors[a] = struct{}{}
			}
		}
	}
	if len(actors) > MaxActors {
		refusePrunes(req, &reply)
	} else {
		reply.Actors = slices.Collect(maps.Keys(actors))
	}
	reply.Epoch = s.opts.Replica.View().Epoch()
	var agreed []object.Ref
	for i, state := range reply.States {
		if state == purge.Agreed {
			agreed = append(agreed, req.Keys[i].Ref)
		}
	}
	if err := s.opts.Replica.Sync(); err != nil {
		return purge.Verification{}, err
	}
	return reply, s.opts.Replica.Persist(ctx, agreed)
}

// refusePrunes leaves nothing to prune in the partitions whose actors are too many
// to be named.
func refusePrunes(req purge.Request, reply *purge.Verification) {
	for i := range req.Partitions {
		if req.Partitions[i].Actors {
			reply.Holdings[i] = purge.Unknown
		}
	}
}

// placed are the placements that a request was made by, if this node goes by them.
type placed map[uint32]ring.Placement

func (p placed) of(partition uint32) (ring.Placement, bool) {
	pl, ok := p[partition]
	return pl, ok
}

func (s *PurgeServer) place(req purge.Request) (placed, error) {
	if most := max(len(req.Keys), len(req.Partitions)); most > MaxPurgeKeys {
		return nil, fmt.Errorf("antientropy: purge of %d keys or partitions, at most %d", most, MaxPurgeKeys)
	}
	v := s.opts.Replica.View()
	if v == nil {
		return nil, errors.New("antientropy: no ring yet")
	}
	p := placed{}
	for _, part := range req.Partitions {
		if pl, ok := v.LookupPlacement(part.Number); ok && v.Epoch() >= req.Epoch && pl.LayoutHash() == part.Layout {
			p[part.Number] = pl
		}
	}
	return p, nil
}

// survey finds out whether this node has anything of a partition, but for an owner,
// who is asked about each key anyway. The count of hint writes is read on both
// sides of the look at the hints, so that none comes between the two unseen.
func (s *PurgeServer) survey(owner bool, partition uint32) (has purge.Holding, writes uint64) {
	writes = s.opts.Replica.HintWrites(partition)
	if owner {
		return purge.Something, writes
	}
	root, err := s.opts.Replica.Root(partition)
	if err != nil {
		return purge.Unknown, writes
	}
	hints, err := s.opts.Replica.HintsIn(partition)
	switch {
	case err != nil:
		return purge.Unknown, writes
	case root.Keys > 0 || hints || s.opts.Replica.HintWrites(partition) != writes:
		return purge.Something, writes
	default:
		return purge.Nothing, writes
	}
}

// look finds out about a key. What cannot be read is refused. The actors of the
// siblings of a key to prune are added to actors.
func (s *PurgeServer) look(owner bool, k *purge.Key, due int64, actors map[version.Actor]struct{}) purge.State {
	hints, err := s.opts.Replica.Hinted(k.Ref)
	if err != nil {
		return purge.Refused
	}
	if len(hints) > 0 {
		return purge.Hinted
	}
	o, err := s.opts.Replica.Get(k.Ref)
	switch {
	case err != nil:
		return purge.Refused
	case !owner && k.Vector.Descends(o.Vector):
		return purge.Agreed
	case owner && k.Action == purge.Prune && o.Vector.Descends(k.Vector):
		for i := range o.Siblings {
			actors[o.Siblings[i].Dot.Actor] = struct{}{}
		}
		return purge.Agreed
	case owner && k.Action == purge.Delete && o.Hash(k.Ref.Bucket, k.Ref.Key) == k.Hash:
		if !dead(o, due) {
			return purge.Early
		}
		return purge.Agreed
	default:
		return purge.Differs
	}
}

// dead: everything in the object was deleted or has expired before a time, Unix
// milliseconds.
func dead(o object.Object, beforeMS int64) bool {
	return !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.DeadAtMS() >= beforeMS })
}

// HandlePurge answers with how many keys it is done, durably: nothing is held of them
// any more, whether it was before or not, or, at an owner that is to prune, the vector
// has none of the entries. A key is left alone when this node does not go by the
// placement and the epoch of the request. On an error some may be gone; each was right
// by itself.
func (s *PurgeServer) HandlePurge(ctx context.Context, req purge.Request) (done uint32, err error) {
	p, err := s.place(req)
	if err != nil {
		return 0, err
	}
	held := make([]uint32, len(req.Partitions))
	for i, part := range req.Partitions {
		held[i] = part.Number
	}
	s.opts.Hold(held, holdTime)
	var waits []func() error
	var oldCopies []object.Ref // unlike an owner's row, an old copy may hold a value that was deleted
	for i := range req.Keys {
		if err = ctx.Err(); err != nil {
			break
		}
		k := &req.Keys[i]
		pl, ok := p.of(k.Ref.Partition)
		if !ok {
			continue
		}
		finished, wait, failure := s.forgetUnder(pl, k)
		if wait != nil {
			waits = append(waits, wait)
			if !contains(pl.Owners, s.opts.Replica.Self()) {
				oldCopies = append(oldCopies, k.Ref)
			}
		}
		if failure == nil && finished {
			done++
		}
	}
	for _, wait := range slices.Backward(waits) { // the last one covers all
		err = errors.Join(err, wait())
	}
	if err == nil && len(oldCopies) > 0 {
		err = s.opts.Replica.Persist(ctx, oldCopies)
	}
	if err != nil {
		return 0, err
	}
	return done, nil
}

// forgetUnder forgets a key while its partition is placed so. Another epoch does
// not matter, and may come up at any time.
func (s *PurgeServer) forgetUnder(pl ring.Placement, k *purge.Key) (finished bool, wait func() error, err error) {
	owner := contains(pl.Owners, s.opts.Replica.Self())
	for {
		err = s.opts.Replica.WithPlacement(k.Ref, pl.Hash, func() (err error) {
			finished, wait, err = s.forget(owner, k)
			return err
		})
		now, ok := s.opts.Replica.View().LookupPlacement(k.Ref.Partition)
		if err == nil || !ok || now.Hash == pl.Hash || now.LayoutHash() != pl.LayoutHash() {
			return finished, wait, err
		}
		pl = now
	}
}

// forget does with one key what it is to be purged for, and says whether
// nothing is left to do.
func (s *PurgeServer) forget(owner bool, k *purge.Key) (finished bool, wait func() error, err error) {
	if owner && k.Action == purge.Prune {
		return s.opts.Replica.Prune(k.Ref, k.Vector)
	}
	o, err := s.opts.Replica.Get(k.Ref)
	if err != nil {
		return false, nil, err
	}
	hash := o.Hash(k.Ref.Bucket, k.Ref.Key)
	if o.Absent() || owner && hash == k.Hash && dead(o, math.MaxInt64) || !owner && k.Vector.Descends(o.Vector) {
		// What made it absent may not be durable yet: Purge has a wait for that.
		return s.opts.Replica.Purge(k.Ref, hash)
	}
	return false, nil, nil
}
