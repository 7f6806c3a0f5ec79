package gc

// "Trimming maps and counters" in docs/design/deletes.md has the safety argument for this file.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"starling/antientropy/purge"
	"starling/internal/sleep"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

const (
	// trimInterval is the time between the rounds of a Trimmer. A round needs at most one epoch.
	trimInterval = 3 * time.Minute
	// trimStep is the usual time between the steps of a round, in which replicas catch up.
	trimStep = 10 * time.Second
	// trimKeyBytes is the approximate memory that a round needs for a key, apart from its name and
	// values.
	trimKeyBytes = 224
)

// TrimmerOptions configures a [Trimmer]. All fields are required.
type TrimmerOptions struct {
	// Collector sends the requests of the Trimmer. It does not have to be running.
	Collector *Collector
	// DropsGarbage must be false without anti-entropy, which replicates the trimmed objects.
	DropsGarbage bool
	// DiskBytes returns the capacity of the store's disk, or -1 if it is unknown.
	DiskBytes func() int64
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
}

// A Trimmer deletes this node's old idempotency records, and drops the garbage of the merging
// keys in the partitions that this node leads. Both need the same proof: that the local replica
// includes every earlier write to the key that can still arrive anywhere. The key may be written
// throughout.
type Trimmer struct {
	opts      TrimmerOptions
	collector *Collector
	local     *replica.Replica

	// garbageAfter is the key after which the next search for garbage starts.
	garbageAfter object.Ref
	// lastPeriod is the start of the flush interval in which the last round has run.
	lastPeriod time.Time
	// plan is the result of the last scan of the records.
	plan         recordPlan
	overdueBytes atomic.Int64
	// largestBytes is the result of [Trimmer.LargestGarbage]. passBytes is the same for the current
	// pass over the keys, which can take several rounds.
	largestBytes atomic.Int64
	passBytes    int64
}

// NewTrimmer returns a Trimmer.
func NewTrimmer(o TrimmerOptions) *Trimmer {
	return &Trimmer{opts: o, collector: o.Collector, local: o.Collector.opts.Local.opts.Replica}
}

// Run runs a round every few minutes until ctx is done. The node must have a ring.
func (t *Trimmer) Run(ctx context.Context) error {
	for sleep.For(ctx, untilNextMultiple(trimInterval)) == nil {
		if err := t.round(ctx); err != nil && ctx.Err() == nil {
			t.collector.opts.Logger.Warn("failed to trim maps and counters; will retry", "err", err)
		}
	}
	return nil
}

// LargestGarbage returns the size in bytes of the largest object in which the latest rounds have
// found garbage.
func (t *Trimmer) LargestGarbage() int64 { return t.largestBytes.Load() }

// noteSizes updates the result of [Trimmer.LargestGarbage] after a search for garbage.
func (t *Trimmer) noteSizes(garbage map[object.Ref]object.Object) {
	for _, o := range garbage {
		t.passBytes = max(t.passBytes, int64(o.Size()))
	}

	isPassDone := t.garbageAfter == object.Ref{}
	if isPassDone || t.passBytes > t.largestBytes.Load() {
		t.largestBytes.Store(t.passBytes)
	}
	if isPassDone {
		t.passBytes = 0
	}
}

// vectors maps keys to version vectors.
type vectors = map[object.Ref]version.Vector

// round proves and trims one batch of keys. It continues after an error, and returns the first.
func (t *Trimmer) round(ctx context.Context) error {
	server := t.collector.opts.Local
	beforeMS := server.cutoffForAge(expireMargin)
	recordsBeforeMS := server.cutoffForAge(expireMargin + datatype.DedupWindowMS*time.Millisecond)
	garbage, err := t.findGarbage(ctx, beforeMS)
	t.noteSizes(garbage)

	// A proof makes the owners of busy keys flush. Garbage slows down requests, but records can
	// wait for the next flush interval, unless the last round had no room for all of them.
	period := time.Now().Truncate(t.collector.opts.FlushInterval())
	if len(garbage) == 0 && t.plan.after == (object.Ref{}) && period.Equal(t.lastPeriod) {
		return err
	}
	t.lastPeriod = period

	refs := slices.AppendSeq(slices.Collect(maps.Keys(garbage)), maps.Keys(t.plan.keys))
	slices.SortFunc(refs, object.Ref.Compare)
	proven := t.prove(ctx, slices.Compact(refs))

	pause := t.newPacer(ctx)
	for _, ref := range slices.SortedFunc(maps.Keys(garbage), object.Ref.Compare) {
		if seen, ok := proven[ref]; ok && pause() == nil {
			err = cmp.Or(err, t.dropGarbage(ref, garbage[ref], seen, beforeMS))
		}
	}

	return cmp.Or(err, t.scanRecords(ctx, proven, recordsBeforeMS))
}

// prove runs a purge round that only observes the given keys, which must be sorted. For each key
// that passes, it returns a vector that covers the owners of all sites in the new epoch. The
// caller may trim the key if the local replica has seen that vector.
func (t *Trimmer) prove(ctx context.Context, refs []object.Ref) vectors {
	if len(t.collector.transferBlockers()) > 0 {
		return nil
	}

	keys := t.catchUp(ctx, refs)
	linked := t.newLinkedRound()
	linked.proposeAll(keys)
	if len(keys) == 0 || !waitForStep(ctx) {
		return nil
	}

	// As in a purge, the round must begin after the other sites have responded.
	keys, _ = linked.check(ctx, keys)
	if len(keys) == 0 || !waitForStep(ctx) {
		return nil
	}

	proven := linked.observe(ctx, t.observe(ctx, linked, keys, purge.Done))
	if len(proven) == 0 || !waitForStep(ctx) {
		return nil
	}
	return proven
}

