package link_test

// This file has the states and steps of the model that model_test.go explores.

// A siteID identifies a site. The founders of the link come first, and then the newcomers.
type siteID uint8

const (
	east siteID = iota
	west
	north
	south
	maxSites
)

func (id siteID) String() string {
	return [...]string{"east", "west", "north", "south"}[id]
}

// A siteSet has one bit for each site.
type siteSet uint8

func setOf(ids ...siteID) siteSet {
	var set siteSet
	for _, id := range ids {
		set |= 1 << id
	}

	return set
}

func (set siteSet) has(id siteID) bool {
	return set&(1<<id) != 0
}

// A siteList is the list of sites that each site stores.
type siteList struct {
	added   siteSet
	removed siteSet
}

func (l siteList) merge(other siteList) siteList {
	return siteList{added: l.added | other.added, removed: l.removed | other.removed}
}

func (l siteList) current() siteSet {
	return l.added &^ l.removed
}

// A history is the set of writes that an object has seen. Merging two objects takes the union.
// The empty history stands for an absent key.
type history uint8

const (
	// oldWrite is the value v, which all founders hold at the start.
	oldWrite history = 1 << iota

	// newWrite supersedes oldWrite. Its result is the tombstone to purge, or the object P to trim.
	newWrite

	// renewal makes the garbage of P live again. It occurs only in scenarios that trim.
	renewal
)

// isStale reports whether the object still shows the old value.
func (h history) isStale() bool {
	return h&oldWrite != 0 && h&newWrite == 0
}

// A site is a whole cluster, reduced to one row and one list.
type site struct {
	row  history
	list siteList

	// isJoining is set from the time at which a newcomer records the link until it is added.
	isJoining bool

	// mayPurge is never unset, because a purge request may arrive late or twice.
	mayPurge  bool
	hasPurged bool
}

type roundPhase uint8

const (
	noRound roundPhase = iota
	checking
	finishing
	trimmed
)

// A round is a purge or trim that one site leads.
type round struct {
	phase  roundPhase
	leader siteID
	list   siteList // The leader's list at the start of the round.

	// waiting has the sites that have yet to respond to the request of this phase.
	waiting siteSet
}

type fetchPhase uint8

const (
	noFetch     fetchPhase = iota
	listChecked            // Only the shortcut listBeforeEpoch has this phase.
	requested
	responded
)

// A fetch is a request for the object that is in flight. The model needs no epoch numbers, because
// a site that raises its epoch discards the fetch that it requested under the old one.
type fetch struct {
	phase  fetchPhase
	puller siteID
	source siteID
	object history
}

// A listResponse is a list that is in flight. The zero value means that there is none.
type listResponse struct {
	puller siteID
	source siteID
	list   siteList
}

type violation uint8

const (
	noViolation violation = iota
	valueReturned
	renewalLost
	staleAccepted
)

func (v violation) String() string {
	return [...]string{
		noViolation:   "no invariant is violated",
		valueReturned: "the deleted value returns to a site that has purged its tombstone",
		renewalLost:   "a renewal reaches the leader after it has dropped the garbage",
		staleAccepted: "a site accepts an object that has not seen P after the trim",
	}[v]
}

// A world is one state of the model. Steps take it by value and change their own copy.
type world struct {
	sites        [maxSites]site
	round        round
	fetch        fetch
	listResponse listResponse
	written      history // The writes that clients have made so far.
	violation    violation
}

func (w *world) lists(id, other siteID) bool {
	return id != other && w.sites[id].list.current().has(other)
}

func (w *world) raiseEpoch(id siteID) {
	if w.fetch.phase >= requested && w.fetch.puller == id {
		w.fetch = fetch{}
	}
}

// accept merges an object into a site's row, and checks the invariants.
func (w *world) accept(id siteID, object history) {
	s := &w.sites[id]
	s.row |= object

	hasTrimmed := w.round.phase == trimmed
	switch {
	case s.hasPurged && s.row.isStale():
		w.violation = valueReturned
	case hasTrimmed && id == w.round.leader && object&renewal != 0:
		w.violation = renewalLost
	case hasTrimmed && w.round.list.current().has(id) && object.isStale():
		w.violation = staleAccepted
	}
}

// A model generates the steps that a scenario allows under one variant of the design.
type model struct {
	scenario
	variant variant

	// emit receives the result of a step, and a description in which $1 and $2 stand for a and b.
	emit func(next world, description string, a, b siteID)
}

func (m *model) initialWorld() world {
	w := world{written: oldWrite}
	for id := range m.founders {
		w.sites[id] = site{row: oldWrite, list: siteList{added: 1<<m.founders - 1}}
	}

	return w
}

