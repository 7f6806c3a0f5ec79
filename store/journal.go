package store

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/invariant"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A journal lists the keys of one bucket that have changed in this store, in order. An entry holds
// the name of a key and no value, and is written in the same batch as the change. Package feed
// merges the journals of all nodes into a change feed; docs/design/changes.md describes the design.
//
// This file writes and reads entries. journalset.go starts, stops and trims journals, and timers.go
// adds the entries for values that expire.

// ErrNoJournal means that the store does not have the requested journal. Either it has not been
// started yet, or it has been stopped or replaced.
var ErrNoJournal = errors.New("store: no such journal")

// A Position is a place between two entries of a journal. Positions are comparable only within one
// store and bucket. The zero Position precedes all entries.
type Position struct {
	// Boot is the store's boot counter. A crash can discard the last entries after a reader has
	// seen them, so their offsets are used again. Boot orders the new entries after the discarded
	// ones.
	Boot uint64
	// Offset is the total size of all entries up to this place, in bytes.
	Offset uint64
}

// Compare returns -1 if p is before o, +1 if p is after o, and 0 if they are equal.
func (p Position) Compare(o Position) int {
	return cmp.Or(cmp.Compare(p.Boot, o.Boot), cmp.Compare(p.Offset, o.Offset))
}

// A JournalEntry records that a key has changed.
type JournalEntry struct {
	// End is the position that follows the entry.
	End Position
	Key string
	// Hash is the [object.Object.Hash] of the key after the change, or 0 if it is not known.
	Hash uint64
	// TimeMS is when the entry was written, in Unix milliseconds, or 0 if the node did not know the
	// time. ExpiredMS is not 0 if the change is that a value expired at that time.
	TimeMS, ExpiredMS int64

	// uptime is the value of Journals.uptime when the entry was written.
	uptime uint64 `rpc:"-"`
}

// journal is the in-memory state of one bucket's journal.
type journal struct {
	bucket string
	// id and mode are from the JournalConfig. id is 0 if the journal has been stopped.
	id   uint64
	mode datatype.Mode
	// scan is the progress of Journals.scanForTimers. It is guarded by Journals.mu.
	scan timerScan
	// deleted is the position up to which this boot has deleted entries. It is guarded by
	// Journals.mu.
	deleted Position

	// mu guards the fields below. Changing state also requires Journals.mu, so either lock is
	// enough to read it.
	mu    sync.Mutex
	state journalState
	// end is the offset at which the next entry starts.
	end uint64
	// inFlight holds, in ascending order, the start offsets of the entries that have not been
	// committed yet.
	inFlight []uint64
	// lastCommitted is the greatest start offset of the entries that have been committed.
	lastCommitted uint64
	// grown is closed when more entries become readable. It is nil if no reader is waiting.
	grown chan struct{}
}

// appendBucketPrefix appends the prefix of all journal rows or all timer rows of a bucket.
func appendBucketPrefix(dst []byte, kind byte, bucket string) []byte {
	return append(append(append(dst, kind), bucket...), 0)
}

// rows returns the key range of the journal's entries or timers.
func (j *journal) rows(kind byte) gap {
	start := appendBucketPrefix(nil, kind, j.bucket)
	return gap{start, object.PrefixEnd(start)}
}

// positionBytes is the size of a position in the key of a journal row.
const positionBytes = 4 + 8

// appendEntryKey appends the key of the entry that ends at p.
func (j *journal) appendEntryKey(dst []byte, p Position) []byte {
	dst = binary.BigEndian.AppendUint32(appendBucketPrefix(dst, keys.KindJournal, j.bucket), uint32(p.Boot))
	return binary.BigEndian.AppendUint64(dst, p.Offset)
}

// keyAfter returns a key that sorts after the entries up to p, and before all later ones.
func (j *journal) keyAfter(p Position) []byte { return append(j.appendEntryKey(nil, p), 0) }

// appendHeader appends the part of a journal row's value that precedes the key's name.
func (e *JournalEntry) appendHeader(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, e.Hash)
	for _, n := range [...]uint64{e.uptime, uint64(e.TimeMS), uint64(e.ExpiredMS)} {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}

// positionOf returns the position in the key of a journal row.
func positionOf(key []byte) Position {
	position := key[len(key)-positionBytes:]
	return Position{uint64(binary.BigEndian.Uint32(position)), binary.BigEndian.Uint64(position[4:])}
}

