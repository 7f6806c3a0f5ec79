package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/client/internal/bridge"
)

// BackupState indicates whether a backup can be restored.
type BackupState string

// The states of a backup.
const (
	BackupComplete   BackupState = "complete"   // The backup has finished, and no damage has been found.
	BackupDamaged    BackupState = "damaged"    // A file that the backup needs was found to be missing or damaged.
	BackupUnfinished BackupState = "unfinished" // The backup is still running, or was interrupted.
	BackupUnreadable BackupState = "unreadable" // The manifest cannot be read, so only the ID is known.
)

// Backup describes one backup in a target. Every manifest starts with this struct in JSON, so its
// encoding is also an on-disk format.
type Backup struct {
	// ID identifies the backup. IDs sort by start time.
	ID    string      `json:"id"`
	State BackupState `json:"state"`
	// Error explains why the backup ended early, is damaged or cannot be read.
	Error string `json:"error,omitempty"`
	// Unlisted reports that the storage's listing omits the backup, which was found by its name. It
	// can be restored, but the target rejects new backups and prunes.
	Unlisted bool `json:"unlisted,omitempty"`
	// Cluster is the ID of the cluster that was backed up. Node is the name of the member that took
	// the backup.
	Cluster   string      `json:"cluster"`
	Node      string      `json:"node"`
	Scheduled bool        `json:"scheduled"`
	Began     client.Time `json:"began,omitzero"`
	// Instant is the time whose state the backup holds, by the clock of its node. It is absent if
	// the backup is unfinished, or is not of one instant because a member ran an earlier release.
	Instant client.Time `json:"instant,omitzero"`
	// Updated is the time of completion or, for an unfinished backup, of the last checkpoint.
	Updated client.Time `json:"updated,omitzero"`
	// SelectedBuckets lists the buckets that were requested. It is empty for a backup of the whole
	// cluster.
	SelectedBuckets []string `json:"only,omitempty"`
	// KeyID identifies the encryption key, if the backup is encrypted. It is not secret.
	KeyID string `json:"key_id,omitempty"`
	// Unavailable lists the members that were unavailable during part of the backup, and
	// MaxUnavailable is the largest number that were unavailable at the same time. The backup
	// contains every write that was stored on more than MaxUnavailable nodes when it began.
	Unavailable    []string `json:"missed,omitempty"`
	MaxUnavailable int      `json:"missed_at_once"`
	// Keys is the number of keys, excluding deleted keys. StoredBytes is the total size of the
	// backup's part files. NewBytes is the size of the parts that it did not reuse from an earlier
	// backup.
	Keys        int64 `json:"keys"`
	StoredBytes int64 `json:"stored_bytes"`
	NewBytes    int64 `json:"new_bytes"`
	// PartitionsInDoubt counts the partitions, and KeysInDoubt the further keys, whose latest
	// writes the cluster may have lost before the backup read them.
	PartitionsInDoubt int `json:"partitions_in_doubt,omitempty"`
	KeysInDoubt       int `json:"keys_in_doubt,omitempty"`
	// Buckets is sorted by name. A list of backups omits it.
	Buckets []BackupBucket `json:"buckets,omitempty"`
}

// HasKeysInDoubt reports whether some keys may be outdated in the backup, or missing from it,
// because the cluster had lost writes.
func (b Backup) HasKeysInDoubt() bool { return b.PartitionsInDoubt > 0 || b.KeysInDoubt > 0 }

// BackupBucket describes one bucket in a backup. Bytes is the uncompressed size of its objects.
type BackupBucket struct {
	Name      string `json:"name"`
	Conflicts string `json:"conflicts"`
	Keys      int64  `json:"keys"`
	// Bytes is the size before compression.
	Bytes int64 `json:"bytes"`
}

// Backups lists the backups in one target, oldest first.
type Backups struct {
	Backups []Backup `json:"backups"`
}

// JobKind is the operation that a backup job performs.
type JobKind string

// The kinds of jobs.
const (
	JobCreate  JobKind = "create"
	JobVerify  JobKind = "verify"
	JobPrune   JobKind = "prune"
	JobRestore JobKind = "restore"
)

