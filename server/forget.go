package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/words"
	"starling/ring"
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

// forgetter has the cluster forget buckets that were dropped and are not used any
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
type forgetter struct {
	n     *Node
	kicks chan struct{}

	mu sync.Mutex // a round at a time
	// seen is since when this node knows of each dropped bucket as it is.
	seen map[bucket.Record]time.Time
}

func newForgetter(n *Node) *forgetter { return &forgetter{n: n, kicks: make(chan struct{}, 1)} }

// changed is told what is known of buckets whenever that changes.
func (f *forgetter) changed(g bucket.Registry) {
	if len(g) > crowded || slices.ContainsFunc(g, f.closedHere) {
		f.kick()
	}
}

func (f *forgetter) kick() {
	select {
	case f.kicks <- struct{}{}:
	default:
	}
}

func (f *forgetter) closedHere(r bucket.Record) bool { return r.Closing == f.n.id }

// mayMakeRoom says whether there are buckets that could be forgotten.
func (f *forgetter) mayMakeRoom(g bucket.Registry) bool {
	return slices.ContainsFunc(g, bucket.Record.Unused)
}

// Run forgets buckets until ctx ends.
func (f *forgetter) Run(ctx context.Context) error {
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
		if err := (bucketChanges{f.n}).withdraw(); err != nil {
			f.n.log.Debug("failed to withdraw an unfinished change of buckets", "err", err)
			f.kick()
		}
		if err := f.round(ctx, forgetAfter); err != nil && ctx.Err() == nil {
			f.n.log.Debug("dropped buckets are not forgotten yet", "err", err)
			if slices.ContainsFunc(f.n.gossip.Load().Map().Buckets, f.closedHere) {
				f.kick()
			}
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(forgetPause, 4*time.Since(begun))):
		}
	}
}

// round forgets what can be forgotten of the buckets that were dropped so long ago.
func (f *forgetter) round(ctx context.Context, after time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, g := f.n, f.n.gossip.Load()
	if !n.takesPart.Load() {
		return errors.New("this node does not take part yet")
	}
	if slices.ContainsFunc(g.Map().Buckets, f.closedHere) { // by a round that was broken off
		if err := f.open(n.id); err != nil {
			return err
		}
	}
	members, leader := (roster{n}).Members()
	if leader != n.id {
		f.seen = nil
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, forgetTime)
	defer cancel()
	if err := f.openAbandoned(ctx, members); err != nil {
		return err
	}
	due := f.due(g.Map().Buckets, after)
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
	closed, err := g.UpdateBuckets(func(r bucket.Registry) (bucket.Registry, error) { return r.Close(due, n.id), nil })
	if err != nil {
		return err
	}
	if _, err = (epoch{n}).Bump(ctx); err == nil {
		held, err = f.heldAnywhere(ctx)
	}
	if now, _ := (roster{n}).Members(); err == nil && !slices.Equal(now, members) {
		err = errors.New("a member joined or was removed")
	}
	// A record that is committed later must not have a number that counts as forgotten by then.
	if err == nil && slices.ContainsFunc(g.Map().Prepared(), func(r bucket.Record) bool { return r.Incarnation <= closed.Last() }) {
		err = errors.New("a member is starting a new incarnation of a bucket")
	}
	if err != nil {
		return errors.Join(err, f.open(n.id))
	}
	_, err = g.UpdateBuckets(func(r bucket.Registry) (bucket.Registry, error) {
		return r.Forget(n.id, closed.Last(), func(name string) bool { return held[name] }), nil
	})
	if err == nil {
		err = n.apply()
	}
	if err != nil {
		return err
	}
	n.log.Info("forgot dropped buckets", "buckets", len(due))
	return f.spread(ctx)
}

// due are the buckets that were dropped and not used since, as far as the cluster map
// tells, and that this node has known for so long, or for any time if there is little room.
func (f *forgetter) due(g bucket.Registry, after time.Duration) map[string]bool {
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
func (f *forgetter) held(ctx context.Context, _ struct{}) ([]string, error) {
	deleting := f.n.sweeper.Deleting() // keys of that name that came now would be deleted too
	stored, err := f.n.store.BucketNames()
	if err != nil {
		return nil, err
	}
	// Once the bucket is forgotten, keys that came back with the loss of a log would stay.
	if err := f.n.store.Persist(ctx, nil); err != nil {
		return nil, err
	}
	for _, s := range deleting {
		stored[s] = true
	}
	known, names := f.n.gossip.Load().Map().Buckets, map[string]bool{}
	for s := range stored {
		if name, _, ok := bucket.Split(s); ok && known.Find(name).Incarnation > 0 {
			names[name] = true
		}
	}
	return slices.Collect(maps.Keys(names)), nil
}

// heldAnywhere names the dropped buckets of which any member holds anything.
func (f *forgetter) heldAnywhere(ctx context.Context) (map[string]bool, error) {
	answers, missing := ask(ctx, f.n, func(ctx context.Context, id ring.NodeID) ([]string, error) {
		if id == f.n.id {
			return f.held(ctx, struct{}{})
		}
		return bucketsMethod.Call(ctx, f.n.transport, id, struct{}{})
	})
	if len(missing) > 0 {
		return nil, fmt.Errorf("%s not answer, %s among them", words.Count(len(missing), "member")+words.Form(len(missing), " does", " do"), f.n.peerName(missing[0]))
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
func (f *forgetter) spread(ctx context.Context) error {
	_, missing := ask(ctx, f.n, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == f.n.id {
			return struct{}{}, nil
		}
		return struct{}{}, members{f.n}.Refresh(ctx, id)
	})
	if len(missing) > 0 {
		return fmt.Errorf("maps could not be exchanged with %s", words.Count(len(missing), "member"))
	}
	return nil
}

// open opens the buckets that a member closed.
func (f *forgetter) open(by ring.NodeID) error {
	_, err := f.n.gossip.Load().UpdateBuckets(func(r bucket.Registry) (bucket.Registry, error) { return r.Open(by, f.n.id), nil })
	if err == nil {
		err = f.n.apply()
	}
	return err
}

// openAbandoned opens what members closed that were removed since, once everybody
// has said what they made of it.
func (f *forgetter) openAbandoned(ctx context.Context, members []ring.NodeID) error {
	abandoned := func(r bucket.Record) bool {
		return r.Closing != [16]byte{} && !slices.Contains(members, ring.NodeID(r.Closing))
	}
	g := f.n.gossip.Load()
	if !slices.ContainsFunc(g.Map().Buckets, abandoned) {
		return nil
	}
	if err := f.spread(ctx); err != nil {
		return err
	}
	for _, r := range g.Map().Buckets {
		if abandoned(r) {
			if err := f.open(r.Closing); err != nil {
				return err
			}
		}
	}
	return nil
}
