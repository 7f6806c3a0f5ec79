package diagnosis

// This file has the checks of single nodes, and of the links between them.

import (
	"fmt"
	"slices"
	"time"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/words"
	"starling/server/health/traffic"
)

const (
	// maxSkew is how far a clock may be from the median.
	maxSkew = 2 * time.Second
	// lingering is how long something that is over at once, such as a panic, is shown as a
	// warning: long enough for any Prometheus to scrape it.
	lingering = 2 * time.Minute
)

// absence says why a node is not up, as far as anybody knows.
func (j *judge) absence(n *node) {
	var f *finding
	switch n.link {
	case Calling:
		f = j.find(peerUnreachable, n.Name, "%s is running, but no member reaches it at %s.", n.Name, n.RPC).
			do("Check its setting advertise_rpc, and the firewall in front of that address.", "")
	case Starting:
		f = j.find(nodeNotReady, n.Name, "%s is running, but has not joined the cluster yet.", n.Name).
			do("If that takes more than seconds, ask it what it waits for:", j.curl(n, "/readyz"))
	case Stopped:
		f = j.find(nodeStopped, n.Name, "%s was stopped.", n.Name).
			do("Start it again before you stop another node. Then watch it return:", "starling status --watch")
	case Outdated:
		f = j.find(dataDirectoryOutdated, n.Name, "%s refuses to start: its data directory is an older copy.", n.Name).
			do("If you still have its current directory, start it with that.", "").
			do("Otherwise start it empty, and the other owners fill it. Add its other settings to this:", j.replaceCommand(n))
	case Usurped:
		f = j.find(dataDirectoryLost, n.Name, "%s is gone: a node without its data answers at %s.", n.Name, n.RPC).
			do("If its disk is only not mounted, stop that node, mount the disk and start it again.", "")
		if heirs := names(j.nodes, func(o *node) bool { return o != n && o.RPC == n.RPC && o.up() }); len(heirs) > 0 {
			f.do("If the disk is lost, let the new member take over:", fmt.Sprintf("starling cluster replace %s --by %s", words.Shell(n.Name), words.Shell(heirs[0])))
		} else {
			f.do("If the disk is lost, restart that node as its replacement. Add its other settings to this:", j.replaceCommand(n))
		}
	case Untrusted:
		f = j.find(certificateRefused, n.Name, "%s is running, but its certificate is refused: it is revoked, has expired, or is from another CA.", n.Name).
			do("If the machine is still to be trusted, give it a new one. No restart is needed.", "starling cert node --renew "+words.Shell(n.Name)).
			do("If not, shut it down and remove it, and then rotate the gossip key:", "starling cluster remove "+words.Shell(n.Name))
	case Rejecting:
		f = j.find(certificateRefused, n.Name, "%s is running, but does not accept the certificate of %s.", n.Name, j.selfName()).
			do(fmt.Sprintf("The audit log of %s says why. Compare the two nodes' ca.crt, clocks, and settings security and node_names.", n.Name), "")
	case Refused:
		f = j.find(nodeDown, n.Name, "%s is down: its process is not running.", n.Name).
			do("Start it again. Its log says why it ended, unless it was killed, as for lack of memory. Then watch it return:", "starling status --watch")
	default:
		f = j.find(nodeDown, n.Name, "%s is down: no member gets an answer from it.", n.Name).
			do("Check its machine and its network, and restart the process if it hangs. Then watch it return:", "starling status --watch")
	}
	switch {
	case f.kind != nodeDown:
	case n.State == state.Joining:
		f.do("If it will not come back, remove it:", "starling cluster remove "+words.Shell(n.Name))
	default:
		f.do("Only if its disk is lost for good, start a new node in its place. Add its other settings to this:", j.replaceCommand(n))
	}
	f.means(j.reassure("Reads and writes at quorum go on through the other nodes."), "Clients of "+n.Name+" must use another node.", j.hints())
}

// hints says how many writes wait for their owners, if any do and that was not said yet.
func (j *judge) hints() string {
	var count int64
	for _, n := range j.reporters {
		count += n.report.Hints
	}
	if count == 0 || j.toldOfHints {
		return ""
	}
	j.toldOfHints = true
	return fmt.Sprintf("Other nodes keep missed writes as hints, %d so far.", count)
}

// freezing reports whether the process keeps standing still. One pause that is over is no fault.
func (r *Report) freezing() bool { return r.Recent.Freezes >= 2 && r.Recent.Frozen >= window/5 }

