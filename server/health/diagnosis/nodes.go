package diagnosis

// This file contains the checks of individual nodes and the links between them.

import (
	"fmt"
	"slices"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/traffic"
)

const (
	// maxSkew is the largest tolerated difference between a node's clock and the median.
	maxSkew = 2 * time.Second
	// minVisible is how long a momentary event, such as a panic, is shown as a warning. It is long
	// enough for Prometheus to scrape the finding.
	minVisible = 2 * time.Minute
)

// reportUnreachable adds a finding for a node that is not up, with the most specific known cause.
// It advises replacing or removing the node only if there is no sign of life from the node's ID.
func (ev *evaluation) reportUnreachable(n *node) {
	var f *finding
	switch n.link {
	case InboundOnly:
		f = ev.addFinding(peerUnreachable, n.Name, "%s is running, but no member reaches it at %s.", n.Name, n.RPC).
			withStep("Check its advertise_rpc setting and the firewall rules for that address.", "")
	case Starting:
		f = ev.addFinding(nodeNotReady, n.Name, "%s is running, but is not ready to serve requests yet.", n.Name).
			withStep("If this lasts more than a few seconds, check what it is waiting for:", ev.curl(n, "/readyz"))
	case Stopped:
		f = ev.addFinding(nodeStopped, n.Name, "%s was stopped.", n.Name).
			withStep("Restart it before you stop another node. To watch it rejoin:", "starling status --watch")
	case Outdated:
		f = ev.addFinding(dataDirectoryOutdated, n.Name, "%s cannot start: its data directory is an older copy.",
			n.Name).
			withStep("If you still have its current data directory, start it with that directory.", "")
		if !n.showsLife {
			f.withStep(
				"Otherwise start it empty, and it will copy its data from the other owners. "+
					"Add its other settings to this command:",
				ev.replaceCommand(n))
		}
	case WrongNode:
		if n.showsLife {
			f = ev.addFinding(peerUnreachable, n.Name,
				"%s was still running a moment ago, but a different node responds at its address %s.",
				n.Name, n.RPC).
				withStep(
					"If its machine has a new address, the node announces that within a minute, "+
						"unless the old one is configured. Check its rpc and advertise_rpc settings.",
					"")
			break
		}

		f = ev.addFinding(dataDirectoryLost, n.Name,
			"%s shows no sign of life, and a node without its data is running at %s.", n.Name, n.RPC).
			withStep("If its machine now has another address, start or reconnect the node there.", "").
			withStep("If its disk is just not mounted, stop that node, mount the disk and restart it.", "")

		successors := names(ev.nodes, func(o *node) bool { return o != n && o.RPC == n.RPC && o.isUp() })
		if len(successors) > 0 {
			f.withStep("If the disk is lost, let the new member take over:",
				fmt.Sprintf("starling cluster replace %s --by %s",
					words.ShellQuote(n.Name), words.ShellQuote(successors[0])))
		} else {
			f.withStep(
				"If the disk is lost, restart that node as its replacement. Add its other settings to this command:",
				ev.replaceCommand(n))
		}
	case Untrusted:
		f = ev.addFinding(certificateRejected, n.Name,
			"%s is running, but its certificate is rejected: it is revoked, has expired, or is from another CA.",
			n.Name).
			withStep("If you still trust the machine, issue a new certificate. No restart is needed.",
				"starling cert node --renew "+words.ShellQuote(n.Name)).
			withStep("If not, shut it down and remove it, and then rotate the gossip key:",
				"starling cluster remove "+words.ShellQuote(n.Name))
	case Rejecting:
		f = ev.addFinding(certificateRejected, n.Name, "%s is running, but does not accept the certificate of %s.",
			n.Name, ev.selfName()).
			withStep(
				fmt.Sprintf(
					"The audit log of %s gives the reason. Compare ca.crt, the clocks, "+
						"and the security and node_names settings of the two nodes.",
					n.Name),
				"",
			)
	case Refused:
		f = ev.addFinding(nodeDown, n.Name, "%s is down: its process is not running.", n.Name).
			withStep(
				"Restart it. Its log shows why it exited, unless it was killed (for example, "+
					"by the out-of-memory killer). To watch it rejoin:",
				"starling status --watch")
	default:
		f = ev.addFinding(nodeDown, n.Name, "%s is down: it does not respond to any member.", n.Name).
			withStep("Check its machine and network, and restart the process if it hangs. To watch it rejoin:",
				"starling status --watch")
	}

	if f.kind == nodeDown {
		ev.adviseOnPermanentLoss(f, n)
	}

	f.withImpact(ev.unlessCritical("Quorum reads and writes continue on the other nodes."),
		"Clients of "+n.Name+" must use another node.", ev.hintSummary())
}

