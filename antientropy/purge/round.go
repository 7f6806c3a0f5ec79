package purge

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"starling/ring"
	"starling/store/version"
)

// part is a partition on its way through a round.
type part struct {
	Partition
	owners []ring.NodeID
	// By member, at the survey: the hint writes, and who is asked about each key.
	writes []uint64
	asked  []bool
	items  []*item
	out    bool // something stands in the way of all its keys
}

// item is a key on its way through a round.
type item struct {
	Key
	part *part
	dead version.Vector // the entries that go, where Action is Prune
	out  bool           // something stands in its way
}

// Round decides one round of the purge. Make it with [New].
type Round struct {
	view    View // members sorted
	step    Step
	waiting map[ring.NodeID]bool // asked in this step, not yet reported on
	asks    []Ask

	failed   bool     // a member that everything depends on did not answer
	parts    []*part  // that have keys
	boots    []uint64 // by member, at the survey
	epoch    uint64   // the highest that a first answer was given under
	actors   actorSet
	blockers tally
	result   Result
}

// New starts a round about keys that their leader, an owner, would have purged,
// in the order of [CompareRefs]; [Round.Asks] says what to do first.
func New(v View, keys []Key) *Round {
	v.Members = sorted(v.Members)
	r := &Round{view: v, epoch: v.Epoch, blockers: tally{}, actors: actorSet{}, boots: make([]uint64, len(v.Members))}
	for len(keys) > 0 {
		n := 1
		for n < len(keys) && keys[n].Ref.Partition == keys[0].Ref.Partition {
			n++
		}
		r.parts = append(r.parts, r.newPart(keys[:n]))
		keys = keys[n:]
	}
	r.unlessBlocked(func() { r.askAll(Surveying) })
	return r
}

// newPart takes in the keys of a partition. One that is on the move has to wait.
func (r *Round) newPart(keys []Key) *part {
	number := keys[0].Ref.Partition
	pl, ok := r.view.Place(number)
	p := &part{Partition: Partition{Number: number, Layout: pl.LayoutHash()}, owners: pl.Owners,
		writes: make([]uint64, len(r.view.Members)), asked: make([]bool, len(r.view.Members))}
	for _, k := range keys {
		p.items = append(p.items, &item{Key: k, part: p})
	}
	for _, id := range slices.Concat(pl.Pending, pl.Outgoing) {
		r.blockers.count(id, whyMoving, len(keys))
	}
	p.out = !ok || len(pl.Owners) == 0 || pl.ExtraAcks() > 0
	for _, id := range pl.Owners {
		if m, member := r.member(id); member {
			p.asked[m] = true
		} else {
			p.out = true // it was removed, and the placement does not know yet
		}
	}
	return p
}

func sorted(ids []ring.NodeID) []ring.NodeID {
	ids = slices.Clone(ids)
	slices.SortFunc(ids, ring.NodeID.Compare)
	return slices.Compact(ids)
}

// Step is how far the round has come.
func (r *Round) Step() Step { return r.step }

// Asks is what the present step asks for. Every ask is to be carried out once
// and reported once, in any order; the step is over with the last report.
func (r *Round) Asks() []Ask { return r.asks }

// Result is what became of the round, once it is [Done].
func (r *Round) Result() Result { return r.result }

func (r *Round) ask(a Ask) {
	if r.waiting == nil {
		r.waiting = make(map[ring.NodeID]bool)
	}
	r.waiting[a.To] = true
	r.asks = append(r.asks, a)
}

// heard reports whether an answer is one that is waited for: the first of the
// member to an ask of this step.
func (r *Round) heard(s Step, from ring.NodeID) bool {
	if s != r.step || !r.waiting[from] {
		return false
	}
	delete(r.waiting, from)
	return true
}

