package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

func newBackupCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Take, list, verify and prune backups",
		Long: `Take, list, verify and prune backups; "starling restore" restores them.

TARGET is an absolute directory on the node's machine, or s3://BUCKET/PREFIX. It
must be within the node's backup_targets. The node has the credentials and the
key, and does the work. See docs/backup.md.`,
	}
	cmd.AddCommand(newBackupCreateCommand(a), newBackupLsCommand(a), newBackupShowCommand(a), newBackupVerifyCommand(a),
		newBackupPruneCommand(a), newBackupStatusCommand(a), newBackupCancelCommand(a))
	return cmd
}

// targetArgs wants a TARGET, and no empty selection: a shell variable that is not set would select everything.
func targetArgs(cmd *cobra.Command, args []string) error {
	for name, empty := range map[string]string{"bucket": "[]", "backup": ""} {
		if f := cmd.Flags().Lookup(name); f != nil && f.Changed && f.Value.String() == empty {
			return fmt.Errorf("--%s is empty: name a %[1]s, or leave the flag out", name)
		}
	}
	return exactly("TARGET")(cmd, args)
}

func newBackupCreateCommand(a *app) *cobra.Command {
	r := client.BackupRequest{Kind: client.JobCreate}
	cmd := &cobra.Command{
		Use:   "create TARGET",
		Short: "Back the cluster up while it serves",
		Long: `Back up every write that was acknowledged before now. Only what has changed since
the last backup in the target is sent, even if that one was interrupted. If the
node that runs the backup dies, another that sees the target goes on.

TARGET must be within the setting backup_targets of the nodes.`,
		Example: `  starling backup create /mnt/backups
  starling backup create s3://acme/starling --bucket carts --bucket orders`,
		Args: targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error { return a.runJob(cmd.Context(), args[0], r) },
	}
	cmd.Flags().StringSliceVar(&r.Buckets, "bucket", nil, "only this `bucket`; repeatable")
	cmd.Flags().BoolVar(&r.Full, "full", false, "send everything, and share no file with earlier backups")
	return cmd
}

func newBackupLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "ls TARGET",
		Short: "List the backups in a target",
		Long: `List the backups in a target, oldest first. SIZE is that of all files that a
backup needs, and NEW that of those which it added.`,
		Example: `  starling backup ls /mnt/backups`,
		Args:    targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := askTarget(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.Backups, error) { return c.Backups(ctx, args[0]) })
			if err != nil {
				return err
			}
			t := newTable("ID", "STATE", "CLUSTER", "BUCKETS", "KEYS", "SIZE", "NEW", "REMARKS")
			for _, b := range list.Backups {
				if b.State != client.BackupComplete {
					t.add(amber, b.ID, string(b.State), "-", "-", "-", "-", "-", b.Error)
					continue
				}
				t.add(plain, b.ID, string(b.State), fmt.Sprintf("%.8s", b.Cluster), cmp.Or(strings.Join(b.Only, ","), "all"),
					fmt.Sprint(b.Keys), words.Bytes(b.StoredBytes), words.Bytes(b.NewBytes), backupRemarks(b))
			}
			return a.printEither(list, t)
		},
	}
}

func backupRemarks(b client.Backup) string {
	var remarks []string
	if b.Scheduled {
		remarks = append(remarks, "scheduled")
	}
	if b.KeyID != "" {
		remarks = append(remarks, "encrypted")
	}
	if len(b.Missed) > 0 {
		remarks = append(remarks, fmt.Sprintf("without %s (%d at a time)", words.List(b.Missed), b.MissedAtOnce))
	}
	return strings.Join(remarks, ", ")
}

func newBackupShowCommand(a *app) *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use:     "show TARGET",
		Short:   "Show a backup and its buckets",
		Long:    `Show when and by whom a backup was taken, and how many keys each bucket has in it.`,
		Example: `  starling backup show /mnt/backups`,
		Args:    targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := askTarget(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.Backup, error) {
				return c.ShowBackup(ctx, args[0], id)
			})
			if err != nil {
				return err
			}
			return a.printBackup(*b)
		},
	}
	cmd.Flags().StringVar(&id, "backup", "latest", "`ID` of the backup")
	return cmd
}

