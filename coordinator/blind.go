package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"starling/internal/rpc"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// A blind write is a put without a causal context. It supersedes whatever is stored, so if R + W >
// N, two sequential blind writes leave one value, whichever nodes coordinate them. The owner that
// assigns the dot supersedes its own values, and the replies of the W replicas list any other
// values that earlier puts left there. Usually the lists are empty, and the write is done.
// Otherwise a second round of messages extends the write to supersede those values.
//
// Two concurrent blind writes may each find the other. If both were extended, both values would be
// lost. A write is therefore extended only to values that are older than itself, by rank and then
// by dot. Of any two writes at most one is superseded, and never by a write that is itself known to
// be superseded. If the values rank above the write's floor, the extension needs a new dot; see
// [put.extend].
//
// A value with a higher rank may still have been written earlier, by a node whose clock is
// ahead or within the same millisecond. In that case the value of the blind write is written a
// second time, with a context that covers everything that was found. This is a separate write, so
// only a write that has seen it can supersede it. If a client has already read the first version
// and overwritten it at another owner, the second version becomes a sibling of that client's value.
// This is allowed, because a put may take effect at any time until it is acknowledged. If a retry
// stores the value at another owner, reads return the retry or the second version, but not both.
//
// A ring change can interrupt a blind write after its value was stored, but before the other values
// were superseded. The coordinator then retries the write. Its client has sent it only once and
// expects one value, so the retry resumes the first attempt: it replicates the stored version
// again, and runs the second round for that version. A retry with a window does the same if the
// first attempt has left other values.
//
// Any other put that may be a retry must not supersede values written since its first attempt, so
// it first reads from all owners:
//
//   - If an owner has a record of the put, even as a superseded one, the put is not applied again.
//   - If all owners respond and none has a record, the put supersedes the values whose timestamps
//     precede its first attempt.
//   - If an owner does not respond, it may be the one with the record. The put then supersedes only
//     values that precede its first attempt by clockMargin.
//
// Newer values remain as siblings. A retry with a window, or one that a forwarding node starts
// promptly, reads only a quorum and needs no margin. Its client is still waiting, so a wrong clock
// can make it supersede only values that are concurrent with the call.
//
// A retried delete must not leave older values behind in this way, or its client would find the key
// after the delete was acknowledged. It deletes every value that is not certainly newer than its
// first attempt. A value is certainly newer if its timestamp is later by more than clockMargin and
// is not ahead of this node's clock. A value written between the two attempts may thus be deleted
// or kept. Both outcomes are correct, because the delete was in progress the whole time.

const (
	// clockMargin is the largest clock skew between nodes at which a retried blind write is
	// guaranteed not to supersede a newer value.
	clockMargin = time.Second
	// defaultRetryAge is the assumed time since a write's first attempt if the real time is unknown
	// and an owner does not respond.
	defaultRetryAge = time.Minute
	// allOwnersTimeout is how long a retried blind write waits for all owners to respond.
	allOwnersTimeout = time.Second
)

// hasConcurrent reports whether merged holds live values that the object sent by the coordinator
// neither contains nor supersedes.
func hasConcurrent(sent, merged object.Object, nowMS int64) bool {
	concurrent := 0
	for _, s := range merged.Live(nowMS) {
		if _, known := sent.FindOp(s.Op); !known && !sent.Vector.Covers(s.Dot) {
			concurrent++
		}
	}
	return concurrent > 0
}

