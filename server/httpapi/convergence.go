package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/antientropy"
	"starling/antientropy/purge"
	"starling/client"
	"starling/gossip/state"
	"starling/ring"
)

// reportTimeout bounds the wait for what the members say of convergence and
// repairs: callers give a node three seconds to answer.
const reportTimeout = 2 * time.Second

// pairsListed says which pairs an answer lists.
type pairsListed struct{ none, staleOnly bool }

func (s *Server) getConvergence(w http.ResponseWriter, r *http.Request) *problem {
	query := r.URL.Query()
	pairs, p := boolParameter(query, "pairs", true)
	if p != nil {
		return p
	}
	stale, p := boolParameter(query, "stale", false)
	if p != nil {
		return p
	}
	// The view comes first: the map that is read after it knows its members.
	view := s.opts.Cluster.View()
	if view == nil {
		return s.notReady(opAdmin)
	}
	if s.opts.Convergence == nil {
		return notOffered()
	}
	done, p := s.diagnose()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	reports, missing := s.opts.Convergence.Reports(ctx)
	meter := newMeter(view)
	for node, report := range reports {
		meter.add(node, &report)
	}
	doc := newConvergenceDoc(meter, s.opts.Cluster.Map(), missing, pairsListed{none: !pairs, staleOnly: stale})
	doc.Node = s.opts.Name
	return answerFresh(w, doc)
}

// newConvergenceDoc puts names to what a meter has found.
func newConvergenceDoc(m *meter, members state.Map, missing []ring.NodeID, listed pairsListed) *client.Convergence {
	doc := &client.Convergence{
		Partitions: len(m.first) - 1, PairsTotal: len(m.pairs), Unreachable: nodeNames(members, m.silent(members, missing)),
		Bootstrapping: m.filling, Hints: m.hints, Tombstones: m.tombstones, PurgeBlockers: []client.PurgeBlocker{},
	}
	var oldest time.Duration
	doc.Stale, doc.Unproven, oldest = m.count()
	if doc.Unproven == 0 {
		doc.OldestProofSeconds = seconds(oldest)
	}
	if len(m.answered) > 0 && !m.neverScrubbed {
		doc.VerifiedSecondsAgo = seconds(m.scrubAge)
	}
	doc.Converged = doc.Stale == 0 && len(doc.Unreachable) == 0 && doc.Hints == 0 && doc.Bootstrapping == 0
	for _, b := range m.reasons() {
		doc.PurgeBlockers = append(doc.PurgeBlockers, client.PurgeBlocker{Node: nodeName(members, b.Node), Reason: named(members, plainText(errors.New(b.Reason)))})
	}
	slices.Sort(doc.Unreachable)
	if !listed.none {
		doc.Pairs = m.list(members, listed.staleOnly)
	}
	return doc
}

// list names the pairs, in the order of partition and names.
func (m *meter) list(members state.Map, staleOnly bool) []client.ConvergencePair {
	list := []client.ConvergencePair{}
	for p := range len(m.first) - 1 {
		from := len(list)
		for _, pair := range m.pairs[m.first[p]:m.first[p+1]] {
			if staleOnly && pair.holds() {
				continue
			}
			d := client.ConvergencePair{Partition: p, A: nodeName(members, pair.a), B: nodeName(members, pair.b), Holds: pair.holds()}
			if d.A > d.B {
				d.A, d.B = d.B, d.A
			}
			if pair.proven {
				d.ProvenSecondsAgo = seconds(pair.age)
			}
			list = append(list, d)
		}
		slices.SortFunc(list[from:], func(x, y client.ConvergencePair) int { return strings.Compare(x.A+"\x00"+x.B, y.A+"\x00"+y.B) })
	}
	return list
}

// seconds are whole milliseconds in JSON.
func seconds(d time.Duration) *float64 {
	s := float64(d.Milliseconds()) / 1000
	return &s
}

// boolParameter is the value of a parameter that is true or false.
func boolParameter(query map[string][]string, name string, missing bool) (bool, *problem) {
	if len(query[name]) == 0 {
		return missing, nil
	}
	switch value := query[name][0]; value {
	case "true", "false":
		return value == "true", nil
	default:
		return false, badParameter(name, fmt.Sprintf("%s=%q: allowed are true and false.", name, clip(value)))
	}
}

// meter merges what the members report into one statement about every pair of
// owners. A pair is reported by both of its owners: the younger proof of the
// two counts, and it holds only where both say so, because each may know of
// something that has happened since and the other does not.
//
// Merging is commutative and associative: the order of the reports, and of the
// pairs within one, does not matter.
type meter struct {
	// pairs are those of the settled owners of every partition, in the order
	// of partition, a, b; those of partition p begin at first[p].
	pairs []meterPair
	first []int
	// answered are the members that have reported.
	answered map[ring.NodeID]bool
	blockers []purge.Blocker
	// tombstones, hints and filling are sums over the members.
	tombstones, hints int64
	filling           int
	// scrubAge is the oldest among the members, and neverScrubbed is true if one of them has none.
	scrubAge      time.Duration
	neverScrubbed bool
}

