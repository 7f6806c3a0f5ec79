package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/client/admin"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/server/backup/archive"
)

// Schedule configures periodic backups of the whole cluster to the first target. One backup is
// taken in each period of length Every, and 0 disables the schedule. The latest Keep scheduled
// backups are retained, along with all that are younger than KeepFor.
type Schedule struct {
	Every   time.Duration
	Keep    int
	KeepFor time.Duration
}

// Health is the status of backups on one node.
type Health struct {
	// Last is the start time of the latest complete backup of the whole cluster, or zero if none is
	// known.
	Last time.Time
	// Err is the error that prevents this node from taking scheduled backups, if any.
	Err error
	// Obstacle is the reason why this node cannot take a backup to any of its targets. It is set
	// only if there is no schedule.
	Obstacle error
}

// Health returns the status of backups as of the node's last poll of the target.
func (s *Service) Health() Health { return *s.health.Load() }

const (
	// A node polls the target pollsPerPeriod times per period, and at least every maxPollInterval.
	pollsPerPeriod  = 10
	maxPollInterval = time.Minute
	// pollsPerMember is the number of polls that a member has to start a due backup before the next
	// member takes over.
	pollsPerMember = 2
	// runStaleAfter is how long a run may go without a checkpoint before it counts as dead, even if
	// its node is up.
	runStaleAfter = 6 * checkpointInterval
	// maxClockAhead is how far in the future a backup's start time may be before the backup is
	// ignored.
	maxClockAhead = time.Minute
	// syncDelay is how long the storage gets to write a new backup to its disks before the schedule
	// removes the only other backup. Most S3 servers respond to an upload before they sync it.
	syncDelay = 2 * time.Minute
)

// targetState is the result of polling the target.
type targetState struct {
	last    time.Time
	running bool
	// live lists the members that are up. unmarked names the live members that have no marker file
	// in the target.
	live     []ring.NodeID
	unmarked []string
}

// scheduler holds the state that a node keeps between polls of the target.
type scheduler struct {
	*Service
	seen targetState
	// pollsWaited counts the polls at which a backup was due but not running.
	pollsWaited int
	// failure is the error of this node's last attempt. It is cleared when a backup that started
	// after failedAt completes.
	failure  error
	failedAt time.Time
}

func (s *Service) runSchedule(ctx context.Context) {
	for k := (scheduler{Service: s}); ; {
		err := k.tick(ctx)
		s.health.Store(&Health{Last: k.seen.last, Err: cmp.Or(err, k.failure)})
		if sleep.For(ctx, min(s.opts.Schedule.Every/pollsPerPeriod, maxPollInterval)) != nil {
			return
		}
	}
}

// tick polls the target, and takes a backup if one is due and it is this node's turn. The returned
// error describes a problem with the target.
func (k *scheduler) tick(ctx context.Context) error {
	current, err := k.poll(ctx)
	if err != nil {
		return err
	}

	// A member that has just started may not have written its marker yet, so report only members
	// that were also unmarked at the previous poll.
	notSharing := slices.DeleteFunc(slices.Clone(current.unmarked), func(name string) bool {
		return !slices.Contains(k.seen.unmarked, name)
	})
	if len(notSharing) > 0 {
		err = fmt.Errorf("%s is not shared with %s", k.opts.Archive.Targets[0], words.List(notSharing))
	}

	k.seen = current
	if current.last.After(k.failedAt) {
		k.failure = nil
	}

	switch {
	case !current.last.Before(k.opts.Now().Truncate(k.opts.Schedule.Every)):
		k.pollsWaited = 0
	case current.running || 2*len(current.unmarked) >= len(current.live):
	case k.pollsWaited < pollsPerMember*slices.Index(current.live, k.opts.Replica.Self()):
		k.pollsWaited++
	default:
		k.health.Store(&Health{Last: current.last, Err: cmp.Or(err, k.failure)})
		k.pollsWaited, k.failure = 0, k.backUp(ctx)
		k.failedAt = k.opts.Now()
		if k.failure != nil {
			k.pollsWaited = -2 * pollsPerMember // Back off, so that other members get a turn.
		}
	}

	return err
}

func (k *scheduler) poll(ctx context.Context) (s targetState, err error) {
	ctx, cancel := context.WithTimeout(ctx, admin.BackupTimeout)
	defer cancel()

	a, err := archive.Open(k.opts.Archive, k.opts.Archive.Targets[0])
	if err != nil {
		return s, err
	}
	defer a.Close()

	a.Retry = retryBriefly
	marked, err := a.Mark(ctx, k.opts.Replica.Self().String())
	if err != nil {
		return s, err
	}

	s.live = k.members(k.opts.Membership.Alive)
	up := map[string]bool{}
	for _, id := range s.live {
		up[k.opts.PeerName(id)] = true
		if !marked[id.String()] {
			s.unmarked = append(s.unmarked, k.opts.PeerName(id))
		}
	}

	slices.Sort(s.unmarked)
	now := k.opts.Now()
	for b, err := range a.Backups(ctx) {
		switch {
		case err != nil:
			return s, err
		case b.Cluster != k.opts.Cluster() || len(b.SelectedBuckets) > 0 || b.Began.Sub(now) > maxClockAhead:
		case b.State == admin.BackupComplete:
			s.last = b.Began.Time
			return s, nil
		case b.State == admin.BackupUnfinished && b.Error == "" &&
			up[b.Node] && now.Sub(b.Updated.Time) < runStaleAfter:
			s.running = true
		}
	}

	return s, nil
}

// backUp takes a backup and, if it succeeds, prunes expired backups.
func (k *scheduler) backUp(ctx context.Context) error {
	target, s := k.opts.Archive.Targets[0], k.opts.Schedule
	requests := []admin.BackupRequest{
		{Kind: admin.JobCreate, Target: target},
		{Kind: admin.JobPrune, Target: target, Keep: int64(s.Keep), KeepSeconds: int64(s.KeepFor.Seconds())},
	}

	for _, r := range requests {
		if r.Keep == 1 && sleep.For(ctx, min(syncDelay, s.Every/4)) != nil {
			return nil
		}

		j, err := k.start(ctx, r, true)
		if err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return nil
		case <-j.ended:
		}

		if report := j.report(); report.State != admin.JobDone {
			return errors.New(string(r.Kind) + " failed: " + report.Error)
		}
	}

	return nil
}
