package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/replica"
)

// Membership is what jobs need of gossip.
type Membership interface {
	Alive(ring.NodeID) bool
	// Refresh exchanges maps with a member, and routes by the result.
	Refresh(context.Context, ring.NodeID) error
}

// Buckets changes what the cluster knows of buckets, after an exchange of maps with all members.
type Buckets interface {
	ChangeBuckets(context.Context, func(bucket.Registry) (bucket.Registry, error)) (known bucket.Registry, pending []ring.NodeID, err error)
}

// Options are those of a [Service]. All are required but Archive and Schedule.
type Options struct {
	Archive  archive.Config
	Schedule Schedule
	// BytesPerSecond is the pace of all jobs together while no client is served. Pressure is how
	// busy this node is with clients, from 0 to 1.
	BytesPerSecond int64
	Pressure       func() float64

	Replica    *replica.Replica
	Peers      rpc.Caller
	Membership Membership
	Buckets    Buckets
	Registers  Registers
	// Available returns an error while some member's release cannot take part in a backup or a restore.
	Available func() error
	// Cluster is the ID of the cluster, once Run is called.
	Cluster  func() string
	PeerName func(ring.NodeID) string
	Now      func() time.Time
	// AwaitTime, unless nil, returns an error while Now cannot be trusted.
	AwaitTime func(context.Context) error
	Logger    *slog.Logger
}

const (
	// A node runs maxRunning jobs at a time, and remembers maxJobs.
	maxRunning, maxJobs = 4, 16
	// jobsTimeout is how long members have to tell of their jobs.
	jobsTimeout = 2 * time.Second
)

// Service runs a node's jobs and its schedule, and serves the jobs of others. It is safe for
// concurrent use.
type Service struct {
	opts      Options
	handlers  []rpc.Handler
	pacer     *pacer
	pageBytes int // less in tests
	health    atomic.Pointer[Health]

	jobsMu sync.Mutex // guards what follows
	open   bool       // for new jobs
	jobs   []*job     // oldest first
}

// New makes a service, which takes jobs while Run runs.
func New(o Options) *Service {
	s := &Service{opts: o, pageBytes: pageBytes, pacer: newPacer(o.BytesPerSecond, runtime.GOMAXPROCS(0), o.Pressure)}
	s.handlers = s.Handlers()
	s.health.Store(new(Health))
	return s
}

// Run keeps the schedule until ctx ends, and then interrupts all jobs. The node must have a ring.
func (s *Service) Run(ctx context.Context) error {
	s.setOpen(true)
	if s.opts.Schedule.Every > 0 {
		s.keepSchedule(ctx)
	}
	<-ctx.Done()
	s.setOpen(false)
	for _, j := range s.ownJobs() {
		j.cancel(errStopping)
		<-j.ended
	}
	return nil
}

func (s *Service) setOpen(open bool) {
	s.jobsMu.Lock()
	defer s.jobsMu.Unlock()
	s.open = open
}

func (s *Service) ownJobs() []*job {
	s.jobsMu.Lock()
	defer s.jobsMu.Unlock()
	return slices.Clone(s.jobs)
}

func (s *Service) selfName() string { return s.opts.PeerName(s.opts.Replica.Self()) }
func (s *Service) partitions() int  { return s.opts.Replica.View().Ring().Config().Partitions }

// openTarget opens a target and lists its backups, the latest first, without waiting for a
// storage that is unavailable.
func (s *Service) openTarget(ctx context.Context, target string) (a *archive.Archive, all []client.Backup, err error) {
	ctx, cancel := context.WithTimeout(ctx, client.BackupTimeout)
	defer cancel()
	if a, err = archive.Open(s.opts.Archive, target); err == nil {
		if all, err = a.List(ctx); err != nil {
			a.Close()
		}
	}
	if err != nil && !errors.Is(err, archive.ErrNotAllowed) {
		err = fmt.Errorf("%w by %s: %v", ErrTarget, s.selfName(), err)
	}
	return a, all, err
}

// List describes the backups in a target, oldest first and without their buckets.
func (s *Service) List(ctx context.Context, target string) (client.Backups, error) {
	a, all, err := s.openTarget(ctx, target)
	if err != nil {
		return client.Backups{}, err
	}
	defer a.Close()
	slices.Reverse(all)
	for i := range all {
		all[i].Buckets = nil
	}
	return client.Backups{Backups: all}, nil
}

// Show describes the backup with an ID, or the "latest".
func (s *Service) Show(ctx context.Context, target, id string) (client.Backup, error) {
	a, all, err := s.openTarget(ctx, target)
	if err != nil {
		return client.Backup{}, err
	}
	defer a.Close()
	if id == "latest" {
		return latest(all, client.BackupRequest{})
	}
	return find(all, id)
}

