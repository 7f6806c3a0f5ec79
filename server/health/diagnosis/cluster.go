package diagnosis

// This file has the checks of the cluster as a whole.

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/traffic"
)

func (j *judge) notJoined(name string) {
	j.find(nodeNotReady, name, "%s has not joined a cluster: %s.", name, j.Waits).
		means("It answers every request for a key with 503.").
		do("If that does not end by itself, check its join addresses and read its log.", "")
}

// isolation finds that this node hears nothing from anybody. It cannot tell then whether the
// others are down, and does not claim so.
func (j *judge) isolation() bool {
	if by := names(j.nodes, func(n *node) bool { return n.link == Rejecting }); len(by) > 0 && len(names(j.nodes, (*node).up)) == 1 {
		j.find(nodeIsolated, j.selfName(), "%s reaches no other member: its certificate is refused by %s.", j.selfName(), words.List(by)).
			means("Requests at quorum that are sent to it fail, and it learns of no revocation.").
			do("Their audit logs say why. If it is revoked or has expired, give the node a new one:", "starling cert node --renew "+words.Shell(j.selfName()))
		return true
	}
	silent := names(j.nodes, func(n *node) bool { return n.link == Silent })
	self := j.byID[j.self]
	if self == nil || len(silent) < 2 || len(names(j.nodes, (*node).up)) > 1 {
		return false
	}
	j.find(nodeIsolated, self.Name, "%s reaches no other member: either it is cut off, or they are all down.", self.Name).
		means("Requests at quorum that are sent to it fail.", j.failures()).
		do("Ask another member what it sees. If that one is well, send clients there.", "").
		do(fmt.Sprintf("Check the network and the firewall of %s.", self.Name), "")
	return true
}

// quorums finds keys that cannot be read or written as usual.
func (j *judge) quorums() {
	writable := len(names(j.nodes, (*node).writable))
	if writable == len(j.nodes) && len(j.Map.LostPartitions()) <= j.View.CountLogLosses(ring.MajorityLost) { // doubts reports those
		return
	}
	all := j.View.Ring().Config().Partitions
	down := names(j.nodes, func(n *node) bool { return !n.up() })
	full := names(j.nodes, func(n *node) bool { return n.up() && !n.writable() })
	receivers := len(names(j.nodes, func(n *node) bool { return n.pending > 0 }))
	fallbacks := writable-min(receivers, 1) > min(len(j.nodes), j.View.Ring().Config().Replicas)/2 &&
		!slices.ContainsFunc(j.reporters, func(n *node) bool { return n.report.setting("hints_enabled") == "false" })

	minority, none := j.without((*node).up)
	if minority > 0 {
		impact := "Writes of these keys at quorum fail, and reads may; reads with consistency=one work where an owner is up."
		if fallbacks {
			impact = "Reads of these keys may fail or miss recent writes. Fallbacks take most writes; those with sloppy=false and increments fail."
		}
		if none > 0 {
			impact += fmt.Sprintf(" %s of the keys have no owner up, and cannot be read at all.", percent(none, all))
		}
		f := j.find(partitionsWithoutQuorum, "", "For %s of the keys, too few owners are up for a quorum.", percent(minority, all)).means(impact, j.failures())
		if len(down) > 0 {
			f.do(fmt.Sprintf("Bring back %s. Give up no node whose disk still exists: it may have the only copy of a write.", words.List(down)), "")
		} else {
			f.do("Their owners were removed. See what is left of them:", "starling cluster plan")
		}
	}
	if unwritable, _ := j.without((*node).writable); unwritable > minority {
		impact := "Writes of these keys at quorum fail."
		if fallbacks {
			impact = "Fallbacks take most writes of these keys as hints, which reads may miss until there is space. Writes with sloppy=false fail."
		}
		f := j.find(writesRefused, "", "For %s of the keys, most owners are full or down.", percent(unwritable, all)).
			means(impact, j.failures()).
			do(fmt.Sprintf("Free disk space at %s.", words.List(full)), "")
		if len(down) > 0 {
			f.do(fmt.Sprintf("Bring back %s.", words.List(down)), "")
		}
	}
}