// Verified reports a member's answer to an ask of the given step, [Surveying],
// [Verifying] or [Proving].
func (r *Round) Verified(s Step, from ring.NodeID, v Verification) {
	if !r.heard(s, from) {
		return
	}
	m, _ := r.member(from)
	parts, items := r.about(s, m)
	switch {
	case len(v.Holdings) != len(parts) || len(v.HintWrites) != len(parts) || len(v.States) != len(items):
		r.fail(from, "gave a malformed answer")
	case s != Surveying && v.Boot != r.boots[m]:
		r.fail(from, "was restarted during the round")
	case s == Proving && v.Epoch < r.view.Epoch:
		r.fail(from, "does not go by the new epoch")
	default:
		r.boots[m] = v.Boot
		r.take(s, m, parts, items, v)
	}
	r.proceed()
}

// Bumped reports that the epoch was bumped at every member, and what the leader
// goes by since then.
func (r *Round) Bumped(v View) {
	if !r.heard(Bumping, ring.NodeID{}) {
		return
	}
	v.Members = sorted(v.Members)
	r.result.Bumped = true
	r.enter(v)
	r.proceed()
}

// Purged reports with how many keys of an ask of the given step, [Clearing] or
// [Purging], a member is done.
func (r *Round) Purged(s Step, from ring.NodeID, done int) {
	if !r.heard(s, from) {
		return
	}
	m, _ := r.member(from)
	if _, asked := r.about(s, m); done != len(asked) {
		r.blockers.count(from, whyKept, max(1, len(asked)-done))
		exclude(asked)
	}
	r.proceed()
}

// NotBumped reports that the epoch could not be bumped everywhere: who has not
// got it, and why.
func (r *Round) NotBumped(why []Blocker) {
	if !r.heard(Bumping, ring.NodeID{}) {
		return
	}
	r.failed = true
	for _, b := range why {
		r.blockers.say(b.Node, b.Reason)
	}
	r.proceed()
}

// Failed reports that an ask of a member came to nothing, and why.
func (r *Round) Failed(s Step, from ring.NodeID, reason string) {
	if s == Bumping || !r.heard(s, from) {
		return
	}
	if s == Clearing || s == Purging {
		r.blockers.say(from, reason)
		m, _ := r.member(from)
		_, asked := r.about(s, m)
		exclude(asked)
	} else {
		r.fail(from, reason)
	}
	r.proceed()
}

func (r *Round) fail(who ring.NodeID, reason string) {
	r.failed = true
	r.blockers.say(who, reason)
}

// proceed goes on to the next step when the present one is over.
func (r *Round) proceed() {
	if len(r.waiting) > 0 {
		return
	}
	r.asks = nil
	switch r.step {
	case Surveying:
		r.unlessBlocked(func() { r.askAll(Verifying) })
	case Verifying:
		r.findDead()
		r.unlessBlocked(func() { r.step = Bumping; r.ask(Ask{Step: Bumping, Request: Request{Epoch: r.epoch}}) })
	case Bumping:
		r.unlessBlocked(func() { r.askAll(Proving) })
	case Proving:
		r.findDead()
		r.unlessBlocked(func() { r.askAll(Clearing) })
	case Clearing:
		r.unlessBlocked(func() { r.askAll(Purging) })
	case Purging:
		r.countDone()
		r.finish()
	}
}

// unlessBlocked goes on with the keys that nothing stands in the way of, if
// there are any.
func (r *Round) unlessBlocked(next func()) {
	r.parts = slices.DeleteFunc(r.parts, func(p *part) bool {
		p.items = slices.DeleteFunc(p.items, func(i *item) bool { return i.out })
		p.Actors = slices.ContainsFunc(p.items, func(i *item) bool { return i.Action == Prune })
		return p.out || len(p.items) == 0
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
			case i.out:
			case i.Action == Prune:
				r.result.Pruned++
			default:
				r.result.Purged++
			}
		}
	}
}

// about is what a member is asked about in a step. Every member is asked about
// the partitions once before the new epoch and once in it, and about the keys
// of those that it owns or has something of.
func (r *Round) about(s Step, m int) (parts []*part, items []*item) {
	for _, p := range r.parts {
		byKey := p.asked[m] && s != Surveying
		if owner := slices.Contains(p.owners, r.view.Members[m]); s == Clearing && owner || s == Purging && !owner {
			byKey = false
		}
		if byKey {
			items = append(items, p.items...)
		}
		if byKey || s == Surveying || s == Proving {
			parts = append(parts, p)
		}
	}
	return parts, items
}

