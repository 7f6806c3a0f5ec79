package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"starling/internal/words"
	"starling/ring"
)

func (ev *evaluation) checkBackups() {
	ev.checkBackupIsPossible()

	var age, wanted, uptime time.Duration
	for _, n := range ev.reporters {
		r := n.report
		if r.LacksBackupKey {
			ev.addFinding(backupKeyMissing, n.Name,
				"%s refuses backups, because it has security but no usable backup_key_file.", n.Name).
				withImpact("Data written since the last backup cannot be restored.").
				withStep("Set backup_key_file on every node, to a file with a key, or with the word none to choose "+
					"unencrypted backups. Restart the nodes, and then run:", "starling backup create")
		} else if r.BackupError != "" {
			ev.addFinding(backupFailing, n.Name, "%s cannot run scheduled backups: %s.", n.Name, r.BackupError).
				withImpact("Clients are not affected. Other members take the backups if they can.").
				withStep("Give all nodes the same backup_* settings, key and storage. To see which jobs failed:",
					"starling backup status")
		}
		if r.BackupMaxAge > 0 {
			wanted, uptime = max(wanted, r.BackupMaxAge), max(uptime, r.Uptime)
		}
		if r.BackupAge > 0 {
			age = min(cmp.Or(age, r.BackupAge), r.BackupAge)
		}
	}

	if cmp.Or(age, uptime) <= wanted {
		return
	}

	last := "No complete backup was found"
	if age > 0 {
		last = "The last complete backup began " + words.Duration(age) + " ago"
	}

	ev.addFinding(backupOverdue, "", "%s, and backup_max_age is %s.", last, words.Duration(wanted)).
		withImpact("Data written since the last backup cannot be restored.").
		withStep("Check whether a backup is running, and why recent ones failed:", "starling backup status")
}

// checkBackupIsPossible reports why "starling backup create" would fail: the node that receives the
// command cannot use a target, or a partition has too few owners to read from.
func (ev *evaluation) checkBackupIsPossible() {
	hindered := slices.DeleteFunc(slices.Clone(ev.reporters), func(n *node) bool {
		return n.report.BackupObstacle == ""
	})
	unreadable := ev.countPartitionsWithoutBackupQuorum()
	if len(hindered)+unreadable == 0 {
		return
	}

	var reasons []string
	if len(hindered) > 0 {
		reasons = append(reasons, hindered[0].report.BackupObstacle)
	}
	if unreadable > 0 {
		reasons = append(reasons, "too few owners of "+words.Count(unreadable, "partition")+" are up")
	}

	where, impact := "", "Data written since the last backup cannot be restored."
	if unreadable == 0 && len(hindered) < len(ev.reporters) {
		where = " by " + words.List(names(hindered, func(*node) bool { return true }))
		impact = "A backup succeeds only if the command is sent to another node."
	}

	f := ev.addFinding(backupImpossible, "", "No backup can be taken%s: %s.", where, strings.Join(reasons, "; ")).
		withImpact(impact)

	if len(hindered) > 0 {
		f.withStep("Set backup_targets on every node to a directory or S3 bucket that exists and that the node "+
			"can write to, and check the other backup_* settings. A changed setting needs a restart. "+
			"See docs/operate/backup.md. Then run:", "starling backup create")
	}
	if unreadable > 0 {
		f.withStep("Bring back the nodes that are down, or remove those that are permanently lost.", "")
	}
}

func (ev *evaluation) countPartitionsWithoutBackupQuorum() (n int) {
	// The view may briefly lag behind the map and contain a node that was removed.
	isUp := func(id ring.NodeID) bool { return ev.byID[id] == nil || ev.byID[id].isUp() }

	for pl := range ev.View.Placements() {
		if !ev.View.BackupQuorum(pl).IsMetBy(isUp) {
			n++
		}
	}
	return n
}
