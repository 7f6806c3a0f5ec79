package backup

// This file chooses the backup that a restore uses.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"starling/client/admin"
	"starling/internal/words"
	"starling/server/backup/archive"
)

// selectForRestore returns the backup that a restore request refers to. all must be sorted newest
// first.
func selectForRestore(all []admin.Backup, r admin.BackupRequest) (b admin.Backup, err error) {
	if r.Backup != "" {
		b, err = findBackup(all, r.Backup)
	} else {
		b, err = latestBackup(all, r)
	}

	switch {
	case err != nil:
		return b, err
	case b.State == admin.BackupUnfinished:
		return b, invalid("backup %s is unfinished", b.ID)
	case b.Cluster == "": // The manifest cannot be read.
		return b, reject(ErrTarget, "%s; to restore a different backup, specify its ID", b.Error)
	}

	for _, name := range r.Buckets {
		if from, _ := parseRename(name); !hasBucket(b, from) {
			return b, missingBucketError(all, b, from)
		}
	}

	return b, nil
}

func hasBucket(b admin.Backup, name string) bool {
	return slices.ContainsFunc(b.Buckets, func(in admin.BackupBucket) bool { return in.Name == name })
}

// missingBucketError reports that b lacks a bucket. A scheduled backup often follows the drop of a
// bucket, so the error names the latest backup that has the bucket.
func missingBucketError(all []admin.Backup, b admin.Backup, name string) error {
	for _, other := range all {
		if other.State == admin.BackupComplete && other.Cluster == b.Cluster && hasBucket(other, name) {
			return reject(ErrNotFound,
				"backup %s has no bucket %s; choose the latest backup that does with --backup %s",
				b.ID, name, other.ID)
		}
	}

	return reject(ErrNotFound, "backup %s has no bucket %s; list its buckets with starling backup show", b.ID, name)
}

// matchingBackups returns the backups that have no write from after r.At, and whose scope includes
// the requested buckets. If r names no buckets, backups of the whole cluster take precedence.
func matchingBackups(all []admin.Backup, r admin.BackupRequest) []admin.Backup {
	partial := func(b admin.Backup) bool { return len(b.SelectedBuckets) > 0 }
	all = slices.DeleteFunc(slices.Clone(all), func(b admin.Backup) bool {
		lacks := func(name string) bool {
			from, _ := parseRename(name)
			return partial(b) && !slices.Contains(b.SelectedBuckets, from)
		}
		return b.State == admin.BackupUnfinished ||
			!r.At.IsZero() && cmp.Or(b.Instant, b.Updated).After(r.At.Time) ||
			slices.ContainsFunc(r.Buckets, lacks)
	})

	// A backup that has lost an instant can be newer than one that began later.
	slices.SortStableFunc(all, func(a, b admin.Backup) int { return cmp.Compare(archive.AgeKey(b), archive.AgeKey(a)) })

	if complete := slices.DeleteFunc(slices.Clone(all), partial); len(r.Buckets) == 0 && len(complete) > 0 {
		return complete
	}
	return all
}

// latestBackup returns the newest backup that matches r and is not damaged. If all are damaged, it
// returns the newest one that has a readable manifest.
//
// It does not skip unreadable backups, which may only need another key. It also does not choose
// between backups of different clusters, because the newest may be a backup of the empty cluster
// that is about to be restored into.
func latestBackup(all []admin.Backup, r admin.BackupRequest) (admin.Backup, error) {
	all = matchingBackups(all, r)
	if len(all) == 0 {
		return admin.Backup{}, reject(ErrNotFound,
			"no complete backup in the target matches the request; list backups with starling backup ls")
	}

	readable := slices.DeleteFunc(slices.Clone(all), func(b admin.Backup) bool { return b.Cluster == "" })
	if slices.ContainsFunc(readable, func(b admin.Backup) bool { return b.Cluster != readable[0].Cluster }) {
		return admin.Backup{}, invalid("the target contains backups of several clusters; specify a backup ID")
	}

	if i := slices.IndexFunc(all, func(b admin.Backup) bool { return b.State != admin.BackupDamaged }); i >= 0 {
		return all[i], nil
	}
	return append(readable, all[0])[0], nil
}

// chooseBackup returns the ID of the backup to restore. Unless the request names a backup,
// chooseBackup skips backups with missing files, even if no verification has found them yet.
func (j *job) chooseBackup(ctx context.Context, all []admin.Backup) (string, error) {
	b, err := selectForRestore(all, j.request)
	if err == nil && j.request.Backup == "" {
		b, err = j.selectIntact(ctx, all)
	}
	if err != nil {
		return "", err
	}

	j.update(func(s *admin.BackupJob) { s.Backup, s.Instant = b.ID, b.Instant })
	j.noteChoice(all, b)
	return b.ID, nil
}

// selectIntact repeats [selectForRestore] until the selected backup passes [job.checkFiles] or is
// the best of only damaged backups. It updates the states in all.
func (j *job) selectIntact(ctx context.Context, all []admin.Backup) (admin.Backup, error) {
	inventory, err := j.archive.Inventory(ctx)
	if err != nil {
		return admin.Backup{}, err
	}

	for {
		b, err := selectForRestore(all, j.request)
		if err != nil || b.State != admin.BackupComplete {
			return b, err
		}
		checked := &all[indexOf(all, b.ID)]
		if err := j.checkFiles(ctx, inventory, checked); err != nil || checked.State == admin.BackupComplete {
			return b, err
		}
	}
}

// fallbackError returns an error if the restore has passed over a newer backup, whose writes it has
// therefore left out.
func (j *job) fallbackError(all []admin.Backup, restored string) error {
	if j.request.Backup != "" {
		return nil
	}
	if newest := matchingBackups(all, j.request)[0]; newest.ID != restored {
		return fmt.Errorf("the writes since backup %s are missing, because the newer backup %s is damaged; "+
			"to accept that, name the backup with --backup %[1]s", restored, newest.ID)
	}
	return nil
}

// noteChoice warns the operator if the chosen backup is damaged, or does not have the latest data
// of every bucket.
func (j *job) noteChoice(all []admin.Backup, chosen admin.Backup) {
	if chosen.State == admin.BackupDamaged {
		j.addNote("Backup %s is damaged: %s.", chosen.ID, chosen.Error)
	}
	if j.request.Backup != "" {
		return
	}

	matching := matchingBackups(all, j.request)
	for _, newer := range matching[:indexOf(matching, chosen.ID)] {
		j.addNote("The newer backup %s was skipped because %s. To restore its intact files, use --backup.",
			newer.ID, newer.Error)
	}

	if len(j.request.Buckets) > 0 {
		return
	}
	if len(chosen.SelectedBuckets) > 0 {
		j.addNote("This backup contains only %s. The target has no backup of all buckets.",
			words.List(chosen.SelectedBuckets))
	}

	for _, newer := range all[:indexOf(all, chosen.ID)] {
		if newer.State == admin.BackupComplete && len(newer.SelectedBuckets) > 0 && j.request.At.IsZero() {
			j.addNote("A newer backup contains only %s. Use --bucket to restore from it.",
				words.List(newer.SelectedBuckets))
		}
	}
}
