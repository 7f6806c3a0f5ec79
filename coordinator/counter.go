package coordinator

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
)

// A counter remembers operations by their IDs until it is known who may have counted
// them: for almost all that is one node alone, and the next increment forgets them.
// Where it may have been several, because one went away in the middle, every member
// has to be asked for what it holds: see package datatype. While one does not answer
// such operations stay. Increments with an ID are refused, with [datatype.ErrBusy], when
// there are datatype.MaxRecent of them at one key.

const (
	// compactTime is the longest that an increment waits for the copies of its
	// counter, which it can do without.
	compactTime = time.Second
	// compactPause is how long a counter is left alone once its copies were read.
	compactPause = 500 * time.Millisecond
	// maxResting bounds how many counters are left alone.
	maxResting = 1024
)

// compactions paces the reading of all copies of counters at a node: one at a time.
type compactions struct {
	mu      sync.Mutex
	under   bool
	resting map[object.Ref]time.Time // until when a counter is left alone
}

// begin says whether it is time for that of a counter. Who was told so calls end.
func (c *compactions) begin(ref object.Ref, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.under || now.Before(c.resting[ref]) {
		return false
	}
	c.under = true
	return true
}

func (c *compactions) end(ref object.Ref, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.under = false
	if c.resting == nil || len(c.resting) >= maxResting { // the others are tried early
		c.resting = make(map[object.Ref]time.Time)
	}
	c.resting[ref] = now.Add(compactPause)
}

// forgettable adds to a run what the counter may forget along with it, by what a
// quorum of the owners said.
func (c *Coordinator) forgettable(ctx context.Context, ref object.Ref, pl ring.Placement, run *datatype.Run, closed map[datatype.Tag]*[2]int, need int) {
	for op, n := range closed {
		switch {
		case n[0] >= need:
			run.Sole = append(run.Sole, op)
		case n[0]+n[1] >= need:
			run.Quiet = append(run.Quiet, op)
		}
	}
	// One quiet operation keeps all that stand behind it, however many these are.
	if len(run.Quiet) == 0 || len(run.Quiet)+len(run.Sole) < datatype.CompactAt || !c.compactions.begin(ref, time.Now()) {
		return
	}
	defer func() { c.compactions.end(ref, time.Now()) }()
	var err error
	if run.Copies, err = c.readCounter(ctx, ref, pl); err != nil {
		c.opts.Logger.Debug("coordinator: a counter cannot forget increments yet", "bucket", ref.Bucket, "err", err)
	}
}

// readCounter reads from each member alone what it holds of a counter, hints
// included, for any of them may have an increment that no other has. The owners,
// and those that will be, are read last: what the others hold goes to them.
func (c *Coordinator) readCounter(ctx context.Context, ref object.Ref, pl ring.Placement) ([]object.Object, error) {
	var others, owners []ring.NodeID
	for _, m := range c.replica.View().Ring().Members() {
		switch {
		case !c.usable(m.ID):
			return nil, fmt.Errorf("%s: %w", c.opts.PeerName(m.ID), errDown)
		case slices.Contains(pl.Owners, m.ID) || slices.Contains(pl.Pending, m.ID):
			owners = append(owners, m.ID)
		default:
			others = append(others, m.ID)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, compactTime)
	defer cancel()
	copies, err := c.readEach(ctx, others, ref, pl)
	if err != nil {
		return nil, err
	}
	owned, err := c.readEach(ctx, owners, ref, pl)
	if err != nil {
		return nil, err
	}
	return append(copies, owned...), nil
}

// readEach is all that each of some members holds of a key.
func (c *Coordinator) readEach(ctx context.Context, ids []ring.NodeID, ref object.Ref, pl ring.Placement) ([]object.Object, error) {
	copies := make([]object.Object, len(ids))
	reads, ctx := errgroup.WithContext(ctx)
	for i, id := range ids {
		reads.Go(func() (err error) {
			copies[i], err = c.readFrom(ctx, id, ref, pl)
			return err
		})
	}
	return copies, reads.Wait()
}

// readFrom is all that one member holds of a key, hints included.
func (c *Coordinator) readFrom(ctx context.Context, id ring.NodeID, ref object.Ref, pl ring.Placement) (object.Object, error) {
	if id == c.self {
		return c.read(ref, pl, true)
	}
	span := trace.From(ctx).Call("read", id)
	reply, err := c.readAt(ctx, id, ReadRequest{Ref: ref, Stamp: pl.Hash, Hints: true})
	endSpan(span, err)
	return reply.Object, err
}