// BackupRequest describes a backup job to start. Fields that do not apply to Kind must be zero.
type BackupRequest struct {
	Kind JobKind `json:"kind"`
	// Target is a directory on the node or a location of the form s3://BUCKET/PREFIX. It must lie
	// within the node's backup_targets setting. It is required for [JobPrune]. Otherwise the
	// default is the first target in that setting.
	Target string `json:"target" schema:"optional"`
	// Backup is the ID of the backup to restore (default: the latest), verify (default: all) or
	// prune. For [JobCreate] it names an interrupted backup to resume, which must exist in the
	// target.
	Backup string `json:"backup,omitempty"`
	// At selects, for a restore, the latest backup whose instant is not after this time. A backup
	// without an instant must have finished by then.
	At client.Time `json:"at,omitzero"`
	// Buckets lists the buckets to back up or restore. If it is empty, all buckets are included. An
	// entry of the form NAME=NEW restores a bucket under a new name.
	Buckets []string `json:"buckets,omitempty"`
	// Prefix, if set, limits a restore to the keys that start with it. No other key is written or
	// deleted, and a bucket that is in use keeps its properties. It must be 1 to 1280 bytes of
	// UTF-8, so that an unset variable cannot select all keys.
	Prefix *string `json:"prefix,omitempty" schema:"minLength: 1"`
	// Full creates a backup that reuses no data from earlier backups.
	Full bool `json:"full,omitempty"`
	// By default, a restore writes the keys that the cluster has lost. If the backup comes from
	// another bucket or cluster, it writes all keys of which the cluster has no record, and merges
	// counters, maps, sets and hashes. Undelete also restores deleted keys. Overwrite replaces the
	// values that differ, instead of keeping or merging them. Rewind implies both, and additionally
	// deletes keys that are not in the backup.
	Undelete  bool `json:"undelete,omitempty"`
	Overwrite bool `json:"overwrite,omitempty"`
	Rewind    bool `json:"rewind,omitempty"`
	// Users makes a restore also add the users of the backup that the cluster has no record of. It
	// requires credentials at every security level.
	Users bool `json:"users,omitempty"`
	// A prune keeps this cluster's latest Keep intact backups (at least one) of each set of
	// buckets, plus all backups younger than KeepSeconds. If both are 0, it keeps every backup.
	Keep        int64 `json:"keep,omitempty" schema:"minimum: 0, maximum: 2147483647"`
	KeepSeconds int64 `json:"keep_seconds,omitempty" schema:"minimum: 0, maximum: 2147483647"`
	// Cluster makes a prune apply Keep and KeepSeconds to the backups of another cluster. It is
	// that cluster's ID, or at least its first 8 digits.
	Cluster string `json:"cluster,omitempty"`
	// DryRun makes a restore or prune report what it would do without changing anything.
	DryRun bool `json:"dry_run,omitempty"`
}

// JobState is the state of a backup job.
type JobState string

// The states of a job.
const (
	JobRunning     JobState = "running"
	JobDone        JobState = "done"
	JobFailed      JobState = "failed"
	JobCanceled    JobState = "canceled"
	JobInterrupted JobState = "interrupted" // The job's node stopped or does not respond.
)

