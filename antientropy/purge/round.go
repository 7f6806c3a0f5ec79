package purge

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// part is the state of one partition during a round.
type part struct {
	Partition
	owners []ring.NodeID
	// writes and queried are indexed by member and are set in the Polling step. writes is the
	// number of hints that the member has written. queried is true if the member must verify each
	// key individually.
	writes   []uint64
	queried  []bool
	items    []*item
	excluded bool // all keys of the partition are excluded from the round
}

// item is the state of one key during a round.
type item struct {
	Key
	part     *part
	dead     version.Vector // the vector entries to remove, if Action is Prune
	seen     version.Vector // the union of the reported vectors, if Action is Observe
	excluded bool           // the key is excluded from the round
}

// Round is the state machine of one purge round. Create it with [New].
type Round struct {
	view    View // with Members sorted
	step    Step
	waiting map[ring.NodeID]bool // members whose reply to this step is outstanding
	calls   []Call

	failed   bool     // a required member did not respond
	parts    []*part  // partitions that still have keys to purge
	boots    []uint64 // boot number of each member during Polling
	epoch    uint64   // the highest epoch in any reply before Bumping
	links    uint64   // the View.Links that the round began with
	actors   actorSet
	blockers tally
	result   Result
	observed map[object.Ref]version.Vector
}

// New starts a round that purges the given keys. The keys must be sorted by [object.Ref.Compare].
// [Round.Calls] returns the first requests to send.
func New(v View, keys []Key) *Round {
	v.Members = sorted(v.Members)
	r := &Round{
		view:     v,
		epoch:    v.Epoch,
		links:    v.Links,
		blockers: tally{},
		actors:   actorSet{},
		boots:    make([]uint64, len(v.Members)),
	}

	r.actors.add(v.Keep)
	for len(keys) > 0 {
		n := 1
		for n < len(keys) && keys[n].Ref.Partition == keys[0].Ref.Partition {
			n++
		}
		r.parts = append(r.parts, r.newPart(keys[:n]))
		keys = keys[n:]
	}

	r.continueUnlessBlocked(func() { r.startStep(Polling) })
	return r
}

// newPart returns the state for one partition's keys. A partition that is being transferred between
// nodes is excluded from the round.
func (r *Round) newPart(keys []Key) *part {
	number := keys[0].Ref.Partition
	pl, ok := r.view.Place(number)
	p := &part{
		Partition: Partition{Number: number, Layout: pl.LayoutHash()},
		owners:    pl.Owners,
		writes:    make([]uint64, len(r.view.Members)),
		queried:   make([]bool, len(r.view.Members)),
	}

	for _, k := range keys {
		p.items = append(p.items, &item{Key: k, part: p})
	}

	for _, id := range slices.Concat(pl.Pending, pl.Outgoing) {
		r.blockers.count(id, blockMoving, len(keys))
	}

	p.excluded = !ok || len(pl.Owners) == 0 || pl.IsMoving()
	for _, id := range pl.Owners {
		if m, member := r.member(id); member {
			p.queried[m] = true
		} else {
			// The owner has been removed, but the placement does not reflect that yet.
			p.excluded = true
		}
	}

	return p
}

func sorted(ids []ring.NodeID) []ring.NodeID {
	ids = slices.Clone(ids)
	slices.SortFunc(ids, ring.NodeID.Compare)
	return slices.Compact(ids)
}

// Step returns the current step of the round.
func (r *Round) Step() Step { return r.step }

// Calls returns the requests of the current step. The caller must send each request once and report
// its result once, in any order. The step ends when all results have been reported.
func (r *Round) Calls() []Call { return r.calls }

// Result returns the outcome of the round. It is valid once the step is [Done].
func (r *Round) Result() Result { return r.result }

// Blockers returns the nodes that have blocked keys so far.
func (r *Round) Blockers() []Blocker { return r.blockers.list() }

// Refs iterates over the keys that have passed all completed steps. The sequence is empty once
// the step is [Done].
func (r *Round) Refs() iter.Seq[object.Ref] {
	return func(yield func(object.Ref) bool) {
		for _, p := range r.parts {
			for _, i := range p.items {
				if !yield(i.Ref) {
					return
				}
			}
		}
	}
}

// Observed returns the union of the owners' version vectors for each key whose action is [Observe].
// In step [Bumping], it has the keys that passed [Verifying]. In later steps, it has only the keys
// that passed [Proving].
func (r *Round) Observed() map[object.Ref]version.Vector { return r.observed }