// emitSteps emits every step that is possible in w. A message is lost if its step is never taken.
func (m *model) emitSteps(w world) {
	sites := m.founders + siteID(len(m.additions))
	for id := range sites {
		m.write(w, id)
		m.renew(w, id)
		m.beginRound(w, id)
		m.check(w, id)
		m.finish(w, id)
		m.purge(w, id)

		for source := range sites {
			if w.lists(id, source) {
				m.pullList(w, id, source)
			}
			if m.mayFetch(&w, id, source) {
				m.pullObject(w, id, source)
				m.beginFetch(w, id, source)
			}
		}
	}

	for _, a := range m.additions {
		m.recordLink(w, a.by, a.site)
		m.addSite(w, a.by, a.site)
		m.addSiteElsewhere(w, a.site)
	}
	for _, r := range m.removals {
		m.removeSite(w, r.by, r.site)
	}

	m.receiveList(w)
	m.continueFetch(w)
	m.prove(w)
	m.completeRound(w)
}

// Clients.

func (m *model) write(w world, id siteID) {
	if w.written&newWrite != 0 || w.sites[id].row == 0 {
		return
	}

	w.written |= newWrite
	w.sites[id].row |= newWrite
	m.emit(w, "a client supersedes the value at $1", id, id)
}

// renew makes a write that trimming must not overlook: one that is applied before the round, or to
// a replica that has not seen P.
func (m *model) renew(w world, id siteID) {
	row := w.sites[id].row
	isInTime := row.isStale() || row != 0 && w.round.phase == noRound
	if !m.trims || w.written&renewal != 0 || !isInTime {
		return
	}

	w.written |= renewal
	w.sites[id].row |= renewal
	m.emit(w, "a client renews the garbage at $1", id, id)
}

// The list of sites.

// mergeList changes a site's list. That ends a round which the site leads and has not yet proven.
func (m *model) mergeList(w *world, id siteID, list siteList) {
	s := &w.sites[id]
	merged := s.list.merge(list)
	if merged == s.list {
		return
	}

	s.list = merged
	if w.round.phase == checking && w.round.leader == id && m.variant != roundIgnoresListChange {
		w.round = round{}
	}
}

// recordLink starts an addition. The model omits the inviter's check that all sites have the same
// list, because safety must not depend on it.
func (m *model) recordLink(w world, inviter, newcomer siteID) {
	list := w.sites[inviter].list
	if list.added == 0 || w.sites[newcomer].list.added != 0 {
		return
	}

	list.added |= setOf(newcomer)
	w.sites[newcomer] = site{list: list, isJoining: true}
	m.emit(w, "$1 records the link with the list of $2", newcomer, inviter)
}

func (m *model) addSite(w world, inviter, newcomer siteID) {
	if !w.sites[newcomer].isJoining {
		return
	}

	w.sites[newcomer].isJoining = false
	m.mergeList(&w, inviter, siteList{added: setOf(newcomer)})
	m.emit(w, "$1 adds $2", inviter, newcomer)
}

func (m *model) addSiteElsewhere(w world, newcomer siteID) {
	if m.variant != secondInviter || w.sites[newcomer].row != 0 {
		return
	}

	for inviter := range m.founders {
		if w.lists(newcomer, inviter) {
			next := w
			m.mergeList(&next, inviter, siteList{added: setOf(newcomer)})
			m.emit(next, "$1 finds $2 empty, and adds it", inviter, newcomer)
		}
	}
}

func (m *model) removeSite(w world, id, other siteID) {
	if !w.lists(id, other) {
		return
	}

	m.mergeList(&w, id, siteList{removed: setOf(other)})
	m.emit(w, "$1 removes $2", id, other)
}

func (m *model) pullList(w world, id, source siteID) {
	if !w.lists(source, id) {
		return
	}

	list := w.sites[source].list
	if w.sites[id].list.merge(list) == w.sites[id].list {
		return
	}

	if m.delaysList && w.listResponse == (listResponse{}) {
		next := w
		next.listResponse = listResponse{puller: id, source: source, list: list}
		m.emit(next, "$1 sends its list to $2", source, id)
	}

	m.mergeList(&w, id, list)
	m.emit(w, "$1 pulls the list of $2", id, source)
}

// receiveList merges a delayed list, unless the puller has removed its source in the meantime.
func (m *model) receiveList(w world) {
	r := w.listResponse
	if r == (listResponse{}) {
		return
	}

	w.listResponse = listResponse{}
	if w.lists(r.puller, r.source) || m.variant == lateListMerged {
		m.mergeList(&w, r.puller, r.list)
	}
	m.emit(w, "$1 receives the list of $2", r.puller, r.source)
}

// Pullers.

func (m *model) mayFetch(w *world, id, source siteID) bool {
	if m.variant == removedSiteAccepted {
		return id != source && w.sites[id].list.added.has(source)
	}

	return w.lists(id, source)
}

func (m *model) mayServe(w *world, source, puller siteID) bool {
	return w.lists(source, puller) || m.variant == unlistedSiteServed
}

// pullObject performs a whole fetch in one step. Any number of these can overtake a delayed fetch.
func (m *model) pullObject(w world, id, source siteID) {
	if !m.mayServe(&w, source, id) {
		return
	}

	w.accept(id, w.sites[source].row)
	m.emit(w, "$1 pulls the object from $2", id, source)
}