// catchUp collects the owners' vectors of the given keys, and gives the local replica time to
// receive those writes. It returns the keys for which it has, with their local vectors.
func (t *Trimmer) catchUp(ctx context.Context, refs []object.Ref) (caughtUp []purge.Key) {
	keys := make([]purge.Key, len(refs))
	for i, ref := range refs {
		keys[i] = purge.Key{Ref: ref, Action: purge.Observe}
	}

	observed := t.observe(ctx, t.newLinkedRound(), keys, purge.Bumping)
	if len(observed) == 0 || !waitForStep(ctx) {
		return nil
	}

	for _, k := range keys {
		o, err := t.local.Get(k.Ref)
		if seen, ok := observed[k.Ref]; ok && err == nil && o.Vector.Descends(seen) {
			k.Vector = slices.Clone(o.Vector) // The clone does not pin the values.
			caughtUp = append(caughtUp, k)
		}
	}
	return caughtUp
}

// observe runs the steps of a round that precede the given step, and returns what it has observed.
func (t *Trimmer) observe(ctx context.Context, linked *linkedRound, keys []purge.Key, until purge.Step) vectors {
	c := t.collector
	v, _ := c.view()
	v.Links = linked.buckets.LinkDigest()
	core := purge.New(v, keys)
	c.runUntil(ctx, core, until)

	if core.Result().Bumped {
		c.metrics.epochs.Inc()
	}
	if blockers := linked.addBlockers(core.Blockers()); len(blockers) > 0 {
		c.opts.Logger.Debug("trimming is blocked", "reason", c.describe(blockers))
	}
	return core.Observed()
}

func (t *Trimmer) newLinkedRound() *linkedRound {
	return &linkedRound{r: t.collector, buckets: t.local.Buckets()}
}

// waitForStep waits for the next step of a round, and reports whether ctx is still live. The steps
// of all members are aligned, so that they share one epoch.
func waitForStep(ctx context.Context) bool {
	return sleep.For(ctx, trimStep/5) == nil && sleep.For(ctx, untilNextMultiple(trimStep)) == nil
}

// A budget limits the keys that are selected for a round. Records and garbage each have their own,
// so that neither delays the other.
type budget struct{ keys, bytes int }

func (t *Trimmer) newBudget() budget {
	return budget{keys: max(1, t.collector.opts.Keys/2), bytes: roundBytes / 2}
}

func (b *budget) isSpent() bool { return b.keys <= 0 || b.bytes <= 0 }

// spend accounts for a key with the given weight (see linkedRound.weight). A negative weight undoes
// an earlier call.
func (b *budget) spend(ref object.Ref, weight int) {
	b.keys -= weight
	b.bytes -= weight * (len(ref.Bucket) + len(ref.Key) + trimKeyBytes)
}

// findGarbage returns the next batch of objects whose garbage this node should drop. It skips
// unreadable keys and partitions, and returns the first error.
func (t *Trimmer) findGarbage(ctx context.Context, beforeMS int64) (_ map[object.Ref]object.Object, firstErr error) {
	if !t.opts.DropsGarbage || beforeMS <= 0 {
		return nil, nil
	}

	found := map[object.Ref]object.Object{}
	linked := t.newLinkedRound()
	room := t.newBudget()
	after := t.garbageAfter
	t.garbageAfter = object.Ref{}

	for _, p := range t.collector.ledPartitions() {
		if p < after.Partition {
			continue
		}
		if p > after.Partition {
			after = object.Ref{}
		}

		for c, err := range t.local.GarbageCandidates(p, after) {
			if err = cmp.Or(err, ctx.Err()); err != nil {
				firstErr = cmp.Or(firstErr, err)
				break
			}

			weight := linked.weight(c.Ref.Bucket)
			o, err := t.local.Get(c.Ref)
			firstErr = cmp.Or(firstErr, err)
			if err != nil || weight == 0 || !canDropGarbage(o, beforeMS) {
				continue
			}

			found[c.Ref] = o
			room.spend(c.Ref, weight)
			room.bytes -= o.Size()
			if room.isSpent() {
				t.garbageAfter = c.Ref
				return found, firstErr
			}
		}
	}

	return found, firstErr
}

// canDropGarbage reports whether a proof for o would allow dropping anything. Without this check, a
// key whose garbage must stay would raise the epoch in every round.
func canDropGarbage(o object.Object, beforeMS int64) bool {
	_, ok := datatype.DropGarbage(o, o, version.Dot{Actor: 1, Seq: 1}, beforeMS)
	return ok
}

// dropGarbage drops the garbage of the object proven from the local replica, provided that the
// replica includes the writes in seen. Anti-entropy or the key's next write carries the result to
// the other owners. If a crash loses it, a later round repeats it.
func (t *Trimmer) dropGarbage(ref object.Ref, proven object.Object, seen version.Vector, beforeMS int64) error {
	_, err := t.local.Update(ref, t.local.PlacementHash(ref.Partition), object.OpID{},
		func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
			if !o.Vector.Descends(seen) {
				return nil, object.Sibling{}, datatype.ErrUnchanged
			}
			if u, ok := datatype.DropGarbage(o, proven, dot, beforeMS); ok {
				return u.Supersedes, u.Sibling, nil
			}
			return nil, object.Sibling{}, datatype.ErrUnchanged
		})

	if errors.Is(err, datatype.ErrUnchanged) || errors.Is(err, replica.ErrStaleRing) ||
		errors.Is(err, replica.ErrGone) {
		return nil
	}
	return err
}