func (j *judge) standstill(n *node, r *Report) {
	j.find(processStandstill, n.Name, "%s keeps freezing: its process stood still for %s of the last %s.", n.Name, words.Duration(r.Recent.Frozen), words.Duration(r.Span)).
		means("Requests that are sent to it, or wait for it, are slow or time out.").
		do("Look on its machine for a CPU limit, swapping, or something that suspends the process.", "").
		do("A stopped node does less harm than a freezing one. See whether you can stop it:", "starling safe-to-stop "+words.Shell(n.Name))
}

// asSeenByOthers finds what a node that is up cannot know of itself.
func (j *judge) asSeenByOthers(n *node) {
	var delays []time.Duration
	witnesses, crashes := len(j.reporters), 0
	if n.report != nil {
		witnesses--
	}
	for _, l := range n.complaints {
		if l.State != Reached {
			witnesses--
			continue
		}
		crashes = max(crashes, l.Crashes)
		if l.Delay > 0 {
			delays = append(delays, l.Delay)
		}
	}
	// To a node with a slow network everybody looks slow, so it takes a majority.
	if len(delays) > witnesses/2 {
		j.find(nodeSlow, n.Name, "%s is slow: it takes %s or more to answer other nodes.", n.Name, words.Duration(min(slices.Min(delays), time.Second))).after(2*time.Second).
			means(j.reassure("Most requests at quorum do not wait for it."), "Those with consistency=all do.").
			do("Check the CPU load and the network of its machine.", "").
			do("If you decide to restart it, see first whether that is safe:", "starling safe-to-stop "+words.Shell(n.Name))
	}
	if r := n.report; crashes > 0 && r != nil && r.Crashed && r.Uptime < lingering {
		j.find(nodeRestarting, n.Name, "%s keeps crashing: at least %d times within half an hour.", n.Name, crashes).
			means("Each time, the requests that it is serving fail.").
			do("Look in its log, and in the kernel's for the out-of-memory killer.", "")
	}
}

func (j *judge) disk(n *node, r *Report) {
	const makeRoom = "Free space on its disk, enlarge the disk, or delete keys."
	// Compactions and transfers need room in proportion to what is stored.
	room, needed := r.DiskFree-r.DiskFloor, max(r.DiskUsed/4, min(1<<30, r.DiskTotal/10))
	switch {
	case r.DiskFull:
		j.find(diskFull, n.Name, "The disk of %s is full: its free space, %s, is below the floor of %s.", n.Name, words.Bytes(max(r.DiskFree, 0)), words.Bytes(r.DiskFloor)).
			means("It stores no new values.", j.reassure("Writes at quorum go on through the other nodes."), j.hints()).
			do(makeRoom+" It then resumes by itself. The floor is the setting free_floor_bytes.", "")
		return
	case r.DiskFree >= 0 && room < needed:
		j.find(diskSpaceLow, n.Name, "The disk of %s is nearly full: it has room for %s more.", n.Name, words.Bytes(max(room, 0))).
			means("After that it stores no new values.").
			do(makeRoom+" Or add a node, which takes over a share.", "")
	}
	if r.DroppedHints > 0 {
		j.find(hintsDropped, n.Name, "%s dropped %s that no node could keep.", n.Name, words.Count(int(r.DroppedHints), "hint")).
			means("The owners that missed these writes lack them until anti-entropy has repaired them, and reads with consistency=one may miss them.",
				"Writes that need a fallback for their quorum may fail.").
			do("Bring back or replace the nodes that are down, or raise hints_max_bytes and hints_max_target_bytes:", "starling hints ls")
	} else if r.HintBytes > r.HintLimitBytes/10*7 {
		j.find(hintSpaceLow, n.Name, "%s has used %s of its space for hints.", n.Name, percent(r.HintBytes, r.HintLimitBytes)).
			means("When no node has any left, further hints are dropped, and writes that need a fallback for their quorum fail.").
			do("Bring back or replace the nodes that the hints are for:", "starling hints ls")
	}
	const waiting = "Writes that it coordinates, or that need its copy, are slow."
	const checkDisk = "See whether the device is failing, throttled, or busy with something else, or the machine is short of CPU:"
	switch c := &r.Recent; {
	case c.Frozen >= time.Second: // to a process that stood still, everything seems to have taken long
	case c.DiskHangs > 0:
		j.find(diskSlow, n.Name, "The disk of %s is slow: operations hang for seconds.", n.Name).means(waiting).do(checkDisk, "iostat -x 1")
	case c.SlowSyncs >= 5 && c.SlowSyncs > c.Syncs/10:
		j.find(diskSlow, n.Name, "The disk of %s is slow: %s of its writes wait over 100 ms for it.", n.Name, percent(c.SlowSyncs, c.Syncs)).after(outlasting).
			means(waiting).do(checkDisk, "iostat -x 1")
	case c.Stalled > window/20:
		j.find(writeStalls, n.Name, "The store of %s holds up writes %s of the time: compactions do not keep up.", n.Name, percent(c.Stalled, r.Span)).after(outlasting).
			means(waiting).do("Write less, give it a faster disk, or add nodes.", "")
	}
}