// collectObserved sets the result of Observed from the keys that are still part of the round.
func (r *Round) collectObserved() {
	r.observed = map[object.Ref]version.Vector{}
	for _, p := range r.parts {
		for _, i := range p.items {
			if i.Action == Observe && !r.failed && !p.excluded && !i.excluded {
				r.observed[i.Ref] = i.seen
				i.excluded = r.step == Proving
			}
		}
	}
}

// KeptActors returns the sorted actors that must stay in the vectors of the keys to prune,
// according to the replies so far.
func (r *Round) KeptActors() []version.Actor {
	kept := actorSet{}
	for _, p := range r.parts {
		for _, i := range p.items {
			for _, d := range i.Vector {
				if _, ok := r.actors[d.Actor]; ok && i.Action == Prune {
					kept[d.Actor] = struct{}{}
				}
			}
		}
	}

	return slices.Sorted(maps.Keys(kept))
}

// Withdraw removes the keys of a bucket from the round. It may be called only after [Proving], and
// before any of the current [Round.Calls] has been sent. It replaces those calls.
func (r *Round) Withdraw(bucket string) {
	invariant.Rare("purge: the other site does not confirm a linked bucket")
	for _, p := range r.parts {
		for _, i := range p.items {
			i.excluded = i.excluded || i.Ref.Bucket == bucket
		}
	}
	r.calls, r.waiting = nil, nil
	r.continueUnlessBlocked(func() { r.startStep(r.step) })
}

func (r *Round) addCall(a Call) {
	if r.waiting == nil {
		r.waiting = make(map[ring.NodeID]bool)
	}
	r.waiting[a.To] = true
	r.calls = append(r.calls, a)
}

// acceptReply reports whether a reply is the member's first for the current step, and if so stops
// waiting for that member.
func (r *Round) acceptReply(s Step, from ring.NodeID) bool {
	if s != r.step || !r.waiting[from] {
		return false
	}
	delete(r.waiting, from)
	return true
}

// Verified handles a member's reply to a [Polling], [Verifying] or [Proving] request.
func (r *Round) Verified(s Step, from ring.NodeID, v Verification) {
	if !r.acceptReply(s, from) {
		return
	}

	m, _ := r.member(from)
	parts, items := r.scope(s, m)
	switch {
	case len(v.Presence) != len(parts) || len(v.HintWrites) != len(parts) || len(v.States) != len(items),
		len(v.Vectors) != countObserved(items):
		r.fail(from, "sent a malformed reply")
	case s != Polling && v.Boot != r.boots[m]:
		invariant.Rare("purge: a member restarts during a round")
		r.fail(from, "restarted during the round")
	case s == Proving && v.Epoch < r.view.Epoch:
		invariant.Rare("purge: a member replies in the old epoch")
		r.fail(from, "has not installed the new epoch")
	case v.Links != r.links:
		r.fail(from, "has a different list of links to other clusters")
	default:
		r.boots[m] = v.Boot
		r.applyReply(s, m, parts, items, v)
	}
	r.proceed()
}

// Bumped records that every member has installed the new epoch. v is the leader's view of the
// cluster in that epoch.
func (r *Round) Bumped(v View) {
	if !r.acceptReply(Bumping, ring.NodeID{}) {
		return
	}
	v.Members = sorted(v.Members)
	r.result.Bumped = true
	r.enterEpoch(v)
	r.proceed()
}

// Purged handles a member's reply to a [Clearing] or [Purging] request. done is the number of keys
// that the member has deleted or pruned.
func (r *Round) Purged(s Step, from ring.NodeID, done int) {
	if !r.acceptReply(s, from) {
		return
	}

	m, _ := r.member(from)
	if _, queried := r.scope(s, m); done != len(queried) {
		invariant.Rare("purge: a member deletes only some keys")
		r.blockers.count(from, blockNotDeleted, max(1, len(queried)-done))
		exclude(queried)
	}
	r.proceed()
}

// BumpFailed records that some members did not install the new epoch. blockers lists those members
// and the reasons.
func (r *Round) BumpFailed(blockers []Blocker) {
	if !r.acceptReply(Bumping, ring.NodeID{}) {
		return
	}

	r.failed = true
	for _, b := range blockers {
		r.blockers.setMessage(b.Node, b.Reason)
	}
	r.proceed()
}

// Failed records that a request to a member failed for the given reason.
func (r *Round) Failed(s Step, from ring.NodeID, reason string) {
	if s == Bumping || !r.acceptReply(s, from) {
		return
	}

	if s == Clearing || s == Purging {
		r.blockers.setMessage(from, reason)
		m, _ := r.member(from)
		_, queried := r.scope(s, m)
		exclude(queried)
	} else {
		r.fail(from, reason)
	}
	r.proceed()
}

