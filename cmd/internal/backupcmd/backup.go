package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

func newBackupCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Create, list, verify and prune backups",
		Long: `Create, list, verify and prune backups. To restore one, use "starling restore".

TARGET is an absolute path to a directory on the node's machine, or
s3://BUCKET/PREFIX. It must be allowed by the node's backup_targets setting. The
node does the work, using its own storage credentials and encryption key. Except
for prune, TARGET defaults to the first of backup_targets.
See docs/operate/backup.md.`,
	}

	cmd.AddCommand(newBackupCreateCommand(a), newBackupLsCommand(a), newBackupShowCommand(a), newBackupVerifyCommand(a),
		newBackupPruneCommand(a), newBackupStatusCommand(a), newBackupCancelCommand(a))
	return cmd
}

// targetArgs requires exactly one TARGET argument.
var targetArgs = cobra.MatchAll(rejectEmptySelection, cli.ExactArgs("TARGET"), rejectBackupID)

// optionalTargetArgs is for the commands that cannot destroy a backup, which may use the default
// target.
var optionalTargetArgs = cobra.MatchAll(rejectEmptySelection, selectBackupByArg, cli.OptionalArg("TARGET"))

// backupID matches the ID of a backup. A target cannot match, because it is an absolute path or a
// URL.
var backupID = regexp.MustCompile(`^\d{8}T[\w.-]+$`)

// selectBackupByArg treats an argument that is the ID of a backup like the flag --backup.
func selectBackupByArg(cmd *cobra.Command, args []string) error {
	f := cmd.Flags().Lookup("backup")
	if f == nil || f.Changed || len(args) != 1 || !backupID.MatchString(args[0]) {
		return rejectBackupID(cmd, args)
	}
	return cmd.Flags().Set("backup", args[0])
}

func rejectBackupID(cmd *cobra.Command, args []string) error {
	i := slices.IndexFunc(args, backupID.MatchString)
	if i < 0 {
		return nil
	}

	text := args[i] + " is the ID of a backup, but TARGET is a directory or s3://BUCKET/PREFIX"
	if cmd.Flags().Lookup("backup") != nil {
		text += "; to give both, use --backup ID"
	}
	return errors.New(text)
}

// rejectEmptySelection rejects an empty TARGET, --bucket, --backup or --cluster, because an unset
// shell variable would otherwise select the default.
func rejectEmptySelection(cmd *cobra.Command, args []string) error {
	for name, empty := range map[string]string{"bucket": "[]", "backup": "", "cluster": ""} {
		if f := cmd.Flags().Lookup(name); f != nil && f.Changed && f.Value.String() == empty {
			return fmt.Errorf("--%s is empty: specify a %[1]s, or omit the flag", name)
		}
	}

	if len(args) > 0 && args[0] == "" {
		return errors.New("TARGET is empty: specify a directory or s3://BUCKET/PREFIX")
	}
	return nil
}

// targetOf returns the TARGET argument, or "" for the node's default target.
func targetOf(args []string) string {
	if len(args) == 0 || backupID.MatchString(args[0]) {
		return ""
	}
	return args[0]
}

func newBackupCreateCommand(a *cli.App) *cobra.Command {
	r := admin.BackupRequest{Kind: admin.JobCreate}
	cmd := &cobra.Command{
		Use:   "create [TARGET]",
		Short: "Back up a running cluster",
		Long: `Back up the cluster as it is at one instant after this command has started. A
backup of all buckets of a transaction has that transaction whole or not at all.

Backups are incremental: only the changes since the last backup in TARGET are
uploaded, even if that backup was interrupted. If the node that runs the backup
fails, another node with access to TARGET resumes it. If the cluster reports lost
data, the command saves what is left, and fails.

TARGET must be allowed by the nodes' backup_targets setting, and defaults to the
first target in it.`,
		Example: `  starling backup create /mnt/backups
  starling backup create s3://acme/starling --bucket carts --bucket orders`,
		Args: optionalTargetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return runJob(cmd.Context(), a, targetOf(args), r)
		},
	}

	cmd.Flags().StringSliceVar(&r.Buckets, "bucket", nil, "back up only this `bucket`; repeatable")
	cmd.Flags().BoolVar(&r.Full, "full", false, "upload all data instead of reusing files from earlier backups")
	return cmd
}

func newBackupLsCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "ls [TARGET]",
		Short: "List the backups in a target",
		Long: `List the backups in a target, oldest first. SIZE is the total size of the files
that a backup needs. NEW is the size of the files that it added to the target.
INSTANT is the time whose state it holds. A backup has none if it is unfinished,
or was taken while a member ran an earlier release.

A backup is "damaged" if a job has found one of its files missing or damaged.`,
		Example: `  starling backup ls /mnt/backups`,
		Args:    optionalTargetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := callBackupTarget(cmd.Context(), a, func(
				c *admin.Client, ctx context.Context,
			) (*admin.Backups, error) {
				return c.Backups(ctx, targetOf(args))
			})
			if err != nil {
				return err
			}

			t := cli.NewTable("ID", "STATE", "CLUSTER", "BUCKETS", "KEYS", "SIZE", "NEW", "INSTANT", "REMARKS")
			for _, b := range list.Backups {
				if !hasContents(b) {
					t.Add(cli.Amber, b.ID, string(b.State), "-", "-", "-", "-", "-", "-", b.Error)
					continue
				}

				color := cli.Plain
				if b.State == admin.BackupDamaged {
					color = cli.Red
				}

				instant := "-"
				if !b.Instant.IsZero() {
					instant = b.Instant.String()
				}

				t.Add(color, b.ID, string(b.State), fmt.Sprintf("%.8s", b.Cluster),
					cmp.Or(strings.Join(b.SelectedBuckets, ","), "all"),
					fmt.Sprint(b.Keys), words.Bytes(b.StoredBytes), words.Bytes(b.NewBytes), instant, backupRemarks(b))
			}

			return a.PrintJSONOrTable(list, t)
		},
	}
}

// hasContents reports whether b has finished and its manifest's summary could be read.
func hasContents(b admin.Backup) bool { return b.State != admin.BackupUnfinished && b.Cluster != "" }

func backupRemarks(b admin.Backup) string {
	var remarks []string
	if b.Error != "" {
		remarks = append(remarks, b.Error)
	}
	if b.Instant.IsZero() {
		remarks = append(remarks, "not of one instant")
	}
	if b.Unlisted {
		remarks = append(remarks, "omitted from the storage's listing")
	}
	if b.Scheduled {
		remarks = append(remarks, "scheduled")
	}
	if b.KeyID != "" {
		remarks = append(remarks, "encrypted")
	}

	if len(b.Unavailable) > 0 {
		remarks = append(remarks,
			fmt.Sprintf("skipped %s (at most %d at a time)", words.List(b.Unavailable), b.MaxUnavailable))
	}
	if b.PartitionsInDoubt > 0 {
		remarks = append(remarks, words.Count(b.PartitionsInDoubt, "partition")+" in doubt")
	}
	if b.KeysInDoubt > 0 {
		remarks = append(remarks, words.Count(b.KeysInDoubt, "key")+" in doubt")
	}

	return strings.Join(remarks, ", ")
}

func newBackupShowCommand(a *cli.App) *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use:   "show [TARGET | ID]",
		Short: "Show a backup and its buckets",
		Long: `Show a backup's instant, when and by which node it was created, and how many keys
it holds for each bucket.`,
		Example: `  starling backup show /mnt/backups`,
		Args:    optionalTargetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := callBackupTarget(cmd.Context(), a, func(
				c *admin.Client, ctx context.Context,
			) (*admin.Backup, error) {
				return c.ShowBackup(ctx, targetOf(args), id)
			})
			if err != nil {
				return err
			}
			return printBackup(a, *b)
		},
	}

	cmd.Flags().StringVar(&id, "backup", "latest", "`ID` of the backup")
	return cmd
}

