package diagnosis

import (
	"cmp"
	"time"

	"starling/internal/words"
)

func (j *judge) backups() {
	var age, wanted, uptime time.Duration
	for _, n := range j.reporters {
		r := n.report
		if r.BackupError != "" {
			j.find(backupFailing, n.Name, "%s cannot keep the schedule of backups: %s.", n.Name, r.BackupError).
				means("Clients are not affected. Other members take the backups if they can.").
				do("Give all nodes the same backup_ settings, key and storage. The jobs say what failed.", "starling backup status")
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
	last := "No complete backup is known"
	if age > 0 {
		last = "The last complete backup began " + words.Duration(age) + " ago"
	}
	j.find(backupOverdue, "", "%s, and backup_max_age is %s.", last, words.Duration(wanted)).
		means("What is in no backup cannot be restored.").
		do("See whether one is running, and why the last ones failed.", "starling backup status")
}
