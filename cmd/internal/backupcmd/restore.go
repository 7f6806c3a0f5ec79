package backupcmd

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

func newRestoreCommand(a *cli.App) *cobra.Command {
	r := admin.BackupRequest{Kind: admin.JobRestore}
	var yes bool
	cmd := &cobra.Command{
		Use:   "restore [TARGET | ID]",
		Short: "Restore a backup into this cluster",
		Long: `Restore the latest backup in TARGET, including siblings, counters, expiry times and
bucket properties. The cluster may be serving requests, and may differ from the
original in its number of nodes, replicas and partitions.

The default TARGET is the first of the node's backup_targets. To restore an earlier
backup from there, give its ID, which "starling backup ls" shows.

By default, a key that has a value keeps it, and a key that was deleted since the
backup stays deleted. Keys that the cluster has lost to a fault are written. If the
backup comes from another cluster or bucket, all missing keys are written, and
counters, maps, sets and hashes are merged with it, exactly once. In a linked bucket,
the restore's writes and deletes also reach the other site.

--prefix limits the restore to the keys that start with it, such as those of one
user. No other key is written or deleted, even with --rewind.

A bucket that cannot be restored keeps its data. The command restores the other
buckets, names the failed bucket with a remedy, and fails. It also restores what it
can and fails if the latest backup is damaged or has keys in doubt, or if a key of
this cluster is in doubt until "starling cluster accept-loss".

--users adds the backup's users after its keys. Their tokens and passwords work
again if the backup is encrypted. Users that exist, or were removed from this
cluster, are left as they are.

The backup of an earlier release is converted while it is read. The result lists the
buckets that this changes, in a dry run too.

The restore waits up to five minutes for a member or the target to return, or less
with --timeout. If it is interrupted, run it again to resume.

See docs/operate/backup.md.`,
		Example: `  starling restore /mnt/backups --dry-run
  starling restore s3://acme/starling --users --yes
  starling restore /mnt/backups --bucket carts=carts-monday --yes
  starling restore /mnt/backups --bucket orders --prefix ada/ --undelete
  starling restore /mnt/backups --bucket carts --at 2027-01-04T09:00:00Z --rewind`,
		Args: optionalTargetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if r.Undelete || r.Rewind {
				a.Note("%s", restoreWarning(r))
			}

			flags := cli.ChangeFlags{Yes: yes, DryRun: r.DryRun}
			if err := a.ConfirmWrites(cmd.Context(), flags, restoreQuestion(r), restoredNames(r)...); err != nil {
				return err
			}
			return runJob(cmd.Context(), a, targetOf(args), r)
		},
	}

	f := cmd.Flags()
	f.StringVar(&r.Backup, "backup", "", "restore the backup with this `ID`")
	f.Func("at", "restore the latest backup of an instant up to this `time`, such as 2026-03-01T12:00:00Z",
		func(text string) (err error) {
			if r.At.Time, err = time.Parse(time.RFC3339, text); err != nil {
				return errors.New("must be a date and time such as 2026-03-01T12:00:00Z (or +02:00 in place of Z)")
			}
			return nil
		})

	f.StringSliceVar(&r.Buckets, "bucket", nil, "restore only this `bucket`; use NAME=NEW to rename it; repeatable")
	f.Func("prefix", "restore only the keys that start with this `text`", func(text string) error {
		switch {
		case text == "": // most likely an unset shell variable
			return errors.New("must not be empty; omit the flag to restore all keys")
		case r.Prefix != nil:
			return errors.New("must be given only once; run one restore for each prefix")
		}

		r.Prefix = &text
		return nil
	})

	f.BoolVar(&r.Undelete, "undelete", false, "also restore keys that were deleted")
	f.BoolVar(&r.Overwrite, "overwrite", false, "also replace values that differ")
	f.BoolVar(&r.Rewind, "rewind", false,
		"same as --undelete --overwrite, and also delete keys that are not in the backup")
	f.BoolVar(&r.Users, "users", false,
		"also add the users that this cluster has no record of, with their grants and credentials")
	f.BoolVar(&r.DryRun, "dry-run", false, "count the keys that would be written, without writing them")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

