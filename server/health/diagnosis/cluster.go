package diagnosis

// This file contains the cluster-wide checks.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/traffic"
)

func (ev *evaluation) reportNotJoined(name string) {
	ev.addFinding(nodeNotReady, name, "%s is not serving clients yet: %s.", name, ev.WaitReason).
		withImpact("It responds to all key requests with 503.").
		withStep("If this persists, check its join addresses, its log, and the logs of the nodes at those addresses.",
			"")
}

// checkIsolation reports whether this node cannot reach any other member, and adds a finding if so.
// An isolated node cannot determine whether the others are down, so it does not report them as
// down.
func (ev *evaluation) checkIsolation() bool {
	by := names(ev.nodes, func(n *node) bool { return n.link == Rejecting })
	if len(by) > 0 && len(names(ev.nodes, (*node).isUp)) == 1 {
		ev.addFinding(nodeIsolated, ev.selfName(), "%s reaches no other member: its certificate is rejected by %s.",
			ev.selfName(), words.List(by)).
			withImpact("Quorum requests sent to it fail, and it does not receive revocations.").
			withStep("Their audit logs give the reason. If the certificate is revoked or has expired, issue a new one:",
				"starling cert node --renew "+words.ShellQuote(ev.selfName()))
		return true
	}

	unresponsive := names(ev.nodes, func(n *node) bool { return n.link == Unresponsive })
	self := ev.byID[ev.self]
	if self == nil || len(unresponsive) < 2 || len(names(ev.nodes, (*node).isUp)) > 1 {
		return false
	}

	ev.addFinding(nodeIsolated, self.Name, "%s reaches no other member: either it is cut off, or they are all down.",
		self.Name).
		withImpact("Quorum writes sent to it fail, and reads may return old data.", ev.failureSummary()).
		withStep("Check the cluster's health from another member. If that member is healthy, send clients there.", "").
		withStep(fmt.Sprintf("Check the network and the firewall of %s.", self.Name), "")

	return true
}

// checkQuorums reports partitions that lack a read or write quorum.
func (ev *evaluation) checkQuorums() {
	writable := len(names(ev.nodes, (*node).isWritable))
	// Partitions that lack a quorum only because of lost logs are reported by checkDataLoss.
	if writable == len(ev.nodes) && len(ev.Map.LostPartitions()) <= ev.View.CountLogLosses(ring.MajorityLost) {
		return
	}

	all := ev.View.Ring().Config().Partitions
	down := names(ev.nodes, func(n *node) bool { return !n.isUp() })
	full := names(ev.nodes, func(n *node) bool { return n.isUp() && !n.isWritable() })

	fallbacks := ev.acceptsMostSloppyWrites() &&
		!slices.ContainsFunc(ev.reporters, func(n *node) bool {
			return n.report.setting("hints_enabled") == "false"
		})

	minority, ownerless := ev.countUnavailable((*node).isUp)
	if stuck := ev.checkHandovers(); minority > stuck {
		impact := "Quorum writes of these keys fail, and quorum reads may fail. " +
			"Reads with consistency=one succeed if an owner is up."
		if fallbacks {
			impact = "Reads of these keys may fail or miss recent writes. Fallback nodes accept most writes, " +
				"but writes with sloppy=false fail."
		}
		if ownerless > 0 {
			impact += fmt.Sprintf(
				" For %s of the keys, all owners are down, so those keys cannot be read at all.",
				percent(ownerless, all))
		}

		f := ev.addFinding(partitionsWithoutQuorum, "", "For %s of the keys, too few owners are up for a quorum.",
			percent(minority-stuck, all)).withImpact(impact, ev.failureSummary())
		if len(down) > 0 {
			bringBack := fmt.Sprintf(
				"Bring back %s. Do not remove a node whose disk still exists: "+
					"it may hold the only copy of a write.",
				words.List(down))
			f.withStep(bringBack, "")
		} else {
			f.withStep("Their owners were removed. To see which replicas remain:", "starling cluster plan")
		}
	}

	if unwritable, _ := ev.countUnavailable((*node).isWritable); unwritable > minority {
		impact := "Quorum writes of these keys fail."
		if fallbacks {
			impact = "Fallback nodes store most writes of these keys as hints, which reads may miss until space is " +
				"freed. Writes with sloppy=false fail."
		}

		f := ev.addFinding(writesRejected, "", "For %s of the keys, most owners are down or have a full disk.",
			percent(unwritable, all)).
			withImpact(impact, ev.failureSummary()).
			withStep(fmt.Sprintf("Free disk space on %s.", words.List(full)), "")

		if len(down) > 0 {
			f.withStep(fmt.Sprintf("Bring back %s.", words.List(down)), "")
		}
	}
}

