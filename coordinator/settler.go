package coordinator

import (
	"context"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

const (
	// checkInterval is the minimum time between two checks of the changed keys. A hot key is
	// therefore checked at this rate, and not after every write.
	checkInterval = 50 * time.Millisecond
	// maxChangedKeys limits the keys that wait for a check. Beyond it, their partitions are
	// scanned.
	maxChangedKeys = 2048
	// foldGraceMS is how long an owner that has accepted a verdict leaves it to the proposer to
	// fold that verdict, in milliseconds.
	foldGraceMS = 200

	// scanRetryInterval is the minimum time between two passes over the partitions that need a
	// scan.
	scanRetryInterval = time.Second
	// fullScanInterval is the time between scans of all partitions.
	fullScanInterval = 5 * time.Minute

	// maxSettling limits the keys that a node settles in the background at once.
	maxSettling = 16
	// takeOverFactor is the multiple of [Options.SettleAt] at which any owner settles a key.
	takeOverFactor = 8
	// maxPreemptions limits the ballots that one settlement may lose, and preemptionBackoff is the
	// maximum delay after each.
	maxPreemptions    = 4
	preemptionBackoff = 20 * time.Millisecond

	// backlogWarning is the number of unsettled writes from which [Coordinator.Backlog] reports a
	// key, and maxBacklogged limits the number of such keys that it tracks.
	backlogWarning = datatype.MaxNotes / 8
	maxBacklogged  = 16
)

// A settler decides when this node settles its maps and counters. It does so when a key's log is
// long, and when the log has a run that contradicts this node's record. Such a run counts a second
// time until it is settled, so the settler looks for it after every change of a replica.
type settler struct {
	c *Coordinator
	// checkDue and scanDue wake the two loops.
	checkDue, scanDue chan struct{}

	mu sync.Mutex
	// changed maps each key that waits for a check to a vector that covers its checked notes.
	changed map[object.Ref]version.Vector
	// unscanned holds the partitions in which a check was dropped or has failed.
	unscanned  map[uint32]bool
	running    map[object.Ref]*settlement
	backlogged map[object.Ref]bool
	// lastRound is the round of this node's latest ballot, for any key.
	lastRound uint64
}

// A settlement is a series of ballots for one key. err is valid once done is closed.
type settlement struct {
	done chan struct{}
	err  error
}

func newSettler(c *Coordinator) *settler {
	s := &settler{
		c:          c,
		checkDue:   make(chan struct{}, 1),
		scanDue:    make(chan struct{}, 1),
		changed:    map[object.Ref]version.Vector{},
		unscanned:  map[uint32]bool{},
		running:    map[object.Ref]*settlement{},
		backlogged: map[object.Ref]bool{},
	}

	c.replica.OnStateChange(s.markChanged)
	return s
}

// markChanged schedules a check of the key's notes, except those that checked covers. It does not
// block, and may be called under the key's lock.
func (s *settler) markChanged(ref object.Ref, checked version.Vector) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch _, isQueued := s.changed[ref]; {
	case !isQueued && len(s.changed) == maxChangedKeys:
		s.unscanned[ref.Partition] = true
		sleep.Wake(s.scanDue)
	case !isQueued || checked == nil:
		s.changed[ref] = checked
		sleep.Wake(s.checkDue)
	}
}

// requestScan schedules a check of all keys of the partition that have records.
func (s *settler) requestScan(partition uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.unscanned[partition] = true
	sleep.Wake(s.scanDue)
}

// run checks keys and scans partitions until ctx ends.
func (s *settler) run(ctx context.Context) {
	var scans sync.WaitGroup
	scans.Go(func() { s.scanLoop(ctx) })
	defer scans.Wait()

	for sleep.For(ctx, checkInterval) == nil {
		select {
		case <-ctx.Done():
			return
		case <-s.checkDue:
		}

		s.mu.Lock()
		changed := s.changed
		s.changed = map[object.Ref]version.Vector{}
		s.mu.Unlock()

		for _, ref := range slices.SortedFunc(maps.Keys(changed), object.Ref.Compare) {
			s.retryIfFailed(ref.Partition, s.check(ctx, ref, changed[ref]))
		}
	}
}

