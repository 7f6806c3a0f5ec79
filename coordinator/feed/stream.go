package feed

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/internal/rpc"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
)

const (
	// checkpointInterval is the longest time for which Next waits without returning a checkpoint.
	checkpointInterval = 5 * time.Second
	// isolationTimeout is how long a stream continues while half of the members are unreachable.
	isolationTimeout = 10 * time.Second
	// snapshotPageKeys is the number of keys in each listing of the snapshot.
	snapshotPageKeys = listing.MaxLimit
)

// A Change is the current state of a key.
type Change struct {
	Key    string
	Result coordinator.GetResult
	// View holds the values of Result when it was read. If it has no live value, the key has been
	// deleted or has expired.
	View datatype.View
	// HasExpired is true if the key is known to be absent because its last value has expired.
	HasExpired bool
}

// A Checkpoint describes the progress of a stream.
type Checkpoint struct {
	// Cursor resumes the stream at any node. It is URL-safe, and has about 50 characters plus 15
	// for each member. During the snapshot it also holds a key.
	Cursor string
	// InSnapshot is true if the existing keys have not all been delivered yet.
	InSnapshot bool
	// Through is a time before which every write that a strict quorum acknowledged has been
	// delivered, by this node's clock. It is zero until the stream has caught up for the first
	// time, and while the cluster has no agreed time.
	Through time.Time
	// HasCaughtUp is true once the stream has delivered every write that a strict quorum had
	// acknowledged when the stream was opened. Unlike Through, it needs no clock.
	HasCaughtUp bool
	// Lag is the age of the oldest change that the stream has found in a journal, and has not
	// delivered.
	Lag time.Duration
	// Backlog estimates the number of changes that the journals hold, and the stream has not
	// delivered.
	Backlog int64
	// Unreachable lists the names of the members whose journals cannot be read now.
	Unreachable []string
	// Blocked is not nil while a key cannot be read, which also delays the changes that follow it
	// in the same journal. The stream keeps retrying.
	Blocked error
}

// A Batch is the next part of a stream.
type Batch struct {
	// Changes has each key at most once. Their objects total at most 256 KiB, unless there is only
	// one.
	Changes []Change
	// SnapshotEnd is true if all keys that existed when the reader started have now been delivered.
	// Changes made in the meantime, including deletes, are delivered among those keys.
	SnapshotEnd bool
	// Checkpoint covers Changes, so the reader must not store it before it has processed them.
	Checkpoint Checkpoint
}

// A Stream delivers the changes of a bucket to one reader. Create it with [Service.Open]. It is not
// safe for concurrent use.
type Stream struct {
	s      *Service
	req    Request
	record bucket.Record
	cursor *cursor

	// ctx ends when the stream is closed. It is the parent of all polls, whose outcomes arrive on
	// replies.
	ctx     context.Context
	cancel  context.CancelFunc
	polls   sync.WaitGroup
	replies chan *sourceReply

	// sources has one element for each member of the cursor, and members summarizes the current
	// members.
	sources []*source
	members memberSet
	// epoch is incremented whenever the cluster may have lost redundancy.
	epoch int

	// snapshot holds the rest of snapshotPage, which is the listing that is being delivered, or
	// nil.
	snapshot     queue
	snapshotPage *snapshotPage

	// window is the number of keys to read for the next batch.
	window    int
	delivered deliveredCache

	through time.Time
	// oldestMS is the time of the oldest entry that is known and has not been delivered, or 0.
	oldestMS atomic.Int64
	// last is the checkpoint of the previous batch, which was returned at lastAt.
	last   Checkpoint
	lastAt time.Time
	// isCursorUrgent is true if the current cursor would survive the removal of a member, but the
	// last cursor sent to the reader would not. The reader needs the new cursor immediately,
	// because this node may be about to leave too.
	isCursorUrgent bool
}

// A snapshotPage is a page of the scan that finds the existing keys.
type snapshotPage struct {
	refs    []object.Ref // the keys that have not been delivered
	end     listing.Position
	hasMore bool
}