// supersedeConcurrent runs the second round of a blind write. The write has reached its quorum with
// the result done, and the replicas have reported the values in p.concurrent.
func (p *put) supersedeConcurrent(ctx context.Context, done PutResult) (PutResult, error) {
	written := object.Sibling{Dot: done.Dot, Op: p.req.ID, ModifiedMS: done.ModifiedMS, Rank: p.rank}
	var older, found object.Object
	var floor uint64
	all, newer := done.Context, false
	for _, o := range p.concurrent {
		var kept []version.Dot
		replaced := true
		for i := range o.Siblings {
			s := &o.Siblings[i]
			switch {
			case s.Dot == written.Dot:
				replaced = false
				kept = append(kept, s.Dot)
			case s.Op == written.Op:
				kept = append(kept, s.Dot)
			case !isOlder(s, &written):
				newer = true
				kept = append(kept, s.Dot)
				found.Siblings = append(found.Siblings, *s)
			default:
				floor = max(floor, s.Rank)
				older.Replaced = object.AppendReplaced(older.Replaced, s)
				found.Siblings = append(found.Siblings, *s)
			}
		}

		if replaced {
			return done, nil // A later write has superseded this put.
		}

		older.Vector = version.Merge(older.Vector, o.Vector.Without(kept...))
		all = version.Merge(all, o.Vector)
	}

	// After the window, the values may follow the call. If the sender is still waiting, its retry
	// resumes the write.
	second := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
	if _, err := p.c.orderAttempt(&p.req, datatype.Plan{}, found, second.nowMS); err != nil {
		return PutResult{}, withMaybeApplied(err, true, p.c.self)
	}

	p.c.metrics.extended.Inc()
	res, err := second.run(ctx, func() (object.WriteResult, error) {
		// The client of a hedge may keep the context of the first attempt, which lacks a rewrite.
		if newer && !p.req.IsHedge {
			return second.rewrite(done.Dot, all, found.Basis(all))
		}
		return second.extend(done.Dot, older, floor)
	})
	if errors.Is(err, errSuperseded) {
		return done, nil
	}

	return res, withMaybeApplied(err, err != nil, p.c.self)
}

// errSuperseded means that a later write has superseded the put.
var errSuperseded = errors.New("coordinator: put was superseded by a later write")

// extend makes the put's version with the dot first supersede the values that older covers. floor
// is their highest rank.
//
// A merge drops a version if its floor is below the rank of a replaced attempt. The floor must thus
// include these values, but other replicas may already be acting on the old floor. If the floor
// rises, extend therefore stores the version again under a new dot, as another attempt at the put.
// If the put may be retried, replacing the first version drops that attempt too, unlike a rewrite.
func (p *put) extend(first version.Dot, older object.Object, floor uint64) (object.WriteResult, error) {
	update := func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
		i := slices.IndexFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == first })
		if i >= 0 && floor > o.Siblings[i].Floor {
			s := o.Siblings[i]
			s.Value = slices.Clone(s.Value)
			s.Basis = &object.Basis{Floor: floor, Puts: older.Replaced}
			return older.Vector.With(first), s, nil
		}

		outranks := func(r object.Replaced) bool { return r.Op == p.req.ID && r.Rank > floor }
		mayBeDropped := i < 0 && p.req.Kind != object.AttemptOnly
		if mayBeDropped && floor > 0 && !slices.ContainsFunc(o.Replaced, outranks) {
			older = object.Object{} // These values may include the successor of another attempt.
		}
		return nil, object.Sibling{}, datatype.ErrUnchanged
	}

	w, err := p.c.replica.Update(p.ref, p.pl.Hash, p.req.ID.ForRewrite(newOperationID()), update)
	if errors.Is(err, datatype.ErrUnchanged) {
		w, err = p.c.replica.Merge(p.ref, p.pl.Hash, object.Merge(older, object.Object{}))
		w.Dot = first
	}
	return w, err
}

// rewrite writes the put's value again under a new dot, with the context seen. It returns
// errSuperseded if the original version, whose dot is first, has since been superseded.
func (p *put) rewrite(first version.Dot, seen version.Vector, basis *object.Basis) (object.WriteResult, error) {
	p.req.ID = p.req.ID.ForRewrite(newOperationID())
	p.req.Context, p.req.Basis = seen, basis

	update := func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
		if !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == first }) {
			return nil, object.Sibling{}, errSuperseded
		}
		return seen, p.sibling(), nil
	}
	return p.c.replica.Update(p.ref, p.pl.Hash, p.req.ID, update)
}