// adviseOnPermanentLoss adds the step to take if a node that is down will not return.
func (ev *evaluation) adviseOnPermanentLoss(f *finding, n *node) {
	switch {
	case n.showsLife:
	case n.State != state.Active:
		f.withStep("If "+n.Name+" will not come back, remove it:", "starling cluster remove "+words.ShellQuote(n.Name))
	default:
		f.withStep(
			"Only if the disk of "+n.Name+" is permanently lost, start a replacement node. "+
				"Add its other settings to this command:",
			ev.replaceCommand(n))
	}
}

func (ev *evaluation) reportLostAddresses(n *node) {
	ev.addFinding(addressLost, n.Name,
		"%s is running, but it is configured with an address that its machine does not have: %s.",
		n.Name, n.lostAddresses).
		withImpact("Nothing reaches it at that address. Its data is not affected.").
		withStep(
			"Give the machine that address again, or correct the settings and restart the node with "+
				"the same data directory.",
			"").
		withStep(
			"If the address belongs to a NAT gateway or a load balancer, "+
				"check that it forwards the port to this machine.",
			"").
		withStep(
			"A node follows its machine's address by itself if it listens on all interfaces, as with --rpc :4701, "+
				"and has no advertise settings.",
			"")
}

// hintSummary returns a sentence with the number of undelivered hints. It returns "" if there are
// none, or if an earlier finding already mentions them.
func (ev *evaluation) hintSummary() string {
	var count int64
	for _, n := range ev.reporters {
		count += n.report.Hints
	}

	if count == 0 || ev.hintsMentioned {
		return ""
	}

	ev.hintsMentioned = true
	return fmt.Sprintf("Other nodes store missed writes as hints, %d so far.", count)
}

// pausesRepeatedly reports whether the process pauses repeatedly. A single past pause is not a
// fault.
func (r *Report) pausesRepeatedly() bool {
	return r.Recent.Pauses >= 2 && r.Recent.PauseTime >= window/5
}

func (ev *evaluation) reportPauses(n *node, r *Report) {
	ev.addFinding(processPauses, n.Name, "%s keeps freezing: its process was paused for %s of the last %s.",
		n.Name, words.Duration(r.Recent.PauseTime), words.Duration(r.Span)).
		withImpact("Requests that are sent to it or depend on it are slow or time out.").
		withStep("Check its machine for CPU throttling, swapping, or anything else that suspends the process.", "").
		withStep("A stopped node does less harm than a freezing one. To check whether you can stop it:",
			"starling safe-to-stop "+words.ShellQuote(n.Name))
}

// checkPeerReports reports faults of a running node that only its peers can observe: slow responses
// and repeated crashes.
func (ev *evaluation) checkPeerReports(n *node) {
	var delays []time.Duration
	witnesses := len(ev.reporters)
	crashes := 0
	if n.report != nil {
		witnesses--
	}

	for _, l := range n.degradedLinks {
		if l.State != Reachable {
			witnesses--
			continue
		}
		crashes = max(crashes, l.Crashes)
		if l.Delay > 0 {
			delays = append(delays, l.Delay)
		}
	}

	// Require a majority, because all peers look slow to a node whose own network is slow.
	if len(delays) > witnesses/2 {
		ev.addFinding(nodeSlow, n.Name, "%s is slow: it takes %s or more to respond to other nodes.",
			n.Name, words.Duration(min(slices.Min(delays), time.Second))).withDelay(2*time.Second).
			withImpact(
				ev.unlessCritical("Most quorum requests do not wait for it."),
				"Requests with consistency=all wait for it.",
			).
			withStep("Check the CPU load and the network of its machine.", "").
			withStep("Before you restart it, check whether that is safe:",
				"starling safe-to-stop "+words.ShellQuote(n.Name))
	}

	if r := n.report; crashes > 0 && r != nil && r.Crashed && r.Uptime < minVisible {
		ev.addFinding(nodeRestarting, n.Name, "%s keeps crashing: at least %d times within half an hour.",
			n.Name, crashes).
			withImpact("Each crash fails the requests in flight on that node.").
			withStep("Check its log, and check the kernel log for the out-of-memory killer.", "")
	}
}