// BackupJob is the status of a backup job on one node. A node loses its list of jobs when it
// restarts.
type BackupJob struct {
	ID      string        `json:"id"`
	Node    string        `json:"node"`
	Request BackupRequest `json:"request"`
	State   JobState      `json:"state"`
	// Scheduled is true if the backup schedule started the job.
	Scheduled bool `json:"scheduled,omitempty"`
	// Error explains why the job failed. While the job is running, it is the error that is being
	// retried, if any.
	Error string `json:"error,omitempty"`
	// Backup is the ID of the backup being created or restored. It is empty until the ID is known.
	Backup string `json:"backup,omitempty"`
	// Instant is the instant of that backup, once it is known.
	Instant client.Time `json:"instant,omitzero"`
	// Done is the number of completed steps, out of Total.
	Done  int `json:"done"`
	Total int `json:"total"`
	// Keys is the number of objects stored, verified or restored so far.
	Keys int64 `json:"keys"`
	// ReadBytes is the amount of data read from the members' stores. FetchedBytes and SentBytes are
	// the amounts downloaded from and uploaded to the target.
	ReadBytes    int64 `json:"read_bytes"`
	FetchedBytes int64 `json:"fetched_bytes"`
	SentBytes    int64 `json:"sent_bytes"`
	// TotalKeys is the number of keys that the backup has in the buckets of a restore. When the job
	// has ended, each of them is counted in Keys or in exactly one of the next six fields. With a
	// prefix, it counts the matching keys in the files that the job has read.
	TotalKeys int64 `json:"total_keys,omitempty"`
	// Merged counts the keys whose value was combined with the value in the backup.
	Merged int64 `json:"merged,omitempty"`
	// Equal counts the keys that already had the backup's value, or had been merged with it before.
	// Kept counts the keys that kept a different value, and LeftDeleted those that remained
	// deleted.
	Equal       int64 `json:"equal,omitempty"`
	Kept        int64 `json:"kept,omitempty"`
	LeftDeleted int64 `json:"left_deleted,omitempty"`
	// Expired counts the keys that have no live value in the backup.
	Expired int64 `json:"expired,omitempty"`
	// Failed counts the keys that were in damaged files or failed buckets, that the job did not
	// reach, or whose merged number would overflow 64 bits.
	Failed int64 `json:"failed,omitempty"`
	// Deleted counts the keys that a rewind deleted because the backup has no live value for them.
	Deleted int64 `json:"deleted,omitempty"`
	// InDoubt counts the restored and merged keys that the backup marks as in doubt.
	InDoubt int64 `json:"in_doubt,omitempty"`
	// Users is set once a restore has restored the users.
	Users *RestoredUsers `json:"users,omitempty"`
	// For a prune, Pruned lists the IDs of the removed backups, and FreedBytes is the size of the
	// deleted parts. It is 0 if the storage keeps them as old versions.
	Pruned     []string `json:"pruned,omitempty"`
	FreedBytes int64    `json:"freed_bytes,omitempty"`
	// Notes holds the first 100 messages for the operator, for example about damaged files, skipped
	// buckets or unavailable members.
	Notes []string `json:"notes,omitempty" schema:"maxItems: 100"`
}

// Unrestored returns the number of keys that a restore has not yet accounted for. When the job has
// ended, it equals Failed.
func (j BackupJob) Unrestored() int64 {
	return j.TotalKeys - j.Keys - j.Merged - j.Equal - j.Kept - j.LeftDeleted - j.Expired
}

// BackupJobs lists the members' running and recent jobs, oldest first.
type BackupJobs struct {
	Jobs []BackupJob `json:"jobs"`
	// Unreachable names the members that did not respond.
	Unreachable []string `json:"unreachable,omitempty"`
}

const (
	jobsPath = "/v1/backup-jobs"
	// BackupTimeout is the longest that a node takes to respond to a request that accesses a
	// target.
	BackupTimeout = 20 * time.Second
	// jobPollInterval is the delay between two polls of a job's status. jobLostAfter is how long
	// the job's node may be unreachable before the job counts as interrupted. maxJobAttempts limits
	// how many times one request is started.
	jobPollInterval = 250 * time.Millisecond
	jobLostAfter    = 10 * time.Second
	maxJobAttempts  = 5
)

// Backups lists the backups in a target. An empty target selects the first of the node's targets.
func (c *Client) Backups(ctx context.Context, target string) (*Backups, error) {
	return callJSON[Backups](ctx, c, &bridge.Call{
		Op:      "backups",
		Path:    "/v1/backups",
		Query:   "target=" + url.QueryEscape(target),
		Timeout: BackupTimeout,
	})
}

// ShowBackup describes a backup, including its buckets. The ID "latest" selects the backup that a
// restore would use by default.
func (c *Client) ShowBackup(ctx context.Context, target, id string) (*Backup, error) {
	return callJSON[Backup](ctx, c, &bridge.Call{
		Op:      "backup",
		Path:    "/v1/backups/" + id,
		Query:   "target=" + url.QueryEscape(target),
		Timeout: BackupTimeout,
	})
}

