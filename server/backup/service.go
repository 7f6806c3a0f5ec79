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

	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/replica"
)

// Membership is the part of the gossip layer that jobs use.
type Membership interface {
	Alive(ring.NodeID) bool
	// Refresh exchanges cluster maps with a member and updates this node's routing.
	Refresh(context.Context, ring.NodeID) error
	// LossesAcceptedAfter is [state.Map.LossesAcceptedAfter] for the current cluster map.
	LossesAcceptedAfter(epoch uint64) []state.AcceptedLoss
}

// Buckets changes the cluster's bucket registry, after exchanging cluster maps with all members.
type Buckets interface {
	ChangeBuckets(
		context.Context, func(bucket.Registry) (bucket.Registry, error),
	) (known bucket.Registry, pending []ring.NodeID, err error)
	// MarkRewound saves [state.Member.MarkRewound] for each bucket in this node's record. It
	// returns [state.ErrFeatureOff] while a member would ignore that.
	MarkRewound(buckets []string, prefix string) error
}

// Options configures a [Service]. All fields are required except Archive, Schedule, CreateError and
// Users.
type Options struct {
	Archive  archive.Config
	Schedule Schedule
	// CreateError, unless nil, is the reason for rejecting every new backup. Other jobs still run.
	CreateError error
	// BytesPerSecond limits the combined rate of all jobs while no clients are delayed. Pressure
	// returns the pressure from clients, from 0 to 1; see package throttle.
	BytesPerSecond int64
	Pressure       func() float64

	Replica    *replica.Replica
	Peers      rpc.Caller
	Membership Membership
	Buckets    Buckets
	Registers  Registers
	Links      Links
	// Users is nil if security is off.
	Users Users
	// OldMembers returns the names of the members whose release cannot take part in an instant.
	OldMembers func() []string
	// Cluster returns the cluster ID. It must be valid once Run is called.
	Cluster  func() string
	PeerName func(ring.NodeID) string
	Now      func() time.Time
	// AwaitTime, unless nil, returns an error while Now cannot be trusted.
	AwaitTime func(context.Context) error
	Logger    *slog.Logger
}

const (
	// A node runs at most maxRunning jobs at a time, and keeps the status of at most maxJobs.
	maxRunning, maxJobs = 4, 16
	// jobsTimeout is how long members have to respond with their job lists.
	jobsTimeout = 2 * time.Second
)

// Service runs a node's backup jobs and schedule, and serves requests from the jobs of other nodes.
// It is safe for concurrent use.
type Service struct {
	opts      Options
	handlers  []rpc.Handler
	limiter   *rateLimiter
	pageBytes int // Tests use a smaller value.
	health    atomic.Pointer[Health]
	snapshots keptSnapshots

	jobsMu sync.Mutex // Guards the fields below.
	open   bool       // New jobs are accepted.
	jobs   []*job     // oldest first
}

// New creates a Service. It accepts jobs only while Run is running.
func New(o Options) *Service {
	s := &Service{
		opts:      o,
		pageBytes: pageBytes,
		limiter:   newRateLimiter(o.BytesPerSecond, runtime.GOMAXPROCS(0), o.Pressure),
	}

	s.handlers = s.Handlers()
	s.health.Store(new(Health))
	return s
}