// askAll asks every member that a step has something for, and goes on to the
// next step if there is none: all members may own all keys.
func (r *Round) askAll(s Step) {
	r.step = s
	for m, id := range r.view.Members {
		parts, items := r.about(s, m)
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
		r.ask(Ask{Step: s, To: id, Request: q})
	}
	r.proceed()
}

func exclude(items []*item) {
	for _, i := range items {
		i.out = true
	}
}

// member is the number of a member, if it is one.
func (r *Round) member(id ring.NodeID) (int, bool) {
	return slices.BinarySearchFunc(r.view.Members, id, ring.NodeID.Compare)
}

// why is a reason that is counted in keys.
type why uint8

const (
	whyRefused why = iota
	whyDiffers
	whyNotSuperseded
	whyHinted
	whyWrites
	whyMoving
	whyEarly
	whyAppeared
	whyKept
	numWhys
)

var whyTexts = [numWhys]string{
	whyRefused:       "goes by another ring, or could not read its copy (keys: %d)",
	whyDiffers:       "owns another object than the other owners (keys: %d)",
	whyNotSuperseded: "holds a copy, as no owner, of what the owners do not know (keys: %d)",
	whyHinted:        "keeps hints (keys: %d)",
	whyWrites:        "wrote hints during the round (keys: %d)",
	whyMoving:        "is being filled, or gives up, the partition (keys: %d)",
	whyEarly:         "has a clock by which they are not due (keys: %d)",
	whyAppeared:      "was given a copy during the round (keys: %d)",
	whyKept:          "could not purge all it was asked to (keys: %d)",
}

func whyState(s State, owner bool) why {
	switch s {
	case Hinted:
		return whyHinted
	case Differs:
		if !owner {
			return whyNotSuperseded
		}
		return whyDiffers
	case Early:
		return whyEarly
	default:
		return whyRefused
	}
}

// reasons are what one node stands in the way with.
type reasons struct {
	counts [numWhys]int
	said   string // not counted in keys; the first
}

// tally collects the reasons of all nodes.
type tally map[ring.NodeID]*reasons

func (t tally) of(id ring.NodeID) *reasons {
	if t[id] == nil {
		t[id] = new(reasons)
	}
	return t[id]
}

func (t tally) count(id ring.NodeID, w why, keys int) { t.of(id).counts[w] += keys }