func newOperationID() (id object.OpID) {
	_, _ = rand.Read(id[:]) // It never fails.
	return id
}

// isOlder reports whether s precedes t, by rank and then by dot.
func isOlder(s, t *object.Sibling) bool {
	return cmp.Or(cmp.Compare(s.EffectiveRank(), t.EffectiveRank()), s.Dot.Compare(t.Dot)) < 0
}

// readContext reads the key and sets req.Context to the versions that a write without a client
// context must supersede. found is false only if no quorum read could return a value. Reading a
// tombstone is not enough to conclude that, because a failed delete may have reached only one
// owner.
func (c *Coordinator) readContext(
	ctx context.Context, req *Write, kind datatype.PriorRead,
) (seen GetResult, found bool, err error) {
	get := GetRequest{Bucket: req.Bucket, Key: req.Key, Consistency: req.Consistency, checkWriteQuorum: true}
	all := false
	now := c.nowMS()
	if req.hasWindow() {
		now = min(now, c.windowEndMS(req))
	}

	isTimely := req.isTimely()
	if isTimely && req.Kind == object.AttemptRetry && req.Age == 0 {
		get.lookup = &recordLookup{} // A lookup reads a majority at every consistency level.
	}
	if req.Kind == object.AttemptRetry && !isTimely {
		seen, all = c.readAllOwners(ctx, get)
	}

	if !all {
		read := c.Get
		if kind != datatype.ReadQuorum {
			read = c.readAvailable
		}
		if seen, err = read(ctx, get); err != nil {
			return seen, false, err
		}
	}

	o := seen.Object
	if c.properties(req.Bucket).Mode == datatype.Siblings {
		defer func() { req.Basis = o.BlindBasis(req.Context, req.Kind) }()
	}

	if _, known := o.FindOp(req.ID); known {
		// The first attempt has already superseded the right values, though perhaps at only one
		// owner.
		req.Context = o.ReplyContext(nil, version.Dot{})
		return seen, true, nil
	}

	req.Context = o.Vector
	if req.Kind != object.AttemptRetry {
		return seen, c.mayHaveValue(seen), nil
	}

	// A retry of unknown age may follow an acknowledged attempt, which only a quorum would show.
	if isTimely && (req.Age > 0 || seen.hasOwnerMajority && req.checkWindow() == nil) {
		all = true
		now++ // The client's previous write may be from the same millisecond.
	}

	req.Context = o.Vector.Without(dotsAfterFirstAttempt(o, req, all, now)...)
	return seen, c.mayHaveValue(seen), nil
}

func (c *Coordinator) mayHaveValue(seen GetResult) bool {
	return len(seen.Object.Live(c.nowMS())) > 0 || !seen.Object.Absent() && !seen.onWriteQuorum
}

// dotsAfterFirstAttempt returns the dots of the values in o that a retried write must not
// supersede, because they may have been written after its first attempt. That attempt began req.Age
// before nowMS. allResponded is true if every owner responded and none has a record of the attempt.
func dotsAfterFirstAttempt(o object.Object, req *Write, allResponded bool, nowMS int64) (newer []version.Dot) {
	age := req.Age
	switch {
	case age == 0 && (allResponded || req.Deletes()):
		return nil
	case req.Deletes():
		age -= clockMargin
	case !allResponded:
		age = cmp.Or(age, defaultRetryAge) + clockMargin
	}

	began := nowMS - age.Milliseconds()
	for i := range o.Siblings {
		s := &o.Siblings[i]
		// A future timestamp comes from a skewed clock, so it does not show that the value is
		// newer.
		ahead := s.ModifiedMS > nowMS
		if s.ModifiedMS >= began && !(ahead && req.Deletes()) {
			newer = append(newer, s.Dot)
		}
	}

	return newer
}

// readAllOwners reads the key from all owners, without fallbacks, and reports whether the read
// succeeded.
func (c *Coordinator) readAllOwners(ctx context.Context, req GetRequest) (GetResult, bool) {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, min(allOwnersTimeout, time.Until(deadline)/4))
	defer cancel()
	req.Consistency = Consistency{Level: LevelAll, Strict: true}
	res, err := c.Get(ctx, req)
	return res, err == nil
}