// meterPair is what is known of two owners of a partition, a before b.
type meterPair struct {
	partition int
	a, b      ring.NodeID
	// vouched: a, b have reported the pair; void: one of them did not vouch
	// for a proof.
	vouched [2]bool
	void    bool
	// proven: one of them has found the two equal; age is the time since.
	proven bool
	age    time.Duration
}

// holds: both owners vouch for a proof.
func (p *meterPair) holds() bool { return p.proven && !p.void && p.vouched[0] && p.vouched[1] }

// newMeter knows every pair, and nothing of any.
func newMeter(view *ring.View) *meter {
	partitions := view.Ring().Config().Partitions
	m := &meter{first: make([]int, partitions+1), answered: make(map[ring.NodeID]bool)}
	for p := range partitions {
		owners := slices.SortedFunc(slices.Values(view.Placement(p).Owners), ring.NodeID.Compare)
		for i, a := range owners {
			for _, b := range owners[i+1:] {
				m.pairs = append(m.pairs, meterPair{partition: p, a: a, b: b})
			}
		}
		m.first[p+1] = len(m.pairs)
	}
	return m
}

// add merges one member's report. Pairs that are none by this node's view are
// passed over: those of its own view, which nobody then vouches for, tell.
func (m *meter) add(node ring.NodeID, r *antientropy.Report) {
	m.answered[node] = true
	for i := range r.Pairs {
		said := &r.Pairs[i]
		if p, side := m.find(int(said.Partition), node, said.Peer); p != nil {
			p.hear(side, said)
		}
	}
	m.blockers = append(m.blockers, r.Blockers...)
	m.tombstones += r.Tombstones
	m.hints += r.Hints
	m.filling += r.Filling
	m.scrubAge, m.neverScrubbed = max(m.scrubAge, r.ScrubAge), m.neverScrubbed || r.ScrubAge == 0
}

// find answers the pair of node and peer, and which of the two node is; nil
// where there is no such pair.
func (m *meter) find(partition int, node, peer ring.NodeID) (p *meterPair, side int) {
	a, b := node, peer
	if node.Compare(peer) > 0 {
		a, b, side = peer, node, 1
	}
	if partition >= len(m.first)-1 {
		return nil, 0
	}
	for i := m.first[partition]; i < m.first[partition+1]; i++ {
		if m.pairs[i].a == a && m.pairs[i].b == b {
			return &m.pairs[i], side
		}
	}
	return nil, 0
}

// hear takes what one owner says.
func (p *meterPair) hear(side int, said *antientropy.Pair) {
	p.vouched[side] = true
	p.void = p.void || !said.Proven || !said.Holds
	if age := max(0, said.Age); said.Proven && (!p.proven || age < p.age) {
		p.proven, p.age = true, age
	}
}

// silent are the members that have not reported, in the order of their IDs:
// those that could not be asked and, whatever the asker says, all of the map
// but those that have left for good.
func (m *meter) silent(members state.Map, missing []ring.NodeID) []ring.NodeID {
	silent := slices.Clone(missing)
	for _, mem := range members.Members {
		silent = append(silent, mem.ID)
	}
	silent = slices.DeleteFunc(silent, func(id ring.NodeID) bool {
		mem, _ := members.Member(id)
		return m.answered[id] || mem.State == state.Removed
	})
	slices.SortFunc(silent, ring.NodeID.Compare)
	return slices.Compact(silent)
}

// count answers how many pairs do not hold, how many of these were never
// proven, and the age of the oldest proof.
func (m *meter) count() (stale, unproven int, oldest time.Duration) {
	for i := range m.pairs {
		p := &m.pairs[i]
		if !p.holds() {
			stale++
		}
		if !p.proven {
			unproven++
		}
		oldest = max(oldest, p.age)
	}
	return stale, unproven, oldest
}

// reasons are the blockers, sorted, each with one reason: every member names
// those that it met with the keys that it leads the purge of.
func (m *meter) reasons() []purge.Blocker {
	sorted := slices.SortedFunc(slices.Values(m.blockers), func(a, b purge.Blocker) int {
		return cmp.Or(a.Node.Compare(b.Node), cmp.Compare(a.Reason, b.Reason))
	})
	return slices.CompactFunc(sorted, func(a, b purge.Blocker) bool { return a.Node == b.Node })
}

func (s *Server) getRepair(w http.ResponseWriter, r *http.Request) *problem {
	done, p := s.askRepair()
	if p != nil {
		return p
	}
	defer done()
	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	statuses := s.opts.Convergence.RepairStatuses(ctx)
	m := s.opts.Cluster.Map()
	s.writeRepair(w, http.StatusOK, repairStatus(statuses, m, wantedMembers(m)))
	return nil
}