// decodeEntry decodes a journal row.
func decodeEntry(key, value []byte) (e JournalEntry, err error) {
	if len(key) < positionBytes || len(value) < 8 {
		return e, fmt.Errorf("%w: malformed journal row %x", ErrCorrupt, key)
	}

	e.End = positionOf(key)
	e.Hash = binary.BigEndian.Uint64(value)

	value = value[8:]
	var numbers [3]uint64
	for i := range numbers {
		n := 0
		numbers[i], n = binary.Uvarint(value)
		if n <= 0 {
			return e, fmt.Errorf("%w: malformed journal row %x", ErrCorrupt, key)
		}
		value = value[n:]
	}

	e.uptime = numbers[0]
	e.TimeMS = int64(numbers[1])
	e.ExpiredMS = int64(numbers[2])
	e.Key = string(value)
	return e, nil
}

// addEntry adds e to the batch, and returns the offset at which it starts. The caller must commit
// the batch and then pass the offset to j.publish. Until then, readers see no later entry either.
func (set *Journals) addEntry(b *pebble.Batch, j *journal, e JournalEntry) (start uint64) {
	e.TimeMS, e.uptime = set.clock.nowMS(), set.uptime()
	var buf [8 + 3*binary.MaxVarintLen64]byte
	header := e.appendHeader(buf[:0])
	keyBytes := len(j.bucket) + 2 + positionBytes
	valueBytes := len(header) + len(e.Key)

	j.mu.Lock()
	start = j.end
	j.end += uint64(keyBytes + valueBytes)
	e.End = Position{set.boot, j.end}
	j.inFlight = append(j.inFlight, start)
	j.mu.Unlock()

	op := b.SetDeferred(keyBytes, valueBytes)
	j.appendEntryKey(op.Key[:0], e.End)
	finishOp(op, append(append(op.Value[:0], header...), e.Key...), valueBytes)
	return start
}

// publish makes committed entries readable, as soon as all earlier entries have been committed too.
// The arguments are the offsets that addEntry returned.
func (j *journal) publish(starts ...uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()

	before := j.readableEnd()
	for _, start := range starts {
		i, found := slices.BinarySearch(j.inFlight, start)
		if invariant.Enabled && !found {
			invariant.Failf("store: the journal entry at %d is published, but is not in flight", start)
		}

		j.inFlight = slices.Delete(j.inFlight, i, i+1)
		j.lastCommitted = max(j.lastCommitted, start)
	}

	if j.readableEnd() > before {
		j.wakeReaders()
	}
}

// readableEnd returns the offset up to which all entries have been committed. Entries are committed
// out of order, and a reader that advanced past an uncommitted entry would never return to it. The
// caller must hold j.mu.
func (j *journal) readableEnd() uint64 {
	if len(j.inFlight) > 0 {
		return j.inFlight[0]
	}
	return j.end
}

// whenGrown returns a channel that is closed when more entries become readable. The caller must
// hold j.mu.
func (j *journal) whenGrown() <-chan struct{} {
	if j.grown == nil {
		j.grown = make(chan struct{})
	}
	return j.grown
}

// wakeReaders closes the channels that whenGrown has returned. The caller must hold j.mu.
func (j *journal) wakeReaders() {
	if j.grown != nil {
		close(j.grown)
		j.grown = nil
	}
}

// rowChanged adds the timers and the journal entry for a row's new object to the batch.
func (set *Journals) rowChanged(b *pebble.Batch, r *row, next object.Object) {
	// A removal is no change for readers, and the timers of expired values have their own entries.
	isRemoval := r.cause == causeExpiry || r.cause == causePurge || r.cause == causeDrop
	if r.journal == nil || isRemoval || isPromiseOnly(r.old.Object, next) {
		return
	}

	set.updateTimers(b, r, next)
	if r.cause == causeWrite && !register.ReadsAlike(r.old.Object, next) {
		e := JournalEntry{Key: r.ref.Key, Hash: next.Hash(r.ref.Bucket, r.ref.Key)}
		r.staged.entry, r.staged.hasEntry = set.addEntry(b, r.journal, e), true
	}
}

// rowCommitted publishes the entry that rowChanged has added.
func (set *Journals) rowCommitted(r *row) {
	if r.staged.hasEntry {
		r.journal.publish(r.staged.entry)
	}
}