// healing reports whether the partitions that a node lacks were lost with its log.
func (n *node) healing() bool {
	return n.pending > 0 && len(n.Losses.Behind) > 0
}

func (j *judge) damage(n *node, r *Report) {
	lost := r.LostKeys+r.UnnamedLosses > 0
	if lost {
		j.lostKeys(n, r)
	}
	var f *finding
	switch {
	case r.Damaged > 0:
		f = j.find(corruptionDetected, n.Name, "%s found damaged data on its disk, in %s.", n.Name, words.Count(r.Damaged, "partition")).
			means("It cannot read some keys. It gets them from the other owners as soon as those are up.")
	case n.healing():
		f = j.find(corruptionDetected, n.Name, "%s found its write-ahead log missing or damaged, and has to catch up with the other owners in %s.", n.Name, words.Count(n.pending, "partition")).
			means(j.reassure("Reads and writes go on."), "Until it is done, it does not count towards read quorums.")
	case r.Total.Corruptions > 0 && r.DamageAge < time.Hour:
		outcome, impact := "has repaired the damaged files", "Clients notice nothing now, but a disk that has damaged data once may do so again."
		if lost {
			outcome, impact = "could not repair all of it", "A disk that has damaged data once may do so again."
		}
		f = j.find(corruptionDetected, n.Name, "%s found damaged data on its disk, and %s.", n.Name, outcome).means(impact)
		if r.DamageAge >= lingering {
			f.Severity = client.Note
		}
	default:
		return
	}
	f.do("Check its disk with smartctl and in the kernel's log. If it is failing, add a node, and then retire this one:", "starling cluster leave "+words.Shell(n.Name))
}

// lostKeys reports the damage that a node could not repair from any replica.
func (j *judge) lostKeys(n *node, r *Report) {
	var what []string
	if r.LostKeys > 0 {
		what = append(what, words.Count(r.LostKeys, "key"))
	}
	if r.UnnamedLosses > 0 {
		what = append(what, "unknown keys of "+words.Count(r.UnnamedLosses, "partition"))
	}
	names := fmt.Sprintf("The log of %s names all that are known.", n.Name)
	if r.LostKeyNames != "" {
		names = "They include" + r.LostKeyNames + ". " + names
	}
	j.find(keysLost, n.Name, "%s lost %s to disk damage, and no replica has a copy that is known to be current.", n.Name, words.List(what)).
		means("Reads of these keys fail, or return an older value if one is left. All other keys are served.", names).
		do("Accept the loss, and then write the keys again or restore them from a backup:", "starling cluster accept-loss")
}

// scrub reports a node whose data has gone unverified for too long. A node that was down for days
// is overdue when it returns, so the finding first gives it some time to catch up.
func (j *judge) scrub(n *node, r *Report) {
	if r.ScrubOverdue == 0 {
		return
	}
	last := "It has never completed one."
	if r.ScrubAge > 0 {
		last = fmt.Sprintf("The last complete one began %s ago.", words.Duration(r.ScrubAge))
	}
	f := j.find(scrubOverdue, n.Name, "The scrub of %s is overdue by %s. %s", n.Name, words.Duration(r.ScrubOverdue), last).after(10 * time.Minute).
		means("Clients notice nothing now, but damage to data that nobody reads is not found and repaired.")
	if r.ScrubError != "" {
		f.do(fmt.Sprintf("Remove the cause of this error: %s. Then scrub again:", r.ScrubError), "starling scrub --wait")
		return
	}
	f.do("See whether the scrub makes progress. If the disk is too slow for it, raise the setting scrub_interval.", "starling scrub status")
}