// acceptsMostSloppyWrites reports whether most of the partitions that lack a strict write quorum
// have a sloppy quorum.
func (ev *evaluation) acceptsMostSloppyWrites() bool {
	isWritable := func(id ring.NodeID) bool { return ev.byID[id] != nil && ev.byID[id].isWritable() }

	lacking, accepting := 0, 0
	for p := range ev.View.Ring().Config().Partitions {
		if pl := ev.View.Placement(p); !pl.MajorityWrite().IsMetBy(isWritable) {
			lacking++
			if ev.View.HasSloppyQuorum(pl, isWritable) {
				accepting++
			}
		}
	}

	return 2*accepting > lacking
}

func (ev *evaluation) checkDataLoss() {
	if n := ev.View.CountLogLosses(ring.MajorityLost); n > 0 {
		behind := names(ev.nodes, func(n *node) bool { return len(n.Losses.Behind) > 0 })
		ev.addFinding(writesLost, "",
			"The write-ahead log of %s was missing or damaged, and %s of the keys may have lost acknowledged writes.",
			words.List(behind), percent(n, ev.View.Ring().Config().Partitions)).
			withImpact("Too few owners are intact to restore these writes, so reads of these keys fail.").
			withStep("To continue with the remaining data, in which keys may be stale or missing:",
				"starling cluster accept-loss")
	}

	if n := len(ev.View.PartitionsInDoubt()); n > 0 {
		ev.addFinding(keysInDoubt, "", "%s of the keys may have lost their latest write when their owners were lost.",
			percent(n, ev.View.Ring().Config().Partitions)).
			withImpact("Reads may return an older value or none. In linearizable buckets, these keys are unavailable.").
			withStep("Wait for transfers to finish and warn users that older values may reappear. Then run:",
				"starling cluster accept-loss")
	}
}

// countUnavailable counts the partitions that lack a quorum of usable nodes, and those that have no
// usable owner at all.
func (ev *evaluation) countUnavailable(usable func(*node) bool) (noQuorum, noOwner int) {
	// The view may briefly lag behind the map and contain a node that was removed.
	isUsable := func(id ring.NodeID) bool { return ev.byID[id] == nil || usable(ev.byID[id]) }

	for p := range ev.View.Ring().Config().Partitions {
		pl := ev.View.Placement(p)
		if !pl.MajorityWrite().IsMetBy(isUsable) {
			noQuorum++
		}
		if !slices.ContainsFunc(pl.Owners, isUsable) {
			noOwner++
		}
	}

	return noQuorum, noOwner
}

// isSignificant reports whether part is more than 1% of total, and large enough not to be noise.
func isSignificant(part, total uint64) bool { return part >= 5 && 100*part > total }

// failureSummary returns a sentence about failed requests, or "" if their number is insignificant.
func (ev *evaluation) failureSummary() string {
	if !isSignificant(ev.traffic[traffic.Failed], ev.traffic.Requests()) {
		return ""
	}
	failed, all := ev.traffic[traffic.Failed], ev.traffic.Requests()
	return fmt.Sprintf("In the last %s, %d of %d requests failed (%s).",
		words.Duration(window), failed, all, percent(failed, all))
}

// sustainedDelay is the delay for findings that a single brief spike must not trigger. A spike
// leaves the measurement window in less time than this.
const sustainedDelay = window + 10*time.Second

// saturatedQueue is the average number of queued requests above which a node is saturated.
const saturatedQueue = 4

// withHeaviestBucket records which bucket puts the most load on the given nodes.
func (f *finding) withHeaviestBucket(nodes ...*node) *finding {
	loads := map[string]uint64{}
	for _, n := range nodes {
		bucket := n.report.HeaviestBucket
		loads[bucket] += n.report.HeaviestLoad
		if loads[bucket] > loads[f.Bucket] {
			f.Bucket = bucket
		}
	}

	return f.withStep("See which buckets, users and keys cause the load:", "starling top")
}

