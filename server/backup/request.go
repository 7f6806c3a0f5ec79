package backup

// This file validates requests and selects the backups that they refer to.

import (
	"errors"
	"fmt"
	"slices"

	"starling/client"
	"starling/client/admin"
	"starling/store/bucket"
)

// The reasons for rejecting a request, for use with errors.Is. A rejected request has no effect. A
// target that is not allowed causes archive.ErrNotAllowed instead.
var (
	ErrInvalid  = errors.New("backup: invalid request")
	ErrNotFound = errors.New("backup: not found")
	// ErrTarget indicates a problem with the storage, the encryption key or the credentials.
	ErrTarget = errors.New("backup: target cannot be used")
)

// requestError matches one of the sentinel errors without repeating its text in the message.
type requestError struct {
	kind error
	text string
}

func (e *requestError) Error() string { return e.text }
func (e *requestError) Unwrap() error { return e.kind }

func reject(kind error, format string, args ...any) error {
	return &requestError{kind, fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) error { return reject(ErrInvalid, format, args...) }

// validateRequest performs the checks that do not depend on the contents of the target.
func validateRequest(r admin.BackupRequest) error {
	create := r.Kind == admin.JobCreate
	prune := r.Kind == admin.JobPrune
	restore := r.Kind == admin.JobRestore
	switch {
	case !create && !prune && !restore && r.Kind != admin.JobVerify:
		return invalid("kind must be create, verify, prune or restore")
	case r.Target == "" && prune:
		return invalid("target is required for prune")
	case r.Full && !create:
		return invalid("full applies only to create")
	case (r.Undelete || r.Overwrite || r.Rewind || r.Users || r.Prefix != nil || !r.At.IsZero()) && !restore:
		return invalid("at, prefix, undelete, overwrite, rewind and users apply only to restore")
	case r.Prefix != nil && (*r.Prefix == "" || len(*r.Prefix) > client.MaxKeyBytes):
		return invalid("prefix must have 1 to %d bytes; omit it to restore all keys", client.MaxKeyBytes)
	case (r.Keep != 0 || r.KeepSeconds != 0 || r.Cluster != "") && !prune:
		return invalid("keep, keep_seconds and cluster apply only to prune")
	case r.DryRun && !prune && !restore:
		return invalid("dry_run applies only to prune and restore")
	case len(r.Buckets) > 0 && !create && !restore, len(r.Buckets) > maxBuckets:
		return invalid("buckets applies only to create and restore, and is limited to %d entries", maxBuckets)
	case r.Backup != "" && !r.At.IsZero():
		return invalid("specify either a backup ID or a time, not both")
	}

	sources, destinations := map[string]bool{}, map[string]bool{}
	for _, name := range r.Buckets {
		from, to := parseRename(name)
		switch {
		case !bucket.ValidName(from) || !bucket.ValidName(to) || create && name != from:
			return invalid(
				"invalid bucket name %q; use 1 to %d characters from A-Z a-z 0-9 . _ - or, for a restore, NAME=NEW",
				name, bucket.MaxNameBytes)
		case sources[from] || destinations[to]:
			return invalid("%s repeats a bucket that is already listed", name)
		}
		sources[from], destinations[to] = true, true
	}

	return nil
}

func indexOf(all []admin.Backup, id string) int {
	return slices.IndexFunc(all, func(b admin.Backup) bool { return b.ID == id })
}

// findBackup returns the backup with the given ID, or ErrNotFound.
func findBackup(all []admin.Backup, id string) (admin.Backup, error) {
	if i := indexOf(all, id); i >= 0 {
		return all[i], nil
	}
	return admin.Backup{}, reject(ErrNotFound,
		"backup %q was not found in the target; list backups with starling backup ls", id)
}

// selectForVerify returns the backups that a verify request refers to.
func selectForVerify(all []admin.Backup, r admin.BackupRequest) ([]admin.Backup, error) {
	all = slices.DeleteFunc(all, func(b admin.Backup) bool {
		return b.State == admin.BackupUnfinished || r.Backup != "" && b.ID != r.Backup
	})
	if len(all) == 0 {
		return nil, reject(ErrNotFound, "there is no finished backup to verify")
	}
	return all, nil
}