func (t tally) say(id ring.NodeID, reason string) {
	if r := t.of(id); r.said == "" {
		r.said = reason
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
	if r.said != "" {
		parts = append(parts, r.said)
	}
	for w, n := range r.counts {
		if n > 0 {
			parts = append(parts, fmt.Sprintf(whyTexts[w], n))
		}
	}
	return strings.Join(parts, "; ")
}

// take takes in what a member says of partitions and keys.
func (r *Round) take(s Step, m int, parts []*part, items []*item, v Verification) {
	id := r.view.Members[m]
	if s < Bumping {
		r.epoch = max(r.epoch, v.Epoch)
	}
	r.actors.add(v.Actors)
	for n, p := range parts {
		if why, bad := p.take(s, m, v.Holdings[n], v.HintWrites[n]); bad {
			p.out = true
			r.blockers.count(id, why, len(p.items))
		}
	}
	for n, i := range items {
		if state := v.States[n]; state != Agreed {
			i.out = true
			r.blockers.count(id, whyState(state, slices.Contains(i.part.owners, id)), 1)
		}
	}
}

// take takes in what a member has of a partition, and how many hints it has
// ever written there.
func (p *part) take(s Step, m int, h Holding, writes uint64) (why why, bad bool) {
	switch {
	case h == Unknown:
		return whyRefused, true
	case s == Surveying:
		p.writes[m] = writes
		p.asked[m] = p.asked[m] || h == Something
	case s == Proving && p.writes[m] != writes:
		return whyWrites, true
	case s == Proving && h == Something && !p.asked[m]:
		return whyAppeared, true
	}
	return 0, false
}

// enter takes in what the leader goes by in the new epoch. The proof is
// about the members and owners that were there at the first answers, which must
// all have been given under a lower epoch, so a change of either ends it.
func (r *Round) enter(v View) {
	if v.Epoch <= r.epoch || !slices.Equal(v.Members, r.view.Members) {
		for _, m := range changed(r.view.Members, v.Members) {
			r.blockers.say(m, "joined or left during the round")
		}
		r.failed = true
		return
	}
	r.view = v
	for _, p := range r.parts {
		if pl, ok := v.Place(p.Number); !ok || pl.LayoutHash() != p.Layout {
			p.out = true
		}
	}
}

// changed lists who is in one of two sorted lists alone.
func changed(a, b []ring.NodeID) []ring.NodeID {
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

// actorSet holds the actors whose entries a pruned vector keeps.
type actorSet map[version.Actor]struct{}

func (s actorSet) add(actors []version.Actor) {
	for _, a := range actors {
		s[a] = struct{}{}
	}
}

// dead are the entries of v whose actors are not in the set.
func (s actorSet) dead(v version.Vector) version.Vector {
	var out version.Vector
	for _, d := range v {
		if _, ok := s[d.Actor]; !ok {
			out = append(out, d)
		}
	}
	return out
}

// findDead works out which entries go of the keys that are to be pruned, and
// leaves those alone that have none: the epoch is not bumped for them. It is done
// again in the new epoch, for a member may have named another actor since.
func (r *Round) findDead() {
	for _, p := range r.parts {
		for _, i := range p.items {
			if i.Action == Prune {
				i.dead = r.actors.dead(i.Vector)
				i.out = i.out || len(i.dead) == 0 || len(i.dead) == len(i.Vector)
			}
		}
	}
}

// Split makes requests of q that are about so many keys and partitions at most,
// and about so many bytes of names and vectors. A partition whose keys are in two
// of them is in both. They are to be put in this order, one after the other.
func (q Request) Split(most, bytes int) []Request {
	var parts []Request
	next := Request{Epoch: q.Epoch}
	size, first := 0, 0 // of the keys of next, and where they begin
	flush := func(end int) {
		next.Keys = q.Keys[first:end:end]
		parts = append(parts, next)
		next, size, first = Request{Epoch: q.Epoch}, 0, end
	}
	n := 0
	for _, p := range q.Partitions {
		if len(next.Partitions) == most {
			flush(n)
		}
		next.Partitions = append(next.Partitions, p)
		for ; n < len(q.Keys) && q.Keys[n].Ref.Partition == p.Number; n++ {
			if n-first == most || size > bytes {
				flush(n)
				next.Partitions = append(next.Partitions, p)
			}
			size += Size(q.Keys[n].Ref, q.Keys[n].Vector)
		}
	}
	flush(n)
	return parts
}

// Join makes one answer of those to the parts of a request, which are as long as
// they have to be. Of a partition that is in two of them the later one counts, for
// it is about a time after all its keys were looked at; but what a member could not
// tell once it has not told. ok is false if the member was restarted in between.
func Join(parts []Request, answers []Verification) (all Verification, ok bool) {
	last := int64(-1)
	for i, v := range answers {
		if i > 0 && v.Boot != all.Boot {
			return Verification{}, false
		}
		all.Boot, all.Epoch = v.Boot, max(all.Epoch, v.Epoch)
		all.States = append(all.States, v.States...)
		all.Actors = append(all.Actors, v.Actors...)
		for n, p := range parts[i].Partitions {
			if at := len(all.Holdings) - 1; int64(p.Number) == last {
				all.Holdings[at], all.HintWrites[at] = min(all.Holdings[at], v.Holdings[n]), v.HintWrites[n]
				continue
			}
			last = int64(p.Number)
			all.Holdings, all.HintWrites = append(all.Holdings, v.Holdings[n]), append(all.HintWrites, v.HintWrites[n])
		}
	}
	return all, true
}