func (a *app) printBackup(b client.Backup) error {
	if a.output == outputJSON {
		return a.printJSON(b)
	}
	if b.State != client.BackupComplete {
		return a.printLine(amber, "Backup %s is %s. %s", b.ID, b.State, b.Error)
	}
	var l lines
	l.add(bold, "Backup %s of cluster %s", b.ID, b.Cluster)
	l.add(plain, "Taken by %s from %s to %s", b.Node, b.Began, b.Updated)
	l.add(plain, "%s in %s, of which %s are new", words.Count(b.Keys, "key"), words.Bytes(b.StoredBytes), words.Bytes(b.NewBytes))
	if remarks := backupRemarks(b); remarks != "" {
		l.add(plain, "Remarks: %s", remarks)
	}
	l.add(plain, "")
	t := newTable("BUCKET", "CONFLICTS", "KEYS", "UNCOMPRESSED")
	for _, in := range b.Buckets {
		t.add(plain, in.Name, in.Conflicts, fmt.Sprint(in.Keys), words.Bytes(in.Bytes))
	}
	return errors.Join(a.printLines(l), a.printTable(t))
}

func newBackupVerifyCommand(a *app) *cobra.Command {
	r := client.BackupRequest{Kind: client.JobVerify}
	cmd := &cobra.Command{
		Use:   "verify TARGET",
		Short: "Read every byte of the backups, and name what is damaged",
		Long: `Read every file of all finished backups, check it and decode its objects. Files
that are missing or damaged are named, and the exit code is then 1.`,
		Example: `  starling backup verify /mnt/backups`,
		Args:    targetArgs,
		RunE:    func(cmd *cobra.Command, args []string) error { return a.runJob(cmd.Context(), args[0], r) },
	}
	cmd.Flags().StringVar(&r.Backup, "backup", "", "only the backup with this `ID`")
	return cmd
}

func newBackupPruneCommand(a *app) *cobra.Command {
	r := client.BackupRequest{Kind: client.JobPrune}
	var keepFor time.Duration
	var yes bool
	cmd := &cobra.Command{
		Use:   "prune TARGET",
		Short: "Remove old backups, and free their space",
		Long: `Remove this cluster's backups but those that --keep or --keep-for name, counted
for each set of buckets; the latest always stays. --backup removes any one backup.
In any case, remove what interrupted backups have left, and the files that no
backup needs. It is safe while a backup is being taken.`,
		Example: `  starling backup prune /mnt/backups --keep 7 --keep-for 720h --dry-run
  starling backup prune /mnt/backups --keep 7 --yes`,
		Args: targetArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.KeepSeconds = int64(keepFor.Seconds())
			if err := a.confirmJob(yes || r.DryRun, "backups in "+args[0]+" are removed for good"); err != nil {
				return err
			}
			return a.runJob(cmd.Context(), args[0], r)
		},
	}
	f := cmd.Flags()
	f.Int64Var(&r.Keep, "keep", 0, "keep this `number` of the latest backups")
	f.DurationVar(&keepFor, "keep-for", 0, "keep the backups that are younger than this")
	f.StringVar(&r.Backup, "backup", "", "remove the backup with this `ID`")
	f.BoolVar(&r.DryRun, "dry-run", false, "say what would be removed")
	f.BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}

func newBackupStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "List the running and the latest jobs of all members",
		Long: `List the backups, verifications, prunes and restores that members are running or
ran last, scheduled ones included. A node forgets them when it restarts.`,
		Example: `  starling backup status`,
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			list, err := ask(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.BackupJobs, error) { return c.BackupJobs(ctx, "") })
			if err != nil {
				return err
			}
			a.noteSilent(list.Unreachable)
			t := newTable("JOB", "NODE", "KIND", "TARGET", "STATE", "STEPS", "ERROR")
			for _, j := range list.Jobs {
				kind := string(j.Request.Kind)
				if j.Request.DryRun {
					kind += " (dry run)"
				}
				t.add(plain, j.ID, j.Node, kind, j.Request.Target, string(j.State), fmt.Sprintf("%d/%d", j.Done, j.Total), j.Error)
			}
			return a.printEither(list, t)
		},
	}
}

func newBackupCancelCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:     "cancel JOB",
		Short:   "Stop a job",
		Long:    `Stop a job that "starling backup status" lists. What it has done stays.`,
		Example: `  starling backup cancel 20270104T030000.000-k3v7q2xa`,
		Args:    exactly("JOB"),
		RunE: func(cmd *cobra.Command, args []string) error {
			job, err := ask(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.BackupJob, error) {
				return c.CancelBackupJob(ctx, args[0])
			})
			switch {
			case err != nil:
				return err
			case a.output == outputJSON:
				return a.printJSON(job)
			case job.State != client.JobRunning:
				return a.printLine(plain, "The job had ended already: %s.", job.State)
			}
			return a.printLine(plain, "%s stops the job.", job.Node)
		},
	}
}