// Start begins a job, which outlives ctx, or answers with the one that is carrying out the same
// verify, prune or restore. Besides the errors of this package it fails with [rpc.ErrNotReady] and
// [rpc.ErrOverloaded].
func (s *Service) Start(ctx context.Context, r client.BackupRequest) (client.BackupJob, error) {
	j, err := s.start(ctx, r, false)
	if err != nil {
		return client.BackupJob{}, err
	}
	return j.report(), nil
}

func (s *Service) start(ctx context.Context, r client.BackupRequest, scheduled bool) (started *job, err error) {
	if err := check(r); err != nil {
		return nil, err
	}
	// Retention and the expiry of restored values depend on the time, and so does a job's ID.
	if s.opts.AwaitTime != nil {
		if err := s.opts.AwaitTime(ctx); err != nil {
			return nil, err
		}
	}
	if r.Kind == client.JobCreate || r.Kind == client.JobRestore {
		if err := s.opts.Available(); err != nil {
			return nil, err
		}
	}
	a, all, err := s.openTarget(ctx, r.Target)
	if err != nil {
		return nil, err
	}
	j := &job{Service: s, request: r, scheduled: scheduled, archive: a, ended: make(chan struct{}),
		status: client.BackupJob{ID: archive.NewID(s.opts.Now()), Node: s.selfName(), Request: r, State: client.JobRunning}}
	work, err := j.plan(all)
	if err == nil {
		started, err = s.launch(j, work)
	}
	if started != j {
		a.Close()
	}
	return started, err
}

func (s *Service) launch(j *job, work func(context.Context) error) (*job, error) {
	s.jobsMu.Lock()
	defer s.jobsMu.Unlock()
	ended := func(j *job) bool { return !j.running() }
	running := slices.DeleteFunc(slices.Clone(s.jobs), ended)
	for _, other := range running {
		// A backup that has begun may lack a write that the caller has made since.
		if j.request.Kind != client.JobCreate && other.scheduled == j.scheduled && reflect.DeepEqual(other.request, j.request) {
			return other, nil
		}
	}
	switch {
	case !s.open:
		return nil, fmt.Errorf("%w: it is starting or stopping", rpc.ErrNotReady)
	case len(running) == maxRunning:
		return nil, fmt.Errorf("%w: this node is running %d backup jobs", rpc.ErrOverloaded, maxRunning)
	case len(s.jobs) == maxJobs:
		oldest := slices.IndexFunc(s.jobs, ended)
		s.jobs = slices.Delete(s.jobs, oldest, oldest+1)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	j.cancel, s.jobs = cancel, append(s.jobs, j)
	go j.perform(ctx, work) // Run waits for it
	return j, nil
}

// Jobs asks the member with a name for its jobs, or all if it is empty. The node must have a ring.
func (s *Service) Jobs(ctx context.Context, node string) client.BackupJobs {
	return s.askForJobs(ctx, node, "")
}

// Cancel tells the job with an ID to stop, at whichever member.
func (s *Service) Cancel(ctx context.Context, id string) (client.BackupJob, error) {
	for _, j := range s.askForJobs(ctx, "", id).Jobs {
		if j.ID == id {
			return j, nil
		}
	}
	return client.BackupJob{}, fmt.Errorf("%w: no member that answers has that job; starling backup status lists them", ErrNotFound)
}

func (s *Service) askForJobs(ctx context.Context, node, toCancel string) client.BackupJobs {
	ctx, cancel := context.WithTimeout(ctx, jobsTimeout)
	defer cancel()
	ids := s.members(func(id ring.NodeID) bool { return node == "" || s.opts.PeerName(id) == node })
	answers, errs := askAll(ctx, s, jobsMethod, ids, func(ring.NodeID) string { return toCancel })
	all := client.BackupJobs{Jobs: []client.BackupJob{}}
	for i, id := range ids {
		var jobs []client.BackupJob
		if errs[i] != nil || json.Unmarshal([]byte(answers[i]), &jobs) != nil {
			all.Unreachable = append(all.Unreachable, s.opts.PeerName(id))
		}
		all.Jobs = append(all.Jobs, jobs...)
	}
	slices.Sort(all.Unreachable)
	slices.SortFunc(all.Jobs, func(a, b client.BackupJob) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// members are those that match, in the order of their IDs.
func (s *Service) members(match func(ring.NodeID) bool) (ids []ring.NodeID) {
	for _, m := range s.opts.Replica.View().Ring().Members() {
		if match(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	slices.SortFunc(ids, ring.NodeID.Compare)
	return ids
}

func (s *Service) handleJobs(_ context.Context, toCancel string) (string, error) {
	var reports []client.BackupJob
	for _, j := range s.ownJobs() {
		report := j.report()
		if reports = append(reports, report); report.ID == toCancel {
			j.cancel(errCanceled)
		}
	}
	text, err := json.Marshal(reports)
	return string(text), err
}
