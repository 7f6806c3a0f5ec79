package archive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"starling/client"
)

// AbandonAfter is how long a run may go without a checkpoint before a prune abandons it.
const AbandonAfter = 10 * time.Minute

// unreadableGrace is how long after its start a prune spares a run whose checkpoint it cannot read.
// The file may be damaged, but it may also come from a node with a newer encryption key.
const unreadableGrace = 24 * time.Hour

// shouldAbandon reports whether an unfinished run has failed or timed out.
func shouldAbandon(run client.Backup, now time.Time) bool {
	if run.Updated.IsZero() {
		began, _, _ := strings.Cut(run.ID, "-")
		at, err := time.Parse(idTime, began)
		return err == nil && now.Sub(at) > unreadableGrace
	}
	return run.Error != "" || now.Sub(run.Updated.Time) > AbandonAfter
}

// Retention is the retention policy for one cluster's backups. For each set of buckets, it keeps
// the latest Keep backups (at least one) and all backups younger than For. If both are 0, it keeps
// every backup.
type Retention struct {
	Cluster string
	Keep    int
	For     time.Duration
	// Scheduled restricts the policy to scheduled backups. Manual backups are neither counted nor
	// removed.
	Scheduled bool
}

// Expired returns the backups that the policy does not keep, and all runs that should be abandoned.
// all must be sorted newest first.
func (r Retention) Expired(all []client.Backup, now time.Time) (expired []client.Backup) {
	kept := map[string]int{}
	for _, b := range all {
		switch {
		case b.State == client.BackupUnfinished:
			if shouldAbandon(b, now) {
				expired = append(expired, b)
			}
		case b.Cluster != r.Cluster || r.Scheduled && !b.Scheduled || r.Keep == 0 && r.For == 0:
		// The backup was taken with a wrong clock, and must not displace the latest one.
		case b.Began.After(now):
		case kept[seriesKey(b)] >= max(r.Keep, 1) && now.Sub(b.Began.Time) >= r.For:
			expired = append(expired, b)
		default:
			kept[seriesKey(b)]++
		}
	}
	return expired
}

// Remove deletes a backup's manifest, or abandons an unfinished backup. It does not delete any
// parts.
func (a *Archive) Remove(ctx context.Context, b client.Backup) error {
	if b.State == client.BackupUnfinished {
		if err := a.put(ctx, abandoned.file(b.ID), nil); err != nil {
			return err
		}
	}
	if err := a.remove(ctx, running.file(b.ID)); err != nil {
		return err
	}
	return a.remove(ctx, manifests.file(b.ID))
}

// Garbage lists the files that no current or future backup needs.
type Garbage struct {
	Files []string
	Bytes int64
	// Postponed, if not empty, explains why the garbage cannot be determined now.
	Postponed string
}

// FindGarbage returns the files that can be deleted. It treats the backups in removed as already
// deleted, which supports dry runs.
func (a *Archive) FindGarbage(ctx context.Context, removed ...client.Backup) (Garbage, error) {
	sizes, err := a.list(ctx, parts.folder)
	if err != nil {
		return Garbage{}, err
	}
	before, err := a.catalog(ctx)
	if err != nil {
		return Garbage{}, err
	}
	for id, state := range before.states {
		if slices.ContainsFunc(removed, func(b client.Backup) bool { return b.ID == id }) {
			continue
		}
		if state == client.BackupUnfinished {
			return Garbage{Postponed: fmt.Sprintf("backup %s may still be running", id)}, nil
		}
		m, err := a.Manifest(ctx, id, state)
		switch {
		case errors.Is(err, ErrMissing):
			return Garbage{Postponed: "another job is pruning the target"}, nil
		case IsBadFile(err):
			return Garbage{}, fmt.Errorf("no space was freed because %w; if that backup is lost, prune it with --backup %s", err, id)
		case err != nil:
			return Garbage{}, err
		}
		for _, p := range m.Parts() {
			delete(sizes, p.Name+parts.suffix)
			delete(sizes, p.Name+damageMarkers.suffix)
		}
	}
	// List the backups again. A new run may be reusing the parts of a manifest that another prune
	// removed before the first listing.
	if after, err := a.catalog(ctx); err != nil || !maps.Equal(before.states, after.states) {
		return Garbage{Postponed: "another job is changing the target"}, err
	}
	g := Garbage{Files: before.leftovers}
	for name, size := range sizes {
		if idPrefix.MatchString(name) {
			g.Files, g.Bytes = append(g.Files, parts.folder+"/"+name), g.Bytes+size
		}
	}
	return g, nil
}

// Discard deletes one of the files listed in a [Garbage].
func (a *Archive) Discard(ctx context.Context, file string) error { return a.remove(ctx, file) }