func printBackup(a *cli.App, b admin.Backup) error {
	if !hasContents(b) {
		return a.PrintJSONOrLine(b, cli.Amber, "Backup %s is %s. %s", b.ID, b.State, b.Error)
	}

	var l cli.Lines
	l.Add(cli.Bold, "Backup %s of cluster %s", b.ID, b.Cluster)
	l.Add(cli.Plain, "Created by %s; started %s, finished %s", b.Node, b.Began, b.Updated)
	if !b.Instant.IsZero() {
		l.Add(cli.Plain, "Holds the instant %s", b.Instant)
	}
	l.Add(cli.Plain, "%s, %s in total, %s new",
		words.Count(b.Keys, "key"), words.Bytes(b.StoredBytes), words.Bytes(b.NewBytes))
	if remarks := backupRemarks(b); remarks != "" {
		l.Add(cli.Plain, "Remarks: %s", remarks)
	}

	l.Add(cli.Plain, "")
	t := cli.NewTable("BUCKET", "CONFLICTS", "KEYS", "UNCOMPRESSED")
	for _, bucket := range b.Buckets {
		t.Add(cli.Plain, bucket.Name, bucket.Conflicts, fmt.Sprint(bucket.Keys), words.Bytes(bucket.Bytes))
	}

	return a.PrintJSONOrLines(b, append(l, t.Lines()...))
}

func newBackupVerifyCommand(a *cli.App) *cobra.Command {
	r := admin.BackupRequest{Kind: admin.JobVerify}
	cmd := &cobra.Command{
		Use:   "verify [TARGET]",
		Short: "Check backups for missing or damaged files",
		Long: `Read every file of all completed backups, verify its checksum and decode its
objects. If any files are missing or damaged, they are listed and the exit code
is 1.

The findings are recorded in the target. A backup that needs such a file is then
listed as damaged, a restore prefers an intact backup, a prune does not count it,
and the next backup replaces the file. If you repair a file, verify again.`,
		Example: `  starling backup verify /mnt/backups`,
		Args:    optionalTargetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return runJob(cmd.Context(), a, targetOf(args), r)
		},
	}

	cmd.Flags().StringVar(&r.Backup, "backup", "", "verify only the backup with this `ID`")
	return cmd
}

func newBackupPruneCommand(a *cli.App) *cobra.Command {
	r := admin.BackupRequest{Kind: admin.JobPrune}
	var keepFor time.Duration
	var yes bool
	cmd := &cobra.Command{
		Use:   "prune TARGET",
		Short: "Remove old backups and free their space",
		Long: `Remove this cluster's backups, except those retained by --keep or --keep-for.
Retention applies separately to each set of buckets that was backed up, and the
latest intact backup is always kept. Damaged backups do not count toward --keep.
Use --backup to remove one specific backup.

Pruning also removes the leftovers of interrupted backups and all files that no
backup needs. It is safe to prune while a backup is running.`,
		Example: `  starling backup prune /mnt/backups --keep 7 --keep-for 30d --dry-run
  starling backup prune /mnt/backups --keep 7 --yes`,
		Args: targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.KeepSeconds = int64(keepFor.Seconds())
			if !r.DryRun {
				if err := a.Confirm(yes, pruneEffect(args[0], r), "preview"); err != nil {
					return err
				}
			}
			return runJob(cmd.Context(), a, args[0], r)
		},
	}

	f := cmd.Flags()
	f.Int64Var(&r.Keep, "keep", 0, "keep this `number` of the latest backups")
	cli.DurationVar(f, &keepFor, "keep-for", 0, "keep backups younger than this, for example 30d")
	f.StringVar(&r.Backup, "backup", "", "remove the backup with this `ID`")
	f.StringVar(&r.Cluster, "cluster", "",
		"apply --keep and --keep-for to the backups of the cluster with this `ID`, instead of this cluster's")
	f.BoolVar(&r.DryRun, "dry-run", false, "show what would be removed, without removing it")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

func newBackupStatusCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "List running and recent backup jobs on all members",
		Long: `List the running and most recent backup, verify, prune and restore jobs of all
members, including scheduled jobs. A node's job list is cleared when it restarts.`,
		Example: `  starling backup status`,
		Args:    cli.ExactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			list, err := cli.CallAdminWith(cmd.Context(), a, (*admin.Client).BackupJobs, "")
			if err != nil {
				return err
			}

			a.NoteUnreachable(list.Unreachable)
			t := cli.NewTable("JOB", "NODE", "KIND", "TARGET", "STATE", "STEPS", "ERROR")
			for _, j := range list.Jobs {
				kind := string(j.Request.Kind)
				if j.Request.DryRun {
					kind += " (dry run)"
				}
				t.Add(cli.Plain, j.ID, j.Node, kind, j.Request.Target, string(j.State),
					fmt.Sprintf("%d/%d", j.Done, j.Total), j.Error)
			}

			return a.PrintJSONOrTable(list, t)
		},
	}
}

func newBackupCancelCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "cancel JOB",
		Short: "Cancel a running job",
		Long: `Cancel a job listed by "starling backup status". Work that the job has already
done is not rolled back.`,
		Example: `  starling backup cancel 20270104T030000.000-k3v7q2xa`,
		Args:    cli.ExactArgs("JOB"),
		RunE: func(cmd *cobra.Command, args []string) error {
			job, err := cli.CallAdminWith(cmd.Context(), a, (*admin.Client).CancelBackupJob, args[0])
			switch {
			case err != nil:
				return err
			case job.State != admin.JobRunning:
				return a.PrintJSONOrLine(job, cli.Plain, "The job has already ended (state: %s).", job.State)
			}

			return a.PrintJSONOrLine(job, cli.Plain, "%s is canceling the job.", job.Node)
		},
	}
}

// callBackupTarget is like cli.CallAdmin, but with a longer default timeout, because the node has
// to access the backup storage.
func callBackupTarget[T any](
	ctx context.Context, a *cli.App, call func(*admin.Client, context.Context) (T, error),
) (T, error) {
	defer func(given time.Duration) { a.Timeout = given }(a.Timeout)
	a.Timeout = cmp.Or(a.Timeout, admin.BackupTimeout)
	return cli.CallAdmin(ctx, a, call)
}

// pruneEffect describes which backups a prune removes.
func pruneEffect(target string, r admin.BackupRequest) string {
	if r.Backup != "" {
		return fmt.Sprintf("backup %s in %s will be removed permanently", r.Backup, target)
	}

	owner := "this cluster"
	if r.Cluster != "" {
		owner = "cluster " + r.Cluster
	}
	return fmt.Sprintf("the backups of %s in %s that are not retained will be removed permanently", owner, target)
}

