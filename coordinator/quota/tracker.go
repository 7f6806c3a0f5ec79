package quota

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
)

const (
	// pollInterval is the time between the starts of two polls, and the timeout of each. A large
	// cluster polls once in intervalPerMember for each member instead.
	pollInterval      = time.Second
	intervalPerMember = 20 * time.Millisecond
)

// Options configures a [Tracker].
type Options struct {
	Coordinator *coordinator.Coordinator
	// UndeclaredMaxBytes is the quota of all undeclared buckets together. Zero means no quota.
	// Otherwise the store must have [store.Options.MetersUndeclared].
	UndeclaredMaxBytes int64
}

// A Tracker knows how much of each quota is used. Create one with [New], and keep [Tracker.Run]
// running. Its methods are safe for concurrent use.
type Tracker struct {
	opts Options
	node *coordinator.Coordinator

	// estimates holds the results of the last poll, by the name of the meter.
	estimates atomic.Pointer[map[string]*estimate]
	// reports holds the members' responses to the last poll. Only Run uses it.
	reports map[ring.NodeID]reportsByMeter
}

type reportsByMeter map[string]report

// New returns a Tracker for the node of o.Coordinator.
func New(o Options) *Tracker { return &Tracker{opts: o, node: o.Coordinator} }

// Use describes one quota.
type Use struct {
	// Bucket is the bucket's name, or "" for all undeclared buckets together.
	Bucket string
	// Bytes is the uncompressed size of the live keys, their values and their index entries, and
	// MaxBytes is the quota. EntryBytes is the part of Bytes that the entries take.
	Bytes, MaxBytes, EntryBytes int64
	// BookkeepingBytes is the size of all else that one replica stores, such as tombstones.
	BookkeepingBytes, MaxBookkeepingBytes int64
	// NeededBytes is the lowest quota that fits all planned indexes. It is 0 if no index is
	// planned.
	NeededBytes int64
	// IsCounting is true while this node reads the data that is older than the quota. Bytes may
	// then be too low.
	IsCounting bool
}

// A tiny value takes about three times its size, and leaves as large a tombstone.
const (
	bookkeepingFactor   = 8
	minBookkeepingBytes = 32 << 20
)

// maxBookkeeping returns the limit on the bookkeeping of a bucket that may hold the given bytes.
func maxBookkeeping(bytes int64) int64 {
	return max(bookkeepingFactor*min(bytes, math.MaxInt64/bookkeepingFactor), minBookkeepingBytes)
}

// Check returns an error that wraps [store.ErrOverQuota] if the bucket with the given stored name
// has reached its quota, or [store.ErrTooMuchBookkeeping] if it has reached that limit.
func (t *Tracker) Check(stored string) error {
	meters := t.node.Replica.Meters().Of(stored)
	if meters == nil {
		return nil
	}

	limit := t.limitOf(meters[store.RowBytes])
	bound := func(m store.Measure) int64 { return t.estimateOf(meters[m]).upperBound() }
	if limit == 0 ||
		bound(store.ValueBytes)+bound(store.EntryBytes) < limit && bound(store.RowBytes) < maxBookkeeping(limit) {
		return nil
	}

	u := t.use(meters)
	subject, setting := "bucket "+u.Bucket+" has", "its max_bytes"
	if u.Bucket == "" {
		subject, setting = "the undeclared buckets together have", "undeclared_max_bytes"
	}

	switch {
	case u.BookkeepingBytes >= u.MaxBookkeepingBytes:
		return fmt.Errorf("%w: %s reached the limit of %s for bookkeeping, which grows with %s",
			store.ErrTooMuchBookkeeping, subject, words.Bytes(u.MaxBookkeepingBytes), setting)
	case u.Bytes >= limit:
		return fmt.Errorf("%w: %s reached %s, which is %s", store.ErrOverQuota, subject, setting, words.Bytes(limit))
	}
	return nil
}

// UseOf returns the quota that applies to the bucket with the given stored name. ok is false if
// there is none.
func (t *Tracker) UseOf(stored string) (_ Use, ok bool) {
	meters := t.node.Replica.Meters().Of(stored)
	if meters == nil {
		return Use{}, false
	}

	u := t.use(meters)
	return u, u.MaxBytes > 0
}

// Uses returns all quotas, sorted by the stored names of their buckets.
func (t *Tracker) Uses() (uses []Use) {
	for _, m := range t.node.Replica.Meters().List() {
		if m.Measure != store.RowBytes {
			continue
		}
		if u, ok := t.UseOf(m.Bucket()); ok {
			uses = append(uses, u)
		}
	}
	return uses
}

func (t *Tracker) use(meters []*store.Meter) Use {
	bytes := func(m store.Measure) int64 { return t.estimateOf(meters[m]).bytes() }
	values, entries := bytes(store.ValueBytes), bytes(store.EntryBytes)

	u := Use{Bytes: values + entries, MaxBytes: t.limitOf(meters[store.RowBytes]), EntryBytes: entries}
	u.Bucket, _, _ = bucket.ParseStoredName(meters[store.RowBytes].Bucket())
	u.IsCounting = slices.ContainsFunc(meters[:store.PlannedBytes], isCounting)

	var planned int64
	for _, m := range meters[store.PlannedBytes:] {
		planned += t.estimateOf(m).bytes()
	}
	if planned > 0 {
		u.NeededBytes = int64(math.Ceil(float64(u.Bytes+planned) / maxPlannedShare))
	}

	// A bucket may have been larger than its quota from the start.
	if u.MaxBookkeepingBytes = maxBookkeeping(max(u.MaxBytes, values)); !u.IsCounting {
		u.BookkeepingBytes = max(0, bytes(store.RowBytes)-values)
	}
	return u
}

