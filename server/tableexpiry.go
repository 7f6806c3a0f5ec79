package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype/register"
	"starling/store/document"
	"starling/store/index"
	"starling/store/object"
	"starling/store/table"
)

// This file deletes the items whose time to live has passed. The first healthy owner of each
// partition finds them in its own index, and deletes each one unless it has changed.

const (
	tableExpiryInterval = 10 * time.Second
	// expiryGrace is how long an item stays after a write, even if it has expired. DynamoDB takes
	// days, so programs expect to read back an expired item that they have just written.
	expiryGrace = 30 * time.Second
	// maxExpiryAge is the age beyond which DynamoDB takes a time for a mistake, and ignores it.
	maxExpiryAge = 5 * 365 * 24 * time.Hour

	expiryBatch, concurrentExpiries = 256, 16
)

// expireItems runs until ctx is done.
func (n *Node) expireItems(ctx context.Context) error {
	for range sleep.Ticks(ctx, tableExpiryInterval) {
		for _, r := range n.knownMap().Buckets {
			if s := r.Properties.Schema(); s == nil || s.TimeToLiveAttribute == "" || n.clock.Check() != nil {
				continue
			}
			if err := n.expireItemsOf(ctx, r.Handle()); err != nil && ctx.Err() == nil {
				n.log.Debug("failed to delete expired items; will retry", "table", r.Name, "err", err)
			}
		}
	}
	return nil
}

// firstOwned returns the partitions whose first healthy owner is this node.
func (n *Node) firstOwned() (partitions []uint32) {
	v := n.local.View()
	for p := range n.partitions() {
		owners := v.Placement(p).Owners
		if order, _ := n.coord.Health.InRingOrder(owners); len(order) > 0 && owners[order[0]] == n.id {
			partitions = append(partitions, uint32(p))
		}
	}
	return partitions
}

// expireItemsOf returns after about one interval, so that a large table does not delay the others.
func (n *Node) expireItemsOf(ctx context.Context, h bucket.Handle) error {
	began, now := time.Now(), n.clock.Now()
	bound := func(t time.Time) document.Bound {
		return document.Bound{Term: document.NumberTerm(strconv.FormatInt(t.Unix(), 10))}
	}

	q := index.Query{Layout: index.Layout{Fields: h.ActiveIndexes()[table.ExpiryIndex]}}
	q.Range = document.Range{Low: bound(now.Add(-maxExpiryAge)), High: bound(now)}

	scan := store.EntryScan{Index: index.NewConfig(h.Stored, h.Mode, q.Layout), Prefixes: q.Prefixes()}
	scan.Partitions = n.firstOwned()
	scan.Span, _ = q.Span()

	var failure error
	for time.Since(began) < tableExpiryInterval && n.local.Properties(h.Stored).Table == h.Table {
		start := time.Now()
		due, err := n.store.Indexes().Scan(ctx, scan, expiryBatch, 64*expiryBatch)
		if err != nil {
			return err
		}

		var deletes errgroup.Group
		deletes.SetLimit(concurrentExpiries)
		for _, position := range due.Positions {
			deletes.Go(func() error { return n.deleteIfExpired(ctx, h.Stored, q.KeyOf(position), &q) })
		}

		// A partition without a quorum must not keep the items of the others.
		if failure = cmp.Or(deletes.Wait(), failure); due.Done {
			break
		}

		scan.Span = scan.Span.Past(due.UpTo)
		if err := sleep.For(ctx, indexBuildClass.PauseAfter(time.Since(start), n.pressure())); err != nil {
			return err
		}
	}
	return failure
}

// deleteIfExpired deletes the version of an item that this node has, if expired selects it.
func (n *Node) deleteIfExpired(ctx context.Context, stored, key string, expired *index.Query) error {
	partition := uint32(ring.Partition(stored, key, n.partitions()))
	o, err := n.store.Get(object.Ref{Partition: partition, Bucket: stored, Key: key})

	item := register.VisibleValue(o)
	if _, isDue := expired.FirstPosition(key, item.Siblings); !isDue ||
		n.clock.Now().Sub(time.UnixMilli(item.Siblings[0].ModifiedMS)) < expiryGrace {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.DefaultTimeout)
	defer cancel()

	change := register.Change{Value: object.Sibling{Tombstone: true}}
	change.If = register.Unchanged(register.BallotsOf(item.Vector).Accepted)
	_, _ = rand.Read(change.Value.Op[:]) // rand.Read never fails.

	_, err = n.coord.Decide(ctx, stored, key, change)
	return err
}