func (r *Round) fail(node ring.NodeID, reason string) {
	r.failed = true
	r.blockers.setMessage(node, reason)
}

// proceed advances to the next step if no reply is outstanding.
func (r *Round) proceed() {
	if len(r.waiting) > 0 {
		return
	}

	r.calls = nil
	switch r.step {
	case Polling:
		r.continueUnlessBlocked(func() { r.startStep(Verifying) })
	case Verifying:
		r.findDead()
		r.collectObserved()
		r.continueUnlessBlocked(func() {
			r.step = Bumping
			r.addCall(Call{Step: Bumping, Request: Request{Epoch: r.epoch}})
		})
	case Bumping:
		r.observed = nil
		r.continueUnlessBlocked(func() { r.startStep(Proving) })
	case Proving:
		r.findDead()
		r.collectObserved()
		r.continueUnlessBlocked(func() { r.startStep(Clearing) })
	case Clearing:
		r.continueUnlessBlocked(func() { r.startStep(Purging) })
	case Purging:
		r.countDone()
		r.finish()
	}
}

// continueUnlessBlocked removes the excluded keys and calls next. It ends the round instead if the
// round has failed or no key remains.
func (r *Round) continueUnlessBlocked(next func()) {
	r.parts = slices.DeleteFunc(r.parts, func(p *part) bool {
		p.items = slices.DeleteFunc(p.items, func(i *item) bool { return i.excluded })
		p.Actors = slices.ContainsFunc(p.items, func(i *item) bool { return i.Action == Prune })
		return p.excluded || len(p.items) == 0
	})
	if r.failed || len(r.parts) == 0 {
		r.finish()
		return
	}
	next()
}

func (r *Round) finish() {
	r.step, r.parts = Done, nil
	r.result.Stopped, r.result.Blockers = r.failed, r.blockers.list()
}

func (r *Round) countDone() {
	for _, p := range r.parts {
		for _, i := range p.items {
			switch {
			case i.excluded:
			case i.Action == Prune:
				r.result.Pruned++
			default:
				r.result.Purged++
			}
		}
	}
}

// scope returns the partitions and keys to include in the request to member m in step s. Every
// member is queried about the partitions twice, before and after the epoch is incremented. It is
// queried about individual keys only in partitions that it owns or has data in.
func (r *Round) scope(s Step, m int) (parts []*part, items []*item) {
	for _, p := range r.parts {
		byKey := p.queried[m] && s != Polling
		if owner := slices.Contains(p.owners, r.view.Members[m]); s == Clearing && owner || s == Purging && !owner {
			byKey = false
		}
		if byKey {
			items = append(items, p.items...)
		}
		if byKey || s == Polling || s == Proving {
			parts = append(parts, p)
		}
	}

	return parts, items
}

// startStep creates a request for every member that takes part in step s. If no member does, as in
// Clearing when all members are owners, it advances to the next step.
func (r *Round) startStep(s Step) {
	r.step = s
	for m, id := range r.view.Members {
		parts, items := r.scope(s, m)
		if len(parts) == 0 {
			continue
		}

		q := Request{Partitions: make([]Partition, len(parts)), Keys: make([]Key, len(items))}
		if s > Bumping {
			q.Epoch = r.view.Epoch
		}

		for n, p := range parts {
			q.Partitions[n] = p.Partition
		}

		for n, i := range items {
			q.Keys[n] = i.Key
			if s == Purging && i.Action == Prune {
				q.Keys[n].Vector = i.dead
			}
		}
		r.addCall(Call{Step: s, To: id, Request: q})
	}

	if invariant.Enabled {
		r.assertStep()
	}
	r.proceed()
}

// assertStep checks invariant 1 when the requests of a step have been created.
func (r *Round) assertStep() {
	if (r.step == Polling || r.step == Proving) && len(r.waiting) != len(r.view.Members) {
		invariant.Failf("purge: step %v queries %d of %d members", r.step, len(r.waiting), len(r.view.Members))
	}
	if r.step > Bumping && r.view.Epoch <= r.epoch {
		invariant.Failf("purge: step %v begins without an epoch above %d", r.step, r.epoch)
	}
}

func countObserved(items []*item) (n int) {
	for _, i := range items {
		if i.Action == Observe {
			n++
		}
	}
	return n
}

func exclude(items []*item) {
	for _, i := range items {
		i.excluded = true
	}
}

