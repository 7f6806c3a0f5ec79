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

// AbandonAfter is how long a run may be silent before a prune gives it up.
const AbandonAfter = 10 * time.Minute

// unreadableFor is how long after its beginning a prune spares a run whose file it cannot read:
// that may be damaged, but it may also be of a node that has a newer key.
const unreadableFor = 24 * time.Hour

// dead reports whether an unfinished run is to be given up.
func dead(run client.Backup, now time.Time) bool {
	if run.Updated.IsZero() {
		began, _, _ := strings.Cut(run.ID, "-")
		at, err := time.Parse(idTime, began)
		return err == nil && now.Sub(at) > unreadableFor
	}
	return run.Error != "" || now.Sub(run.Updated.Time) > AbandonAfter
}

// Retention says which backups of one cluster to keep: of each set of buckets the latest Keep,
// one at least, and those that are younger than For. If both are 0 it keeps all.
type Retention struct {
	Cluster string
	Keep    int
	For     time.Duration
	// Scheduled leaves the backups that were made by hand out of account.
	Scheduled bool
}

// Expired picks what is not to be kept of some backups, the latest first, and all dead runs.
func (r Retention) Expired(all []client.Backup, now time.Time) (expired []client.Backup) {
	later := map[string]int{}
	for _, b := range all {
		switch {
		case b.State == client.BackupUnfinished:
			if dead(b, now) {
				expired = append(expired, b)
			}
		case b.Cluster != r.Cluster || r.Scheduled && !b.Scheduled || r.Keep == 0 && r.For == 0:
		case b.Began.After(now): // by a wrong clock; it must not displace the latest
		case later[series(b)] >= max(r.Keep, 1) && now.Sub(b.Began.Time) >= r.For:
			expired = append(expired, b)
		default:
			later[series(b)]++
		}
	}
	return expired
}

// Remove takes a backup out of the target, or abandons an unfinished one. Its parts stay.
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

// Garbage is files that nobody needs, or ever will.
type Garbage struct {
	Files []string
	Bytes int64
	// Postponed says why it cannot be known now which they are.
	Postponed string
}

// FindGarbage finds the files that can go. For a dry run it takes some backups for removed.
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
			return Garbage{Postponed: fmt.Sprintf("the backup %s may still be running", id)}, nil
		}
		m, err := a.Manifest(ctx, id, state)
		switch {
		case errors.Is(err, ErrMissing):
			return Garbage{Postponed: "another job is pruning"}, nil
		case BadFile(err):
			return Garbage{}, fmt.Errorf("no space was freed, because %w; if that backup is lost, prune it with --backup %s", err, id)
		case err != nil:
			return Garbage{}, err
		}
		for _, p := range m.Parts() {
			delete(sizes, p.Name+parts.suffix)
			delete(sizes, p.Name+condemned.suffix)
		}
	}
	// A run may have begun since, on a manifest that another prune removed before it was listed here.
	if after, err := a.catalog(ctx); err != nil || !maps.Equal(before.states, after.states) {
		return Garbage{Postponed: "another job is changing the target"}, err
	}
	g := Garbage{Files: before.litter}
	for name, size := range sizes {
		if idPrefix.MatchString(name) {
			g.Files, g.Bytes = append(g.Files, parts.folder+"/"+name), g.Bytes+size
		}
	}
	return g, nil
}

// Discard deletes a file of [Garbage].
func (a *Archive) Discard(ctx context.Context, file string) error { return a.remove(ctx, file) }
