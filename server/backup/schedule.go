package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/server/backup/archive"
)

// Schedule has the whole cluster backed up to the first target, once in each period Every; never
// if that is 0. The latest Keep of these backups stay, and those that are younger than KeepFor.
type Schedule struct {
	Every   time.Duration
	Keep    int
	KeepFor time.Duration
}

// Health is what a node knows of the schedule.
type Health struct {
	// Last is when the latest complete backup of the whole cluster began; zero if none is known.
	Last time.Time
	// Err is why this node cannot do its part.
	Err error
}

// Health is as of the node's last look at the target.
func (s *Service) Health() Health { return *s.health.Load() }

const (
	// A node looks at the target looksPerPeriod times in a period, and at least every longestLook.
	looksPerPeriod = 10
	longestLook    = time.Minute
	// looksPerTurn is how many looks a member has to begin a backup before it is the next one's turn.
	looksPerTurn = 2
	// silentFor is when a run counts as dead although its node is up.
	silentFor = 6 * checkpointEvery
	// maxAhead is how far in the future a backup may have begun, and still count.
	maxAhead = time.Minute
)

// sight is what a look at the target shows.
type sight struct {
	last    time.Time
	running bool
	// live are the members that are up, and unmarked the names of those without a mark.
	live     []ring.NodeID
	unmarked []string
}

// scheduler is what a node remembers from one look to the next.
type scheduler struct {
	*Service
	seen sight
	// waited counts the looks at which a backup was due and nobody was at it.
	waited int
	// failure is that of this node's last attempt, until a backup that began after failedAt is complete.
	failure  error
	failedAt time.Time
}

func (s *Service) keepSchedule(ctx context.Context) {
	for k := (scheduler{Service: s}); ; {
		err := k.turn(ctx)
		s.health.Store(&Health{Last: k.seen.last, Err: cmp.Or(err, k.failure)})
		if sleep.For(ctx, min(s.opts.Schedule.Every/looksPerPeriod, longestLook)) != nil {
			return
		}
	}
}

// turn looks at the target, and takes a backup if it is this node's turn. Its error is what is
// wrong with the target.
func (k *scheduler) turn(ctx context.Context) error {
	now, err := k.look(ctx)
	if err != nil {
		return err
	}
	// A member that has just started may not have left its mark yet.
	apart := slices.DeleteFunc(slices.Clone(now.unmarked), func(name string) bool { return !slices.Contains(k.seen.unmarked, name) })
	if len(apart) > 0 {
		err = fmt.Errorf("%s is not shared with %s", k.opts.Archive.Targets[0], words.List(apart))
	}
	if k.seen = now; now.last.After(k.failedAt) {
		k.failure = nil
	}
	switch {
	case !now.last.Before(k.opts.Now().Truncate(k.opts.Schedule.Every)):
		k.waited = 0
	case now.running || 2*len(now.unmarked) >= len(now.live):
	case k.waited < looksPerTurn*slices.Index(now.live, k.opts.Replica.Self()):
		k.waited++
	default:
		k.health.Store(&Health{Last: now.last, Err: cmp.Or(err, k.failure)})
		k.waited, k.failure = 0, k.backUp(ctx)
		if k.failedAt = k.opts.Now(); k.failure != nil {
			k.waited = -2 * looksPerTurn // so that others get their turn
		}
	}
	return err
}

func (k *scheduler) look(ctx context.Context) (s sight, err error) {
	ctx, cancel := context.WithTimeout(ctx, client.BackupTimeout)
	defer cancel()
	a, err := archive.Open(k.opts.Archive, k.opts.Archive.Targets[0])
	if err != nil {
		return s, err
	}
	defer a.Close()
	marked, err := a.Mark(ctx, k.opts.Replica.Self().String())
	if err != nil {
		return s, err
	}
	s.live = k.members(k.opts.Membership.Alive)
	up := map[string]bool{}
	for _, id := range s.live {
		if up[k.opts.PeerName(id)] = true; !marked[id.String()] {
			s.unmarked = append(s.unmarked, k.opts.PeerName(id))
		}
	}
	slices.Sort(s.unmarked)
	now := k.opts.Now()
	for b, err := range a.Backups(ctx) {
		switch {
		case err != nil:
			return s, err
		case b.Cluster != k.opts.Cluster() || len(b.Only) > 0 || b.Began.Sub(now) > maxAhead:
		case b.State == client.BackupComplete:
			s.last = b.Began.Time
			return s, nil
		case b.Error == "" && up[b.Node] && now.Sub(b.Updated.Time) < silentFor:
			s.running = true
		}
	}
	return s, nil
}

// backUp takes a backup, and prunes once it is complete.
func (k *scheduler) backUp(ctx context.Context) error {
	target, s := k.opts.Archive.Targets[0], k.opts.Schedule
	for _, r := range []client.BackupRequest{
		{Kind: client.JobCreate, Target: target},
		{Kind: client.JobPrune, Target: target, Keep: int64(s.Keep), KeepSeconds: int64(s.KeepFor.Seconds())},
	} {
		j, err := k.start(ctx, r, true)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-j.ended:
		}
		if report := j.report(); report.State != client.JobDone {
			return errors.New(string(r.Kind) + " failed: " + report.Error)
		}
	}
	return nil
}