// repairing adds an entry for each recovered object, because it may be newer than the lost one.
func (set *Journals) repairing(r *rebuild) {
	entries := set.newBatch(r.batch)
	entries.addKeys(r.recovered)
	r.afterCommit = append(r.afterCommit, entries.publish)
}

func (set *Journals) repaired()                              {}
func (set *Journals) revert(*pebble.Batch)                   {}
func (set *Journals) partitionDropped(*pebble.Batch, uint32) {}

// journalBatch collects entries that do not accompany a write of their key.
type journalBatch struct {
	set     *Journals
	batch   *pebble.Batch
	pending map[*journal][]uint64
}

func (set *Journals) newBatch(b *pebble.Batch) *journalBatch {
	return &journalBatch{set: set, batch: b, pending: map[*journal][]uint64{}}
}

func (b *journalBatch) add(j *journal, e JournalEntry) {
	b.pending[j] = append(b.pending[j], b.set.addEntry(b.batch, j, e))
}

// addKeys adds an entry for each of the keys whose bucket has a journal.
func (b *journalBatch) addKeys(refs []object.Ref) {
	for _, ref := range refs {
		if j := b.set.find(ref.Bucket); j != nil {
			b.add(j, JournalEntry{Key: ref.Key})
		}
	}
}

// publish must be called once the batch has been committed.
func (b *journalBatch) publish() {
	for j, starts := range b.pending {
		j.publish(starts...)
	}
}

// commit commits the batch without a sync, and publishes its entries.
func (b *journalBatch) commit() {
	if b.batch.Empty() {
		_ = b.batch.Close() // only releases memory
		return
	}
	b.set.engine.applyNoSync(b.batch)
	b.publish()
}

// AddKeys adds a journal entry for each of the keys whose bucket has a journal, although the
// keys have not changed. The entries are durable after the next sync. It can fail with
// [ErrDiskFull] or [ErrClosed].
func (set *Journals) AddKeys(refs []object.Ref) error {
	if len(refs) == 0 || !set.hasActive() {
		return nil
	}
	if !set.engine.gate.enter() {
		return ErrClosed
	}
	defer set.engine.gate.leave()

	if err := set.engine.admitDelete(); err != nil {
		return err
	}

	set.mu.Lock()
	defer set.mu.Unlock()

	b := set.newBatch(set.engine.db.NewBatch())
	b.addKeys(refs)
	b.commit()
	return nil
}

// AddPartition calls [Journals.AddKeys] for all keys of a partition. It can also fail with
// [ErrCorrupt].
func (set *Journals) AddPartition(partition uint32) (err error) {
	for _, j := range set.listActive() {
		var refs []object.Ref
		start, end := keys.BucketRange(keys.KindData, partition, j.bucket)
		set.engine.scan(partition, start, end, func(key, _ []byte) error {
			ref, err := keys.ParseData(key)
			refs = append(refs, ref)
			if err == nil && len(refs) == journalBatchRows {
				refs, err = nil, set.AddKeys(refs)
			}
			return err
		}, func(scanErr error) { err = scanErr })

		if err = cmp.Or(err, set.AddKeys(refs)); err != nil {
			return err
		}
	}

	return nil
}

// Limits of one call of [Journals.Read].
const (
	// MaxJournalPage is the maximum number of entries in a page.
	MaxJournalPage = 512
	// maxJournalPageBytes is the total size of keys at which a page ends.
	maxJournalPageBytes = 32 << 10
	// maxJournalScan limits the entries that are examined, including those that do not match.
	maxJournalScan = 16 << 10
)

// A JournalQuery selects entries of a journal.
type JournalQuery struct {
	// Bucket is the bucket's stored name, and ID is the [JournalConfig.ID] of its journal.
	Bucket string
	ID     uint64
	// After is the position at which to start, and Prefix selects the entries of matching keys.
	After  Position
	Prefix string
	// NotBeforeMS, unless 0, omits the entries that were written before this time.
	NotBeforeMS int64
	// Limit is the maximum number of entries, up to [MaxJournalPage]. If it is 0, the page only
	// describes the journal.
	Limit int
}