func newStream(s *Service, req Request) *Stream {
	st := &Stream{s: s, req: req, replies: make(chan *sourceReply), window: minWindow}
	if req.SharedReads != nil {
		st.delivered.limit = smallCacheKeys
	}
	st.ctx, st.cancel = context.WithCancel(context.Background())
	return st
}

// Record returns the bucket's record from when the stream was opened. Its stored name and mode do
// not change during the stream.
func (st *Stream) Record() bucket.Record { return st.record }

// Close ends the stream and waits for its goroutines.
func (st *Stream) Close() {
	st.cancel()
	st.polls.Wait()
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	delete(st.s.streams, st)
}

// Next returns the next batch. The first call returns immediately with only a checkpoint. Later
// calls return when there are changes or the stream's status has changed, and otherwise after about
// five seconds.
//
// Next returns [ErrExpired], [ErrUnavailable], [rpc.ErrNotReady] if the node is stopping, or the
// error of ctx. After an error, the caller may only close the stream.
func (st *Stream) Next(ctx context.Context) (Batch, error) {
	if st.lastAt.IsZero() {
		return st.finishBatch(Batch{}, st.checkpoint()), nil
	}

	for {
		b, err := st.step(ctx)
		if err != nil {
			return Batch{}, st.s.countError(err)
		}

		c := st.checkpoint()
		if len(b.Changes) > 0 || b.SnapshotEnd || st.isCursorUrgent ||
			c.differsFrom(st.last) || time.Since(st.lastAt) >= checkpointInterval {
			return st.finishBatch(b, c), nil
		}

		if err := st.waitForWork(ctx); err != nil {
			return Batch{}, st.s.countError(err)
		}
	}
}

// step reads the keys at the heads of the queues, and refills the queues that are empty.
func (st *Stream) step(ctx context.Context) (b Batch, err error) {
	for received := true; received && err == nil; {
		select {
		case r := <-st.replies:
			err = st.receive(r)
		default:
			received = false
		}
	}

	if err != nil {
		return b, err
	}

	st.listSnapshotPage(ctx)
	reads := st.planReads()
	b.Changes = st.readKeys(ctx, reads)

	// The map must be checked after the reads. See invariant 3.
	checkErr := cmp.Or(ctx.Err(), st.checkCluster(st.s.opts.Cluster.Map()), st.checkConnected(isolationTimeout))
	if checkErr != nil {
		return b, checkErr
	}

	for _, src := range st.sources {
		if src.page == nil {
			continue
		}

		n, failure := reads.countRead(&src.queue)
		if err := st.advance(src, n); err != nil {
			return b, err
		}
		if failure != nil {
			// Poll the member again instead of keeping its page, because it may be the member that
			// failed.
			src.page, src.blocked = nil, failure
			src.retryLater()
		}
	}

	b.SnapshotEnd = st.advanceSnapshot(reads)
	st.sendPolls()
	return b, nil
}

// waitForWork blocks until a queue has entries, or until a retry or a checkpoint is due.
func (st *Stream) waitForWork(ctx context.Context) error {
	wakeAt := st.lastAt.Add(checkpointInterval)
	wakeFor := func(q *queue) {
		if q.retryAt.Before(wakeAt) {
			wakeAt = q.retryAt
		}
	}

	for _, src := range st.sources {
		if !src.isFinished && !src.isPolling {
			wakeFor(&src.queue)
		}
	}

	if st.cursor.inSnapshot {
		wakeFor(&st.snapshot)
	}

	timer := time.NewTimer(time.Until(wakeAt))
	defer timer.Stop()

	select {
	case r := <-st.replies:
		return st.receive(r)
	case <-timer.C:
		return nil
	case <-st.s.stopped:
		return rpc.ErrNotReady
	case <-ctx.Done():
		return ctx.Err()
	}
}