// scanLoop scans the partitions that need it. It scans all of them after a start, which has lost
// the list of changed keys, and periodically, because repairing damage changes records too.
func (s *settler) scanLoop(ctx context.Context) {
	full := time.NewTimer(0)
	defer full.Stop()

	for pause := scanRetryInterval; sleep.For(ctx, pause) == nil; {
		if s.c.replica.View() == nil {
			continue
		}

		select {
		case <-ctx.Done():
			return
		case <-s.scanDue:
		case <-full.C:
			full.Reset(fullScanInterval)
			for p := range uint32(s.c.replica.View().Ring().Config().Partitions) {
				s.requestScan(p)
			}
		}

		s.mu.Lock()
		partitions := slices.Sorted(maps.Keys(s.unscanned))
		clear(s.unscanned)
		s.mu.Unlock()

		began := time.Now()
		for _, p := range partitions {
			s.retryIfFailed(p, s.scan(ctx, p))
		}
		pause = max(scanRetryInterval, time.Since(began))
	}
}

// retryIfFailed schedules a scan of the partition if err is not nil.
func (s *settler) retryIfFailed(partition uint32, err error) {
	if err == nil || errors.Is(err, replica.ErrGone) {
		return
	}

	if !errors.Is(err, errCannotSettle) {
		s.c.opts.Logger.Debug("coordinator: failed to settle a key", "partition", partition, "err", err)
	}
	s.requestScan(partition)
}

// scan checks every key of the partition that has a record.
func (s *settler) scan(ctx context.Context, partition uint32) error {
	pl, err := s.c.replica.Placement(partition)
	if err != nil || !pl.IsWriter(s.c.self) {
		return err
	}

	for ref := (object.Ref{}); ctx.Err() == nil; {
		switch ref, err = s.nextKeyWithRecords(partition, ref); {
		case err != nil || ref == object.Ref{}:
			return err
		case !s.c.canSettle(pl):
			return errCannotSettle
		}

		s.retryIfFailed(partition, s.check(ctx, ref, nil))
	}

	return nil
}

// nextKeyWithRecords returns the partition's first key after the given one that has a record, or
// the zero Ref.
func (s *settler) nextKeyWithRecords(partition uint32, after object.Ref) (object.Ref, error) {
	for op, err := range s.c.replica.Records().Scan(partition, object.Record{Ref: after, Tag: math.MaxUint64}) {
		return op.Ref, err
	}
	return object.Ref{}, nil
}

// check settles a key if a note that checked does not cover contradicts this node's record, or if
// the key's log is too long.
func (s *settler) check(ctx context.Context, ref object.Ref, checked version.Vector) error {
	o, err := s.c.replica.Get(ref)
	if err != nil || ctx.Err() != nil {
		return err
	}
	log := datatype.ReadLog(o, s.c.site())

	records, err := s.c.readRecords(ref, log.TagsSince(checked))
	if err != nil {
		return err
	}

	var contradicted []datatype.Tag
	for _, r := range records {
		tag := r.Tag
		record, err := datatype.DecodeRecord(r.Record)

		switch ageMS := s.c.NowMS() - record.ChangedMS; {
		case err != nil:
			return err
		case !log.Contradicts(tag, record):
		case 0 <= ageMS && ageMS < foldGraceMS:
			s.markChanged(ref, nil)
		default:
			contradicted = append(contradicted, tag)
		}
	}

	if len(contradicted) > 0 {
		return s.settle(ctx, ref, contradicted)
	}

	s.observeBacklog(ref, log.Backlog)
	return nil
}