// asRetry returns req marked as a retry of an attempt that started at began and may have been
// applied.
func (c *Coordinator) asRetry(ctx context.Context, req Write, began time.Time) Write {
	if req.Kind == object.AttemptRetry {
		return req
	}
	req.Kind = object.AttemptRetry
	req.Age = time.Since(began)
	return c.withReadContext(ctx, req)
}

// asRetryAfterRingChange is like asRetry for an attempt that was rejected because of its placement
// hash. The retry resumes a blind write, unless that write has been delayed, for example by an
// owner that did not respond. Its client may then have retried and written newer values.
func (c *Coordinator) asRetryAfterRingChange(ctx context.Context, req Write, began time.Time) Write {
	isBlind := req.Scope == datatype.SupersedeStored || req.resumesBlind
	req.resumesBlind = isBlind && time.Since(began) < forwardWindow
	return c.asRetry(ctx, req, began)
}

// findFirstAttempt prepares p to resume an interrupted blind write. It reads the key, because
// another owner may have stored the first attempt. If the read does not find that attempt's value,
// p remains an ordinary retry.
func (p *put) findFirstAttempt(ctx context.Context) error {
	get := GetRequest{Bucket: p.req.Bucket, Key: p.req.Key, Consistency: p.req.Consistency}
	seen, err := p.c.readAvailable(ctx, get)
	if err != nil {
		return err
	}

	// The first attempt was not acknowledged, so a quorum may lack it.
	if _, found := seen.Object.FindOp(p.req.ID); !found {
		if all, ok := p.c.readAllOwners(ctx, get); ok {
			seen = all
		}
	}

	// If the sender has moved on to another owner, the read may include values that were written
	// after the put was acknowledged.
	if err := p.req.checkWindow(); err != nil {
		return err
	}

	// The second round must use the first attempt's timestamp. With the later timestamp of a retry,
	// this write and a concurrent one could each supersede the other.
	dot, _ := seen.Object.FindOp(p.req.ID)
	isFirstAttempt := func(s object.Sibling) bool { return s.Dot == dot && s.Attempt != object.AttemptRetry }
	if !slices.ContainsFunc(seen.Object.Siblings, isFirstAttempt) {
		return nil
	}

	p.prior = seen
	if len(seen.Object.Live(p.nowMS)) > 1 {
		p.concurrent = append(p.concurrent, seen.Object.WithoutValues())
	}
	return nil
}

// withReadContext gives a retried blind write an explicit context, which it reads from the
// replicas. If the read fails, the write supersedes nothing. Other writes are returned unchanged.
func (c *Coordinator) withReadContext(ctx context.Context, req Write) Write {
	if req.Scope == datatype.SupersedeStored && req.Kind == object.AttemptRetry {
		req.Scope = datatype.SupersedeSeen
		seen, _, _ := c.readContext(ctx, &req, datatype.ReadQuorum)

		// A first attempt does not run its second round after its window.
		first, _ := seen.Object.FindOp(req.ID)
		isUnfinished := first.Seq > 0 && len(seen.Object.Live(c.nowMS())) > 1
		req.resumesBlind = req.resumesBlind || isUnfinished && req.isTimely() && req.Age > 0
	}
	return req
}

// isLocalFault reports whether err is specific to one replica, such as a full or damaged disk, so
// that another owner may still accept the write.
func isLocalFault(err error) bool {
	if _, isQuorumErr := errors.AsType[*QuorumError](err); err == nil || isQuorumErr {
		return false
	}

	notLocal := append(ownerIndependentErrors,
		replica.ErrStaleRing, rpc.ErrNotReady, rpc.ErrOverloaded, rpc.ErrUnreachable, rpc.ErrUnknown,
		context.DeadlineExceeded, context.Canceled)
	for _, e := range notLocal {
		if errors.Is(err, e) {
			return false
		}
	}

	return true
}
