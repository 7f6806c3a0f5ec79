package antientropy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
)

const (
	// forgetAfter is for how long a dropped bucket is left alone, as it may be used
	// again. Where there is little room for others it is not.
	forgetAfter = 10 * time.Minute
	// forgetEvery is between two looks for buckets to forget.
	forgetEvery = 30 * time.Second
	// forgetPause is the shortest pause between two rounds. It is longer where they are.
	forgetPause = 200 * time.Millisecond
	// crowded is how many records leave little room.
	crowded = bucket.MaxRecords / 2
	// forgetTime bounds one round: meanwhile nobody can write to its buckets.
	forgetTime = 5 * time.Second
)

// Buckets is the registry of buckets in the cluster map.
type Buckets interface {
	// Known returns the registry, and the incarnations that members have prepared.
	Known() (bucket.Registry, bucket.Prepared)
	// Update saves and publishes a change of the registry, and returns the result once this node
	// routes by it.
	Update(change func(bucket.Registry) bucket.Registry) (bucket.Registry, error)
}

// ForgetterOptions configures a [Forgetter]. All fields are required.
type ForgetterOptions struct {
	Self     ring.NodeID
	Store    *store.Store
	Sweeper  *Sweeper
	Peers    rpc.Caller
	Roster   Roster
	Liveness Liveness
	Epoch    Epoch
	Buckets  Buckets
	// TakesPart reports whether the node has reached its cluster since it started.
	TakesPart func() bool
	PeerName  func(ring.NodeID) string
	Logger    *slog.Logger
}

// A Forgetter has the cluster forget buckets that were dropped and are not used any
// more. The member that leads the purge does it, and all must answer:
//
//  1. Every member names the dropped buckets of which it holds anything: keys,
//     operations or hints. The others can go.
//  2. The leader closes them in the cluster map and bumps the epoch. Each member
//     obeys both before it answers, and has the map on disk: nothing is written to these
//     buckets any more, no message from before is taken, and what was deleted before the
//     first answer stays deleted.
//  3. Every member is asked again. What was written in between is found, and its
//     bucket opened again. The others are forgotten.
//
// Nobody but the member that closed a bucket opens or forgets it, so no two decide
// differently. If it stops in between it opens the bucket when it is back; if it is
// removed instead, the next leader does.
type Forgetter struct {
	opts  ForgetterOptions
	kicks chan struct{}

	mu sync.Mutex // a round at a time
	// seen is since when this node knows of each dropped bucket as it is.
	seen map[bucket.Record]time.Time
}

// NewForgetter returns a forgetter. Register its [Forgetter.Handler], and keep [Forgetter.Run] running.
func NewForgetter(o ForgetterOptions) *Forgetter {
	return &Forgetter{opts: o, kicks: make(chan struct{}, 1)}
}

// Handler returns the handler for the requests of the member that leads a round.
func (f *Forgetter) Handler() rpc.Handler { return bucketsMethod.Handle(f.held) }

func (f *Forgetter) registry() bucket.Registry {
	known, _ := f.opts.Buckets.Known()
	return known
}

// Changed must be called with the registry whenever that changes. It does not block.
func (f *Forgetter) Changed(g bucket.Registry) {
	if len(g) > crowded || slices.ContainsFunc(g, f.closedHere) {
		f.kick()
	}
}

func (f *Forgetter) kick() {
	select {
	case f.kicks <- struct{}{}:
	default:
	}
}

func (f *Forgetter) closedHere(r bucket.Record) bool { return r.ClosedBy == f.opts.Self }

// Run forgets buckets until ctx ends.
func (f *Forgetter) Run(ctx context.Context) error {
	tick := time.NewTicker(forgetEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		case <-f.kicks:
		}
		begun := time.Now()
		if err := f.Round(ctx, forgetAfter); err != nil && ctx.Err() == nil {
			f.opts.Logger.Debug("dropped buckets are not forgotten yet", "err", err)
			if slices.ContainsFunc(f.registry(), f.closedHere) {
				f.kick()
			}
		}
		_ = sleep.For(ctx, max(forgetPause, 4*time.Since(begun))) // The loop checks ctx.
	}
}

