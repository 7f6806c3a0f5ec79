package feed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
)

// This file turns journal entries into changes.

const (
	// maxBatchBytes limits the total size of the objects in a batch. A single object may exceed it.
	maxBatchBytes = 256 << 10
	// minWindow and maxWindow are the initial and the maximum number of keys that are read for one
	// batch. The window shrinks when their objects do not fit, or cannot be read in time.
	minWindow, maxWindow = 4, 256
	// maxConcurrentReads limits the reads that a stream has in progress.
	maxConcurrentReads = 32
	// readTimeout limits the reads for one batch, and one listing.
	readTimeout = 3 * time.Second
	// deliveredCacheKeys is the number of keys in each of the two generations of a deliveredCache.
	// Streams with [Request.SharedReads] use smallCacheKeys, because there can be hundreds of them.
	deliveredCacheKeys, smallCacheKeys = 2048, 384
)

// ErrExpiryUnknown is wrapped by [Checkpoint.Blocked] while a key may or may not have expired.
var ErrExpiryUnknown = errors.New("its expiry cannot be determined, because the members' clocks disagree")

// A KeyError is the value of [Checkpoint.Blocked] while a key cannot be read.
type KeyError struct {
	Key string
	Err error
}

// Error implements error.
func (e *KeyError) Error() string { return fmt.Sprintf("cannot read key %q: %v", e.Key, e.Err) }

// Unwrap returns the error of the read.
func (e *KeyError) Unwrap() error { return e.Err }

// errPostponed means that a key was not read, or that its result was discarded, because the batch
// was full or its time was up. It is not a failure.
var errPostponed = errors.New("feed: key is postponed to the next batch")

// keyRead is the work on one key for one batch.
type keyRead struct {
	key string
	// mentions has one element for each queue that names the key.
	mentions []mention
	// change is the state to deliver, or nil. id identifies it.
	change *Change
	id     stateID
}

// A mention summarizes the entries in one queue that name a key. A member never replaces its object
// with an older one, so a read that covers its last entry also covers the earlier ones.
type mention struct {
	queue *queue
	// hash is from the last entry, and expiredMS is the greatest ExpiredMS of all entries.
	hash      uint64
	expiredMS int64
	// err is nil if the cursor may advance past the entries.
	err error
}

// readPlan lists the keys to read for one batch.
type readPlan struct {
	reads []*keyRead
	byKey map[string]*keyRead
	// taken is the number of entries at the head of each queue that the reads cover.
	taken map[*queue]int
}

// planReads selects entries from the heads of the queues, up to the stream's window of keys.
func (st *Stream) planReads() readPlan {
	plan := readPlan{byKey: map[string]*keyRead{}, taken: map[*queue]int{}}
	// The snapshot gets half of the window, so that neither it nor the journals starve.
	for len(plan.reads) < (st.window+1)/2 && plan.taken[&st.snapshot] < len(st.snapshot.entries) {
		plan.take(&st.snapshot)
	}

	limit := max(st.window, len(plan.reads)+1)
	for {
		// Take the oldest entry first. The replicas' entries for one write then fall into the same
		// batch.
		var oldest *queue
		var entry *store.JournalEntry
		for _, src := range st.sources {
			n := plan.taken[&src.queue]
			if n < len(src.entries) && (entry == nil || src.entries[n].TimeMS < entry.TimeMS) {
				oldest, entry = &src.queue, &src.entries[n]
			}
		}

		if entry == nil || len(plan.reads) >= limit && plan.byKey[entry.Key] == nil {
			return plan
		}
		plan.take(oldest)
	}
}

// take adds the next entry of a queue to the plan.
func (plan *readPlan) take(q *queue) {
	e := q.entries[plan.taken[q]]
	plan.taken[q]++
	r := plan.byKey[e.Key]
	if r == nil {
		r = &keyRead{key: e.Key}
		plan.byKey[e.Key] = r
		plan.reads = append(plan.reads, r)
	}

	m := r.mentionIn(q)
	if m == nil {
		r.mentions = append(r.mentions, mention{queue: q, err: errPostponed})
		m = &r.mentions[len(r.mentions)-1]
	}

	m.hash = e.Hash
	m.expiredMS = max(m.expiredMS, e.ExpiredMS)
}

func (r *keyRead) mentionIn(q *queue) *mention {
	if i := slices.IndexFunc(r.mentions, func(m mention) bool { return m.queue == q }); i >= 0 {
		return &r.mentions[i]
	}
	return nil
}

// countRead returns the number of entries at the head of a queue whose keys have been read, so that
// the cursor may advance past them. If the read of the next entry's key failed, countRead also
// returns that error.
func (plan *readPlan) countRead(q *queue) (n int, failure error) {
	for ; n < plan.taken[q]; n++ {
		key := q.entries[n].Key
		if err := plan.byKey[key].mentionIn(q).err; errors.Is(err, errPostponed) {
			break
		} else if err != nil {
			return n, &KeyError{key, err}
		}
	}

	return n, nil
}