// member returns the index of id in the member list, and whether it was found.
func (r *Round) member(id ring.NodeID) (int, bool) {
	return slices.BinarySearchFunc(r.view.Members, id, ring.NodeID.Compare)
}

// blockReason is a reason for which keys cannot be purged. The affected keys are counted per
// reason.
type blockReason uint8

const (
	blockRejected blockReason = iota
	blockDiffers
	blockNotSuperseded
	blockHinted
	blockHintWrites
	blockMoving
	blockTooRecent
	blockDataAppeared
	blockNotDeleted
	numBlockReasons
)

var blockReasonTexts = [numBlockReasons]string{
	blockRejected:      "uses a different ring or failed to read its replica (keys: %d)",
	blockDiffers:       "holds a different version than the other owners (keys: %d)",
	blockNotSuperseded: "is not an owner but holds a version that the owners lack (keys: %d)",
	blockHinted:        "holds undelivered hints (keys: %d)",
	blockHintWrites:    "stored new hints while the purge was running (keys: %d)",
	blockMoving:        "is bootstrapping or handing over the partition (keys: %d)",
	blockTooRecent:     "does not consider the keys old enough by its clock (keys: %d)",
	blockDataAppeared:  "received data for the partition while the purge was running (keys: %d)",
	blockNotDeleted:    "failed to purge some keys (keys: %d)",
}

func blockReasonOf(s State, owner bool) blockReason {
	switch s {
	case Hinted:
		return blockHinted
	case Differs:
		if !owner {
			return blockNotSuperseded
		}
		return blockDiffers
	case TooRecent:
		return blockTooRecent
	default:
		return blockRejected
	}
}

// reasons records why one node blocks the purge.
type reasons struct {
	counts  [numBlockReasons]int
	message string // first error that is not specific to a key
}

// tally records, for each node, why it blocks the purge.
type tally map[ring.NodeID]*reasons

func (t tally) of(id ring.NodeID) *reasons {
	if t[id] == nil {
		t[id] = new(reasons)
	}
	return t[id]
}

func (t tally) count(id ring.NodeID, w blockReason, keys int) { t.of(id).counts[w] += keys }

func (t tally) setMessage(id ring.NodeID, reason string) {
	if r := t.of(id); r.message == "" {
		r.message = reason
	}
}

func (t tally) list() []Blocker {
	var list []Blocker
	for _, id := range slices.SortedFunc(maps.Keys(t), ring.NodeID.Compare) {
		list = append(list, Blocker{Node: id, Reason: t[id].text()})
	}
	return list
}

func (r *reasons) text() string {
	var parts []string
	if r.message != "" {
		parts = append(parts, r.message)
	}

	for w, n := range r.counts {
		if n > 0 {
			parts = append(parts, fmt.Sprintf(blockReasonTexts[w], n))
		}
	}
	return strings.Join(parts, "; ")
}

// applyReply applies a member's reply about partitions and keys.
func (r *Round) applyReply(s Step, m int, parts []*part, items []*item, v Verification) {
	id := r.view.Members[m]
	if s < Bumping {
		r.epoch = max(r.epoch, v.Epoch)
	}

	r.actors.add(v.Actors)
	for n, p := range parts {
		if reason, blocked := p.applyReply(s, m, v.Presence[n], v.HintWrites[n]); blocked {
			p.excluded = true
			r.blockers.count(id, reason, len(p.items))
		}
	}

	for n, i := range items {
		if i.Action == Observe {
			i.seen = version.Merge(i.seen, v.Vectors[0])
			v.Vectors = v.Vectors[1:]
		}
		if state := v.States[n]; state != Agreed {
			i.excluded = true
			r.blockers.count(id, blockReasonOf(state, slices.Contains(i.part.owners, id)), 1)
		}
	}
}

// applyReply applies a member's reply about one partition: whether it has data, and its hint write
// count. It reports whether the reply blocks the partition, and why.
func (p *part) applyReply(s Step, m int, h Presence, writes uint64) (reason blockReason, blocked bool) {
	switch {
	case h == Unknown:
		return blockRejected, true
	case s == Polling:
		p.writes[m] = writes
		p.queried[m] = p.queried[m] || h == HasData
	case s == Proving && p.writes[m] != writes:
		return blockHintWrites, true
	case s == Proving && h == HasData && !p.queried[m]:
		return blockDataAppeared, true
	}

	return 0, false
}