// Round forgets the unused buckets that were dropped at least the given time ago. It does nothing
// unless this node leads the purge. The error says why they cannot be forgotten yet.
func (f *Forgetter) Round(ctx context.Context, after time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.opts.TakesPart() {
		return errors.New("this node does not take part yet")
	}
	if slices.ContainsFunc(f.registry(), f.closedHere) { // by a round that was broken off
		if err := f.open(f.opts.Self); err != nil {
			return err
		}
	}
	members, leader := f.opts.Roster.Members()
	if leader != f.opts.Self {
		f.seen = nil
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, forgetTime)
	defer cancel()
	if err := f.openAbandoned(ctx, members); err != nil {
		return err
	}
	due := f.due(f.registry(), after)
	if len(due) == 0 {
		return nil
	}
	held, err := f.heldAnywhere(ctx)
	if err != nil {
		return err
	}
	for r := range f.seen {
		if held[r.Name] { // it is used, or will be deleted first
			f.seen[r] = time.Now()
			delete(due, r.Name)
		}
	}
	if len(due) == 0 {
		return nil
	}
	closed, err := f.opts.Buckets.Update(func(r bucket.Registry) bucket.Registry { return r.Close(due, f.opts.Self) })
	if err != nil {
		return err
	}
	if _, err = f.opts.Epoch.Bump(ctx); err == nil {
		held, err = f.heldAnywhere(ctx)
	}
	if now, _ := f.opts.Roster.Members(); err == nil && !slices.Equal(now, members) {
		err = errors.New("a member joined or was removed")
	}
	// A record that is committed later must not have a number that counts as forgotten by then.
	if _, prepared := f.opts.Buckets.Known(); err == nil && slices.ContainsFunc(prepared, func(r bucket.Record) bool { return r.Incarnation <= closed.LastChange() }) {
		err = errors.New("a member is starting a new incarnation of a bucket")
	}
	if err != nil {
		return errors.Join(err, f.open(f.opts.Self))
	}
	_, err = f.opts.Buckets.Update(func(r bucket.Registry) bucket.Registry {
		return r.Purge(f.opts.Self, closed.LastChange(), func(name string) bool { return held[name] })
	})
	if err != nil {
		return err
	}
	f.opts.Logger.Info("forgot dropped buckets", "buckets", len(due))
	return f.spread(ctx)
}

// due are the buckets that were dropped and not used since, as far as the cluster map
// tells, and that this node has known for so long, or for any time if there is little room.
func (f *Forgetter) due(g bucket.Registry, after time.Duration) map[string]bool {
	seen, due := map[bucket.Record]time.Time{}, map[string]bool{}
	for _, r := range g {
		if !r.Unused() {
			continue
		}
		since, ok := f.seen[r]
		if !ok {
			since = time.Now()
		}
		seen[r] = since
		if len(g) > crowded || time.Since(since) >= after {
			due[r.Name] = true
		}
	}
	f.seen = seen
	return due
}

// bucketsMethod asks a member for the dropped buckets of which it holds anything.
var bucketsMethod = rpc.NewMethod(26, "buckets", rpc.Bulk, rpc.None, rpc.Message(codeBuckets))

func codeBuckets(c *rpc.Codec, names *[]string) { c.Texts(1, names, bucket.MaxMerged) }

// held names the dropped buckets of which this node holds anything.
func (f *Forgetter) held(ctx context.Context, _ struct{}) ([]string, error) {
	deleting := f.opts.Sweeper.Deleting() // keys of that name that came now would be deleted too
	stored, err := f.opts.Store.BucketNames()
	if err != nil {
		return nil, err
	}
	// Once the bucket is forgotten, keys that came back with the loss of a log would stay.
	if err := f.opts.Store.Persist(ctx, nil); err != nil {
		return nil, err
	}
	for _, s := range deleting {
		stored[s] = true
	}
	known, names := f.registry(), map[string]bool{}
	for s := range stored {
		if name, _, ok := bucket.ParseStoredName(s); ok && known.Find(name).Incarnation > 0 {
			names[name] = true
		}
	}
	return slices.Collect(maps.Keys(names)), nil
}

// heldAnywhere names the dropped buckets of which any member holds anything.
func (f *Forgetter) heldAnywhere(ctx context.Context) (map[string]bool, error) {
	members, _ := f.opts.Roster.Members()
	answers, missing := rpc.Gather(ctx, members, func(ctx context.Context, id ring.NodeID) ([]string, error) {
		if id == f.opts.Self {
			return f.held(ctx, struct{}{})
		}
		return bucketsMethod.Call(ctx, f.opts.Peers, id, struct{}{})
	})
	if len(missing) > 0 {
		return nil, fmt.Errorf("%s did not respond, including %s", words.Count(len(missing), "member"), f.opts.PeerName(missing[0]))
	}
	held := map[string]bool{}
	for _, names := range answers {
		for _, name := range names {
			held[name] = true
		}
	}
	return held, nil
}

// spread exchanges maps with every member that can be reached.
func (f *Forgetter) spread(ctx context.Context) error {
	members, _ := f.opts.Roster.Members()
	_, missing := rpc.Gather(ctx, members, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == f.opts.Self {
			return struct{}{}, nil
		}
		return struct{}{}, f.opts.Liveness.Refresh(ctx, id)
	})
	if len(missing) > 0 {
		return fmt.Errorf("maps could not be exchanged with %s", words.Count(len(missing), "member"))
	}
	return nil
}

// open opens the buckets that a member closed.
func (f *Forgetter) open(by ring.NodeID) error {
	_, err := f.opts.Buckets.Update(func(r bucket.Registry) bucket.Registry { return r.Reopen(by, f.opts.Self) })
	return err
}

// openAbandoned opens what members closed that were removed since, once everybody
// has said what they made of it.
func (f *Forgetter) openAbandoned(ctx context.Context, members []ring.NodeID) error {
	abandoned := func(r bucket.Record) bool {
		return r.ClosedBy != [16]byte{} && !slices.Contains(members, ring.NodeID(r.ClosedBy))
	}
	if !slices.ContainsFunc(f.registry(), abandoned) {
		return nil
	}
	if err := f.spread(ctx); err != nil {
		return err
	}
	for _, r := range f.registry() {
		if abandoned(r) {
			if err := f.open(r.ClosedBy); err != nil {
				return err
			}
		}
	}
	return nil
}