// A JournalPage is the result of a [JournalQuery].
type JournalPage struct {
	// Entries are all the selected entries between the query's After and Next, in order.
	Entries []JournalEntry
	Next    Position
	// Tail is the end of the journal. It follows every entry whose write had returned before the
	// last call of [Journals.Wait].
	Tail Position
	// HasGap is true if entries that the query selects may have been deleted.
	HasGap bool
	// LogLossBoot is the last boot that began without a complete write-ahead log, or 0. The entries
	// of earlier boots may be incomplete, along with their rows.
	LogLossBoot uint64
	// Confirmed is true if [Journals.Confirm] has been called.
	Confirmed bool
}

// Wait waits until the entries of all writes to a bucket that have returned are readable.
// That takes time only if an earlier entry is still being committed. Wait fails only if
// ctx is done.
func (set *Journals) Wait(ctx context.Context, bucket string) error {
	j := set.find(bucket)
	if j == nil {
		return nil
	}

	j.mu.Lock()
	for last := j.lastCommitted; j.readableEnd() < last; j.mu.Lock() {
		grown := j.whenGrown()
		j.mu.Unlock()
		select {
		case <-grown:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	j.mu.Unlock()
	return nil
}

// Read returns a page of a journal, and a channel that is closed when the journal has grown
// beyond the page's Tail or has been stopped. A reader never delays writes. Read can fail
// with [ErrNoJournal], [ErrCorrupt] or [ErrClosed].
func (set *Journals) Read(q JournalQuery) (page JournalPage, grown <-chan struct{}, err error) {
	if !set.engine.gate.enter() {
		return page, nil, ErrClosed
	}
	defer set.engine.gate.leave()

	j := set.find(q.Bucket)
	if j == nil || j.id != q.ID {
		return page, nil, fmt.Errorf("%w: journal %d of bucket %q", ErrNoJournal, q.ID, q.Bucket)
	}

	hasGap := func() bool { return q.After.Compare(j.state.Trimmed) < 0 && j.state.TrimmedMS >= q.NotBeforeMS }

	j.mu.Lock()
	page.HasGap = hasGap() // restoreJournal may close the gap after the entries have been read
	page.Tail = Position{set.boot, j.readableEnd()}
	grown = j.whenGrown()
	j.mu.Unlock()

	page.Next = q.After
	if q.Limit > 0 && q.After.Compare(page.Tail) < 0 {
		err = set.readEntries(j, q, &page)
	}

	// Read the trim position again. It is advanced before entries are deleted, so it covers any
	// entry that was missing above.
	j.mu.Lock()
	defer j.mu.Unlock()

	page.HasGap = page.HasGap || hasGap()
	page.Confirmed = j.state.Confirmed
	page.LogLossBoot = set.logLossBoot
	return page, grown, err
}

// readEntries sets the Entries and Next of a page whose Tail is set.
func (set *Journals) readEntries(j *journal, q JournalQuery, page *JournalPage) error {
	examined, keyBytes := 0, 0
	err := set.engine.visitRange(j.keyAfter(q.After), j.keyAfter(page.Tail), func(key, value []byte) error {
		e, err := decodeEntry(key, value)
		if err != nil {
			return err
		}

		// If the clock has gone back since the timer fired, rewindTimers has set the timer again. A
		// reader must not stop at this entry until the value really expires.
		if firedMS := set.firedMS.Load(); firedMS > 0 && e.ExpiredMS > firedMS {
			e.ExpiredMS = 0
		}
		if strings.HasPrefix(e.Key, q.Prefix) && (e.TimeMS == 0 || e.TimeMS >= q.NotBeforeMS) {
			page.Entries = append(page.Entries, e)
			keyBytes = keyBytes + len(e.Key)
		}

		page.Next = e.End
		examined++
		if len(page.Entries) >= min(q.Limit, MaxJournalPage) ||
			keyBytes >= maxJournalPageBytes || examined == maxJournalScan {
			return errStop
		}
		return nil
	})
	if err == nil {
		page.Next = page.Tail
	}

	return ignoreStop(err)
}

func ignoreStop(err error) error {
	if errors.Is(err, errStop) {
		return nil
	}
	return err
}

// WaitDurable waits until the object that an earlier read returned for a key is on disk. It applies
// to buckets with a journal, whose writes are synced under every durability setting. It returns
// immediately in the common case. The only possible error is [ErrClosed].
func (s *Store) WaitDurable(ref object.Ref) error {
	return s.engine.waitFor(s.stripes.forKey(ref).lastCommit())()
}
