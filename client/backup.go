package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// BackupState says whether a backup can be restored.
type BackupState string

// The states of a backup.
const (
	BackupComplete   BackupState = "complete"
	BackupUnfinished BackupState = "unfinished" // it is running, or was interrupted
	BackupUnreadable BackupState = "unreadable" // only its ID is known
)

// Backup describes one backup in a target. Manifests begin with this document, so its
// JSON is also a disk format.
type Backup struct {
	// ID sorts by the time at which the backup began.
	ID    string      `json:"id"`
	State BackupState `json:"state"`
	// Error is why its run ended early, or why it cannot be read.
	Error string `json:"error,omitempty"`
	// Cluster is the ID of the cluster, and Node the name of the member that took it.
	Cluster   string `json:"cluster"`
	Node      string `json:"node"`
	Scheduled bool   `json:"scheduled"`
	Began     Time   `json:"began,omitzero"`
	// Updated is when it was finished, or last heard of.
	Updated Time `json:"updated,omitzero"`
	// Only are the buckets that were asked for; empty for the whole cluster.
	Only []string `json:"only,omitempty"`
	// KeyID identifies the key that it is encrypted with, if any. It is no secret.
	KeyID string `json:"key_id,omitempty"`
	// Missed are the members that it had to do without, MissedAtOnce of them at a time. It
	// has every earlier write that more nodes than that held.
	Missed       []string `json:"missed,omitempty"`
	MissedAtOnce int      `json:"missed_at_once"`
	// Keys counts those that are not deleted. StoredBytes is the size of all its parts, and
	// NewBytes that of those which it did not inherit.
	Keys        int64 `json:"keys"`
	StoredBytes int64 `json:"stored_bytes"`
	NewBytes    int64 `json:"new_bytes"`
	// Buckets are sorted by name. Lists of backups leave them out.
	Buckets []BackupBucket `json:"buckets,omitempty"`
}

// BackupBucket is a bucket in a backup. Bytes are those of its objects, before compression.
type BackupBucket struct {
	Name      string `json:"name"`
	Conflicts string `json:"conflicts"`
	Keys      int64  `json:"keys"`
	Bytes     int64  `json:"bytes"`
}

// Backups are those in one target, oldest first.
type Backups struct {
	Backups []Backup `json:"backups"`
}

// JobKind is what a job does with a target.
type JobKind string

// The kinds of jobs.
const (
	JobCreate  JobKind = "create"
	JobVerify  JobKind = "verify"
	JobPrune   JobKind = "prune"
	JobRestore JobKind = "restore"
)

// BackupRequest asks for a job. A field that does not apply to the kind must be zero.
type BackupRequest struct {
	Kind JobKind `json:"kind"`
	// Target is a directory of the node, or s3://BUCKET/PREFIX, within its backup_targets.
	Target string `json:"target"`
	// Backup is the ID of the one to restore (default: the latest), to verify (default: all)
	// or to prune. For a new backup it is an interrupted one that must be in the target.
	Backup string `json:"backup,omitempty"`
	// At restores the latest backup that was finished by then.
	At Time `json:"at,omitzero"`
	// Buckets are those to back up or restore; empty for all. NAME=NEW restores one under
	// another name.
	Buckets []string `json:"buckets,omitempty"`
	// Full makes a backup that inherits nothing.
	Full bool `json:"full,omitempty"`
	// A restore writes the keys that the cluster knows nothing of; with Undelete also deleted
	// ones, with Overwrite those that have other values. Rewind does both, and deletes the
	// keys that the backup does not have.
	Undelete  bool `json:"undelete,omitempty"`
	Overwrite bool `json:"overwrite,omitempty"`
	Rewind    bool `json:"rewind,omitempty"`
	// A prune keeps this cluster's latest Keep backups of each set of buckets, one at least,
	// and those that are younger than KeepSeconds. If both are 0 it keeps all.
	Keep        int64 `json:"keep,omitempty"`
	KeepSeconds int64 `json:"keep_seconds,omitempty"`
	// DryRun makes a restore or a prune report what it would do.
	DryRun bool `json:"dry_run,omitempty"`
}

// JobState is how far a job is.
type JobState string

// The states of a job.
const (
	JobRunning     JobState = "running"
	JobDone        JobState = "done"
	JobFailed      JobState = "failed"
	JobCanceled    JobState = "canceled"
	JobInterrupted JobState = "interrupted" // its node stopped, or does not answer
)

// BackupJob is a job of one node, which forgets it when it restarts.
type BackupJob struct {
	ID      string        `json:"id"`
	Node    string        `json:"node"`
	Request BackupRequest `json:"request"`
	State   JobState      `json:"state"`
	// Error is why it failed or, while it runs, what it is waiting for.
	Error string `json:"error,omitempty"`
	// Backup is the ID of the one that it creates or restores, once that is known.
	Backup string `json:"backup,omitempty"`
	// Done of Total steps are done.
	Done  int `json:"done"`
	Total int `json:"total"`
	// Keys counts the objects that it has stored, verified or restored.
	Keys int64 `json:"keys"`
	// ReadBytes are of rows in the members' stores; FetchedBytes came from the target, and
	// SentBytes went there.
	ReadBytes    int64 `json:"read_bytes"`
	FetchedBytes int64 `json:"fetched_bytes"`
	SentBytes    int64 `json:"sent_bytes"`
	// Of a restore: the keys that were as in the backup already, that kept another value,
	// that stayed deleted, and that it deleted.
	Equal       int64 `json:"equal,omitempty"`
	Kept        int64 `json:"kept,omitempty"`
	LeftDeleted int64 `json:"left_deleted,omitempty"`
	Deleted     int64 `json:"deleted,omitempty"`
	// Of a prune: the IDs of the backups that it removed, and the size of the parts.
	Pruned     []string `json:"pruned,omitempty"`
	FreedBytes int64    `json:"freed_bytes,omitempty"`
	// Notes are sentences for the operator, the first hundred: damaged files, buckets that
	// were left out, members that were missed.
	Notes []string `json:"notes,omitempty"`
}

