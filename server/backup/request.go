package backup

// This file checks requests, and finds the backups that they mean.

import (
	"errors"
	"fmt"
	"slices"

	"starling/client"
	"starling/store/bucket"
)

// Why a request is refused, wrapped with what to do. Nothing has happened then. A target that is
// not allowed is archive.ErrNotAllowed.
var (
	ErrInvalid  = errors.New("backup: invalid request")
	ErrNotFound = errors.New("backup: not found")
	// ErrTarget: the storage, the key or the credentials do not work.
	ErrTarget = errors.New("backup: the target cannot be used")
)

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// check refuses what is wrong with a request whatever the target holds.
func check(r client.BackupRequest) error {
	create, prune, restore := r.Kind == client.JobCreate, r.Kind == client.JobPrune, r.Kind == client.JobRestore
	switch {
	case !create && !prune && !restore && r.Kind != client.JobVerify:
		return invalid("the kind must be create, verify, prune or restore")
	case r.Full && !create:
		return invalid("full is for create")
	case (r.Undelete || r.Overwrite || r.Rewind || !r.At.IsZero()) && !restore:
		return invalid("at, undelete, overwrite and rewind are for restore")
	case (r.Keep != 0 || r.KeepSeconds != 0) && !prune:
		return invalid("keep and keep_seconds are for prune")
	case r.DryRun && !prune && !restore:
		return invalid("dry_run is for prune and restore")
	case len(r.Buckets) > 0 && !create && !restore, len(r.Buckets) > maxBuckets:
		return invalid("buckets, %d at most, are for create and restore", maxBuckets)
	case r.Backup != "" && !r.At.IsZero():
		return invalid("give a backup or a time, not both")
	}
	sources, destinations := map[string]bool{}, map[string]bool{}
	for _, name := range r.Buckets {
		from, to := renaming(name)
		switch {
		case !bucket.ValidName(from) || !bucket.ValidName(to) || create && name != from:
			return invalid("%q is no bucket: 1 to %d of A-Z a-z 0-9 . _ - are allowed, and NAME=NEW in a restore", name, bucket.MaxNameBytes)
		case sources[from] || destinations[to]:
			return invalid("%s names a bucket for the second time", name)
		}
		sources[from], destinations[to] = true, true
	}
	return nil
}

func indexOf(all []client.Backup, id string) int {
	return slices.IndexFunc(all, func(b client.Backup) bool { return b.ID == id })
}

// find is the backup with an ID.
func find(all []client.Backup, id string) (client.Backup, error) {
	if i := indexOf(all, id); i >= 0 {
		return all[i], nil
	}
	return client.Backup{}, fmt.Errorf("%w: this node sees no backup %q in the target; starling backup ls lists those that it does", ErrNotFound, id)
}

// toVerify picks the backups that a request means.
func toVerify(all []client.Backup, r client.BackupRequest) ([]client.Backup, error) {
	all = slices.DeleteFunc(all, func(b client.Backup) bool {
		return b.State == client.BackupUnfinished || r.Backup != "" && b.ID != r.Backup
	})
	if len(all) == 0 {
		return nil, fmt.Errorf("%w: there is no finished backup to verify", ErrNotFound)
	}
	return all, nil
}

// toRestore picks the backup that a request means of all, the latest first.
func toRestore(all []client.Backup, r client.BackupRequest) (b client.Backup, err error) {
	if r.Backup != "" {
		b, err = find(all, r.Backup)
	} else {
		b, err = latest(all, r)
	}
	switch {
	case err != nil:
		return b, err
	case b.State == client.BackupUnfinished:
		return b, invalid("the backup %s is unfinished", b.ID)
	case b.State == client.BackupUnreadable:
		return b, fmt.Errorf("%w: %s; or name another backup by its ID", ErrTarget, b.Error)
	}
	for _, name := range r.Buckets {
		if from, _ := renaming(name); !slices.ContainsFunc(b.Buckets, func(in client.BackupBucket) bool { return in.Name == from }) {
			return b, fmt.Errorf("%w: the backup %s has no bucket %s; starling backup show lists those that it has", ErrNotFound, b.ID, from)
		}
	}
	return b, nil
}

// latest is the last backup that was finished in time, and was to have the request's buckets. It
// does not pass over one that is unreadable, nor choose between clusters: the latest backup may
// well be that of the empty cluster which is about to be filled.
func latest(all []client.Backup, r client.BackupRequest) (client.Backup, error) {
	partial := func(b client.Backup) bool { return len(b.Only) > 0 }
	all = slices.DeleteFunc(slices.Clone(all), func(b client.Backup) bool {
		lacks := func(name string) bool {
			from, _ := renaming(name)
			return partial(b) && !slices.Contains(b.Only, from)
		}
		return b.State == client.BackupUnfinished || !r.At.IsZero() && b.Updated.After(r.At.Time) || slices.ContainsFunc(r.Buckets, lacks)
	})
	if whole := slices.DeleteFunc(slices.Clone(all), partial); len(r.Buckets) == 0 && len(whole) > 0 {
		all = whole
	}
	if len(all) == 0 {
		return client.Backup{}, fmt.Errorf("%w: no complete backup in the target fits; starling backup ls lists them", ErrNotFound)
	}
	if own := all[0].Cluster; own != "" && slices.ContainsFunc(all, func(b client.Backup) bool { return b.Cluster != "" && b.Cluster != own }) {
		return client.Backup{}, invalid("the target has backups of several clusters: name one by its ID")
	}
	return all[0], nil
}