func (ev *evaluation) checkDisk(n *node, r *Report) {
	const freeSpaceAdvice = "Free space on its disk, enlarge the disk, or delete keys that you no longer need " +
		"(deletes reach all nodes and any linked site)."
	// Compactions and transfers need free space in proportion to the stored data.
	available := r.DiskFree - r.DiskFloor
	needed := max(r.DiskUsed/4, min(1<<30, r.DiskTotal/10))
	switch {
	case r.DiskFull:
		free := words.Bytes(max(r.DiskFree, 0))
		cause := fmt.Sprintf("it has %s free, and needs %s to resume writes", free, words.Bytes(r.DiskNeeded))
		if r.DiskFree >= r.DiskNeeded {
			cause = fmt.Sprintf("writes fail although it has %s free, so check its quotas and inodes", free)
		}

		ev.addFinding(diskFull, n.Name, "The disk of %s is full: %s.", n.Name, cause).
			withImpact(
				"It rejects new values.",
				ev.unlessCritical("Quorum writes continue on the other nodes."),
				ev.hintSummary(),
			).
			withStep(freeSpaceAdvice+" Writes then resume automatically. The floor is set by free_floor_bytes.", "")
		return
	case r.DiskFree >= 0 && available < needed:
		ev.addFinding(diskSpaceLow, n.Name, "The disk of %s is nearly full: it has room for %s more.",
			n.Name, words.Bytes(max(available, 0))).
			withImpact("Once the disk is full, the node rejects new values.").
			withStep(freeSpaceAdvice+" Or add a node to take over part of the data.", "")
	}

	if r.LacksTransferSpace && n.pending > 0 {
		ev.addFinding(transferLacksSpace, n.Name,
			"Transfers to %s are paused for lack of disk space, with %s still to be copied.",
			n.Name, words.Count(n.pending, "partition")).
			withImpact("The remaining space is left to client writes.",
				"The node still hands over the partitions that it has copied, and drops its old replicas.").
			withStep("Check whether space is missing. If none is, the transfers resume by themselves:",
				"starling cluster plan").
			withStep(freeSpaceAdvice+" Or add a node. Transfers then resume automatically.", "")
	}

	if r.DroppedHints > 0 {
		ev.addFinding(hintsDropped, n.Name, "%s dropped %s that no node could store.",
			n.Name, words.Count(int(r.DroppedHints), "hint")).
			withImpact(
				"Some owners lack these writes until anti-entropy repairs their replicas. "+
					"Until then, reads with consistency=one may miss the writes.",
				"Writes that need a fallback for their quorum may fail.").
			withStep(
				"Bring back the nodes that the hints are for, or raise hints_max_bytes and hints_max_target_bytes:",
				"starling hints ls")
	} else if r.HintBytes > r.HintLimitBytes/10*7 {
		ev.addFinding(hintSpaceLow, n.Name, "%s has used %s of its space for hints.",
			n.Name, percent(r.HintBytes, r.HintLimitBytes)).
			withImpact(
				"Once all nodes run out of hint space, new hints are dropped, "+
					"and writes that need a fallback for their quorum fail.").
			withStep("Bring back the nodes that the hints are for:", "starling hints ls")
	}

	const slowWrites = "Writes that it coordinates, or that need its replica, are slow."
	const inspectDevice = "Check whether the device is failing, throttled or busy with other work, " +
		"or the machine is short of CPU:"
	switch c := &r.Recent; {
	case c.PauseTime >= time.Second: // a process pause makes disk operations look slow too
	case c.DiskHangs > 0:
		ev.addFinding(diskSlow, n.Name, "The disk of %s is slow: operations hang for seconds.", n.Name).
			withImpact(slowWrites).withStep(inspectDevice, "iostat -x 1")
	case c.SlowSyncs >= 5 && c.SlowSyncs > c.Syncs/10:
		ev.addFinding(diskSlow, n.Name, "The disk of %s is slow: %s of its writes wait over 100 ms for it.",
			n.Name, percent(c.SlowSyncs, c.Syncs)).withDelay(sustainedDelay).
			withImpact(slowWrites).withStep(inspectDevice, "iostat -x 1")
	case c.Stalled > window/20:
		ev.addFinding(writeStalls, n.Name,
			"The store of %s stalls writes %s of the time: compactions are falling behind.",
			n.Name, percent(c.Stalled, r.Span)).withDelay(sustainedDelay).
			withImpact(slowWrites).withStep("Reduce the write load, use a faster disk, or add nodes.", "")
	}
}