// enterEpoch switches the round to v, the leader's view after the epoch was incremented. The
// replies collected so far are valid only if they came from an older epoch and the topology has not
// changed. A membership change therefore aborts the round, and an ownership change excludes the
// affected partition.
func (r *Round) enterEpoch(v View) {
	if v.Epoch <= r.epoch || !slices.Equal(v.Members, r.view.Members) {
		for _, m := range symmetricDifference(r.view.Members, v.Members) {
			r.blockers.setMessage(m, "joined or left during the round")
		}
		r.failed = true
		return
	}

	r.view = v
	for _, p := range r.parts {
		if pl, ok := v.Place(p.Number); !ok || pl.LayoutHash() != p.Layout {
			p.excluded = true
		}
	}
}

// symmetricDifference returns the IDs that occur in only one of two sorted lists.
func symmetricDifference(a, b []ring.NodeID) []ring.NodeID {
	var ids []ring.NodeID
	for _, pair := range [][2][]ring.NodeID{{a, b}, {b, a}} {
		for _, id := range pair[0] {
			if _, ok := slices.BinarySearchFunc(pair[1], id, ring.NodeID.Compare); !ok {
				ids = append(ids, id)
			}
		}
	}

	return ids
}

// actorSet is the set of actors that are still in use and must not be pruned from version vectors.
type actorSet map[version.Actor]struct{}

func (s actorSet) add(actors []version.Actor) {
	for _, a := range actors {
		s[a] = struct{}{}
	}
}

// deadEntries returns the entries of v whose actors are not in the set. It keeps the entries of
// backups, which prevent a repeated restore from merging a backup twice.
func (s actorSet) deadEntries(v version.Vector) version.Vector {
	var out version.Vector
	for _, d := range v {
		if _, ok := s[d.Actor]; !ok && d.Seq < version.MinBackupSeq {
			out = append(out, d)
		}
	}
	return out
}

// findDead computes the version vector entries to remove from each key that is to be pruned. It
// excludes keys with nothing to remove, to avoid a needless epoch increment. It is called again
// after the increment, because members may have reported more actors by then.
func (r *Round) findDead() {
	for _, p := range r.parts {
		for _, i := range p.items {
			if i.Action == Prune {
				i.dead = r.actors.deadEntries(i.Vector)
				i.excluded = i.excluded || len(i.dead) == 0 || len(i.dead) == len(i.Vector)
			}
		}
	}
}

// Split divides q into smaller requests, each with at most limit keys, at most limit partitions,
// and approximately the given size in bytes. A partition whose keys span two requests appears in
// both. The requests must be sent sequentially, in order.
func (q Request) Split(limit, bytes int) []Request {
	var parts []Request
	next := Request{Epoch: q.Epoch}
	size, first := 0, 0 // size and start index of the keys in next
	flush := func(end int) {
		next.Keys = q.Keys[first:end:end]
		parts = append(parts, next)
		next = Request{Epoch: q.Epoch}
		size = 0
		first = end
	}

	n := 0
	for _, p := range q.Partitions {
		if len(next.Partitions) == limit {
			flush(n)
		}

		next.Partitions = append(next.Partitions, p)
		for ; n < len(q.Keys) && q.Keys[n].Ref.Partition == p.Number; n++ {
			if n-first == limit || size > bytes {
				flush(n)
				next.Partitions = append(next.Partitions, p)
			}
			size += Size(q.Keys[n].Ref, q.Keys[n].Vector)
		}
	}

	flush(n)
	return parts
}

// Join combines the replies to the requests from [Request.Split]. The caller must have checked
// their lengths. If a partition appears in two replies, the later hint write count is used, because
// it was read after all keys were examined. If either reply is [Unknown], so is the result. ok is
// false if the member restarted, or its links changed, between replies.
func Join(parts []Request, replies []Verification) (all Verification, ok bool) {
	last := int64(-1)
	for i, v := range replies {
		if i > 0 && (v.Boot != all.Boot || v.Links != all.Links) {
			return Verification{}, false
		}

		all.Boot = v.Boot
		all.Links = v.Links
		all.Epoch = max(all.Epoch, v.Epoch)
		all.States = append(all.States, v.States...)
		all.Vectors = append(all.Vectors, v.Vectors...)
		all.Actors = append(all.Actors, v.Actors...)

		for n, p := range parts[i].Partitions {
			if at := len(all.Presence) - 1; int64(p.Number) == last {
				all.Presence[at] = min(all.Presence[at], v.Presence[n])
				all.HintWrites[at] = v.HintWrites[n]
				continue
			}
			last = int64(p.Number)
			all.Presence = append(all.Presence, v.Presence[n])
			all.HintWrites = append(all.HintWrites, v.HintWrites[n])
		}
	}

	return all, true
}