// listSnapshotPage fills the snapshot's queue if it is empty.
func (st *Stream) listSnapshotPage(ctx context.Context) {
	q := &st.snapshot
	if !st.cursor.inSnapshot || st.snapshotPage != nil || time.Now().Before(q.retryAt) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	// The listing only supplies names. It includes the keys that appear deleted, because that
	// delete may exist on a single replica and be lost with it. Reading the key writes the delete
	// back.
	scan := listing.Scan{
		List:       st.s.opts.List,
		Prefixes:   []string{st.req.Prefix},
		Partitions: st.s.opts.Replica.View().Ring().Config().Partitions,
		Segment:    st.req.segment(),
	}
	page, end, err := scan.Next(ctx, listing.Request{
		Bucket: st.record.StoredName(),
		Limit:  snapshotPageKeys,
		Consistency: coordinator.Consistency{Level: coordinator.LevelQuorum}.WithBucketDefaults(
			st.record.Properties,
		),
		IncludeDeleted: true,
	}, st.cursor.snapshotAt)

	q.blocked = err
	if err != nil {
		q.retryLater()
		return
	}

	st.snapshotPage = &snapshotPage{end: end, hasMore: page.More}
	for _, e := range page.Entries {
		q.entries = append(q.entries, store.JournalEntry{Key: e.Ref.Key})
		st.snapshotPage.refs = append(st.snapshotPage.refs, e.Ref)
	}
}

// advanceSnapshot moves the cursor past the keys of the snapshot that have been read, and reports
// whether that has completed the snapshot.
func (st *Stream) advanceSnapshot(reads readPlan) (ended bool) {
	q, page := &st.snapshot, st.snapshotPage
	if page == nil {
		return false
	}

	n, failure := reads.countRead(q)
	if n > 0 {
		st.cursor.snapshotAt = page.end.Past(page.refs[n-1])
		q.entries, page.refs = q.entries[n:], page.refs[n:]
		q.failures = 0
	}

	switch {
	case failure != nil:
		st.snapshotPage, q.blocked = nil, failure
		q.retryLater()
	case len(q.entries) == 0:
		st.snapshotPage = nil
		st.cursor.snapshotAt = page.end
		st.cursor.inSnapshot = page.hasMore
	}

	return !st.cursor.inSnapshot
}

// checkpoint returns the stream's status, without the cursor.
func (st *Stream) checkpoint() Checkpoint {
	st.updateThrough()
	c := Checkpoint{InSnapshot: st.cursor.inSnapshot, Unreachable: st.unreachable(), Blocked: st.snapshot.blocked}
	c.HasCaughtUp = !st.through.IsZero()
	if c.HasCaughtUp && st.s.opts.Now().UnixMilli() > 0 {
		c.Through = st.s.opts.Now().Add(-time.Since(st.through))
	}

	var oldestMS int64
	for _, src := range st.sources {
		c.Backlog += int64(len(src.entries)) + src.unpolled
		c.Blocked = cmp.Or(c.Blocked, src.blocked)
		if src.oldestMS != 0 {
			oldestMS = min(src.oldestMS, cmp.Or(oldestMS, src.oldestMS))
		}
	}

	// Every replica has an entry.
	c.Backlog /= int64(max(1, min(len(st.sources), st.s.opts.Replica.View().Ring().Config().Replicas)))
	st.oldestMS.Store(oldestMS)
	c.Lag = st.lag()
	return c
}

// lag returns the value of [Checkpoint.Lag]. It is safe for concurrent use.
func (st *Stream) lag() time.Duration {
	if oldestMS := st.oldestMS.Load(); oldestMS != 0 {
		return max(0, st.s.opts.Now().Sub(time.UnixMilli(oldestMS)))
	}
	return 0
}

// differsFrom reports whether c differs enough from the previous checkpoint o to be sent
// immediately.
func (c Checkpoint) differsFrom(o Checkpoint) bool {
	return !slices.Equal(c.Unreachable, o.Unreachable) ||
		(c.Blocked == nil) != (o.Blocked == nil) || c.Through.IsZero() != o.Through.IsZero()
}

// finishBatch adds the checkpoint c and the cursor to a batch that is about to be returned.
func (st *Stream) finishBatch(b Batch, c Checkpoint) Batch {
	st.last = c
	st.lastAt = time.Now()
	st.isCursorUrgent = false
	c.Cursor = st.cursor.encode(st.s.opts.Cluster.Map().Settings, st.req)
	b.Checkpoint = c
	st.s.changes.Add(float64(len(b.Changes)))
	return b
}