// beginFetch starts a delayed fetch. Noting the epoch and then checking the list is a single step,
// because the fetch would be rejected if the epoch were raised in between.
func (m *model) beginFetch(w world, id, source siteID) {
	if !m.delaysFetch || w.fetch.phase != noFetch {
		return
	}

	w.fetch = fetch{phase: requested, puller: id, source: source}
	if m.variant == listBeforeEpoch {
		w.fetch.phase = listChecked
	}
	m.emit(w, "$1 finds $2 in its list, and begins a fetch", id, source)
}

func (m *model) continueFetch(w world) {
	f := w.fetch
	switch {
	case f.phase == listChecked:
		w.fetch.phase = requested
		m.emit(w, "$1 notes its epoch", f.puller, f.source)

	case f.phase == requested && m.mayServe(&w, f.source, f.puller):
		w.fetch.phase = responded
		w.fetch.object = w.sites[f.source].row
		m.emit(w, "$1 reads the object for $2", f.source, f.puller)

	case f.phase == responded:
		w.fetch = fetch{}
		w.accept(f.puller, f.object)
		m.emit(w, "$1 merges the response of $2", f.puller, f.source)
	}
}

// Rounds.

// beginRound does not require the leader's site to have the new write. In a real cluster, only the
// leading node must have it, and the other owners confirm it after the Check step.
func (m *model) beginRound(w world, id siteID) {
	mayBegin := w.round.phase == noRound || m.repeatsRounds
	if !mayBegin || !m.leaders.has(id) || w.written&newWrite == 0 || w.sites[id].list.added == 0 {
		return
	}

	list := w.sites[id].list
	w.round = round{phase: checking, leader: id, list: list, waiting: list.current() &^ setOf(id)}
	m.emit(w, "$1 begins a round", id, id)
}

func (m *model) check(w world, id siteID) {
	if w.round.phase != checking || !w.round.waiting.has(id) || !w.lists(id, w.round.leader) {
		return
	}

	s := w.sites[id]
	if s.list != w.round.list && m.variant != checkIgnoresList {
		return
	}
	if s.row&newWrite == 0 && (s.row != 0 || m.variant != absentKeyConfirms) {
		return
	}

	w.round.waiting &^= setOf(id)
	switch m.variant {
	case oneSiteChecked:
		w.round.waiting = 0
	case epochRaisedInCheck:
		w.raiseEpoch(id)
	}
	m.emit(w, "$1 confirms the Check of $2", id, w.round.leader)
}

// proveLocally runs the steps from Poll to Prove within a site, and reports whether they succeed.
// They are a single step here, because they fail if the list changes between them.
//
// A site that has the renewal reports it to the leader, which then keeps the garbage. The model
// treats that as a failure.
func (m *model) proveLocally(w *world, id siteID) bool {
	row := w.sites[id].row
	if row&newWrite == 0 || row&renewal != 0 {
		return false
	}

	if m.variant != epochRaisedInCheck || id == w.round.leader {
		w.raiseEpoch(id)
	}

	return true
}

func (m *model) prove(w world) {
	leader := w.round.leader
	if w.round.phase != checking || w.round.waiting != 0 || !m.proveLocally(&w, leader) {
		return
	}

	w.round.phase = finishing
	w.round.waiting = w.round.list.current() &^ setOf(leader)
	m.emit(w, "$1 raises its epoch and proves the key", leader, leader)
}

// finish handles a Finish request, which may arrive at any later time, and more than once.
func (m *model) finish(w world, id siteID) {
	r := w.round
	if r.phase != finishing || !r.list.current().has(id) || !w.lists(id, r.leader) {
		return
	}
	if w.sites[id].list != r.list && m.variant != finishIgnoresList {
		return
	}

	// A site that cannot prove a tombstone keeps it, which does not fail the request.
	isProven := m.proveLocally(&w, id)
	if m.trims && !isProven {
		return
	}
	if !m.trims && isProven {
		w.sites[id].mayPurge = true
	}

	w.round.waiting &^= setOf(id)
	m.emit(w, "$1 runs its own round for the Finish of $2", id, r.leader)
}

func (m *model) completeRound(w world) {
	leader := w.round.leader
	if w.round.phase != finishing || w.round.waiting != 0 && m.variant != leaderSkipsFinish {
		return
	}

	switch {
	case !m.trims:
		w.sites[leader].mayPurge = true
		m.emit(w, "$1 completes its round", leader, leader)

	case w.sites[leader].row&renewal == 0:
		w.round.phase = trimmed
		m.emit(w, "$1 trims the key", leader, leader)
	}
}

func (m *model) purge(w world, id siteID) {
	s := &w.sites[id]
	if !s.mayPurge || s.row&newWrite == 0 {
		return
	}

	s.row = 0
	s.hasPurged = true
	m.emit(w, "$1 purges the tombstone", id, id)
}
