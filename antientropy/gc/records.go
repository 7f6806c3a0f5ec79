package gc

// This file holds the Trimmer's scan of the idempotency records. One scan per round deletes the
// records of the proven keys, enforces the limit on disk space, and plans the next round. Its
// memory does not depend on the number of records.

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/store/datatype"
	"starling/store/object"
)

const (
	// Overdue records may use 1/recordDiskShare of the disk, and at most maxOverdueBytes. The
	// second limit bounds the duration of a scan.
	recordDiskShare = 10
	maxOverdueBytes = 4 << 30
	// recordOverhead is the approximate size of a record's key on disk, where consecutive records
	// share the names of the bucket and key.
	recordOverhead = 20
	// recordSlotMS is the granularity of the time from which records are dropped at the limit.
	recordSlotMS = 60_000
)

// trimClass limits the fraction of time spent trimming. Its floor is high, because the clients that
// cause the pressure also create the records.
var trimClass = throttle.Class{BusyShare: 0.25, Floor: 0.15}

// newPacer returns a function that pauses in proportion to the work since its last call.
func (t *Trimmer) newPacer(ctx context.Context) func() error {
	start := time.Now()
	return func() error {
		err := sleep.For(ctx, trimClass.PauseAfter(time.Since(start), t.opts.Pressure()))
		start = time.Now()
		return err
	}
}

// OverdueRecords returns the approximate size of the records that the last round found older than
// the deduplication window, but could not prove to be unneeded. If it exceeds limit, the newest of
// those records are dropped. OverdueRecords does not block.
func (t *Trimmer) OverdueRecords() (bytes, limit int64) {
	limit = maxOverdueBytes
	if disk := t.opts.DiskBytes(); disk > 0 {
		limit = min(limit, disk/recordDiskShare)
	}
	return t.overdueBytes.Load(), limit
}

// A dueKind says what a proof for a key would allow a scan to delete.
type dueKind uint8

const (
	dueRecords dueKind = 1 + iota
	// duePromise means that the key has no record except its promise.
	duePromise
)

// A recordPlan is the work that a scan leaves for the next round.
type recordPlan struct {
	// keys holds the keys to prove. If there was no room for more, after is the last of them.
	keys  map[object.Ref]dueKind
	after object.Ref
	// dropFromMS is the time from which overdue records exceed the limit, or 0 if all of them fit.
	dropFromMS int64
}

// recordScan is the state of one scan.
type recordScan struct {
	t      *Trimmer
	linked *linkedRound
	proven vectors
	// cutoffMS is the time before which a record must have last changed to be deleted.
	cutoffMS int64
	// nextCutoffMS is the latest cutoffMS that the next round can have.
	nextCutoffMS int64

	key  scannedKey
	next recordPlan
	room budget
	// overdue holds the bytes of the overdue records, by the start of their time slot.
	overdue map[int64]int64
	dropped int
}

// scannedKey caches the facts about the key whose records are being scanned.
type scannedKey struct {
	ref       object.Ref
	isDropped bool
	weight    int
	due       dueKind // the key's entry in the next plan

	// The remaining fields are set by load.
	isLoaded, isReadable, isProven bool
	noted                          []datatype.Tag // sorted
}

// scanRecords scans the records of all partitions. It continues after an error, and returns the
// first.
func (t *Trimmer) scanRecords(ctx context.Context, proven vectors, cutoffMS int64) (err error) {
	s := &recordScan{
		t:            t,
		linked:       t.newLinkedRound(),
		proven:       proven,
		cutoffMS:     cutoffMS,
		nextCutoffMS: cutoffMS + t.maxTimeToNextRound().Milliseconds(),
		next:         recordPlan{keys: map[object.Ref]dueKind{}},
		room:         t.newBudget(),
		overdue:      map[int64]int64{},
	}

	pause := t.newPacer(ctx)
	for p := range uint32(t.local.View().Ring().Config().Partitions) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err = cmp.Or(err, t.local.Records().Prune(p, s.visit, pause))
	}

	s.finish()
	return err
}

