package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"starling/client/admin"
	"starling/internal/words"
	"starling/server/backup/archive"
)

// shortClusterID is the number of digits of a cluster ID that starling backup ls shows.
const shortClusterID = 8

// retention returns the policy that a prune request specifies for all, the backups in the target.
func (j *job) retention(all []admin.Backup) (archive.Retention, error) {
	r := j.request
	keep := archive.Retention{
		Cluster:   j.opts.Cluster(),
		Keep:      int(r.Keep),
		MaxAge:    time.Duration(r.KeepSeconds) * time.Second,
		Scheduled: j.scheduled,
	}

	var matches, others []string
	for _, b := range all {
		if len(r.Cluster) >= shortClusterID && strings.HasPrefix(b.Cluster, r.Cluster) &&
			!slices.Contains(matches, b.Cluster) {
			matches = append(matches, b.Cluster)
		}
		short := fmt.Sprintf("%.*s", shortClusterID, b.Cluster)
		if b.Cluster != "" && b.Cluster != keep.Cluster && !slices.Contains(others, short) {
			others = append(others, short)
		}
	}

	switch {
	case len(matches) == 1:
		keep.Cluster = matches[0]
	case r.Cluster != "":
		return keep, reject(ErrNotFound,
			"%q does not identify one cluster with backups in the target; use the CLUSTER column of starling backup ls",
			r.Cluster)
	case len(others) > 0 && (keep.Keep > 0 || keep.MaxAge > 0):
		j.addNote("The backups of other clusters (%s) were not considered. Use --cluster to prune them.",
			words.List(others))
	}

	return keep, nil
}

// prune removes the backups in all that keep does not retain, and deletes the parts that are no
// longer needed.
func (j *job) prune(ctx context.Context, keep archive.Retention, all []admin.Backup) error {
	expired, err := j.selectExpired(ctx, keep, all)
	if err != nil {
		return err
	}
	err = j.remove(ctx, expired)
	// Nodes are often denied the right to delete so that an intruder cannot destroy the backups.
	// That must not make every scheduled backup look like a failure.
	if j.scheduled && errors.Is(err, fs.ErrPermission) {
		j.addNote(
			"Old backups were not removed, because this node may not delete them (%v). "+
				"Prune the target with other credentials.",
			err)
		return nil
	}

	return err
}

// selectExpired returns the backups to remove. Before a backup may displace an older one,
// selectExpired checks that its files are present.
func (j *job) selectExpired(
	ctx context.Context, keep archive.Retention, all []admin.Backup,
) (expired []admin.Backup, err error) {
	// A backup that is named explicitly is always removed, so it must not count toward the retained
	// backups.
	if i := indexOf(all, j.request.Backup); i >= 0 {
		expired = append(expired, all[i])
		all = slices.Delete(all, i, i+1)
	}

	now := j.opts.Now()
	var inventory *archive.Inventory // It stays nil if no backup can be displaced.
	if len(keep.Expired(all, now)) > 0 {
		if inventory, err = j.archive.Inventory(ctx); err != nil {
			return nil, err
		}
	}

	for i := range all { // all is sorted newest first, so only the backups before i decide whether i expires.
		b := &all[i]
		if b.Cluster != keep.Cluster || indexOf(keep.Expired(all[:i+1], now), b.ID) >= 0 {
			continue
		}
		if inventory != nil {
			if err := j.checkFiles(ctx, inventory, b); err != nil {
				return nil, err
			}
		}
		if b.State == admin.BackupDamaged {
			j.addNote(
				"Backup %s is damaged, so it does not count toward the backups to keep: %s. "+
					"To remove it now, prune it with --backup %[1]s.",
				b.ID, b.Error)
		}
	}

	return append(expired, keep.Expired(all, now)...), nil
}

// remove removes the given backups, and then deletes all files that no backup needs.
func (j *job) remove(ctx context.Context, expired []admin.Backup) error {
	report := func(b admin.Backup) { j.update(func(s *admin.BackupJob) { s.Pruned = append(s.Pruned, b.ID) }) }
	if j.request.DryRun {
		for _, b := range expired {
			report(b)
		}
	} else if err := j.archive.Remove(ctx, expired, report); err != nil {
		return err
	}

	garbage, err := j.archive.FindGarbage(ctx, j.request.DryRun, expired)
	if err != nil {
		return err
	}
	if garbage.Postponed != "" {
		j.addNote("Space will be freed by a later prune, because %s.", garbage.Postponed)
	}
	if j.request.DryRun {
		garbage.Files = nil
	}

	j.update(func(s *admin.BackupJob) { s.Total += len(garbage.Files) })
	discard := func(ctx context.Context, i int) error { return j.archive.Discard(ctx, garbage.Files[i]) }
	if err := j.runSteps(ctx, len(garbage.Files), discard); err != nil {
		return err
	}

	j.update(func(s *admin.BackupJob) { s.FreedBytes = garbage.Bytes })
	if garbage.Bytes > 0 && j.archive.KeepsVersions(ctx) {
		j.update(func(s *admin.BackupJob) { s.FreedBytes = 0 })
		j.addNote(
			"The bucket keeps old versions, so the %s of deleted files still use space. "+
				"A lifecycle rule that expires noncurrent versions and delete markers frees it.",
			words.Bytes(garbage.Bytes))
	}

	return nil
}
