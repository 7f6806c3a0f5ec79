package backup

// This file implements the verify and prune jobs.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/internal/words"
	"starling/server/backup/archive"
)

// badFiles counts the missing, damaged or unreadable files that a job has skipped.
type badFiles struct{ n atomic.Int64 }

// count records err as a note and returns nil if it concerns a single file. It returns any other
// error unchanged.
func (b *badFiles) count(j *job, err error) error {
	if !archive.IsBadFile(err) {
		return err
	}
	b.n.Add(1)
	j.note("%v.", err)
	return nil
}

func (b *badFiles) err() error {
	if n := b.n.Load(); n > 0 {
		return fmt.Errorf("%s missing, damaged or unreadable", words.Count(n, "file")+words.Form(n, " is", " are"))
	}
	return nil
}

// verify reads and checks every file of the given backups. Parts that are shared by several backups
// are read once.
func (j *job) verify(ctx context.Context, backups []client.Backup) error {
	var bad badFiles
	neededBy := map[string][]string{}
	for _, b := range backups {
		m, err := j.archive.Manifest(ctx, b.ID, client.BackupComplete)
		if err == nil {
			for _, p := range m.Parts() {
				neededBy[p.Name] = append(neededBy[p.Name], b.ID)
			}
		} else if err := bad.count(j, err); err != nil {
			return err
		}
	}
	names := slices.Sorted(maps.Keys(neededBy))
	j.update(func(s *client.BackupJob) { s.Total = len(names) })
	err := j.each(ctx, len(names), func(ctx context.Context, i int) error {
		part := archive.Part{Name: names[i]}
		entries, err := j.archive.Objects(ctx, part)
		if errors.Is(err, archive.ErrDamaged) {
			if j.archive.MarkDamaged(ctx, part) == nil {
				j.note("Future backups will not reuse the damaged parts. After taking a new backup, remove the affected backups with: starling backup prune TARGET --backup ID")
			} else {
				j.note("The damaged parts could not be marked. Take the next backup with --full.")
			}
		}
		if err != nil {
			return bad.count(j, fmt.Errorf("%w; it belongs to %s", err, words.List(neededBy[names[i]])))
		}
		j.update(func(s *client.BackupJob) { s.Keys += int64(len(entries)) })
		size := 0
		for _, e := range entries {
			size += e.Object.Size()
		}
		return j.limiter.wait(ctx, size)
	})
	return cmp.Or(err, bad.err())
}

// prune removes the backups in all that the request does not retain, and deletes the parts that are
// no longer needed.
func (j *job) prune(ctx context.Context, all []client.Backup) error {
	// A backup that is named explicitly is always removed, so it must not count toward the retained
	// backups.
	var expired []client.Backup
	if i := indexOf(all, j.request.Backup); i >= 0 {
		expired = append(expired, all[i])
		all = slices.Delete(all, i, i+1)
	}
	keep := archive.Retention{Cluster: j.opts.Cluster(), Keep: int(j.request.Keep), For: time.Duration(j.request.KeepSeconds) * time.Second, Scheduled: j.scheduled}
	var wouldRemove []client.Backup
	for _, b := range append(expired, keep.Expired(all, j.opts.Now())...) {
		if j.request.DryRun {
			wouldRemove = append(wouldRemove, b)
		} else if err := j.archive.Remove(ctx, b); err != nil {
			return err
		}
		j.update(func(s *client.BackupJob) { s.Pruned = append(s.Pruned, b.ID) })
	}
	garbage, err := j.archive.FindGarbage(ctx, wouldRemove...)
	if err != nil {
		return err
	}
	if garbage.Postponed != "" {
		j.note("Space will be freed by a later prune, because %s.", garbage.Postponed)
	}
	if j.request.DryRun {
		garbage.Files = nil
	}
	j.update(func(s *client.BackupJob) { s.Total, s.FreedBytes = len(garbage.Files), garbage.Bytes })
	return j.each(ctx, len(garbage.Files), func(ctx context.Context, i int) error { return j.archive.Discard(ctx, garbage.Files[i]) })
}