// isRecovering reports whether the node is catching up on partitions after losing its write-ahead
// log.
func (n *node) isRecovering() bool {
	return n.pending > 0 && len(n.Losses.Behind) > 0
}

func (ev *evaluation) checkCorruption(n *node, r *Report) {
	lost := r.LostKeys+r.UnknownKeyPartitions > 0
	if lost {
		ev.reportLostKeys(n, r)
	} else if r.SetAsidePartitions > 0 {
		lost = true
		ev.reportSetAsideData(n, r)
	}

	var f *finding
	switch {
	case r.Damaged > 0:
		f = ev.addFinding(corruptionDetected, n.Name, "%s found damaged data on its disk, in %s.",
			n.Name, words.Count(r.Damaged, "partition")).
			withImpact("It cannot read some keys, and is restoring them from the other owners, which must be up.")
	case n.isRecovering():
		f = ev.addFinding(corruptionDetected, n.Name,
			"%s found its write-ahead log missing or damaged, and has to catch up with the other owners in %s.",
			n.Name, words.Count(n.pending, "partition")).
			withImpact(ev.unlessCritical("Reads and writes continue."),
				"Until it is done, it does not count towards read quorums.")
	case r.DiskError != "":
		f = ev.addFinding(corruptionDetected, n.Name, "The disk of %s has returned an error: %s.", n.Name, r.DiskError).
			withImpact("While such errors last, requests that need its replicas may fail.")
	case r.Unrepaired:
		f = ev.addFinding(corruptionDetected, n.Name, "%s found damaged data on its disk, and has not repaired it yet.",
			n.Name).withImpact("It may be unable to read some keys.")
	case r.Total.Corruptions > 0 && r.DamageAge < time.Hour:
		outcome := "has replaced the damaged files"
		impact := "Clients are not affected now, but a disk that has damaged data once may do so again."
		if lost {
			outcome = "could not repair all of it"
			impact = "A disk that has damaged data once may do so again."
		}

		f = ev.addFinding(corruptionDetected, n.Name, "%s found damaged data on its disk, and %s.", n.Name, outcome).
			withImpact(impact)
		if r.DamageAge >= minVisible {
			f.Severity = admin.Note
		}
	default:
		return
	}

	f.withStep(
		"Check its disk with smartctl and in the kernel log. "+
			"If the disk is failing, add a node and then retire this one:",
		"starling cluster leave "+words.ShellQuote(n.Name))
}

// reportLostKeys reports the damage that a node could not repair from any replica.
func (ev *evaluation) reportLostKeys(n *node, r *Report) {
	var losses []string
	if r.LostKeys > 0 {
		losses = append(losses, words.Count(r.LostKeys, "key"))
	}
	if r.UnknownKeyPartitions > 0 {
		losses = append(losses, "unknown keys of "+words.Count(r.UnknownKeyPartitions, "partition"))
	}

	if r.SetAsidePartitions > 0 {
		losses = append(losses, "other data of "+words.Count(r.SetAsidePartitions, "partition"))
	}

	names := fmt.Sprintf("The log of %s lists all known lost keys.", n.Name)
	if r.LostKeyNames != "" {
		names = "The lost keys include" + r.LostKeyNames + ". " + names
	}

	// A node also reports the losses of the partitions that it has taken over from a damaged node.
	ev.addFinding(keysLost, n.Name,
		"%s reports %s as lost to disk damage, and no replica has a copy that is known to be current.",
		n.Name, words.List(losses)).
		withImpact("Requests for these keys fail or return an older value, and listings of their buckets may fail.",
			"All other keys are served.", names).
		withStep("If its log shows input/output errors, fix the disk first. Keys that become readable return.", "").
		withStep("Stop the writers of any keys that you will restore from a backup, and then accept the loss:",
			"starling cluster accept-loss").
		withStep("Write the keys again, or restore them from a backup that precedes the damage.", "")
}

