package feed

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/ring"
	"starling/store"
)

// retryBackoff sets the delay after a failed poll, listing or read.
var retryBackoff = backoff.Exponential{First: 50 * time.Millisecond, Max: time.Second}

// A queue holds the keys that a stream has yet to read, from one journal or from the snapshot.
type queue struct {
	// id is the member whose journal the entries are from, or zero for the snapshot.
	id      ring.NodeID
	entries []store.JournalEntry
	// blocked is the error of the key at the head of the queue, if its last read failed. The queue
	// is then empty, and is not filled again before retryAt.
	blocked  error
	failures int
	retryAt  time.Time
}

// retryLater discards the queue's entries after a failure.
func (q *queue) retryLater() {
	q.failures++
	q.entries = nil
	q.retryAt = time.Now().Add(retryBackoff.Delay(q.failures))
}

// A source is a stream's state for the journal of one member.
type source struct {
	queue
	*position
	name string
	// isPolling is true while a poll is in progress, and hasReplied once a poll has succeeded.
	isPolling, hasReplied bool
	// page is the reply from which the entries came. It is nil once they have all been read.
	page *sourceReply
	// pollErr is the error of the last poll, and failingSince is when the polls began to fail.
	pollErr      error
	failingSince time.Time
	// oldestMS is the time of the oldest entry that is known and has not been read, or 0.
	oldestMS int64
	// unpolled estimates the number of entries that followed the last page.
	unpolled int64
	// goal is the first reply whose Tail the position has not reached yet. A busy journal grows all
	// the time, so the stream may never be at the Tail of the latest reply.
	goal *sourceReply
	// readAt is a time before which all entries of the journal have been read.
	readAt time.Time
	// lackedOwners is true if some partition had too few owners at that time.
	lackedOwners bool
	// sawRedundancy is true if the position has reached the Tail of a reply that reported full
	// redundancy, and that was requested after the last loss.
	sawRedundancy bool
}

// sourceReply is the outcome of a poll by a stream.
type sourceReply struct {
	pollResult
	src *source
	// epoch is the value of Stream.epoch when the request was sent.
	epoch int
}

func (src *source) failPoll(err error) {
	if src.pollErr == nil {
		src.failingSince = time.Now()
	}
	src.pollErr = err
	src.blocked = nil
	src.oldestMS = 0
	src.retryLater()
}

// updateMembers applies the membership changes in m to the cursor, and keeps one source for each of
// the cursor's members.
func (st *Stream) updateMembers(m state.Map) error {
	// A member that has left is kept only while the stream holds its final page.
	isDraining := func(p *position) bool {
		i := slices.IndexFunc(st.sources, func(src *source) bool { return src.position == p })
		return i >= 0 && st.sources[i].page != nil && st.sources[i].page.isLast()
	}

	removed := st.cursor.removed
	members := currentMembers(m)
	if err := st.cursor.update(m, isDraining); err != nil {
		return err
	}
	if st.sources != nil && removed == st.cursor.removed && members == st.members {
		return nil
	}

	st.members = members
	st.forgetRedundancy()
	old := st.sources
	st.sources = make([]*source, len(st.cursor.members))
	for i, p := range st.cursor.members {
		if at := slices.IndexFunc(old, func(src *source) bool { return src.position == p }); at >= 0 {
			st.sources[i] = old[at]
			continue
		}
		r := m.Members[slices.IndexFunc(m.Members, func(r state.Member) bool {
			return keyOf(r.ID) == p.member
		})]
		st.sources[i] = &source{queue: queue{id: r.ID}, position: p, name: r.Name}
	}

	return nil
}

// forgetRedundancy discards the reports of full redundancy that the stream has received, and
// invalidates the polls in progress as a source of such reports. The cursor needs new reports to
// regain a spare journal.
func (st *Stream) forgetRedundancy() {
	st.epoch++
	for _, src := range st.sources {
		src.sawRedundancy = false
	}
}

// isLast reports whether the page reaches the final end of a leaving member's journal.
func (r *pollReply) isLast() bool { return r.IsFinal && r.Next == r.Tail }

// sendPolls polls the members whose entries have all been read.
func (st *Stream) sendPolls() {
	for _, src := range st.sources {
		if src.isFinished || src.isPolling || src.page != nil || time.Now().Before(src.retryAt) {
			continue
		}

		src.isPolling = true
		// Hold the poll only if the member is known to be reachable, so that a new or returning
		// member is reported promptly.
		req := pollRequest{
			Hold: src.hasReplied && src.pollErr == nil,
			JournalQuery: store.JournalQuery{
				Bucket:      st.record.StoredName(),
				ID:          st.cursor.feed,
				After:       src.Position,
				Prefix:      st.req.Prefix,
				NotBeforeMS: src.notBeforeMS,
				Limit:       store.MaxJournalPage,
			},
		}

		r := &sourceReply{src: src, epoch: st.epoch, pollResult: pollResult{sentAt: time.Now()}}
		st.polls.Go(func() {
			r.pollReply, r.err = st.s.poll(st.ctx, src.id, req)
			select {
			case st.replies <- r:
			case <-st.ctx.Done():
			}
		})
	}
}