// askTarget is ask with the time that a node may take to reach its storage.
func askTarget[T any](ctx context.Context, a *app, call func(*client.Client, context.Context) (T, error)) (T, error) {
	defer func(given time.Duration) { a.timeout = given }(a.timeout)
	a.timeout = cmp.Or(a.timeout, client.BackupTimeout)
	return ask(ctx, a, call)
}

func (a *app) confirmJob(confirmed bool, question string) error {
	switch {
	case confirmed:
		return nil
	case !isTerminal(a.in) || !isTerminal(a.err):
		return usagef("--yes is missing: %s (--dry-run shows what would happen)", question)
	}
	return askYes(a.in, a.err, question)
}

// runJob has the first endpoint begin a job, follows it through any member, and prints the outcome.
func (a *app) runJob(ctx context.Context, target string, r client.BackupRequest) error {
	r.Target = target
	cluster, err := ask(ctx, a, (*client.Client).Cluster)
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Status == http.StatusForbidden {
		cluster = &client.Cluster{} // the refusal of the job names the right that is needed
	} else if err != nil {
		return err
	}
	var o client.Options
	for _, m := range cluster.Members {
		if m.Alive {
			o.Endpoints = append(o.Endpoints, m.HTTP)
		}
	}
	c, err := a.dial(o)
	if err != nil {
		return err
	}
	defer c.Close()
	interruptible := endAtSignal(ctx, func() {})
	begun, err := askTarget(ctx, a, func(c *client.Client, ctx context.Context) (*client.BackupJob, error) {
		return c.StartBackupJob(ctx, r)
	})
	if err != nil {
		return err
	}
	bar, last := a.newBar(), *begun
	job, err := c.AwaitBackupJob(interruptible, last, func(j client.BackupJob) {
		if j.ID != last.ID {
			bar.clear()
			a.note("The job was interrupted at %s; %s goes on with it.", last.Node, j.Node)
		} else if j.State == client.JobRunning && j.Error != "" && last.Error == "" {
			bar.clear()
			a.note("Waiting: %s", j.Error)
		}
		last = j
		bar.draw(jobLine(j))
	})
	bar.clear()
	if errors.Is(err, errSignal) {
		if _, err := c.CancelBackupJob(ctx, job.ID); err != nil {
			return fmt.Errorf("the job %s may still be running: %w", job.ID, err)
		}
		return errors.New("the job was canceled; the same command goes on with it")
	}
	return errors.Join(a.printJob(job), err)
}

func jobLine(j client.BackupJob) string {
	return fmt.Sprintf("%s: %s, %s", gauge(string(j.Request.Kind), float64(j.Done)/float64(max(j.Total, 1))),
		words.Count(j.Keys, "key"), words.Bytes(j.SentBytes+j.FetchedBytes))
}

func (a *app) printJob(j client.BackupJob) error {
	if a.output == outputJSON {
		return a.printJSON(j)
	}
	var l lines
	if j.Request.DryRun {
		l.add(bold, "Dry run: nothing was changed. This would be the outcome.")
	}
	for _, id := range j.Pruned {
		l.add(plain, "Removed %s.", id)
	}
	switch kind := j.Request.Kind; {
	case kind == client.JobRestore:
		l = append(l, restoreLines(j)...)
	case j.State != client.JobDone:
	case kind == client.JobCreate:
		l.add(green, "Backup %s is complete: %s read %s, and sent %s (keys and tombstones) in %s.",
			j.Backup, j.Node, words.Bytes(j.ReadBytes), words.Count(j.Keys, "object"), words.Bytes(j.SentBytes))
	case kind == client.JobVerify:
		l.add(green, "Intact: %s with %s, %s.", words.Count(j.Total, "part"), words.Count(j.Keys, "object"), words.Bytes(j.FetchedBytes))
	case kind == client.JobPrune:
		l.add(plain, "Freed %s.", words.Bytes(j.FreedBytes))
	}
	for _, note := range j.Notes {
		l.add(amber, "%s", note)
	}
	return a.printLines(l)
}