// runJob starts a backup job on the first endpoint, polls its progress through any member, and
// prints the result.
func runJob(ctx context.Context, a *cli.App, target string, r admin.BackupRequest) error {
	r.Target = target
	cluster, err := cli.CallAdmin(ctx, a, (*admin.Client).Cluster)
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Status == http.StatusForbidden {
		cluster = &admin.Cluster{} // starting the job will report the missing permission
	} else if err != nil {
		return err
	}

	var o client.Options
	for _, m := range cluster.Members {
		if m.Alive {
			o.Endpoints = append(o.Endpoints, m.HTTP)
		}
	}

	c, err := a.DialAdmin(o)
	if err != nil {
		return err
	}
	defer c.Close()

	interruptible := cli.CancelOnSignal(ctx, func() {})
	started, err := callBackupTarget(ctx, a, func(c *admin.Client, ctx context.Context) (*admin.BackupJob, error) {
		return c.StartBackupJob(ctx, r)
	})
	if err != nil {
		return err
	}

	waiting, stopWaiting := context.WithCancelCause(interruptible)
	defer stopWaiting(nil)

	bar := a.NewProgressBar()
	last, began, lastProgress := *started, time.Now(), time.Now()
	job, err := c.AwaitBackupJob(waiting, last, func(j admin.BackupJob) {
		// A job may take hours, so --timeout limits only the time for which it is stuck.
		isWaiting := j.State == admin.JobRunning && j.Error != ""
		if !isWaiting || j.Done != last.Done || j.Unrestored() != last.Unrestored() {
			lastProgress = time.Now()
		} else if a.Timeout > 0 && time.Since(lastProgress) > a.Timeout {
			stopWaiting(errStuck)
		}

		if j.ID != last.ID {
			bar.Clear()
			a.Note("The job was interrupted on %s and has resumed on %s.", last.Node, j.Node)
			began = time.Now()
		} else if isWaiting && last.Error == "" {
			bar.Clear()
			a.Note("Waiting: %s", j.Error)
		}
		last = j
		bar.Draw(jobProgressLine(j, time.Since(began)))
	})

	bar.Clear()
	if !errors.Is(err, cli.ErrSignal) && !errors.Is(err, errStuck) {
		return errors.Join(printJob(a, job), err)
	}

	if _, err := c.CancelBackupJob(ctx, job.ID); err != nil {
		return fmt.Errorf("job %s may still be running: %w", job.ID, err)
	}

	canceled := errors.New("job canceled; run the same command again to resume it")
	if errors.Is(err, errStuck) {
		return errors.Join(fmt.Errorf("%w: %s", err, last.Error), canceled)
	}
	return canceled
}

var errStuck = errors.New("the job has waited for longer than --timeout")

func jobProgressLine(j admin.BackupJob, elapsed time.Duration) string {
	keys := j.TotalKeys - j.Unrestored() // includes the keys that a restore did not have to write
	fraction := float64(j.Done) / float64(max(j.Total, 1))
	if j.TotalKeys > 0 && j.Request.Prefix == nil { // Keys are finer than parts, if their total is known in advance.
		fraction = max(fraction, float64(keys)/float64(j.TotalKeys))
	}

	return fmt.Sprintf("%s: %s, %s%s", cli.RenderBar(string(j.Request.Kind), fraction), words.Count(keys, "key"),
		words.Bytes(j.SentBytes+j.FetchedBytes), cli.FormatRate(keys, "key", fraction, elapsed))
}

func printJob(a *cli.App, j admin.BackupJob) error {
	var l cli.Lines
	if j.Request.DryRun {
		l.Add(cli.Bold, "Dry run: nothing was changed. A real run would have this result:")
	}

	for _, id := range j.Pruned {
		l.Add(cli.Plain, "Removed %s.", id)
	}

	switch kind := j.Request.Kind; {
	case kind == admin.JobRestore:
		l = append(l, restoreLines(j)...)
	case j.State != admin.JobDone:
	case kind == admin.JobCreate:
		var instant string
		if !j.Instant.IsZero() {
			instant = fmt.Sprintf(" It holds the instant %s.", j.Instant)
		}
		l.Add(cli.Green, "Backup %s is complete: %s read %s and uploaded %s (keys and tombstones), %s in total.%s",
			j.Backup, j.Node, words.Bytes(j.ReadBytes), words.Count(j.Keys, "object"), words.Bytes(j.SentBytes),
			instant)
	case kind == admin.JobVerify:
		l.Add(cli.Green, "No damage found: verified %s with %s, %s in total.",
			words.Count(j.Total, "part"), words.Count(j.Keys, "object"), words.Bytes(j.FetchedBytes))
	case kind == admin.JobPrune:
		l.Add(cli.Plain, "Freed %s.", words.Bytes(j.FreedBytes))
	}

	for _, note := range j.Notes {
		l.Add(cli.Amber, "%s", note)
	}

	return a.PrintJSONOrLines(j, l)
}