// BackupJobs are the running and the latest jobs of members, oldest first.
type BackupJobs struct {
	Jobs []BackupJob `json:"jobs"`
	// Unreachable are the members that did not answer.
	Unreachable []string `json:"unreachable,omitempty"`
}

const (
	jobsPath = "/v1/backup-jobs"
	// BackupTimeout is the longest that a node takes to answer about a target.
	BackupTimeout = 20 * time.Second
	// jobPoll is the pause between two looks at a job, jobSilence how long its node may be
	// out of reach, and jobAttempts how many nodes may die over one request.
	jobPoll     = 250 * time.Millisecond
	jobSilence  = 10 * time.Second
	jobAttempts = 5
)

// Backups lists the backups in a target.
func (c *Client) Backups(ctx context.Context, target string) (*Backups, error) {
	return ask[Backups](ctx, c, &call{op: "backups", method: http.MethodGet, path: "/v1/backups",
		query: "target=" + url.QueryEscape(target), timeout: BackupTimeout})
}

// ShowBackup describes a backup with its buckets. The ID "latest" is the one that a restore
// would take.
func (c *Client) ShowBackup(ctx context.Context, target, id string) (*Backup, error) {
	return ask[Backup](ctx, c, &call{op: "backup", method: http.MethodGet, path: "/v1/backups/" + id,
		query: "target=" + url.QueryEscape(target), timeout: BackupTimeout})
}

// StartBackupJob has a node begin a job, and does not wait for it. A node that is running the
// same verify, prune or restore already answers with that job.
func (c *Client) StartBackupJob(ctx context.Context, r BackupRequest) (*BackupJob, error) {
	body, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	return ask[BackupJob](ctx, c, &call{op: string(r.Kind), method: http.MethodPost, path: jobsPath, body: body, timeout: BackupTimeout})
}

// BackupJobs lists the jobs of the member with a name, or of all if it is empty.
func (c *Client) BackupJobs(ctx context.Context, node string) (*BackupJobs, error) {
	k := &call{op: "backup-jobs", method: http.MethodGet, path: jobsPath}
	if node != "" {
		k.query = "node=" + url.QueryEscape(node)
	}
	return ask[BackupJobs](ctx, c, k)
}

// CancelBackupJob tells a job to stop, wherever it runs. What it has done stays.
func (c *Client) CancelBackupJob(ctx context.Context, id string) (*BackupJob, error) {
	k := &call{op: "cancel", method: http.MethodDelete, path: jobsPath + "/" + id}
	return ask[BackupJob](ctx, c, k.confirm(id))
}

// AwaitBackupJob follows a job until it ends, and tells progress of it a few times a second.
// If its node dies another is asked to go on, under a new ID, unless it is a restore that may
// replace something. The result is the job as it was last seen, and the error nil only if it is
// done. The job outlives ctx.
func (c *Client) AwaitBackupJob(ctx context.Context, job BackupJob, progress func(BackupJob)) (BackupJob, error) {
	for attempt := 1; ; attempt++ {
		if err := c.follow(ctx, &job, progress); err != nil || job.State == JobDone {
			return job, err
		}
		if job.State != JobInterrupted || attempt == jobAttempts {
			return job, fmt.Errorf("client: %s at %s: %s", job.Request.Kind, job.Node, job.Error)
		}
		again := job.Request
		if job.Backup != "" {
			again.Backup, again.At = job.Backup, Time{}
		}
		next, err := c.StartBackupJob(ctx, again)
		if err != nil {
			return job, fmt.Errorf("client: the job was interrupted at %s, and no node goes on with it: %w", job.Node, err)
		}
		job = *next
	}
}

// follow updates a job until it no longer runs.
func (c *Client) follow(ctx context.Context, job *BackupJob, progress func(BackupJob)) error {
	for heard := time.Now(); job.State == JobRunning; progress(*job) {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(jobPoll):
		}
		list, err := c.BackupJobs(ctx, job.Node)
		if p, ok := errors.AsType[*Problem](err); ok && !p.Retryable && p.Status < http.StatusInternalServerError {
			return err
		}
		if err == nil {
			if i := slices.IndexFunc(list.Jobs, func(j BackupJob) bool { return j.ID == job.ID }); i >= 0 {
				*job, heard = list.Jobs[i], time.Now()
			}
		}
		if time.Since(heard) <= jobSilence {
			continue
		}
		job.State, job.Error = JobInterrupted, "the node does not answer, or was restarted"
		// If it is only cut off it goes on later, and would undo what clients do once another has finished.
		if r := job.Request; (r.Undelete || r.Overwrite || r.Rewind) && !r.DryRun {
			return fmt.Errorf("client: %s does not tell of the job %s any more: make sure that it has ended there, and restore again", job.Node, job.ID)
		}
	}
	return nil
}