// observeBacklog starts to settle a key in the background if it has too many unsettled writes. The
// first usable owner starts earlier than the others, so that ballots rarely compete.
func (s *settler) observeBacklog(ref object.Ref, backlog int) {
	if backlog < s.c.opts.SettleAt {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if backlog >= backlogWarning && len(s.backlogged) < maxBacklogged {
		s.backlogged[ref] = true
	}
	if s.running[ref] != nil || len(s.running) >= maxSettling {
		return
	}

	pl, err := s.c.replica.Placement(ref.Partition)
	if err == nil && s.c.canSettle(pl) && (s.c.isFirstUsable(pl) || backlog >= takeOverFactor*s.c.opts.SettleAt) {
		s.startLocked(ref, nil)
	}
}

func (c *Coordinator) isFirstUsable(pl ring.Placement) bool {
	return slices.IndexFunc(pl.Owners, c.peers.IsUsable) == ownerIndex(pl, c.self)
}

// settle settles the given tags of a key, and its oldest tags if its log is too long. It returns
// when that is done or ctx ends.
func (s *settler) settle(ctx context.Context, ref object.Ref, tags []datatype.Tag) error {
	s.mu.Lock()
	run, wasRunning := s.running[ref]
	if !wasRunning {
		run = s.startLocked(ref, tags)
	}
	s.mu.Unlock()

	if wasRunning && len(tags) > 0 {
		defer s.markChanged(ref, nil) // That settlement may not include the tags.
	}

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-run.done:
		return run.err
	}
}

// startLocked starts a settlement. The caller holds s.mu, and the key has no running settlement.
func (s *settler) startLocked(ref object.Ref, tags []datatype.Tag) *settlement {
	run := &settlement{done: make(chan struct{}), err: rpc.ErrNotReady}
	if !s.c.tasks.Start(1) {
		close(run.done)
		return run
	}

	s.running[ref] = run
	s.c.tasks.Spawn(func() {
		defer s.c.tasks.Done(1)
		run.err = s.runBallots(ref, tags)

		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, ref)
		close(run.done)
	})

	return run
}

// nextRound returns the round for a ballot that must outrank the given round. Rounds follow the
// clock, so that an owner's first ballot usually outranks the earlier ballots of other owners.
func (s *settler) nextRound(above uint64) uint64 {
	now := uint64(max(0, s.c.opts.Now().UnixMicro()))

	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastRound = max(s.lastRound+1, above+1, now)
	return s.lastRound
}

// runBallots settles one batch of tags, and retries if another owner preempts the ballot. Accepting
// the ballot schedules another check, which finds any tags that did not fit.
func (s *settler) runBallots(ref object.Ref, tags []datatype.Tag) error {
	b := ballot{c: s.c, ref: ref}

	for attempt := 0; ; attempt++ {
		if err := s.runBallot(&b, tags); !errors.Is(err, errPreempted) || attempt == maxPreemptions {
			return err
		}
		time.Sleep(rand.N(preemptionBackoff))
	}
}

func (s *settler) runBallot(b *ballot, tags []datatype.Tag) (err error) {
	c := s.c
	if b.pl, err = c.replica.Placement(b.ref.Partition); err != nil || !c.canSettle(b.pl) {
		return errCannotSettle
	}

	o, err := c.replica.Read(b.ref, b.pl.Hash)
	if err != nil {
		return err
	}

	rows := c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(o.Size())

	tags = tags[:min(len(tags), MaxSettleBatch)]
	if log := datatype.ReadLog(o, c.site()); log.Backlog >= c.opts.SettleAt {
		tags = slices.Concat(tags, log.Oldest(c.opts.SettleAt/2, MaxSettleBatch-len(tags)))
	}
	if len(tags) == 0 {
		return nil
	}

	slices.Sort(tags)
	return b.run(context.Background(), o, slices.Compact(tags))
}

// Backlog returns the stored name of the bucket, and the number of unsettled writes, of this node's
// map or counter that has the most. notes is 0 unless a key has reached an eighth of
// [datatype.MaxNotes].
func (c *Coordinator) Backlog() (bucket string, notes int) {
	s := c.settler
	s.mu.Lock()
	refs := slices.SortedFunc(maps.Keys(s.backlogged), object.Ref.Compare)
	s.mu.Unlock()

	for _, ref := range refs {
		// A key that cannot be read is tracked again after its next write.
		pl, _ := c.replica.Placement(ref.Partition)
		o, _ := c.read(ref, pl, false)

		switch n := datatype.ReadLog(o, c.site()).Backlog; {
		case n < backlogWarning:
			s.mu.Lock()
			delete(s.backlogged, ref)
			s.mu.Unlock()
		case n > notes:
			bucket, notes = ref.Bucket, n
		}
	}

	return bucket, notes
}