func (j *judge) doubts() {
	if n := j.View.CountLogLosses(ring.MajorityLost); n > 0 {
		behind := names(j.nodes, func(n *node) bool { return len(n.Losses.Behind) > 0 })
		j.find(writesLost, "", "The write-ahead log of %s was missing or damaged, and %s of the keys may have lost acknowledged writes.", words.List(behind), percent(n, j.View.Ring().Config().Partitions)).
			means("Too few owners are intact to restore these writes, so reads of these keys fail.").
			do("To continue with the data that is left, in which keys may have older values or none:", "starling cluster accept-loss")
	}
	if n := len(j.View.PartitionsInDoubt()); n > 0 && len(j.Map.Buckets.Linearizable()) > 0 {
		j.find(keysInDoubt, "", "%s of the keys in linearizable buckets may have lost their latest write with their owners.", percent(n, j.View.Ring().Config().Partitions)).
			means("They can be neither read nor written. Other buckets are served.").
			do("Once nothing moves, and their users know that older values may come back:", "starling cluster accept-loss")
	}
}

// without counts the partitions that have no quorum of able nodes, and those among them that
// have no able owner. While a partition moves, a write needs one more node for each that is
// pending or outgoing.
func (j *judge) without(able func(*node) bool) (quorum, owner int) {
	unable := func(ids []ring.NodeID) (count int) {
		for _, id := range ids {
			// The view may be a moment behind the map, and have a node that is gone from that.
			if n := j.byID[id]; n != nil && !able(n) {
				count++
			}
		}
		return count
	}
	for p := range j.View.Ring().Config().Partitions {
		pl := j.View.Placement(p)
		owners := len(pl.Owners) - unable(pl.Owners)
		if owners-unable(pl.Pending)-unable(pl.Outgoing) <= len(pl.Owners)/2 {
			quorum++
		}
		if owners == 0 {
			owner++
		}
	}
	return quorum, owner
}

// many reports whether part is more than 1 % of the whole, and too many to be chance.
func many(part, whole uint64) bool { return part >= 5 && 100*part > whole }

// failures says how many requests fail, if these are many.
func (j *judge) failures() string {
	if !many(j.traffic[traffic.Failed], j.traffic.Requests()) {
		return ""
	}
	failed, all := j.traffic[traffic.Failed], j.traffic.Requests()
	return fmt.Sprintf("In the last %s, %d of %d requests failed (%s).", words.Duration(window), failed, all, percent(failed, all))
}

// outlasting is the hold of a finding that one hiccup must not cause: a hiccup stays in the
// window for less than this.
const outlasting = window + 10*time.Second

// requests finds what clients experience.
func (j *judge) requests() {
	for _, n := range j.reporters {
		r := n.report
		if refused := r.Recent.Traffic[traffic.Refused]; refused > uint64(window/time.Second) {
			j.find(requestsRefused, n.Name, "%s is overloaded: it refused %d requests in the last %s.", n.Name, refused, words.Duration(r.Span)).
				means("These are answered 503 and change nothing, so clients can retry them elsewhere.").
				do("Spread clients over more nodes. If the machine has room, raise max_inflight, max_inflight_bytes or max_connections.", "")
		}
	}
	if failures := j.failures(); failures != "" && !j.critical() {
		at := names(j.reporters, func(n *node) bool { return n.report.Recent.Traffic[traffic.Failed] > 0 })
		j.find(requestErrors, "", "%s", failures).
			means(fmt.Sprintf("Clients of %s got errors with a status of 500 or more. A write that failed may still have been applied.", words.List(at))).
			do("Deal with the other findings first. If one has just ended, this ends shortly too. Otherwise read the body of such an error: it names the replicas that failed, and why.", "")
	}
	if many(j.traffic.Slow(), j.traffic.Requests()) {
		j.find(requestsSlow, "", "%s of the requests take over half a second.", percent(j.traffic.Slow(), j.traffic.Requests())).after(outlasting).
			means("Clients wait, and those with short timeouts get errors.").
			do("Deal with the other findings first. If there are none, the nodes lack CPU or disk for this load: add nodes.", "")
	}
	if crowded := j.traffic[traffic.Crowded]; many(crowded, j.traffic[traffic.Reads]) {
		j.find(siblingsMany, "", "%s of the reads find more than %d siblings.", percent(crowded, j.traffic[traffic.Reads]), traffic.ManySiblings).after(outlasting).
			means("These keys get slower, and refuse writes when they reach max_siblings.").
			do("Have the application write back with the context that it read, or give the bucket a mode that resolves conflicts.", "")
	}
}