// StartBackupJob starts a job on one node and returns without waiting for it. If that node is
// already running an identical verify, prune or restore job, the existing job is returned.
func (c *Client) StartBackupJob(ctx context.Context, r BackupRequest) (*BackupJob, error) {
	if r.Prefix != nil && !utf8.ValidString(*r.Prefix) { // JSON would turn it into another prefix.
		return nil, fmt.Errorf("%w: the prefix %q must be valid UTF-8", client.ErrInvalid, *r.Prefix)
	}

	k := &bridge.Call{Op: string(r.Kind), Method: http.MethodPost, Path: jobsPath, Body: r, Timeout: BackupTimeout}
	return callJSON[BackupJob](ctx, c, k)
}

// BackupJobs lists the jobs of the named member, or of all members if node is empty.
func (c *Client) BackupJobs(ctx context.Context, node string) (*BackupJobs, error) {
	k := &bridge.Call{Op: "backup-jobs", Path: jobsPath}
	if node != "" {
		k.Query = "node=" + url.QueryEscape(node)
	}
	return callJSON[BackupJobs](ctx, c, k)
}

// CancelBackupJob cancels a job on whichever member is running it. Completed work is not undone.
func (c *Client) CancelBackupJob(ctx context.Context, id string) (*BackupJob, error) {
	k := &bridge.Call{Op: "cancel", Method: http.MethodDelete, Path: jobsPath + "/" + id}
	return callJSON[BackupJob](ctx, c, confirm(id, k))
}

// AwaitBackupJob waits for a job to end, and calls progress with its status a few times per second.
// It returns the last known status. The error is nil only if the job completed successfully.
// Canceling ctx does not cancel the job.
//
// If the job's node fails, AwaitBackupJob restarts the job on another node under a new ID. It does
// not restart a restore that may replace existing data.
func (c *Client) AwaitBackupJob(ctx context.Context, job BackupJob, progress func(BackupJob)) (BackupJob, error) {
	for attempt := 1; ; attempt++ {
		if err := c.pollJob(ctx, &job, progress); err != nil || job.State == JobDone {
			return job, err
		}
		if job.State != JobInterrupted || attempt == maxJobAttempts {
			return job, fmt.Errorf("client: %s job on %s: %s", job.Request.Kind, job.Node, job.Error)
		}

		resume := job.Request
		if job.Backup != "" {
			resume.Backup = job.Backup
			resume.At = client.Time{}
		}

		next, err := c.StartBackupJob(ctx, resume)
		if err != nil {
			return job, fmt.Errorf("client: job was interrupted on %s and could not be restarted: %w",
				job.Node, err)
		}
		job = *next
	}
}

// pollJob polls the status of a job into *job until the job is no longer running.
func (c *Client) pollJob(ctx context.Context, job *BackupJob, progress func(BackupJob)) error {
	for lastSeen := time.Now(); job.State == JobRunning; progress(*job) {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(jobPollInterval):
		}

		list, err := c.BackupJobs(ctx, job.Node)
		p, isProblem := errors.AsType[*client.Problem](err)
		if isProblem && !p.Retryable && p.Status < http.StatusInternalServerError {
			return err
		}
		if err == nil {
			if i := slices.IndexFunc(list.Jobs, func(j BackupJob) bool { return j.ID == job.ID }); i >= 0 {
				*job, lastSeen = list.Jobs[i], time.Now()
			}
		}
		if time.Since(lastSeen) <= jobLostAfter {
			continue
		}

		job.State = JobInterrupted
		job.Error = "the node is not responding or was restarted"

		// The node may only be partitioned away. In that case it would resume the restore later,
		// and could overwrite client writes made after a replacement job has finished.
		if r := job.Request; (r.Undelete || r.Overwrite || r.Rewind) && !r.DryRun {
			return fmt.Errorf(
				"client: %s no longer reports job %s: make sure that the job has ended on that node, "+
					"then run the restore again",
				job.Node, job.ID)
		}
	}

	return nil
}
