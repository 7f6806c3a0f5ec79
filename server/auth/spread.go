package auth

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/rpc"
	"starling/ring"
	"starling/server/auth/registry"
	"starling/store/version"
)

const (
	pullEvery   = time.Second
	callTimeout = 2 * time.Second
	// maxCalls bounds the members that are told of a change at once.
	maxCalls = 128
	// witnesses is how many members stand for a majority in a large cluster; see Age.
	witnesses = 4
	// tidyEvery is how often expired records are forgotten, and the age is saved.
	tidyEvery = 10 * time.Minute

	// Stale is the [Guard.Age] from which a node says that it may have missed a revocation.
	Stale = 15 * time.Second
	// SessionLifetime is how long a sign-in lasts.
	SessionLifetime = 12 * time.Hour
)

// exchange is both the request and the answer between two nodes.
type exchange struct {
	// Digest is that of the sender's registry.
	Digest uint64
	// Records are for the receiver to merge.
	Records []registry.Record
	// Hashes, unless empty, asks for all records but those.
	Hashes []uint64
}

var exchangeMethod = rpc.NewMethod(33, "registry", rpc.Secret, rpc.Message(codeExchange), rpc.Message(codeExchange))

func codeExchange(c *rpc.Codec, e *exchange) {
	c.Fixed(1, &e.Digest)
	rpc.List(c, 2, &e.Records, registry.MaxMerged, codeRecord)
	rpc.Packed(c, 3, &e.Hashes, registry.MaxMerged)
}

func codeRecord(c *rpc.Codec, r *registry.Record) {
	const maxText = 1 << 10
	rpc.Number(c, 1, &r.Kind, math.MaxUint8)
	c.Text(2, &r.Name, maxText)
	rpc.Number(c, 3, &r.Parent.Kind, math.MaxUint8)
	c.Text(4, &r.Parent.Name, maxText)
	rpc.Number(c, 5, &r.Generation, math.MaxUint64)
	c.Signed(6, &r.ExpiresMS)
	c.Vector(7, &r.Revocations)
	c.Signed(8, &r.SetMS)
	c.Text(9, &r.Secret, maxText)
	c.Text(10, &r.Text, maxText)
	if c.Reading() && r.Kind == 0 {
		c.FailMessage("a record of no kind")
	}
}

// saved is what is on disk.
type saved struct {
	AsOfMS  int64
	Records []registry.Record
}

var savedMessage = rpc.Message(func(c *rpc.Codec, s *saved) {
	c.Signed(1, &s.AsOfMS)
	rpc.List(c, 2, &s.Records, registry.MaxMerged, codeRecord)
})

func (g *Guard) load() error {
	s, err := savedMessage.Decode(g.opts.Saved)
	if err != nil {
		return fmt.Errorf("access: the saved users and tokens: %w", err)
	}
	asOf := time.Now()
	if s.AsOfMS != 0 {
		asOf = time.UnixMilli(s.AsOfMS)
	}
	g.asOf.Store(&asOf)
	g.known.Store(registry.New().Merge(s.Records, time.Now()))
	g.opts.Saved = nil
	return nil
}

// save writes a registry to disk. The caller holds commitMu.
func (g *Guard) save(known *registry.Registry) error {
	err := g.opts.Save(savedMessage.Append(nil, saved{g.asOf.Load().UnixMilli(), known.Except(nil)}))
	g.unsaved = err != nil
	return err
}

// publish puts a registry in force. The caller holds commitMu.
func (g *Guard) publish(known *registry.Registry) {
	g.known.Store(known)
	g.opts.Changed(known)
}

// merge takes in the records of another node. They are in force before they are saved: a
// revocation does not wait for a disk that is slow or full.
func (g *Guard) merge(records []registry.Record) error {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	if next := g.Registry().Merge(records, time.Now()); next != g.Registry() {
		g.publish(next)
		g.unsaved = true
	}
	if !g.unsaved {
		return nil
	}
	return g.save(g.Registry())
}

// Handler answers the other members.
func (g *Guard) Handler() rpc.Handler {
	return exchangeMethod.Handle(func(_ context.Context, theirs exchange) (ours exchange, err error) {
		if !g.open.Load() { // and never while security is off, when anybody could be asking
			return ours, fmt.Errorf("%w: it has no registry of users yet", rpc.ErrNotReady)
		}
		if len(theirs.Records) > 0 {
			err = g.merge(theirs.Records)
		}
		known := g.Registry()
		if ours.Digest = known.Digest(); len(theirs.Hashes) > 0 {
			ours.Records = known.Except(theirs.Hashes)
		}
		return ours, err
	})
}