// reportSetAsideData reports the data that a node keeps until a read error passes.
func (ev *evaluation) reportSetAsideData(n *node, r *Report) {
	ev.addFinding(keysLost, n.Name, "The disk of %s cannot read data of %s that no other node is known to have.",
		n.Name, words.Count(r.SetAsidePartitions, "partition")).
		withImpact("Hints, writes below a quorum, idempotency records or entries of change feeds may be missing.",
			"The tombstones of the affected keys are not purged.").
		withStep("Fix the disk. The node keeps the data, and restores it once it is readable.", "").
		withStep("If the disk cannot be fixed, discard the data:", "starling cluster accept-loss")
}

// checkScrub reports a node whose data has not been verified for too long. A node that was down for
// days is overdue when it returns, so the finding is delayed to let it catch up.
func (ev *evaluation) checkScrub(n *node, r *Report) {
	if r.ScrubOverdue == 0 {
		return
	}

	last := "It has never completed one."
	if r.ScrubAge > 0 {
		last = fmt.Sprintf("The last complete one began %s ago.", words.Duration(r.ScrubAge))
	}

	f := ev.addFinding(scrubOverdue, n.Name, "The scrub of %s is overdue by %s. %s",
		n.Name, words.Duration(r.ScrubOverdue), last).withDelay(10 * time.Minute).
		withImpact("Clients are not affected now, but damage to rarely read data goes undetected and unrepaired.")

	if r.ScrubError != "" {
		f.withStep(
			fmt.Sprintf("Remove the cause of this error: %s. Then scrub again:", r.ScrubError),
			"starling scrub --wait",
		)
		return
	}

	f.withStep("Check whether the scrub is making progress. If the disk is too slow, raise scrub_interval.",
		"starling scrub status")
}

func (ev *evaluation) checkProcess(n *node, r *Report) {
	// Client connections have their own limit. The store and peer connections need the remaining
	// descriptors.
	used := r.Descriptors - r.Connections
	rest := r.DescriptorLimit - r.ConnectionLimit
	if r.Descriptors > 0 && (used > rest/5*4 || r.Descriptors >= r.DescriptorLimit) {
		state := "is running"
		if r.Descriptors >= r.DescriptorLimit {
			state = "has run"
		}

		ev.addFinding(fileDescriptorsLow, n.Name, "%s %s out of file descriptors: %d are open, and its limit is %d.",
			n.Name, state, r.Descriptors, r.DescriptorLimit).
			withImpact("Without free descriptors, the node accepts no new connections and its store may stop.").
			withStep(
				"Raise the limit (ulimit -n, LimitNOFILE) to 65536 and restart the node. "+
					"First check whether that is safe:",
				"starling safe-to-stop "+words.ShellQuote(n.Name))
	}

	if r.Total.Traffic[traffic.Panics] > 0 && r.PanicAge < minVisible {
		ev.addFinding(handlerPanic, n.Name, "%s had an internal error while serving a request.", n.Name).
			withImpact("That request failed. The node is still serving.").
			withStep("This is a bug. Please report it with the stack trace from the log and the archive created by:",
				"starling diag")
	}
}

func (ev *evaluation) checkClock(n *node, r *Report) {
	var f *finding
	switch offset := words.Duration(r.ClockOffset.Abs()); {
	case r.ClockOffset.Abs() <= maxSkew, len(ev.reporters) == 2 && n == ev.reporters[1]:
		return
	case len(ev.reporters) == 2: // there is no third clock to decide which is right
		other := ev.reporters[1].Name
		f = ev.addFinding(clockSkew, n.Name+","+other, "The clocks of %s and %s differ by %s.", n.Name, other, offset)
	case r.ClockOffset > 0:
		f = ev.addFinding(clockSkew, n.Name, "The clock of %s is %s ahead of the others.", n.Name, offset)
	default:
		f = ev.addFinding(clockSkew, n.Name, "The clock of %s is %s behind the others.", n.Name, offset)
	}

	f.withImpact("The cluster uses the time of the majority of its clocks. "+
		"If no majority agrees, requests that depend on the time can fail.").
		withStep("Synchronize the machine's clock with NTP or chrony. To check, run this on the machine:",
			"timedatectl")
}

