package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/client/admin"
	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/server/backup/archive"
	"starling/store/bucket"
)

const (
	// workers is the number of partitions or parts that a job processes concurrently.
	workers = 4
	// maxActivePartitions is how many partitions a backup has in progress. Listing a partition
	// takes several round trips, which are slow on a busy cluster. At most workers of these
	// partitions copy objects at a time, which bounds the memory in use.
	maxActivePartitions = 3 * workers
	// retryTimeout is how long a failing step is retried. The delay between attempts grows from
	// minRetryDelay to maxRetryDelay.
	retryTimeout                 = 5 * time.Minute
	minRetryDelay, maxRetryDelay = 25 * time.Millisecond, 2 * time.Second
	maxNotes                     = 100
)

var retryBackoff = backoff.Exponential{First: minRetryDelay, Max: maxRetryDelay}

// The causes for which a job's context is canceled.
var (
	errCanceled = errors.New("the job was canceled")
	errStopping = errors.New("the node was stopped")
)

// job is a running or finished backup request.
type job struct {
	*Service
	request   admin.BackupRequest
	scheduled bool
	cancel    context.CancelCauseFunc
	ended     chan struct{}
	readBytes atomic.Int64

	statusMu sync.Mutex // Guards status and the clearing of archive.
	status   admin.BackupJob
	archive  *archive.Archive // nil once the job has ended
}

// plan validates the request against all, the backups in the target, and returns the function that
// executes it.
func (j *job) plan(all []admin.Backup) (work func(context.Context) error, err error) {
	if j.request.Backup != "" {
		if _, err := findBackup(all, j.request.Backup); err != nil {
			return nil, err
		}
	}

	switch j.request.Kind {
	case admin.JobVerify:
		selected, err := selectForVerify(all, j.request)
		return func(ctx context.Context) error { return j.verify(ctx, selected) }, err
	case admin.JobPrune:
		keep, err := j.retention(all)
		return func(ctx context.Context) error { return j.prune(ctx, keep, all) }, err
	case admin.JobRestore:
		b, err := selectForRestore(all, j.request)
		j.status.Backup = b.ID
		return func(ctx context.Context) error {
			id, err := j.chooseBackup(ctx, all)
			if err != nil {
				return err
			}
			return cmp.Or(j.restore(ctx, id), j.fallbackError(all, id))
		}, err
	}

	return j.create, nil
}

// perform runs work and records the job's final state.
func (j *job) perform(ctx context.Context, work func(context.Context) error) {
	defer close(j.ended)
	defer j.cancel(nil)

	log := j.opts.Logger.With("job", j.report().ID, "kind", j.request.Kind, "target", j.request.Target)
	log.Info("backup job started")
	j.archive.Retry = j.retry

	err := work(ctx)
	s := j.report()
	switch cause := context.Cause(ctx); {
	case err == nil:
		s.State, s.Error = admin.JobDone, ""
		log.Info("backup job done",
			"backup", s.Backup, "keys", s.Keys, "sent_bytes", s.SentBytes, "notes", s.Notes)
	case cause == nil:
		s.State, s.Error = admin.JobFailed, err.Error()
		log.Warn("backup job failed", "err", err, "notes", s.Notes)
	default:
		s.State, s.Error = admin.JobInterrupted, cause.Error()
		if cause == errCanceled {
			s.State = admin.JobCanceled
		}
		log.Info("backup job ended early", "why", cause)
	}

	j.archive.Close()
	j.update(func(status *admin.BackupJob) { *status, j.archive = s, nil })
}

func (j *job) update(change func(*admin.BackupJob)) {
	j.statusMu.Lock()
	defer j.statusMu.Unlock()
	change(&j.status)
}

// report returns the job's current status.
func (j *job) report() admin.BackupJob {
	j.statusMu.Lock()
	defer j.statusMu.Unlock()

	s := j.status
	s.ReadBytes = j.readBytes.Load()
	if j.archive != nil {
		s.FetchedBytes, s.SentBytes = j.archive.Traffic()
	}
	return s
}

func (j *job) isRunning() bool { return j.report().State == admin.JobRunning }

// addNote adds a message for the operator to the job's status. Duplicates are dropped.
func (j *job) addNote(format string, args ...any) {
	j.update(func(s *admin.BackupJob) {
		if text := fmt.Sprintf(format, args...); len(s.Notes) < maxNotes && !slices.Contains(s.Notes, text) {
			s.Notes = append(s.Notes, text)
		}
	})
}

// retry runs call, and retries it for up to retryTimeout while it fails with a transient storage or
// member error.
func (j *job) retry(ctx context.Context, call func() error) error {
	began, isReported := time.Now(), false
	for failures := 1; ; failures++ {
		pause := retryBackoff.Delay(failures)
		err := call()
		transient := errors.Is(err, archive.ErrUnavailable) || errors.Is(err, errNoQuorum) ||
			errors.Is(err, errUndecided) || errors.As(err, new(*memberError))
		// Only report errors that have persisted. One attempt at a silent target takes a minute.
		if isReported = isReported || transient && time.Since(began) > maxRetryDelay; isReported {
			j.update(func(s *admin.BackupJob) {
				s.Error = ""
				if transient {
					s.Error = err.Error()
				}
			})
		}

		if !transient || time.Since(began) > retryTimeout {
			return err
		}
		if sleep.For(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

// runSteps runs n steps concurrently, and counts each completed step in the job's progress.
func (j *job) runSteps(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	return j.runStepsLimited(ctx, workers, n, do)
}

// runStepsLimited is like [job.runSteps], but runs up to limit steps concurrently.
func (j *job) runStepsLimited(ctx context.Context, limit, n int, do func(ctx context.Context, i int) error) error {
	return runConcurrentlyLimited(ctx, limit, n, func(ctx context.Context, i int) error {
		err := do(ctx, i)
		if err == nil {
			j.update(func(s *admin.BackupJob) { s.Done++ })
		}
		return err
	})
}

// runConcurrently calls do for every index in [0, n), with up to workers calls at a time. It stops
// at the first error.
func runConcurrently(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	return runConcurrentlyLimited(ctx, workers, n, do)
}

func runConcurrentlyLimited(parent context.Context, limit, n int, do func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(parent)
	g.SetLimit(limit)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error { return do(ctx, i) })
	}
	return cmp.Or(g.Wait(), context.Cause(parent))
}

// changeBuckets applies change to the bucket registry. As a side effect, it syncs this node's
// cluster map with all live members.
func (j *job) changeBuckets(
	ctx context.Context, change func(bucket.Registry) (bucket.Registry, error),
) (bucket.Registry, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	g, _, err := j.opts.Buckets.ChangeBuckets(ctx, change)
	return g, err
}

func keepRegistry(g bucket.Registry) (bucket.Registry, error) { return g, nil }