func (j *judge) process(n *node, r *Report) {
	// Clients have a limit of their own. The store and the other nodes need the rest.
	if used, rest := r.Descriptors-r.Connections, r.DescriptorLimit-r.ConnectionLimit; r.Descriptors > 0 && (used > rest/5*4 || r.Descriptors >= r.DescriptorLimit) {
		how := "is running"
		if r.Descriptors >= r.DescriptorLimit {
			how = "has run"
		}
		j.find(fileDescriptorsLow, n.Name, "%s %s out of file descriptors: %d are open, and its limit is %d.", n.Name, how, r.Descriptors, r.DescriptorLimit).
			means("A node that has none left accepts no new connections, and its store may stop.").
			do("Raise the limit (ulimit -n, LimitNOFILE) to 65536, and restart it. See first whether that is safe:", "starling safe-to-stop "+words.Shell(n.Name))
	}
	if r.Total.Traffic[traffic.Panics] > 0 && r.PanicAge < lingering {
		j.find(handlerPanic, n.Name, "%s had an internal error while serving a request.", n.Name).
			means("That request was answered 500. The node goes on serving.").
			do("This is a bug. Report it with the stack trace from its log, and with the archive that this makes:", "starling diag")
	}
}

func (j *judge) clock(n *node, r *Report) {
	var f *finding
	switch off := words.Duration(r.ClockOffset.Abs()); {
	case r.ClockOffset.Abs() <= maxSkew, len(j.reporters) == 2 && n == j.reporters[1]:
		return
	case len(j.reporters) == 2: // and no third to say which is right
		other := j.reporters[1].Name
		f = j.find(clockSkew, n.Name+","+other, "The clocks of %s and %s differ by %s.", n.Name, other, off)
	case r.ClockOffset > 0:
		f = j.find(clockSkew, n.Name, "The clock of %s is %s ahead of the others.", n.Name, off)
	default:
		f = j.find(clockSkew, n.Name, "The clock of %s is %s behind the others.", n.Name, off)
	}
	f.means("Values expire early or late, and in last-write-wins buckets the wrong one of two concurrent writes may win.").
		do("Have NTP or chrony keep the machine's clock. To see whether one does, run there:", "timedatectl")
}

// linkHold is how long a link may look broken because a node has just come back, and others have
// yet to dial it. Those that are not asked to look again do so in their own time.
func linkHold(members int) time.Duration {
	if members > maxWitnesses {
		return 4*time.Second + 2*Recheck
	}
	return 4 * time.Second
}

// links finds trouble between nodes that are both up.
func (j *judge) links() {
	j.eachBroken(func(l Link) bool { return l.State != Reached }, func(at *node, subject, ends string) {
		j.find(peerUnreachable, subject, "Requests between %s do not get through, although the nodes are up.", ends).after(linkHold(len(j.nodes))).
			means(j.reassure("Requests at quorum go on by way of the other nodes."), "Those with consistency=all and sloppy=false can fail.").
			do("Check routes and firewalls between them, in both directions, for their RPC addresses. This tries the connections of one of them:", j.curl(at, "/v1/node/peers"))
	})
	j.eachBroken(func(l Link) bool { return l.NoGossip }, func(_ *node, subject, ends string) {
		j.find(gossipBlocked, subject, "Gossip between %s does not get through, although requests do.", ends).after(outlasting).
			means("Failures are noticed late, and live nodes may be taken for dead.").
			do("Open the gossip port for UDP and TCP, in both directions.", "")
	})
}

// eachBroken calls found for the broken links. The two directions of a link count as one,
// and so do all links of a node that has several.
func (j *judge) eachBroken(broken func(Link) bool, found func(at *node, subject, ends string)) {
	sound := func(n *node) bool { return n != nil && n.up() && !j.has(n, processStandstill, fileDescriptorsLow) }
	cut := map[*node][]*node{}
	for _, a := range j.reporters {
		for _, l := range a.report.Links {
			if b := j.byID[l.Peer]; broken(l) && sound(b) && sound(a) && !slices.Contains(cut[a], b) {
				cut[a], cut[b] = append(cut[a], b), append(cut[b], a)
			}
		}
	}
	for len(cut) > 0 {
		worst := slices.MaxFunc(j.nodes, func(a, b *node) int { return len(cut[a]) - len(cut[b]) })
		switch others := names(j.nodes, func(n *node) bool { return slices.Contains(cut[worst], n) }); len(others) {
		case 0:
			return
		case 1:
			found(worst, worst.Name+","+others[0], worst.Name+" and "+others[0])
		default:
			found(worst, worst.Name, worst.Name+" and each of "+words.List(others))
		}
		for _, n := range cut[worst] {
			cut[n] = slices.DeleteFunc(cut[n], func(o *node) bool { return o == worst })
		}
		delete(cut, worst)
	}
}