func isCounting(m *store.Meter) bool { return m != nil && !m.IsCounted() }

// limitOf returns the quota of a meter. It returns 0 for a meter that is being created or deleted.
func (t *Tracker) limitOf(m *store.Meter) int64 {
	if m.Bucket() == store.Undeclared {
		return t.opts.UndeclaredMaxBytes
	}
	return int64(t.node.Replica.Properties(m.Bucket()).MaxBytes)
}

// estimateOf returns the estimate for a meter, or nil if m is nil. Before its first poll, that
// rests on this node's partitions only.
func (t *Tracker) estimateOf(m *store.Meter) *estimate {
	if m == nil {
		return nil
	}
	if e := t.lastEstimate(m); e != nil {
		return e
	}
	return newEstimate(m, t.ownedPartitions(), nil, nil)
}

// lastEstimate returns nil unless the last poll has covered m.
func (t *Tracker) lastEstimate(m *store.Meter) *estimate {
	if all := t.estimates.Load(); all != nil {
		return (*all)[m.Name()]
	}
	return nil
}

// ownedPartitions reports for each partition whether this node is one of its owners. The replicas
// of other partitions may be incomplete or outdated. It returns nil if the node has no ring yet.
func (t *Tracker) ownedPartitions() []bool {
	v := t.node.Replica.View()
	if v == nil {
		return nil
	}

	isOwned := make([]bool, v.Ring().Config().Partitions)
	for p := range isOwned {
		isOwned[p] = slices.Contains(v.Placement(p).Owners, t.node.Replica.Self())
	}
	return isOwned
}

// Run polls the other members until ctx is done. The node must have a ring.
func (t *Tracker) Run(ctx context.Context) error {
	for {
		began := time.Now()
		members := t.poll(ctx)
		t.node.Replica.Meters().OmitExpired(t.node.NowMS(), t.recountInterval)

		interval := max(pollInterval, time.Duration(members)*intervalPerMember)
		if sleep.For(ctx, interval-time.Since(began)) != nil || ctx.Err() != nil {
			return nil
		}
	}
}

// recountInterval returns the least time between two counts that remove a bucket's expired values
// from its use.
func (t *Tracker) recountInterval(stored string) time.Duration {
	if u, _ := t.UseOf(stored); u.Bytes >= u.MaxBytes/2 {
		return pollInterval
	}
	return 10 * pollInterval
}

// poll replaces the estimates, and returns the number of members that it has queried.
func (t *Tracker) poll(ctx context.Context) (members int) {
	meters := t.node.Replica.Meters().List()
	if len(meters) == 0 {
		t.reports = nil
		t.estimates.Store(&map[string]*estimate{})
		return 0
	}

	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()

	ids := slices.DeleteFunc(t.node.Health.OtherMembers(), t.node.Health.IsDown)
	t.reports, _ = rpc.Gather(ctx, ids, func(ctx context.Context, id ring.NodeID) (reportsByMeter, error) {
		return t.fetchReports(ctx, id, meters)
	})

	isOwned := t.ownedPartitions()
	estimates := make(map[string]*estimate, len(meters))
	for _, m := range meters {
		var reports []report
		for _, byMeter := range t.reports {
			reports = append(reports, byMeter[m.Name()])
		}

		previous := t.lastEstimate(m)
		estimates[m.Name()] = newEstimate(m, isOwned, reports, previous)
		if previous != nil && m.IsCounted() {
			estimates[m.Name()].countedPolls = previous.countedPolls + 1
		}
	}

	t.estimates.Store(&estimates)
	return len(ids)
}

// fetchReports returns a member's reports. The member sends only those that have changed since the
// last poll.
func (t *Tracker) fetchReports(ctx context.Context, id ring.NodeID, meters []*store.Meter) (reportsByMeter, error) {
	reports := make(reportsByMeter, len(meters))

	for some := range slices.Chunk(meters, maxMeters) {
		var req sizesRequest
		for _, m := range some {
			known := t.reports[id][m.Name()]
			reports[m.Name()] = known
			req.Meters = append(req.Meters, knownReport{Meter: m.Name(), Hash: xxhash.Sum64(known)})
		}

		reply, err := sizesMethod.Call(ctx, t.node.Options.Peers, id, req)
		if err != nil {
			return nil, err
		}
		for _, changed := range reply.Changed {
			reports[changed.Meter] = slices.Clone(changed.Report)
		}
	}

	return reports, nil
}

// handleSizes returns the reports that differ from the sender's. A report is empty if this node
// lacks the meter, or is still measuring the planned index that the meter belongs to.
func (t *Tracker) handleSizes(_ context.Context, req sizesRequest) (reply sizesReply, _ error) {
	isOwned := t.ownedPartitions()

	for _, known := range req.Meters {
		var r report
		m := t.node.Replica.Meters().Named(known.Meter)
		if m != nil && (m.Measure != store.PlannedBytes || m.IsCounted()) {
			r = newReport(m, isOwned)
		}

		if xxhash.Sum64(r) != known.Hash {
			reply.Changed = append(reply.Changed, changedReport{Meter: known.Meter, Report: r})
		}
	}

	return reply, nil
}
