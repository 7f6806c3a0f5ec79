package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

func newRestoreCommand(a *app) *cobra.Command {
	r := client.BackupRequest{Kind: client.JobRestore}
	var yes bool
	cmd := &cobra.Command{
		Use:   "restore TARGET",
		Short: "Restore a backup into this cluster, whatever its size",
		Long: `Restore the latest backup in TARGET, with its siblings, counters, expiry and the
properties of its buckets. The cluster may have any size, N and Q, and may be in
use.

By default only what is missing is written: a key that has a value keeps it, and
one whose delete the cluster still remembers stays deleted. An interrupted restore
goes on when it is run again. See docs/backup.md.`,
		Example: `  starling restore /mnt/backups --dry-run
  starling restore s3://acme/starling --yes
  starling restore /mnt/backups --bucket carts=carts-monday --yes
  starling restore /mnt/backups --bucket carts --at 2027-01-04T09:00:00Z --rewind`,
		Args: targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.confirmJob(yes || r.DryRun, restoreQuestion(r)); err != nil {
				return err
			}
			return a.runJob(cmd.Context(), args[0], r)
		},
	}
	f := cmd.Flags()
	f.StringVar(&r.Backup, "backup", "", "restore the backup with this `ID`")
	f.TimeVar(&r.At.Time, "at", time.Time{}, []string{time.RFC3339}, "restore the latest backup that was finished by this `time` (RFC 3339)")
	f.StringSliceVar(&r.Buckets, "bucket", nil, "only this `bucket`, or NAME=NEW for another name; repeatable")
	f.BoolVar(&r.Undelete, "undelete", false, "also restore keys that were deleted")
	f.BoolVar(&r.Overwrite, "overwrite", false, "also replace values that differ")
	f.BoolVar(&r.Rewind, "rewind", false, "undelete, overwrite, and delete the keys that the backup does not have")
	f.BoolVar(&r.DryRun, "dry-run", false, "count what would be written")
	f.BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}

func restoreQuestion(r client.BackupRequest) string {
	effects := []string{"missing keys are written"}
	if r.Undelete || r.Rewind {
		effects = append(effects, "deleted keys return")
	}
	if r.Overwrite || r.Rewind {
		effects = append(effects, "later values are lost")
	}
	if r.Rewind {
		effects = append(effects, "later keys are deleted")
	}
	return fmt.Sprintf("in %s, %s", cmp.Or(strings.Join(r.Buckets, ", "), "all buckets of the backup"), words.List(effects))
}

func restoreLines(j client.BackupJob) (l lines) {
	l.add(plain, "Restored %s from backup %s.", words.Count(j.Keys, "key"), j.Backup)
	add := func(n int64, format string) {
		if n > 0 {
			l.add(plain, format, words.Count(n, "key"))
		}
	}
	add(j.Deleted, "Deleted %s that the backup does not have.")
	add(j.Equal, "Found %s as in the backup already.")
	add(j.Kept, "Left %s with other values; --overwrite replaces them.")
	add(j.LeftDeleted, "Left %s deleted; --undelete brings them back.")
	return l
}