// linkHold returns how long a link may look broken only because a node has just returned and its
// peers have not reconnected yet. Large clusters need longer, because only some peers are asked to
// recheck.
func linkHold(members int) time.Duration {
	if members > maxWitnesses {
		return 4*time.Second + 2*Recheck
	}
	return 4 * time.Second
}

// checkLinks reports broken links between nodes that are both up.
func (ev *evaluation) checkLinks() {
	requestsFail := func(_ *node, l Link) bool { return l.State != Reachable }
	ev.forEachBrokenLink(requestsFail, func(at *node, subject, endpoints string) {
		ev.addFinding(peerUnreachable, subject, "Requests between %s do not get through, although the nodes are up.",
			endpoints).withDelay(linkHold(len(ev.nodes))).
			withImpact(ev.unlessCritical("Quorum requests continue through the other nodes."),
				"Requests with consistency=all and sloppy=false can fail.").
			withStep(
				"Check the routes and firewalls between their RPC addresses, in both directions. "+
					"To test the connections of one node:",
				ev.curl(at, "/v1/node/peers"))
	})

	// A link on which requests fail in the other direction has been reported above.
	onlyGossipFails := func(from *node, l Link) bool {
		return l.NoGossip && !slices.ContainsFunc(ev.linksOf(l.Peer), func(back Link) bool {
			return back.Peer == from.ID && back.State != Reachable
		})
	}
	ev.forEachBrokenLink(onlyGossipFails, func(_ *node, subject, endpoints string) {
		ev.addFinding(gossipBlocked, subject, "Gossip between %s does not get through, although requests do.",
			endpoints).withDelay(sustainedDelay).
			withImpact("Failures are detected late, and live nodes may be marked as dead.").
			withStep("Open the gossip port for UDP and TCP, in both directions.", "")
	})
}

// linksOf returns the unhealthy links that a member has reported.
func (ev *evaluation) linksOf(id ring.NodeID) []Link {
	if n := ev.byID[id]; n != nil && n.report != nil {
		return n.report.Links
	}
	return nil
}

// forEachBrokenLink calls report for the links that satisfy broken. It reports both directions of a
// link once, and groups all broken links of one node into a single call.
func (ev *evaluation) forEachBrokenLink(
	broken func(from *node, l Link) bool, report func(at *node, subject, endpoints string),
) {
	healthy := func(n *node) bool {
		return n != nil && n.isUp() && !ev.has(n, processPauses, fileDescriptorsLow, addressLost)
	}

	brokenLinks := map[*node][]*node{}
	for _, a := range ev.reporters {
		for _, l := range a.report.Links {
			if b := ev.byID[l.Peer]; broken(a, l) && healthy(b) && healthy(a) && !slices.Contains(brokenLinks[a], b) {
				brokenLinks[a], brokenLinks[b] = append(brokenLinks[a], b), append(brokenLinks[b], a)
			}
		}
	}

	for len(brokenLinks) > 0 {
		worst := slices.MaxFunc(ev.nodes, func(a, b *node) int {
			return len(brokenLinks[a]) - len(brokenLinks[b])
		})
		others := names(ev.nodes, func(n *node) bool { return slices.Contains(brokenLinks[worst], n) })
		switch len(others) {
		case 0:
			return
		case 1:
			report(worst, worst.Name+","+others[0], worst.Name+" and "+others[0])
		default:
			report(worst, worst.Name, worst.Name+" and each of "+words.List(others))
		}

		for _, n := range brokenLinks[worst] {
			brokenLinks[n] = slices.DeleteFunc(brokenLinks[n], func(o *node) bool { return o == worst })
		}
		delete(brokenLinks, worst)
	}
}