// readKeys carries out a plan, and returns the changes to deliver.
func (st *Stream) readKeys(ctx context.Context, plan readPlan) (changes []Change) {
	if len(plan.reads) == 0 {
		return nil
	}

	if shared := st.req.SharedReads; shared != nil {
		// The reader expects regular checkpoints, so all keys are postponed if the wait takes too
		// long.
		waitCtx, cancel := context.WithTimeout(ctx, checkpointInterval)
		defer cancel()
		if shared.Acquire(waitCtx, 1) != nil {
			return nil
		}
		defer shared.Release(1)
	}

	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	var started, bytes atomic.Int64
	var readers sync.WaitGroup
	for range min(maxConcurrentReads, len(plan.reads)) {
		readers.Go(func() {
			for ctx.Err() == nil && bytes.Load() <= maxBatchBytes {
				i := int(started.Add(1)) - 1
				if i >= len(plan.reads) {
					return
				}

				r := plan.reads[i]
				st.readKey(ctx, r)
				if r.change == nil {
					continue
				}

				// The first key is never postponed, because the cursor cannot move without it. A
				// small key that keeps changing could otherwise displace a large one from every
				// batch.
				if size := int64(r.change.Result.Object.Size()); bytes.Add(size) > max(size, maxBatchBytes) && i > 0 {
					r.postpone()
				}
			}
		})
	}

	readers.Wait()
	isOverloaded, batchBytes := false, 0
	for _, r := range plan.reads {
		isOverloaded = isOverloaded || errors.Is(r.mentions[0].err, rpc.ErrOverloaded)
		if r.change == nil {
			continue
		}

		batchBytes += r.change.Result.Object.Size()
		if batchBytes > maxBatchBytes && len(changes) > 0 {
			r.postpone() // The first key arrived later, and has taken its place.
			continue
		}

		changes = append(changes, *r.change)
		st.delivered.add(r.key, r.id)
	}

	// Reads of large values can all time out because they share a slow link.
	allTimedOut := ctx.Err() != nil && len(changes) == 0
	switch {
	case bytes.Load() > maxBatchBytes || isOverloaded || allTimedOut:
		st.window = max(1, len(changes))
	case len(plan.reads) >= st.window/2:
		st.window = min(2*st.window, maxWindow)
	}

	return changes
}

// postpone discards the result of a read.
func (r *keyRead) postpone() {
	r.change = nil
	for i := range r.mentions {
		r.mentions[i].err = errPostponed
	}
}

// readKey reads a key through each member whose object the stream has not seen yet, and sets
// r.change unless the result has been delivered already. Usually all members name the same object,
// so one read is enough.
func (st *Stream) readKey(ctx context.Context, r *keyRead) {
	delivered, wasDelivered := st.delivered.find(r.key)
	r.id = delivered
	inJournal := false
	for i := range slices.Backward(r.mentions) { // The newest object is the most likely to be current.
		m := &r.mentions[i]
		inJournal = inJournal || m.queue.id != ring.NodeID{}
		if m.hash != 0 && m.hash == r.id.hash && m.expiredMS == 0 {
			m.err = nil
			continue
		}

		var res coordinator.GetResult
		if res, m.err = st.s.opts.Get(ctx, st.record.StoredName(), r.key, m.queue.id); m.err == nil {
			m.err = st.resolve(r, res, m.expiredMS)
		}
	}

	if r.change != nil &&
		(wasDelivered && r.id == delivered || !inJournal && !st.req.Tombstones && len(r.change.View.Live) == 0) {
		r.change = nil
	}
}

// resolve sets r.change and r.id from the result of a read. expiredMS is not 0 if a timer has fired
// for that time. resolve then returns an error if the value has not yet expired by the clock that
// serves the read, because no further entry would follow.
func (st *Stream) resolve(r *keyRead, res coordinator.GetResult, expiredMS int64) error {
	mode, o := st.record.Properties.Mode, res.Object
	expiries := datatype.AppendExpiryTimes(nil, mode, o)
	var view datatype.View
	var nowMS int64
	if mode.Type().NeedsConsensus() { // The key's owners have already checked for expiry.
		view = datatype.View{Live: o.Siblings, Context: o.Vector}
	} else {
		nowMS = st.s.opts.Now().UnixMilli()
		view = datatype.Read(mode, o, nowMS)
	}

	pending := slices.DeleteFunc(expiries, func(atMS int64) bool { return atMS <= nowMS })
	if slices.Contains(pending, expiredMS) || len(pending) > 0 && nowMS <= 0 && !mode.Type().NeedsConsensus() {
		return ErrExpiryUnknown
	}

	r.change = &Change{Key: r.key, Result: res, View: view}
	if len(view.Live) == 0 {
		r.change.HasExpired = res.HasExpired || datatype.HasExpired(mode, o, nowMS)
	}

	r.id = stateID{
		hash:            o.Hash(st.record.StoredName(), r.key),
		lastWrite:       res.LastWrite,
		pendingExpiries: len(pending),
	}
	return nil
}

// stateID identifies a state of a key without holding on to its values.
type stateID struct {
	// hash is the hash of the object, and lastWrite tells apart the absent states of a linearizable
	// key.
	hash      uint64
	lastWrite register.Ballot
	// pendingExpiries is the number of times at which values of the object have yet to expire.
	pendingExpiries int
}

// deliveredCache remembers the last delivered state of recent keys, so that the entries of all
// replicas for one write cause one read and one change. Forgetting a key only causes a duplicate.
// The zero value is empty.
type deliveredCache struct {
	// The maps are keyed by a hash of the key. When recent is full, it replaces older.
	recent, older map[uint64]stateID
	// limit is the number of keys at which recent is full. If it is 0, deliveredCacheKeys applies.
	limit int
}

var keySeed = maphash.MakeSeed()

func (c *deliveredCache) find(key string) (id stateID, ok bool) {
	h := maphash.String(keySeed, key)
	if id, ok = c.recent[h]; !ok {
		id, ok = c.older[h]
	}
	return id, ok
}

func (c *deliveredCache) add(key string, id stateID) {
	if c.recent == nil || len(c.recent) == cmp.Or(c.limit, deliveredCacheKeys) {
		c.recent, c.older = map[uint64]stateID{}, c.recent
	}
	c.recent[maphash.String(keySeed, key)] = id
}
