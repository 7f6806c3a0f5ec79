package quorum

import (
	"slices"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// GetConfig describes one get.
type GetConfig struct {
	// Quorum is the read quorum. Its voters, the owners, have the indexes from 0. The indexes of
	// the fallbacks follow.
	Quorum ring.Quorum
	// Order lists the indexes of the nodes to query, in order of preference. It must contain each
	// owner once, and each fallback at most once.
	Order []int
	// Session is the causal context that the result must cover. It may be nil.
	Session version.Vector
}

// Get decides which nodes a read queries and when it has enough responses. Create one with
// [NewGet].
type Get struct {
	cfg                GetConfig
	state              []replicaState  // indexed by node
	copies             []object.Object // indexed by node; valid if its state is acked
	merged             object.Object
	next               int // position in Order of the next node to query
	received, owners   int // votes from all nodes, and from owners
	outstanding, extra int // requests without a response, and the overdue ones among them
}

// NewGet returns the state machine for a new get. Call [Get.Next] for the first nodes to query.
func NewGet(cfg GetConfig) Get {
	n := len(cfg.Quorum.Voters)
	for _, i := range cfg.Order {
		n = max(n, i+1)
	}
	return Get{cfg: cfg, state: make([]replicaState, n), copies: make([]object.Object, n)}
}

// Extend appends fallbacks to the order of nodes to query. Their indexes must follow the highest
// existing index.
func (g *Get) Extend(nodes []int) {
	g.cfg.Order = append(g.cfg.Order, nodes...)
	for range nodes {
		g.state = append(g.state, notSent)
		g.copies = append(g.copies, object.Object{})
	}
}

// Next returns the next node to query, or false if no further request is needed or possible now.
// Call it until it returns false, at the start and after every report.
func (g *Get) Next() (int, bool) {
	if g.next == len(g.cfg.Order) || g.outstanding >= g.wantedRequests() {
		return 0, false
	}

	i := g.cfg.Order[g.next]
	g.next++
	g.outstanding++
	g.state[i] = inFlight
	return i, true
}

// wantedRequests returns the number of requests that should be outstanding.
func (g *Get) wantedRequests() int {
	missing := max(g.cfg.Quorum.Needed-g.received, g.cfg.Quorum.OwnersNeeded-g.owners)
	if missing > 0 {
		return missing + g.extra
	}
	if !g.coversSession() {
		return 1 + g.extra
	}
	return 0
}

// Reply records that node i returned o, which is the zero object if it lacks the key. An empty
// response from a fallback is not a vote, because a fallback receives only some writes.
func (g *Get) Reply(i int, o object.Object) {
	switch {
	case !g.isAwaited(i):
		return
	case !g.isOwner(i) && o.Absent():
		g.finishRequest(i, failed)
		return
	}

	g.finishRequest(i, acked)
	g.copies[i] = o
	g.received++
	if g.isOwner(i) {
		g.owners++
	}

	switch {
	case g.received == 1:
		g.merged = o
	case !o.Equal(g.merged):
		g.merged = object.Merge(g.merged, o)
	}
}

// Fail records that the request to node i failed.
func (g *Get) Fail(i int) {
	if g.isAwaited(i) {
		g.finishRequest(i, failed)
	}
}

// Hedge records that the request to node i is slow, so that [Get.Next] no longer relies on it.
func (g *Get) Hedge(i int) {
	if g.state[i] == inFlight {
		g.state[i] = overdue
		g.extra++
	}
}

// CanHedge reports whether [Get.Hedge] would cause another node to be queried.
func (g *Get) CanHedge() bool { return g.outstanding > 0 && g.next < len(g.cfg.Order) }

func (g *Get) finishRequest(i int, a replicaState) {
	if g.state[i] == overdue {
		g.extra--
	}
	g.state[i] = a
	g.outstanding--
}

func (g *Get) isAwaited(i int) bool { return g.state[i] == inFlight || g.state[i] == overdue }

func (g *Get) coversSession() bool { return g.merged.Vector.Satisfies(g.cfg.Session) }

func (g *Get) isOwner(i int) bool { return i < len(g.cfg.Quorum.Voters) }

// Status returns Done, Impossible or NotVisible once the get is decided, and Waiting until then.
func (g *Get) Status() Status {
	remaining := g.outstanding + len(g.cfg.Order) - g.next
	possibleHints := 0
	for _, i := range g.cfg.Order {
		if !g.isOwner(i) && g.state[i] != failed {
			possibleHints++
		}
	}

	switch {
	case !progress(&g.cfg.Quorum, g.state, notSent, possibleHints).IsMet():
		return Impossible
	case !g.Progress().IsMet():
		return Waiting
	case g.coversSession():
		if invariant.Enabled && !g.merged.Vector.Descends(g.cfg.Session.WithDigests(nil)) {
			invariant.Failf("quorum: a get returns %v to the session %v", g.merged.Vector, g.cfg.Session)
		}
		return Done
	case remaining == 0:
		return NotVisible
	default:
		return Waiting
	}
}

// Received returns the number of nodes that have voted.
func (g *Get) Received() int { return g.received }

// AllOwnersResponded reports whether every owner has responded successfully.
func (g *Get) AllOwnersResponded() bool { return g.owners == len(g.cfg.Quorum.Voters) }

// Progress returns the votes that the get requires and has received.
func (g *Get) Progress() ring.Progress { return progress(&g.cfg.Quorum, g.state, acked, g.FromHints()) }

// FromHints returns the number of votes that came from fallbacks.
func (g *Get) FromHints() int { return g.received - g.owners }

// Outstanding returns the number of queried nodes that have not responded.
func (g *Get) Outstanding() int { return g.outstanding }

// Merged returns the merge of all responses so far.
func (g *Get) Merged() object.Object { return g.merged }

// HasResponded reports whether id is an owner whose response was merged.
func (g *Get) HasResponded(id ring.NodeID) bool {
	i := slices.Index(g.cfg.Quorum.Voters, id)
	return i >= 0 && g.state[i] == acked
}

// MayRespond reports whether id is an owner that has neither responded nor failed.
func (g *Get) MayRespond(id ring.NodeID) bool {
	i := slices.Index(g.cfg.Quorum.Voters, id)
	return i >= 0 && (g.state[i] == notSent || g.isAwaited(i))
}

// IsUpToDate reports whether id is an owner whose response equals the merged object.
func (g *Get) IsUpToDate(id ring.NodeID) bool {
	return g.HasResponded(id) && g.copies[slices.Index(g.cfg.Quorum.Voters, id)].Equal(g.merged)
}

// Responders returns the nodes whose responses were merged.
func (g *Get) Responders() []int {
	var nodes []int
	for i, s := range g.state {
		if s == acked {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// Stale returns the owners whose response lacked part of the merged object, in the order in which
// they were queried.
func (g *Get) Stale() []int {
	var stale []int
	for _, i := range g.cfg.Order[:g.next] {
		if g.isOwner(i) && g.state[i] == acked && !g.copies[i].Equal(g.merged) {
			stale = append(stale, i)
		}
	}
	return stale
}