// movement finds joins, leaves and other transfers.
func (j *judge) movement() {
	var parts []string
	for _, s := range []state.Lifecycle{state.Joining, state.Leaving} {
		if who := names(j.nodes, func(n *node) bool { return n.State == s }); len(who) > 0 {
			parts = append(parts, fmt.Sprintf("%s %s %v", words.List(who), words.Form(len(who), "is", "are"), s))
		}
	}
	var receivers []string
	pending := 0
	for _, n := range j.nodes {
		if n.pending > 0 && !n.healing() {
			receivers, pending = append(receivers, n.Name), pending+n.pending
		}
	}
	if pending > 0 {
		parts = append(parts, fmt.Sprintf("%s %s still to be copied to %s", words.Count(pending, "partition"), words.Form(pending, "is", "are"), words.List(receivers)))
	}
	if len(parts) > 0 {
		j.find(dataMoving, "", "%s.", strings.Join(parts, "; ")).
			means(j.reassure("Reads and writes go on."), "Transfers yield to client traffic.").
			do("It ends by itself, provided that these nodes are up. To follow it:", "starling status --watch --until-settled")
	}
}

// background finds repair work that is not getting done.
func (j *judge) background() {
	if slices.ContainsFunc(j.reporters, func(n *node) bool { return n.report.PurgeBlocked }) {
		j.find(purgeBlocked, "", "Deleted keys are not being purged.").after(2*time.Hour).
			means("They stay deleted, but their tombstones take disk space and slow down listings.").
			do("See which node the purge waits for:", "starling convergence")
	}
	// A map that has just changed is still on its way to the others.
	steady := slices.DeleteFunc(slices.Clone(j.reporters), func(n *node) bool { return n.report.LayoutAge < time.Minute })
	if layouts := groups(steady, func(r *Report) string { return fmt.Sprintf("%016x", r.Layout) }); len(layouts) > 1 {
		j.find(ringDisagreement, "", "The nodes do not agree on who owns what: map %s.", strings.Join(layouts, "; ")).
			means("Requests that involve nodes with different maps are slower, or fail.").
			do("Look in their logs for why maps cannot be exchanged or saved.", "")
	}
	// The rest waits for a node that is down, full or cut off, which is named already.
	if slices.ContainsFunc(j.nodes, func(n *node) bool { return !n.writable() }) ||
		slices.ContainsFunc(j.found, func(f *finding) bool { return f.kind == peerUnreachable }) {
		return
	}
	paused := slices.ContainsFunc(j.reporters, func(n *node) bool { return n.report.Pace == 0 })
	oldest := time.Duration(0)
	for _, n := range j.reporters {
		r := n.report
		oldest = max(oldest, r.OldestProof)
		if r.Hints > 0 && r.Recent.HintsDelivered == 0 {
			j.find(hintsNotDelivered, n.Name, "%s keeps %s and delivers none, although all nodes are up.", n.Name, words.Count(r.Hints, "hint")).after(5*time.Minute).
				means("Reads with consistency=one may miss these writes until anti-entropy has copied them.").
				do("See why the last delivery failed:", "starling hints ls")
		}
		if n.pending > 0 && r.Recent.Transferred == 0 && !paused {
			j.find(transferStalled, n.Name, "%s waits for %s and receives nothing.", n.Name, words.Count(n.pending, "partition")).after(10*time.Minute).
				means("Writes of these keys wait for one more node, and deleted keys are not purged.").
				do("Read its log, and see what the transfer depends on:", "starling cluster plan")
		}
	}
	// The hold is for pairs that a join has just made: they have never been compared.
	if oldest > time.Hour {
		j.find(convergenceStale, "", "Some replicas have not been proven equal for %s.", words.Duration(oldest)).after(10*time.Minute).
			means("Reads with consistency=one may return old values.").
			do("See which, and why:", "starling convergence").
			do("Compare them now:", "starling repair start --wait")
	}
}