// receive queues the entries of a reply. It returns [ErrExpired] if the member has lost entries
// that the cursor needs.
func (st *Stream) receive(r *sourceReply) error {
	src := r.src
	src.isPolling = false
	if !slices.Contains(st.sources, src) {
		return nil // The member has been removed.
	}
	if r.err != nil {
		src.failPoll(r.err)
		return nil
	}
	if err := st.checkPage(src, &r.pollReply); err != nil {
		// The member may have trimmed its journal because the feed has ended. If so, report that
		// cause.
		return cmp.Or(st.checkCluster(st.s.opts.Cluster.Map()), err)
	}

	r.Entries = st.selectShard(r.Entries)
	src.unpolled = 0
	if r.Next.Offset > src.Offset && r.Tail.Offset > r.Next.Offset {
		src.unpolled = int64(uint64(len(r.Entries)) * (r.Tail.Offset - r.Next.Offset) / (r.Next.Offset - src.Offset))
	}

	src.hasReplied = true
	src.pollErr = nil
	src.page = r
	src.entries = r.Entries
	if src.goal == nil {
		src.goal = r
	}
	return st.advance(src, 0)
}

// selectShard removes the entries whose keys are not in the request's shard.
func (st *Stream) selectShard(entries []store.JournalEntry) []store.JournalEntry {
	if st.req.Shards <= 1 {
		return entries
	}

	total := st.s.opts.Replica.View().Ring().Config().Partitions
	stored := st.record.StoredName()
	from, to := st.req.segment().Range(total)
	return slices.DeleteFunc(entries, func(e store.JournalEntry) bool {
		p := ring.Partition(stored, e.Key, total)
		return p < from || p >= to
	})
}

// checkPage returns [ErrExpired] if a page does not continue the journal at the source's position.
func (st *Stream) checkPage(src *source, r *pollReply) error {
	switch {
	case r.Tail.Compare(src.Position) < 0:
		invariant.Rare("feed: a journal has been rolled back")
		return fmt.Errorf("%w: the data directory of %s has been rolled back to an earlier state",
			ErrExpired, src.name)
	case r.HasGap:
		return fmt.Errorf(
			"%w: the journal of %s no longer reaches back to it; bucket %s keeps changes for %v, "+
				"within the limit changes_max_bytes of each node",
			ErrExpired, src.name, st.req.Bucket, st.record.Properties.Changes)
	}

	return nil
}

// advance moves a source past the first n entries of its queue, whose keys have been read.
func (st *Stream) advance(src *source, n int) error {
	page, next := src.page, src.Position
	if n > 0 {
		next = src.entries[n-1].End
		src.entries = src.entries[n:]
	}

	if len(src.entries) == 0 {
		next = page.Next
		src.page = nil
		src.oldestMS = 0
	} else {
		src.oldestMS = src.entries[0].TimeMS
	}

	if n > 0 || src.page == nil {
		src.blocked, src.failures = nil, 0
	}
	if n > 0 || next == page.Tail {
		src.notBeforeMS = 0
	}

	m := st.s.opts.Cluster.Map()
	if src.Boot < page.LogLossBoot && next.Boot >= page.LogLossBoot {
		invariant.Rare("feed: a reader passes a lost log")
		st.forgetRedundancy()
		if err := st.cursor.loseJournal(m, src.name+" lost its write-ahead log"); err != nil {
			return err
		}
	}

	if invariant.Enabled && next.Compare(src.Position) < 0 {
		invariant.Failf("feed: the position in the journal of %s falls from %v to %v", src.name, src.Position, next)
	}
	src.Position = next
	for _, r := range []*sourceReply{src.goal, page} {
		if r != nil && next.Compare(r.Tail) >= 0 {
			st.reachTail(r)
		}
	}

	if src.page == nil && page.isLast() {
		st.forgetRedundancy()
		st.isCursorUrgent = true
		return st.cursor.finish(m, src.position)
	}

	return nil
}

// reachTail records that a source has read all entries that its journal held at the time of the
// reply r.
func (st *Stream) reachTail(r *sourceReply) {
	src := r.src
	src.goal = nil
	if r.Members != st.members {
		return // There may be members whose journals the stream does not read yet.
	}

	src.readAt = r.sentAt.Add(r.Held)
	src.lackedOwners = !r.IsRedundant
	switch {
	case !r.IsRedundant:
		st.forgetRedundancy()
	case r.epoch == st.epoch:
		src.sawRedundancy = true
		if !slices.ContainsFunc(st.sources, func(src *source) bool { return !src.sawRedundancy && !src.isFinished }) {
			st.isCursorUrgent = st.isCursorUrgent || !st.cursor.hasSpare
			st.cursor.hasSpare = true
		}
	}
}

// unreachable returns the names of the members whose last poll failed.
func (st *Stream) unreachable() (names []string) {
	for _, src := range st.sources {
		if src.pollErr != nil {
			names = append(names, src.name)
		}
	}
	slices.Sort(names)
	return names
}

// updateThrough advances st.through. A write that a quorum has acknowledged is in at least two
// journals, so a stream with a spare journal need not wait for its slowest member. It must wait
// while partitions lack owners, because the quorum of a single owner writes only one journal.
func (st *Stream) updateThrough() {
	var times []time.Time
	maySkipOne := st.cursor.hasSpare

	for _, src := range st.sources {
		if !src.isFinished {
			times = append(times, src.readAt)
			maySkipOne = maySkipOne && !src.lackedOwners
		}
	}

	slices.SortFunc(times, time.Time.Compare)
	if maySkipOne && len(times) > 1 {
		times = times[1:]
	}
	if !st.cursor.inSnapshot && len(times) > 0 && times[0].After(st.through) {
		st.through = times[0]
	}
}
