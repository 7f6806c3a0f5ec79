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
		Short: "Restore a backup into this cluster",
		Long: `Restore the latest backup in TARGET, including siblings, counters, expiry times and
bucket properties. The cluster may be serving requests, and may differ from the
original in its number of nodes, replicas and partitions.

By default, only missing keys are written. A key that has a value keeps it, and a
deleted key stays deleted as long as its tombstone exists. If a restore is
interrupted, run it again to resume. See docs/how-to/backup.md.`,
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
	f.TimeVar(&r.At.Time, "at", time.Time{}, []string{time.RFC3339}, "restore the latest backup completed by this `time` (RFC 3339)")
	f.StringSliceVar(&r.Buckets, "bucket", nil, "restore only this `bucket`; use NAME=NEW to rename it; repeatable")
	f.BoolVar(&r.Undelete, "undelete", false, "also restore keys that were deleted")
	f.BoolVar(&r.Overwrite, "overwrite", false, "also replace values that differ")
	f.BoolVar(&r.Rewind, "rewind", false, "same as --undelete --overwrite, and also delete keys that are not in the backup")
	f.BoolVar(&r.DryRun, "dry-run", false, "count the keys that would be written, without writing them")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

func restoreQuestion(r client.BackupRequest) string {
	effects := []string{"missing keys will be written"}
	if r.Undelete || r.Rewind {
		effects = append(effects, "deleted keys will be restored")
	}
	if r.Overwrite || r.Rewind {
		effects = append(effects, "newer values will be overwritten")
	}
	if r.Rewind {
		effects = append(effects, "newer keys will be deleted")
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
	add(j.Deleted, "Deleted %s not present in the backup.")
	add(j.Equal, "Skipped %s already matching the backup.")
	add(j.Kept, "Kept %s with a different value; use --overwrite to replace such values.")
	add(j.LeftDeleted, "Skipped %s deleted since the backup; use --undelete to restore deleted keys.")
	return l
}
