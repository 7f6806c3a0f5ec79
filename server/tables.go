package server

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"starling/coordinator/census"
	"starling/gossip/state"
	"starling/internal/backoff"
	"starling/internal/sleep"
	"starling/ring"
	"starling/server/httpapi/dynamodb"
	"starling/store/bucket"
	"starling/store/datatype/register"
	"starling/store/object"
)

// tableCatalog implements [dynamodb.Catalog].
type tableCatalog struct {
	n *Node

	mu sync.Mutex
	// sizes holds the counts of the tables that were described since countedAt, by stored name.
	sizes     map[string]census.BucketCount
	countedAt time.Time
}

// tableLeaseTime exceeds the time of a change, unless its node has paused.
const tableLeaseTime = 10 * time.Second

var tableLeaseBackoff = backoff.Exponential{First: 5 * time.Millisecond, Max: 200 * time.Millisecond}

// ChangeTable holds a lease on the name, because concurrent changes of the registry merge. Two
// calls could otherwise both create a table, or one could undo the other's index.
func (t *tableCatalog) ChangeTable(
	ctx context.Context, name string, change func(bucket.Registry) (bucket.Record, error),
) error {
	// A mistaken request must not end downgrades, which the lease would.
	if m := t.n.knownMap(); !m.Required.Has(state.Tables) {
		if _, err := change(m.Buckets); err != nil {
			return err
		}
		if err := t.n.gossip.Load().Require(state.Tables | state.Transactions); err != nil {
			return err
		}
	}

	release, err := t.lease(ctx, "table "+name)
	if err != nil {
		return err
	}
	defer release()

	_, _, err = bucketChanges{t.n}.ChangeBuckets(ctx, func(reg bucket.Registry) (bucket.Registry, error) {
		next, err := change(reg)
		if err != nil || next == reg.Find(name) {
			return reg, err
		}
		return reg.With(next)
	})
	return err
}

// lease waits until it holds a key of [bucket.Tokens].
func (t *tableCatalog) lease(ctx context.Context, key string) (release func(), _ error) {
	write := func(value object.Sibling, version register.Ballot) (register.Outcome, error) {
		_, _ = rand.Read(value.Op[:]) // rand.Read never fails.
		change := register.Change{Value: value, If: register.Unchanged(version)}
		d, err := t.n.coord.Decide(ctx, bucket.Tokens, key, change)
		return d.Outcome, err
	}

	for attempt := 1; ; attempt++ {
		taken, err := write(object.Sibling{ExpiresMS: t.n.clock.Now().Add(tableLeaseTime).UnixMilli()}, 0)
		if err == nil && !taken.Rejected {
			return func() { _, _ = write(object.Sibling{Tombstone: true}, taken.Version) }, nil // It also expires.
		}
		if err == nil {
			err = sleep.For(ctx, tableLeaseBackoff.Delay(attempt))
		}
		if err != nil {
			return nil, err
		}
	}
}

// tableSizeAge is how long a table's count is reused. Health checks describe tables often.
const tableSizeAge = 5 * time.Minute

// MeasureTable returns zeros if the table cannot be counted now.
func (t *tableCatalog) MeasureTable(ctx context.Context, h bucket.Handle) (items, bytes int64) {
	t.mu.Lock()
	if time.Since(t.countedAt) > tableSizeAge {
		t.sizes, t.countedAt = map[string]census.BucketCount{}, time.Now()
	}
	size, isKnown := t.sizes[h.Stored]
	t.mu.Unlock()

	if !isKnown {
		// A small table is cheap to count, and its users expect the count to be current.
		page, _ := t.n.census.Count(ctx, census.Request{Patterns: []string{h.Name}})
		if len(page.Buckets) > 0 {
			size = page.Buckets[0]
		}
		if size.Keys > 1000 {
			t.mu.Lock()
			t.sizes[h.Stored] = size
			t.mu.Unlock()
		}
	}
	return size.Keys, size.LiveBytes
}

// IndexStates asks the members that are alive.
func (t *tableCatalog) IndexStates(ctx context.Context, h bucket.Handle) map[string]dynamodb.IndexState {
	m, asked := t.n.knownMap(), []ring.NodeID{t.n.id}
	for _, id := range t.n.coord.Health.OtherMembers() {
		if !t.n.coord.Health.IsDown(id) {
			asked = append(asked, id)
		}
	}

	numResponses, numReady, bytes := 0, map[string]int{}, map[string]int64{}
	for _, response := range t.n.lister.IndexStatus(ctx, h.Stored, asked) {
		if response.Err == nil {
			numResponses++
		}
		for _, s := range response.Indexes {
			if bytes[s.Fields] += s.Bytes; s.IsReady {
				numReady[s.Fields]++
			}
		}
	}

	states := map[string]dynamodb.IndexState{}
	for fields, size := range bytes {
		replicas := int64(min(int(m.Settings.Replicas), numResponses))
		states[fields] = dynamodb.IndexState{IsReady: numReady[fields] == numResponses, Bytes: size / replicas}
	}
	return states
}