// fetch asks a member for the records that this node lacks.
func (g *Guard) fetch(ctx context.Context, from ring.NodeID) (exchange, error) {
	theirs, err := exchangeMethod.Call(ctx, g.opts.Peers, from, exchange{})
	if known := g.Registry(); err == nil && theirs.Digest != known.Digest() {
		return exchangeMethod.Call(ctx, g.opts.Peers, from, exchange{Hashes: known.Hashes()})
	}
	return theirs, err
}

// pull learns all that a member knows.
func (g *Guard) pull(ctx context.Context, from ring.NodeID) error {
	began := time.Now()
	theirs, err := g.fetch(ctx, from)
	if err != nil {
		return err
	}
	if len(theirs.Records) > 0 {
		if err := g.merge(theirs.Records); err != nil {
			g.opts.Logger.Error("changes of users and tokens are in force, but could not be saved", "err", err)
		}
	}
	g.heardFrom(from, began)
	return nil
}

// callAll calls some members at once, and returns those for which that failed.
func callAll(ctx context.Context, members []ring.NodeID, call func(context.Context, ring.NodeID) error) (failed []ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	errs := make([]error, len(members))
	var calls errgroup.Group
	calls.SetLimit(maxCalls)
	for i, id := range members {
		calls.Go(func() error { errs[i] = call(ctx, id); return nil })
	}
	_ = calls.Wait() // the errors are in errs
	for i, err := range errs {
		if err != nil {
			failed = append(failed, members[i])
		}
	}
	return failed
}

// Age is how long ago this node last knew all that a majority of the members knew. It is a few
// seconds while all is well. Beyond nine members, four others stand for the majority, provided
// that the failure detector sees one.
func (g *Guard) Age() time.Duration {
	if g.opts.Certs == nil {
		return 0
	}
	return max(0, time.Since(*g.asOf.Load()))
}

// heardFrom notes that this node knows what a member, or itself, knew at some time.
func (g *Guard) heardFrom(member ring.NodeID, at time.Time) {
	members := g.opts.Members()
	g.heardMu.Lock()
	defer g.heardMu.Unlock()
	g.heard[member] = at
	times, alive := []time.Time{time.Now()}, 0
	for _, id := range members {
		if times = append(times, g.heard[id]); g.opts.Alive(id) {
			alive++
		}
	}
	needed := len(times) / 2 // beside this node
	if alive >= needed {
		needed = min(needed, witnesses)
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	if asOf := times[needed]; asOf.After(*g.asOf.Load()) {
		g.asOf.Store(&asOf)
	}
}

// AskWhoIsRevoked is for a node that starts, before it believes anything that a member says: one
// of them may have been revoked meanwhile. It takes two seconds at most.
//
// What the members answer binds this process, but is neither saved nor passed on. So the worst
// that a revoked node can do by lying is to keep this one out of the cluster.
func (g *Guard) AskWhoIsRevoked(ctx context.Context) {
	if g.opts.Certs == nil {
		return
	}
	callAll(ctx, g.someMembers(), func(ctx context.Context, id ring.NodeID) error {
		theirs, err := g.fetch(ctx, id)
		for _, r := range theirs.Records {
			if r.Kind == registry.Certificate {
				g.accused.Store(r.Name, nil)
			}
		}
		return err
	})
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	g.opts.Changed(g.Registry())
}

// someMembers are all others in a small cluster, and a random few in a large one.
func (g *Guard) someMembers() []ring.NodeID {
	members := g.opts.Members()
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return members[:min(len(members), 2*witnesses)]
}

// Open catches up with the members, makes sure that there is a gossip key, and lets callers
// authenticate. It takes two seconds at most, unless the node is a newcomer: that has nothing of
// its own to go by, and tries until a member answers or ctx ends.
func (g *Guard) Open(ctx context.Context, newcomer bool) error {
	if g.opts.Certs == nil {
		return nil
	}
	for {
		if newcomer {
			g.AskWhoIsRevoked(ctx)
		}
		members := g.someMembers()
		if failed := callAll(ctx, members, g.pull); !newcomer || len(failed) < len(members) {
			break
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pullEvery / 4):
		}
	}
	g.heardFrom(g.opts.Self, time.Now())
	_, err := g.commit(func(c *registry.Change) {
		if len(g.Registry().GossipKeys()) == 0 {
			addGossipKey(c)
		}
	})
	g.open.Store(err == nil)
	return err
}

// Run keeps the registry up to date until ctx ends. It is called once, after Open.
func (g *Guard) Run(ctx context.Context) error {
	if g.opts.Certs == nil {
		return nil
	}
	var pulls sync.WaitGroup
	defer g.tidy()
	defer pulls.Wait()
	tick := time.NewTicker(pullEvery)
	defer tick.Stop()
	for turn := 1; ; turn++ {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		// Each ends within callTimeout, and a member that hangs delays no other.
		pulls.Go(func() { callAll(ctx, g.partners(turn), g.pull) })
		g.heardFrom(g.opts.Self, time.Now())
		g.opts.Audit.flush()
		if turn%int(tidyEvery/pullEvery) == 0 {
			g.tidy()
		}
	}
}

