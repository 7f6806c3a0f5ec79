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

	"starling/client"
	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/server/backup/archive"
	"starling/store/bucket"
)

const (
	// workers is how many partitions or parts a job works on at a time.
	workers = 4
	// savers is how many partitions a backup has in progress. Listing a partition takes several round
	// trips, which are slow on a busy cluster. At most workers of these partitions copy objects
	// at a time, which bounds the memory in use.
	savers = 3 * workers
	// patience is how long a step is tried, with pauses that grow from firstPause to lastPause.
	patience              = 5 * time.Minute
	firstPause, lastPause = 25 * time.Millisecond, 2 * time.Second
	maxNotes              = 100
)

// Why a job ends early.
var (
	errCanceled = errors.New("it was canceled")
	errStopping = errors.New("the node was stopped")
)

// job is one request, being carried out or done.
type job struct {
	*Service
	request   client.BackupRequest
	scheduled bool
	cancel    context.CancelCauseFunc
	ended     chan struct{}
	readBytes atomic.Int64

	statusMu sync.Mutex // guards status, and the end of archive
	status   client.BackupJob
	archive  *archive.Archive // nil once the job has ended
}

// plan finds out what the request means, given all backups in the target.
func (j *job) plan(all []client.Backup) (work func(context.Context) error, err error) {
	if j.request.Backup != "" {
		if _, err := find(all, j.request.Backup); err != nil {
			return nil, err
		}
	}
	switch j.request.Kind {
	case client.JobVerify:
		some, err := toVerify(all, j.request)
		return func(ctx context.Context) error { return j.verify(ctx, some) }, err
	case client.JobPrune:
		return func(ctx context.Context) error { return j.prune(ctx, all) }, nil
	case client.JobRestore:
		b, err := toRestore(all, j.request)
		if j.status.Backup = b.ID; err == nil {
			j.noteChoice(all, b)
		}
		return func(ctx context.Context) error { return j.restore(ctx, b.ID) }, err
	}
	return j.create, nil
}

// noteChoice says where a restore of everything falls short of the latest state of every bucket.
func (j *job) noteChoice(all []client.Backup, chosen client.Backup) {
	if len(j.request.Buckets) > 0 || j.request.Backup != "" {
		return
	}
	if len(chosen.Only) > 0 {
		j.note("This backup has only %s; the target has none of all buckets.", words.List(chosen.Only))
	}
	for _, later := range all[:indexOf(all, chosen.ID)] {
		if later.State == client.BackupComplete && len(later.Only) > 0 && j.request.At.IsZero() {
			j.note("There is a later backup of only %s; --bucket restores from that.", words.List(later.Only))
		}
	}
}

// perform does the work, and records how it ended.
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
		s.State, s.Error = client.JobDone, ""
		log.Info("backup job done", "backup", s.Backup, "keys", s.Keys, "sent_bytes", s.SentBytes, "notes", s.Notes)
	case cause == nil:
		s.State, s.Error = client.JobFailed, err.Error()
		log.Warn("backup job failed", "err", err, "notes", s.Notes)
	default:
		if s.State, s.Error = client.JobInterrupted, cause.Error(); cause == errCanceled {
			s.State = client.JobCanceled
		}
		log.Info("backup job ended early", "why", cause)
	}
	j.archive.Close()
	j.update(func(status *client.BackupJob) { *status, j.archive = s, nil })
}

func (j *job) update(change func(*client.BackupJob)) {
	j.statusMu.Lock()
	defer j.statusMu.Unlock()
	change(&j.status)
}

// report is the job's status now.
func (j *job) report() client.BackupJob {
	j.statusMu.Lock()
	defer j.statusMu.Unlock()
	s := j.status
	if s.ReadBytes = j.readBytes.Load(); j.archive != nil {
		s.FetchedBytes, s.SentBytes = j.archive.Traffic()
	}
	return s
}

func (j *job) running() bool { return j.report().State == client.JobRunning }

// note tells the operator something, once.
func (j *job) note(format string, args ...any) {
	j.update(func(s *client.BackupJob) {
		if text := fmt.Sprintf(format, args...); len(s.Notes) < maxNotes && !slices.Contains(s.Notes, text) {
			s.Notes = append(s.Notes, text)
		}
	})
}

// retry repeats a call while the storage or the members make it fail, within the job's patience.
func (j *job) retry(ctx context.Context, call func() error) error {
	began := time.Now()
	for failures := 1; ; failures++ {
		pause := backoff.Exponential{First: firstPause, Max: lastPause}.Delay(failures)
		err := call()
		passing := errors.Is(err, archive.ErrUnavailable) || errors.Is(err, errNoQuorum) || errors.Is(err, errUndecided) || errors.As(err, new(*memberError))
		if pause == lastPause { // what passes sooner is not worth showing
			j.update(func(s *client.BackupJob) {
				if s.Error = ""; passing {
					s.Error = err.Error()
				}
			})
		}
		if !passing || time.Since(began) > patience {
			return err
		}
		if sleep.For(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

// each does n of the job's steps.
func (j *job) each(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	return j.eachUpTo(ctx, workers, n, do)
}

// eachUpTo is like [job.each], but runs up to limit steps concurrently.
func (j *job) eachUpTo(ctx context.Context, limit, n int, do func(ctx context.Context, i int) error) error {
	return concurrentlyUpTo(ctx, limit, n, func(ctx context.Context, i int) error {
		err := do(ctx, i)
		if err == nil {
			j.update(func(s *client.BackupJob) { s.Done++ })
		}
		return err
	})
}

// concurrently calls do for 0 to n-1, until one fails.
func concurrently(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	return concurrentlyUpTo(ctx, workers, n, do)
}

func concurrentlyUpTo(parent context.Context, limit, n int, do func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(parent)
	g.SetLimit(limit)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error { return do(ctx, i) })
	}
	return cmp.Or(g.Wait(), context.Cause(parent))
}

// changeBuckets also brings this node's map up to date with those of all members that are up.
func (j *job) changeBuckets(ctx context.Context, change func(bucket.Registry) (bucket.Registry, error)) (bucket.Registry, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	g, _, err := j.opts.Buckets.ChangeBuckets(ctx, change)
	return g, err
}

func unchanged(g bucket.Registry) (bucket.Registry, error) { return g, nil }
