package diagnosis

import (
	"cmp"
	"time"

	"starling/internal/words"
)

func (ev *evaluation) checkBackups() {
	var age, wanted, uptime time.Duration
	for _, n := range ev.reporters {
		r := n.report
		if r.BackupError != "" {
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