// startRepair has this node, and all members unless the query says otherwise,
// compare the pairs that it means.
func (s *Server) startRepair(w http.ResponseWriter, r *http.Request) *problem {
	query := r.URL.Query()
	local, p := boolParameter(query, "local", false)
	if p != nil {
		return p
	}
	done, p := s.askRepair()
	if p != nil {
		return p
	}
	defer done()
	m := s.opts.Cluster.Map()
	req, p := repairRequest(m, query)
	if p != nil {
		return p
	}
	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	statuses, err := s.opts.Convergence.Repair(ctx, req, local)
	m = s.opts.Cluster.Map()
	if err != nil {
		return s.problemOf(err, false, m)
	}
	s.acted(r, "started a repair")
	wanted := wantedMembers(m)
	if local {
		wanted = []ring.NodeID{s.opts.Self}
	}
	s.writeRepair(w, http.StatusAccepted, repairStatus(statuses, m, wanted))
	return nil
}

// askRepair takes a place to ask the members about repairs.
func (s *Server) askRepair() (done func(), p *problem) {
	if s.opts.Cluster.View() == nil {
		return nil, s.notReady(opAdmin)
	}
	if s.opts.Convergence == nil {
		return nil, notOffered()
	}
	return s.diagnose()
}

// repairRequest is what the query means; without parameters every pair.
func repairRequest(m state.Map, query map[string][]string) (antientropy.RepairRequest, *problem) {
	var req antientropy.RepairRequest
	if values := query["partition"]; len(values) > 0 {
		n, err := strconv.ParseUint(values[0], 10, 32)
		partition := uint32(n)
		if err != nil || partition >= m.Settings.Partitions {
			return req, badParameter("partition", fmt.Sprintf("partition=%q: a whole number from 0 to %d.", clip(values[0]), m.Settings.Partitions-1))
		}
		req.Partition = &partition
	}
	if values := query["bucket"]; len(values) > 0 {
		if !validBucket(values[0]) {
			return req, badParameter("bucket", fmt.Sprintf("bucket=%q: 1 to %d of the characters A-Z a-z 0-9 . _ -", clip(values[0]), client.MaxBucketBytes))
		}
		req.Bucket = values[0]
	}
	if values := query["node"]; len(values) > 0 {
		i := slices.IndexFunc(m.Members, func(mem state.Member) bool {
			return mem.State != state.Removed && (mem.Name == values[0] || mem.ID.String() == values[0])
		})
		if i < 0 {
			return req, &problem{kind: &kindNoNode, detail: fmt.Sprintf("There is no member %q.", clip(values[0]))}
		}
		req.Node = m.Members[i].ID
	}
	return req, nil
}

// wantedMembers are those that a question to all is for.
func wantedMembers(m state.Map) []ring.NodeID {
	var wanted []ring.NodeID
	for _, mem := range m.Members {
		if mem.State != state.Removed {
			wanted = append(wanted, mem.ID)
		}
	}
	return wanted
}

// repairStatus lists the wanted members by name.
func repairStatus(statuses map[ring.NodeID]antientropy.RepairStatus, m state.Map, wanted []ring.NodeID) *client.RepairStatus {
	doc := &client.RepairStatus{Members: []client.MemberRepair{}, Unreachable: []string{}}
	for _, id := range wanted {
		status, ok := statuses[id]
		if !ok {
			doc.Unreachable = append(doc.Unreachable, nodeName(m, id))
			continue
		}
		d := newMemberRepair(&status, m)
		d.Node = nodeName(m, id)
		doc.Members = append(doc.Members, d)
		doc.Running = doc.Running || d.Running
		doc.PairsDone += d.PairsDone
		doc.PairsTotal += d.PairsTotal
		doc.KeysShipped += d.KeysShipped
		doc.BytesShipped += d.BytesShipped
	}
	slices.SortFunc(doc.Members, func(a, b client.MemberRepair) int { return strings.Compare(a.Node, b.Node) })
	slices.Sort(doc.Unreachable)
	return doc
}

func newMemberRepair(status *antientropy.RepairStatus, m state.Map) client.MemberRepair {
	d := client.MemberRepair{
		ID: status.ID, Running: status.Running, Unreachable: nodeNames(m, status.Unreachable),
		RepairCount: client.RepairCount{
			PairsDone: status.PairsDone, PairsTotal: status.PairsTotal,
			KeysShipped: status.KeysShipped, BytesShipped: status.BytesShipped,
		},
	}
	if !status.Started.IsZero() {
		d.Started = client.Time{Time: status.Started}
	}
	slices.Sort(d.Unreachable)
	return d
}

func (s *Server) writeRepair(w http.ResponseWriter, status int, doc *client.RepairStatus) {
	doc.Node = s.opts.Name
	w.Header()["Cache-Control"] = noStore
	writeJSON(w, status, doc)
}
