package feed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/gossip/state"
	"starling/ring"
)

// clockSlack is subtracted from the time at which a cursor starts in the journal of a member that
// it could not reach. It is several times the error of the agreed time.
const clockSlack = 10 * time.Second

// open creates or restores the stream's cursor, and contacts all members.
func (st *Stream) open(ctx context.Context) error {
	begin := st.resume
	if st.req.Since == "" || st.req.Since == Now {
		begin = st.start
	}

	err := begin(ctx)
	if errors.Is(err, errBehind) && st.refreshMap(ctx) {
		err = begin(ctx)
	}
	return err
}

// refreshMap exchanges maps with the first member that responds, and reports whether there was one.
func (st *Stream) refreshMap(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	return slices.ContainsFunc(memberIDs(st.s.opts.Cluster.Map()), func(id ring.NodeID) bool {
		return id != st.s.opts.Replica.Self() && st.s.opts.Cluster.Refresh(ctx, id) == nil
	})
}

// start creates a cursor at the current end of every journal.
func (st *Stream) start(ctx context.Context) error {
	m := st.s.opts.Cluster.Map()
	now := st.s.opts.Now()
	st.record = m.Buckets.Find(st.req.Bucket)
	if st.record.Feed == 0 {
		return fmt.Errorf(
			"%w: set the property changes of bucket %s to the time for which changes should be kept, such as 24h",
			ErrDisabled, st.req.Bucket)
	}

	st.cursor = newCursor(m, st.record.Feed)
	st.cursor.inSnapshot = st.req.Since == ""
	ids := memberIDs(m)
	results := st.s.describeJournals(ctx, ids, st.record)
	if err := ctx.Err(); err != nil {
		return err
	}

	var unreachable []string
	var reachable []ring.NodeID
	st.cursor.hasSpare = true
	for i, r := range results {
		member, _ := m.Member(ids[i])
		p := st.cursor.members[i]
		switch {
		case r.err != nil:
			p.Boot, p.notBeforeMS = member.Boot, now.Add(-clockSlack).UnixMilli()
			unreachable = append(unreachable, member.Name)
		case r.Members != currentMembers(m):
			// The cursor would start at the beginning of an unknown member's journal.
			return fmt.Errorf("%w: the members of the cluster are changing", errBehind)
		default:
			reachable = append(reachable, ids[i])
			p.Position = r.Tail
			p.isFinished = r.IsFinal
			st.cursor.hasSpare = st.cursor.hasSpare && r.IsRedundant
		}
	}

	switch names := strings.Join(unreachable, ", "); {
	case !isConfirmed(m, results):
		return fmt.Errorf("%w: a new feed starts once all members know about it, but this node cannot reach %s",
			ErrUnavailable, names)
	case len(unreachable) > 0 && now.UnixMilli() <= 0:
		return fmt.Errorf("%w: a new reader needs all members while there is no agreed time, "+
			"and this node cannot reach %s", ErrUnavailable, names)
	case len(unreachable) > 1 && !st.canBeServedBy(reachable):
		// A single member never prevents a start, even with fewer than three replicas.
		return fmt.Errorf("%w: a new reader needs a majority of the owners of every key, and this node cannot reach %s",
			ErrUnavailable, names)
	}

	st.sources = nil
	if err := st.updateMembers(m); err != nil {
		return err
	}

	for i, r := range results {
		if src := st.sources[i]; r.err == nil {
			src.hasReplied, src.readAt = true, r.sentAt
		} else {
			src.failPoll(r.err)
		}
	}

	return st.checkConnected(0)
}

// resume restores the cursor of the request, and checks that every member that responds still has
// the entries that follow it.
func (st *Stream) resume(ctx context.Context) (err error) {
	m := st.s.opts.Cluster.Map()
	if st.cursor, err = decodeCursor(m.Settings, st.req); err != nil {
		return err
	}

	st.record = m.Buckets.Find(st.req.Bucket)
	st.sources = nil
	if err := st.checkCluster(m); err != nil {
		return err
	}

	st.sendPolls()
	for slices.ContainsFunc(st.sources, func(src *source) bool { return src.isPolling }) {
		select {
		case r := <-st.replies:
			if err := st.receive(r); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	return cmp.Or(st.checkCluster(st.s.opts.Cluster.Map()), st.checkConnected(0))
}

// checkCluster returns [ErrExpired] if the cluster map shows that the stream cannot continue, and
// otherwise brings the stream's members up to date.
func (st *Stream) checkCluster(m state.Map) error {
	if err := checkFeed(m.Buckets.Find(st.req.Bucket), m.LastBucketChange(), st.cursor.feed); err != nil {
		return err
	}
	return st.updateMembers(m)
}

// canBeServedBy reports whether the given members are enough for all of the stream's partitions.
func (st *Stream) canBeServedBy(members []ring.NodeID) bool {
	v := st.s.opts.Replica.View()
	from, to := st.req.segment().Range(v.Ring().Config().Partitions)
	return v.CanServeFeed(from, to, ring.In(members))
}

// checkConnected returns [ErrUnavailable] if at least half of the members have been unreachable for
// the given time, and the others cannot serve the stream. This node is then probably the one that
// is cut off, and its reader is better served elsewhere.
func (st *Stream) checkConnected(patience time.Duration) error {
	var total, lost int
	var reachable []ring.NodeID
	for _, src := range st.sources {
		if src.isFinished {
			continue
		}
		total++
		if src.pollErr != nil && time.Since(src.failingSince) >= patience {
			lost++
		} else {
			reachable = append(reachable, src.id)
		}
	}

	if 2*lost < total || st.canBeServedBy(reachable) {
		return nil
	}

	return fmt.Errorf("%w: this node cannot reach %d of the %d members (%s); try another node",
		ErrUnavailable, lost, total, strings.Join(st.unreachable(), ", "))
}
