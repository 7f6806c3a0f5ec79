package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/client/admin"
	"starling/tools/harness"
	"starling/tools/workload"
)

// backupBank takes backups of a bank during its transfers, while nodes fail, join and leave. Each
// backup must restore to the bank's total.
func backupBank(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	count := f.Int("backups", 20, "number of backups")
	return func(ctx context.Context) error {
		if err := os.MkdirAll(b.BackupTarget(), 0o700); err != nil {
			return err
		}

		// At this rate, a backup of the busy cluster lasts long enough for faults to interrupt it.
		return withTrial(ctx, 1, func(t *trial) error { return t.backUpBank(ctx, *count, &b.Report) },
			"backup_targets="+b.BackupTarget(), "backup_bytes_per_second=8MiB")
	}
}

func (t *trial) backUpBank(ctx context.Context, count int, r *harness.Report) error {
	c, err := client.New(client.Options{Endpoints: t.Endpoints})
	if err != nil {
		return err
	}
	defer c.Close()

	accounts := &workload.Bank{Bucket: "bank", Accounts: client.MaxTransaction}
	if err := accounts.Setup(ctx, c); err != nil {
		return err
	}

	var backups []string
	var faults int
	var isOver atomic.Bool
	all, running := errgroup.WithContext(ctx)
	working, stop := context.WithCancel(running)
	defer stop()

	all.Go(func() error {
		harness.Repeat(working, 4, nil, func(int) { _ = accounts.Transfer(working, c) }) // Faults fail some calls.
		return nil
	})
	all.Go(func() (err error) {
		faults, err = t.injectFaults(running, func() bool { return !isOver.Load() })
		return err
	})
	all.Go(func() error {
		defer stop()
		defer isOver.Store(true)

		for len(backups) < count {
			job, err := runJob(running, c, admin.BackupRequest{Kind: admin.JobCreate, Full: len(backups)%5 == 0})
			if job.State == admin.JobInterrupted { // The faults have killed its node several times.
				continue
			}
			if err != nil {
				return fmt.Errorf("backup %d: %w", len(backups)+1, err)
			}
			backups = append(backups, job.Backup)
		}
		return nil
	})
	if err := all.Wait(); err != nil {
		return err
	}

	r.Note("%d transfers succeeded during %d faults.", accounts.Transfers.Load(), faults)
	r.Row("BACKUP\tINSTANT\tSECONDS\tSKIPPED\tTOTAL\t")
	for i, id := range backups {
		restored := &workload.Bank{Bucket: fmt.Sprint("restored-", i), Accounts: accounts.Accounts}
		if err := auditBackup(ctx, c, id, restored, r); err != nil {
			return fmt.Errorf("backup %s: %w", id, err)
		}
	}
	return nil
}

// auditBackup restores the bank of a backup into the bucket of restored, and reports its total.
func auditBackup(ctx context.Context, c *client.Client, id string, restored *workload.Bank, r *harness.Report) error {
	b, err := admin.New(c).ShowBackup(ctx, "", id)
	if err != nil {
		return err
	}

	request := admin.BackupRequest{Kind: admin.JobRestore, Backup: id, Buckets: []string{"bank=" + restored.Bucket}}
	if _, err := runJob(ctx, c, request); err != nil {
		return err
	}

	total := "right"
	if err = restored.Audit(ctx, c); errors.Is(err, workload.ErrViolation) {
		r.RecordMiss("backup %s: %v", id, err)
		total, err = "WRONG", nil
	}
	r.Row("%s\t%s\t%.1f\t%v\t%s\t", id, b.Instant, b.Updated.Sub(b.Began.Time).Seconds(), b.Unavailable, total)
	return err
}

// runJob runs a job to its end. It continues on another node if the job's node fails.
func runJob(ctx context.Context, c *client.Client, request admin.BackupRequest) (admin.BackupJob, error) {
	job, err := admin.New(c).StartBackupJob(ctx, request)
	if err != nil {
		return admin.BackupJob{}, err
	}
	return admin.New(c).AwaitBackupJob(ctx, *job, func(admin.BackupJob) {})
}