// checkRequests reports rejected, queued, failed and slow requests, and reads with many siblings.
func (ev *evaluation) checkRequests() {
	for _, n := range ev.reporters {
		r := n.report
		if rejected := r.Recent.Traffic[traffic.Rejected]; rejected > uint64(window/time.Second) {
			ev.addFinding(requestsRejected, n.Name, "%s is overloaded: it rejected %d requests in the last %s.",
				n.Name, rejected, words.Duration(r.Span)).
				withHeaviestBucket(n).
				withImpact(
					"Rejected requests return 503 and have no effect, so clients can retry them on another node.").
				withStep(
					"Spread clients over more nodes. If the machine has spare capacity, raise max_inflight, "+
						"max_inflight_bytes or max_connections.",
					"")
		} else if r.Recent.QueuedMicros > uint64(saturatedQueue*max(r.Span, window).Microseconds()) {
			ev.addFinding(requestsQueued, n.Name, "%s is saturated, and queues requests.", n.Name).
				withHeaviestBucket(n).
				withImpact("The heaviest applications wait, while the others keep their share of the node.").
				withStep("Lower the concurrency of the heaviest application, or spread it over more nodes.", "")
		}
	}

	if failures := ev.failureSummary(); failures != "" && !ev.hasCritical() {
		at := names(ev.reporters, func(n *node) bool { return n.report.Recent.Traffic[traffic.Failed] > 0 })
		ev.addFinding(requestErrors, "", "%s", failures).
			withImpact(fmt.Sprintf(
				"Clients of %s received 5xx errors. A write that failed may still have been applied.",
				words.List(at))).
			withStep(
				"Resolve the other findings first. If one was just resolved, this one will clear shortly. "+
					"Otherwise read the body of an error response, which lists the replicas that failed and why.",
				"")
	}

	if isSignificant(ev.traffic.Slow(), ev.traffic.Requests()) {
		ev.addFinding(requestsSlow, "", "%s of the requests take over half a second.",
			percent(ev.traffic.Slow(), ev.traffic.Requests())).withDelay(sustainedDelay).
			withHeaviestBucket(ev.reporters...).
			withImpact("Clients see high latency, and those with short timeouts get errors.").
			withStep(
				"Resolve the other findings first. If there are none, the nodes lack the CPU or disk capacity "+
					"for this load: add nodes.",
				"")
	}

	manySiblingReads := ev.traffic[traffic.ManySiblingReads]
	if isSignificant(manySiblingReads, ev.traffic[traffic.Reads]) {
		ev.addFinding(manySiblings, "", "%s of the reads find more than %d siblings.",
			percent(manySiblingReads, ev.traffic[traffic.Reads]), traffic.ManySiblings).withDelay(sustainedDelay).
			withImpact("These keys become slower, and writes to them are rejected once they reach max_siblings.").
			withStep(
				"Make the application write with the context from its last read, or give the bucket a mode "+
					"that resolves conflicts.",
				"")
	}
}

// checkTransfers reports joins, leaves and other partition transfers in progress.
func (ev *evaluation) checkTransfers() {
	var parts []string
	for _, s := range []state.Lifecycle{state.Joining, state.Leaving} {
		if members := names(ev.nodes, func(n *node) bool { return n.State == s }); len(members) > 0 {
			parts = append(parts,
				fmt.Sprintf("%s %s %v",
					words.List(members), words.ChooseForm(len(members), "is", "are"), s))
		}
	}

	var receivers []string
	pending := 0
	for _, n := range ev.nodes {
		if n.pending > 0 && !n.isRecovering() {
			receivers = append(receivers, n.Name)
			pending = pending + n.pending
		}
	}

	if pending > 0 {
		parts = append(parts, fmt.Sprintf("%s %s still to be copied to %s",
			words.Count(pending, "partition"), words.ChooseForm(pending, "is", "are"), words.List(receivers)))
	}

	waits := ev.describeWaits()
	if len(parts)+len(waits) == 0 {
		return
	}
	if len(parts) == 0 {
		parts = []string{"All data has been copied, but some handovers have not ended"}
	}

	f := ev.addFinding(dataMoving, "", "%s.", strings.Join(parts, "; ")).
		withImpact(ev.unlessCritical("Reads and writes continue."), "Client requests take priority over transfers.")

	if len(waits) > 0 {
		waits = append(waits, "Start the nodes that are down, or remove those that are permanently lost.")
	}
	if obstacles := ev.transferObstacles(); len(obstacles) > 0 {
		waits = append(waits, fmt.Sprintf("This may not finish while %s. Resolve that first.", words.List(obstacles)))
	}

	advice := cmp.Or(strings.Join(waits, " "), "No action is needed as long as these nodes are up.")
	f.withStep(advice+" To watch the progress:", "starling status --watch --until-settled")
}