// partners are the members to pull from in one turn. One is alive: among those that follow this
// node by ID, one of the first four, the 8th, the 16th and so on, so that news crosses a large
// cluster in few steps over few connections. The other seems dead, as all members do to a node
// that has missed a rotation of the gossip key.
func (g *Guard) partners(turn int) (partners []ring.NodeID) {
	members := g.opts.Members()
	self, _ := slices.BinarySearchFunc(members, g.opts.Self, ring.NodeID.Compare)
	var near, dead []ring.NodeID
	var alive uint
	for _, id := range slices.Concat(members[self:], members[:self]) {
		if !g.opts.Alive(id) {
			dead = append(dead, id)
		} else if alive++; alive <= witnesses || bits.OnesCount(alive) == 1 {
			near = append(near, id)
		}
	}
	for _, group := range [][]ring.NodeID{near, dead} {
		if len(group) > 0 {
			partners = append(partners, group[turn%len(group)])
		}
	}
	return partners
}

func (g *Guard) tidy() {
	if _, err := g.commit(func(*registry.Change) {}); err != nil {
		g.opts.Logger.Error("users and tokens could not be saved", "err", err)
	}
}

// commit makes a change on this node: on disk first, so that one which fails has no effect.
func (g *Guard) commit(edit func(*registry.Change)) ([]registry.Record, error) {
	g.commitMu.Lock()
	defer g.commitMu.Unlock()
	change := g.Registry().Change(version.Actor(binary.BigEndian.Uint64(g.opts.Self[:])), time.Now())
	edit(change)
	next, records, err := change.Done()
	if err == nil {
		err = g.save(next)
	}
	if err != nil {
		return nil, err
	}
	g.publish(next)
	return records, nil
}

// Change makes the edits, durably, and tells all members, which takes two seconds at most and
// does not end with ctx. It returns the members that have not confirmed. The errors are those of
// package registry and of the disk; after one, nothing has changed.
func (g *Guard) Change(ctx context.Context, edit func(*registry.Change)) (pending []ring.NodeID, err error) {
	if !g.open.Load() {
		return nil, errors.New("access: the registry is not open")
	}
	records, err := g.commit(edit)
	if err != nil {
		return nil, err
	}
	return callAll(context.WithoutCancel(ctx), g.opts.Members(), func(ctx context.Context, id ring.NodeID) error {
		_, err := exchangeMethod.Call(ctx, g.opts.Peers, id, exchange{Records: records})
		return err
	}), nil
}

// RotateGossipKey has all members accept a new key, then encrypt with it, then refuse the older
// ones. It does not wait for members that are down: keys travel over mutual TLS and not by
// gossip, so those fetch the new one when they return. It may be repeated after an error.
func (g *Guard) RotateGossipKey(ctx context.Context) (pending []ring.NodeID, err error) {
	var key registry.Key
	for _, step := range []func(*registry.Change){
		func(c *registry.Change) { key = addGossipKey(c) },
		func(c *registry.Change) { c.UseGossipKey(key) },
		func(c *registry.Change) {
			c.UseGossipKey(key) // again, so that a member which missed the steps before is left with a key
			c.RetireGossipKeys(key)
		},
	} {
		if pending, err = g.Change(ctx, step); err != nil {
			break
		}
	}
	return pending, err
}

func addGossipKey(c *registry.Change) registry.Key {
	const aes256 = 32
	return c.AddGossipKey(string(random(aes256)), hex.EncodeToString(random(4)))
}

// SignIn opens a session for a caller that has authenticated by password or token, makes the
// caller that session, and returns its secret. Every node accepts it.
func (g *Guard) SignIn(ctx context.Context, c *Caller) (secret string, err error) {
	if c.Method != ByPassword && c.Method != ByToken || c.credential == nil {
		return "", g.Refuse(c, unauthenticated("sign-in without password or token", "Signing in takes a password or a token, in the Authorization header."))
	}
	secret, session := NewSecret(SessionLifetime)
	if _, err := g.Change(ctx, func(change *registry.Change) { change.AddSession(*c.credential, session) }); err != nil {
		return "", err
	}
	return secret, g.Identify(ctx, c, Credentials{Session: secret})
}

// SignOut ends the caller's session on every node. For other callers it does nothing.
func (g *Guard) SignOut(ctx context.Context, c *Caller) (pending []ring.NodeID, err error) {
	if c.Method != BySession || c.credential == nil {
		return nil, nil
	}
	return g.Change(ctx, func(change *registry.Change) { change.End(c.credential.Key) })
}