// restoredNames returns the buckets that a restore writes to, or nil if it may write to any.
func restoredNames(r admin.BackupRequest) (names []string) {
	for _, selection := range r.Buckets {
		from, to, _ := strings.Cut(selection, "=")
		names = append(names, cmp.Or(to, from))
	}
	return names
}

// restoreWarning is printed before a restore that undoes deletes, also if --yes skips the question.
func restoreWarning(r admin.BackupRequest) string {
	keys := "keys"
	if r.Prefix != nil {
		keys = fmt.Sprintf("keys with the prefix %q", *r.Prefix)
	}

	return "Warning: " + keys + " that were deleted since the backup will return."
}

func restoreQuestion(r admin.BackupRequest) string {
	effects := []string{"keys that are missing but were not deleted will be written"}
	if r.Undelete || r.Rewind {
		effects = []string{"missing keys will be written", "deleted keys will be restored"}
	}
	if r.Overwrite || r.Rewind {
		effects = append(effects, "newer values will be overwritten")
	}
	if r.Rewind {
		effects = append(effects, "newer keys will be deleted")
	}

	question := fmt.Sprintf("in %s, %s",
		cmp.Or(strings.Join(r.Buckets, ", "), "all buckets of the backup"), words.List(effects))
	if r.Prefix != nil {
		question += fmt.Sprintf(", but only if they start with %q", *r.Prefix)
	}
	if r.Users {
		question += "; missing users will be added"
	}
	return question
}

func restoreLines(j admin.BackupJob) (l cli.Lines) {
	if j.State != admin.JobDone && j.TotalKeys == 0 { // The job ended before it read any key.
		return nil
	}

	// Failed is not set if the job's node stopped responding.
	failed := j.Unrestored()
	l.Add(cli.Plain, "Backup %s, %s: %d restored, %d merged, %d kept, %d expired, %d failed.",
		j.Backup, words.Count(j.TotalKeys, "key"), j.Keys, j.Merged, j.Equal+j.Kept+j.LeftDeleted, j.Expired, failed)

	add := func(n int64, format string) {
		if n > 0 {
			l.Add(cli.Plain, format, words.Count(n, "key"))
		}
	}

	if j.Request.DryRun && !j.Instant.IsZero() {
		l.Add(cli.Plain, "The backup holds the instant %s.", j.Instant)
	}

	add(j.Equal, "Kept %s that already had the backup's data.")
	add(j.Kept, "Kept %s with a different value; use --overwrite to replace such values.")
	add(j.LeftDeleted, "Kept %s deleted; use --undelete to restore deleted keys.")
	add(j.Deleted, "Deleted %s not present in the backup.")
	add(j.InDoubt, "Wrote %s that the backup marks as in doubt.")
	if j.Users != nil {
		l = append(l, restoredUsersLines(*j.Users, j.Request.DryRun)...)
	}

	return l
}

func restoredUsersLines(users admin.RestoredUsers, dryRun bool) (l cli.Lines) {
	verb := "Added"
	if dryRun {
		verb = "Would add"
	}

	l.Add(cli.Plain, "%s %s.", verb, words.Count(len(users.Added), "user"))
	for _, u := range users.Added {
		details := []string{"grants " + cli.FormatGrants(u.Grants)}
		if u.Password {
			details = append(details, "password")
		}
		for _, id := range u.Tokens {
			details = append(details, "token "+id)
		}
		l.Add(cli.Plain, "  %s: %s", u.Name, strings.Join(details, "; "))
	}

	add := func(names []string, format string) {
		if len(names) > 0 {
			l.Add(cli.Plain, format, strings.Join(names, ", "))
		}
	}

	add(users.Existing, "Users that already exist, and got no grants or credentials from the backup: %s.")
	add(users.Removed, "Users that were removed from this cluster, and stay removed: %s.")
	add(users.RevokedUsers, "Users that the backup records as removed: %s.")
	add(users.RevokedCertificates, "Certificates that are now revoked here too: %s.")

	for _, name := range users.NotRevoked {
		l.Add(cli.Amber,
			"Warning: the backup records %[1]s as removed, but this cluster has that user, "+
				"and its certificates work here. "+
				"To remove it, sign in as another admin and run: starling user remove %[1]s",
			name)
	}

	return l
}