// transferObstacles describes the conditions that can block a join or a leave, other than members
// that are down.
func (ev *evaluation) transferObstacles() (obstacles []string) {
	add := func(condition string, applies func(*node) bool) {
		if members := names(ev.nodes, applies); len(members) > 0 {
			verb := words.ChooseForm(len(members), "is", "are")
			obstacles = append(obstacles, fmt.Sprintf("%s %s %s", words.List(members), verb, condition))
		}
	}

	add("out of disk space", func(n *node) bool { return n.isUp() && !n.isWritable() })
	add("short of disk space", func(n *node) bool {
		return n.isWritable() && n.report != nil && n.report.LacksTransferSpace
	})

	if slices.ContainsFunc(ev.findings, func(f *finding) bool { return f.kind == peerUnreachable }) {
		obstacles = append(obstacles, "some members cannot reach each other")
	}
	if slices.ContainsFunc(ev.reporters, func(n *node) bool { return n.report.TransferLimit == 0 }) {
		obstacles = append(obstacles, "transfers are paused")
	}
	return obstacles
}

// checkBackgroundWork reports stalled purges, hint deliveries, transfers and anti-entropy, and
// disagreement about the ring.
func (ev *evaluation) checkBackgroundWork() {
	if slices.ContainsFunc(ev.reporters, func(n *node) bool { return n.report.PurgeBlocked }) {
		ev.addFinding(purgeBlocked, "", "Deleted keys are not being purged%s.", ev.describePurgeSites()).
			withDelay(2*time.Hour).
			withImpact("They stay deleted, but their tombstones take disk space and slow down listings.").
			withStep("To see which node or link blocks the purge:", "starling convergence")
	}

	// Ignore nodes whose map changed recently, because the change may still be propagating.
	steady := slices.DeleteFunc(slices.Clone(ev.reporters), func(n *node) bool {
		return n.report.LayoutAge < time.Minute
	})

	layouts := groupByValue(steady, func(r *Report) string { return fmt.Sprintf("%016x", r.Layout) })
	if len(layouts) > 1 {
		ev.addFinding(ringDisagreement, "", "The nodes disagree on partition ownership: map %s.",
			strings.Join(layouts, "; ")).
			withImpact("Requests that involve nodes with different maps are slower, or fail.").
			withStep("Check their logs for errors in exchanging or saving the cluster map.", "")
	}

	// The remaining work is expected to stall while a node is down, full or unreachable, and that
	// cause is already reported.
	isUnwritable := func(n *node) bool { return !n.isWritable() }
	isBrokenLink := func(f *finding) bool { return f.kind == peerUnreachable }
	if slices.ContainsFunc(ev.nodes, isUnwritable) || slices.ContainsFunc(ev.findings, isBrokenLink) {
		return
	}

	paused := slices.ContainsFunc(ev.reporters, func(n *node) bool { return n.report.TransferLimit == 0 })
	oldest := time.Duration(0)
	for _, n := range ev.reporters {
		r := n.report
		oldest = max(oldest, r.ComparisonOverdue)
		if r.Hints > 0 && r.Recent.HintsDelivered == 0 {
			ev.addFinding(hintsNotDelivered, n.Name,
				"%s holds %s but is not delivering any, although all nodes are up.",
				n.Name, words.Count(r.Hints, "hint")).withDelay(5*time.Minute).
				withImpact("Reads with consistency=one may miss these writes until anti-entropy has copied them.").
				withStep("To see why the last delivery failed:", "starling hints ls")
		}
		if n.pending > 0 && r.Recent.Transferred == 0 && !r.LacksTransferSpace && !paused {
			ev.addFinding(transferStalled, n.Name, "%s is waiting for %s but is not receiving any data.",
				n.Name, words.Count(n.pending, "partition")).withDelay(10*time.Minute).
				withImpact("These partitions stay with their current owners, and their deleted keys are not purged.").
				withStep("Check its log, and see which nodes the transfer depends on:", "starling cluster plan")
		}
	}

	// The delay allows for replica pairs that a join has just created, which have never been
	// compared.
	if oldest > time.Hour {
		ev.addFinding(convergenceStale, "", "Some replicas have not been verified as in sync for %s.",
			words.Duration(oldest)).withDelay(10*time.Minute).
			withImpact("Reads with consistency=one may return old values.").
			withStep("To see which replicas, and why:", "starling convergence").
			withStep("Compare them now:", "starling repair start --wait")
	}
}