// maxTimeToNextRound returns the flush interval, rounded up to a positive multiple of trimInterval.
func (t *Trimmer) maxTimeToNextRound() time.Duration {
	return (t.collector.opts.FlushInterval()/trimInterval + 1) * trimInterval
}

// visit accounts for one record, and reports whether to delete it.
func (s *recordScan) visit(ref object.Ref, op uint64, encoded []byte) bool {
	if ref != s.key.ref {
		s.key = scannedKey{
			ref:       ref,
			isDropped: s.t.local.IsDropped(ref.Bucket),
			weight:    s.linked.weight(ref.Bucket),
			due:       s.next.keys[ref],
		}
	}
	if s.key.isDropped {
		return true
	}

	tag := datatype.Tag(op)
	record, err := datatype.DecodeRecord(encoded)
	isOld := record.ChangedMS < s.cutoffMS
	isOldNextRound := record.ChangedMS < s.nextCutoffMS

	switch {
	case err != nil || !isOldNextRound || !s.load() || s.isNoted(tag):
		s.keepPromise()
		return false
	case tag == datatype.PromiseTag:
		// A record that was added since the last scan would have renewed the promise.
		if isOld && s.key.isProven && s.t.plan.keys[ref] == duePromise {
			return true
		}
		s.schedule(duePromise)
		return false
	case isOld && s.key.isProven:
		return true
	}

	s.schedule(dueRecords)
	return isOld && s.countOverdue(record.ChangedMS, len(encoded))
}

// load reads the object of the current key, once. It reports whether the object is readable.
func (s *recordScan) load() bool {
	k := &s.key
	if !k.isLoaded {
		o, err := s.t.local.Get(k.ref)
		seen, ok := s.proven[k.ref]
		k.isLoaded = true
		k.isReadable = err == nil
		k.isProven = ok && o.Vector.Descends(seen)
		k.noted = slices.Sorted(slices.Values(datatype.NotedTags(o)))
	}
	return k.isReadable
}

func (s *recordScan) isNoted(tag datatype.Tag) bool {
	_, found := slices.BinarySearch(s.key.noted, tag)
	return found
}

// schedule adds the current key to the next round, if it is that key's turn and there is room.
func (s *recordScan) schedule(due dueKind) {
	k := &s.key
	if k.due == due {
		return
	}

	if k.due == 0 {
		if k.weight == 0 || s.room.isSpent() || k.ref.Compare(s.t.plan.after) <= 0 {
			return
		}
		s.room.spend(k.ref, k.weight)
		s.next.after = k.ref
	}

	k.due = due
	s.next.keys[k.ref] = due
}

// keepPromise removes the current key from the next round if only its promise was due. A promise is
// scanned before the other records of its key, and must outlive them.
func (s *recordScan) keepPromise() {
	if k := &s.key; k.due == duePromise {
		k.due = 0
		delete(s.next.keys, k.ref)
		s.room.spend(k.ref, -k.weight)
	}
}

// countOverdue accounts for an old record without a proof, and reports whether it exceeds the
// limit.
func (s *recordScan) countOverdue(changedMS int64, bytes int) (mustDrop bool) {
	s.overdue[changedMS-changedMS%recordSlotMS] += int64(bytes + recordOverhead)

	fromMS := s.t.plan.dropFromMS
	if fromMS == 0 || changedMS < fromMS {
		return false
	}
	s.dropped++
	return true
}

// finish publishes the results of the scan.
func (s *recordScan) finish() {
	if !s.room.isSpent() {
		s.next.after = object.Ref{}
	}

	// The oldest records stay. They date from the start of the outage, when the missing member was
	// most likely to apply an edit that the client then retried elsewhere.
	_, limit := s.t.OverdueRecords()
	var total int64
	for _, slotMS := range slices.Sorted(maps.Keys(s.overdue)) {
		total += s.overdue[slotMS]
		if total > limit && s.next.dropFromMS == 0 {
			s.next.dropFromMS = slotMS
		}
	}

	s.t.plan = s.next
	s.t.overdueBytes.Store(total)
	if s.dropped > 0 {
		s.t.collector.opts.Logger.Warn(
			"dropped idempotency records that exceed their disk space; late duplicates of these edits will count twice",
			"records", s.dropped, "limit_bytes", limit)
	}
}