// Run runs the backup schedule until ctx ends, or only checks the targets if there is none. It then
// interrupts all jobs and waits for them. The node must have a ring.
func (s *Service) Run(ctx context.Context) error {
	s.setOpen(true)
	if s.opts.Schedule.Every > 0 {
		s.runSchedule(ctx)
	} else {
		s.watchTargets(ctx)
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

// resolveTarget returns target, or the node's first target if target is empty.
func (s *Service) resolveTarget(target string) string {
	if target == "" && len(s.opts.Archive.Targets) > 0 {
		return s.opts.Archive.Targets[0]
	}
	return target
}

// openTarget opens a target and lists its backups, newest first. If the storage is unavailable,
// it retries only briefly, because a client is waiting.
func (s *Service) openTarget(ctx context.Context, target string) (a *archive.Archive, all []admin.Backup, err error) {
	ctx, cancel := context.WithTimeout(ctx, admin.BackupTimeout)
	defer cancel()

	if a, err = archive.Open(s.opts.Archive, s.resolveTarget(target)); err == nil {
		a.Retry = retryBriefly
		if all, err = a.List(ctx); err != nil {
			a.Close()
		}
	}

	return a, all, s.targetError(err)
}

// targetError turns the error from opening or listing a target into the rejection of a request.
func (s *Service) targetError(err error) error {
	if err == nil || errors.Is(err, archive.ErrNotAllowed) {
		return err
	}
	return reject(ErrTarget, "node %s cannot use the backup target: %v", s.selfName(), err)
}

// openForJob is like openTarget, but also checks the other requirements that every job has.
func (s *Service) openForJob(ctx context.Context, target string) (*archive.Archive, []admin.Backup, error) {
	// Retention and the expiry of restored values depend on the time, and so does a job's ID.
	if s.opts.AwaitTime != nil {
		if err := s.opts.AwaitTime(ctx); err != nil {
			return nil, nil, err
		}
	}
	return s.openTarget(ctx, target)
}

// retryBriefly retries a storage call that fails with a transient error, for less than a second.
func retryBriefly(ctx context.Context, call func() error) error {
	const attempts = 5
	for failures := 1; ; failures++ {
		err := call()
		if !errors.Is(err, archive.ErrUnavailable) || failures == attempts ||
			sleep.For(ctx, retryBackoff.Delay(failures)) != nil {
			return err
		}
	}
}

// List describes the backups in a target, oldest first and without their buckets.
func (s *Service) List(ctx context.Context, target string) (admin.Backups, error) {
	a, all, err := s.openTarget(ctx, target)
	if err != nil {
		return admin.Backups{}, err
	}
	defer a.Close()

	slices.Reverse(all)
	for i := range all {
		all[i].Buckets = nil
	}
	return admin.Backups{Backups: all}, nil
}

// Show describes the backup with the given ID. The ID "latest" selects the backup that a restore
// would use by default.
func (s *Service) Show(ctx context.Context, target, id string) (admin.Backup, error) {
	a, all, err := s.openTarget(ctx, target)
	if err != nil {
		return admin.Backup{}, err
	}
	defer a.Close()

	if id == "latest" {
		return latestBackup(all, admin.BackupRequest{})
	}
	return findBackup(all, id)
}

// Start starts a job that keeps running after ctx ends. If an identical verify, prune or restore
// job is already running, Start returns that job instead. In addition to this package's errors, it
// can return [rpc.ErrNotReady] and [rpc.ErrOverloaded].
func (s *Service) Start(ctx context.Context, r admin.BackupRequest) (admin.BackupJob, error) {
	j, err := s.start(ctx, r, false)
	if err != nil {
		return admin.BackupJob{}, err
	}
	return j.report(), nil
}

func (s *Service) start(ctx context.Context, r admin.BackupRequest, scheduled bool) (started *job, err error) {
	if err := validateRequest(r); err != nil {
		return nil, err
	}
	if r.Kind == admin.JobCreate && s.opts.CreateError != nil {
		return nil, reject(ErrTarget, "node %s takes no backups: %v", s.selfName(), s.opts.CreateError)
	}
	if r.Users && s.opts.Users == nil {
		return nil, invalid(
			"users cannot be restored, because security is disabled on this node; see docs/operate/security.md")
	}

	r.Target = s.resolveTarget(r.Target)
	a, all, err := s.openForJob(ctx, r.Target)
	if err != nil {
		return nil, err
	}

	j := &job{
		Service:   s,
		request:   r,
		scheduled: scheduled,
		archive:   a,
		ended:     make(chan struct{}),
		status: admin.BackupJob{
			ID:        archive.NewID(s.opts.Now()),
			Node:      s.selfName(),
			Request:   r,
			State:     admin.JobRunning,
			Scheduled: scheduled,
		},
	}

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

	ended := func(j *job) bool { return !j.isRunning() }
	running := slices.DeleteFunc(slices.Clone(s.jobs), ended)
	for _, other := range running {
		// Never reuse a running backup, because it may miss writes that the caller made after it
		// started.
		if j.request.Kind != admin.JobCreate && other.scheduled == j.scheduled &&
			reflect.DeepEqual(other.request, j.request) {
			return other, nil
		}
	}

	switch {
	case !s.open:
		return nil, fmt.Errorf("%w: the backup service is starting or stopping", rpc.ErrNotReady)
	case len(running) == maxRunning:
		return nil, fmt.Errorf("%w: this node is already running %d backup jobs", rpc.ErrOverloaded, maxRunning)
	case len(s.jobs) == maxJobs:
		oldest := slices.IndexFunc(s.jobs, ended)
		s.jobs = slices.Delete(s.jobs, oldest, oldest+1)
	}

	ctx, cancel := context.WithCancelCause(context.Background())
	j.cancel, s.jobs = cancel, append(s.jobs, j)
	go j.perform(ctx, work) // Run waits for this goroutine.
	return j, nil
}

// Jobs returns the jobs of the named member, or of all members if node is empty. The node must have
// a ring.
func (s *Service) Jobs(ctx context.Context, node string) admin.BackupJobs {
	return s.collectJobs(ctx, node, "")
}

// Cancel cancels the job with the given ID on whichever member is running it.
func (s *Service) Cancel(ctx context.Context, id string) (admin.BackupJob, error) {
	for _, j := range s.collectJobs(ctx, "", id).Jobs {
		if j.ID == id {
			return j, nil
		}
	}
	return admin.BackupJob{}, reject(ErrNotFound,
		"the job was not found on any reachable member; list jobs with starling backup status")
}

func (s *Service) collectJobs(ctx context.Context, node, toCancel string) admin.BackupJobs {
	ctx, cancel := context.WithTimeout(ctx, jobsTimeout)
	defer cancel()

	ids := s.members(func(id ring.NodeID) bool { return node == "" || s.opts.PeerName(id) == node })
	responses, errs := callMembers(ctx, s, jobsMethod, ids, func(ring.NodeID) string { return toCancel })
	all := admin.BackupJobs{Jobs: []admin.BackupJob{}}
	for i, id := range ids {
		var jobs []admin.BackupJob
		if errs[i] != nil || json.Unmarshal([]byte(responses[i]), &jobs) != nil {
			all.Unreachable = append(all.Unreachable, s.opts.PeerName(id))
		}
		all.Jobs = append(all.Jobs, jobs...)
	}

	slices.Sort(all.Unreachable)
	slices.SortFunc(all.Jobs, func(a, b admin.BackupJob) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// members returns the IDs of the members for which match is true, sorted.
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
	var reports []admin.BackupJob
	for _, j := range s.ownJobs() {
		report := j.report()
		reports = append(reports, report)
		if report.ID == toCancel {
			j.cancel(errCanceled)
		}
	}

	text, err := json.Marshal(reports)
	return string(text), err
}
