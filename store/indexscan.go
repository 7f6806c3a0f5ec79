package store

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/index"
	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// An EntryScan selects entries of one index. See [index.Query] for prefixes and positions.
type EntryScan struct {
	Index    index.Config
	Prefixes []string
	// Span and Floor are the results of [index.Query.Span].
	Span  object.Span
	Floor string
	// Partitions lists, in ascending order, the partitions whose entries are wanted.
	Partitions []uint32
	// NowMS is the time, in Unix milliseconds, by which the keys of unwanted entries have expired.
	NowMS int64
}

// ScannedEntries is the result of [Indexes.Scan].
type ScannedEntries struct {
	// Positions holds the positions of the wanted entries, in the span's order.
	Positions []string
	// Links holds the [index.Entry.Links] of each position, or is nil if none has any.
	Links []string
	// Done is true if no entry follows. Otherwise the scan has covered the positions up to and
	// including UpTo.
	Done bool
	UpTo string
	// Oversized holds the wanted keys whose entry is [index.Oversized].
	Oversized []string
	// Skipped is the number of unwanted and deleted entries that the scan has passed.
	Skipped int
}

// maxScannedBytes ends a scan whose positions are long.
const maxScannedBytes = 2 << 20

// Scan returns the first limit wanted entries from one snapshot. It stops earlier once it has read
// maxRows entries, wanted or not. Scan can fail with [ErrIndexNotReady], [ErrCorrupt], [ErrClosed],
// [index.ErrTooManyEntries] or the error of ctx. Like [Store.Get], it does not treat a key of
// [LostKeys.List] as absent.
func (x *Indexes) Scan(ctx context.Context, scan EntryScan, limit, maxRows int) (res ScannedEntries, err error) {
	res.Done = true
	rows, size := 0, 0

	oversized, deleted, err := x.visitEntries(ctx, scan, func(e *foundEntry) bool {
		if len(res.Positions) >= limit || rows >= maxRows || size >= maxScannedBytes {
			res.Done = false
			return false
		}

		rows++
		if res.UpTo = string(e.position); e.part < 0 {
			return true
		}

		if len(e.links) > 0 {
			res.Links = append(padLinks(res.Links, len(res.Positions)), string(e.links))
		}
		res.Positions = append(res.Positions, res.UpTo)
		size += len(e.position) + len(e.links)
		return true
	})

	if res.Done {
		res.UpTo = ""
	}
	if res.Links != nil {
		res.Links = padLinks(res.Links, len(res.Positions))
	}
	for _, e := range oversized {
		res.Oversized = append(res.Oversized, string(e.position))
	}

	res.Skipped = rows - len(res.Positions) + deleted
	return res, err
}

func padLinks(links []string, n int) []string { return append(links, make([]string, n-len(links))...) }

// shortBuild is the age up to which a scan waits for the build of an index. An application that
// declares a new bucket can thus query it at once.
const shortBuild = 500 * time.Millisecond

// findReady returns the index with the given configuration, if it is ready.
func (x *Indexes) findReady(ctx context.Context, c index.Config) (*secondaryIndex, error) {
	ix := x.find(c)
	if ix == nil {
		return nil, fmt.Errorf("%w: this node has not received its definition", ErrIndexNotReady)
	}

	if !ix.isReady() {
		select {
		case <-ix.ready:
		case <-ctx.Done():
		case <-time.After(shortBuild - time.Since(ix.began)):
		}
	}

	if ix.pause.Load() != nil {
		return nil, fmt.Errorf("%w: this node has paused its build, which lacks room", ErrIndexNotReady)
	}
	if p := ix.progress.Load(); p.Next != nil {
		return nil, fmt.Errorf("%w: this node is building it, and has read %d keys", ErrIndexNotReady, p.Keys)
	}
	return ix, nil
}

// manyDeletedEntries is the number of deleted entries from which a scan counts them as garbage.
const manyDeletedEntries = 1024

// A foundEntry is an entry that a scan has reached. It is valid until the scan continues.
type foundEntry struct {
	position []byte
	entryValue
	// part is the place of the entry's partition in [EntryScan.Partitions], or -1 if the entry is
	// not wanted.
	part int
}

// visitEntries calls visit for each distinct position of a scan, in order, until visit returns
// false. It returns the wanted entries that are [index.Oversized], whose positions are their keys,
// and the number of deleted entries that Pebble has stepped over.
func (x *Indexes) visitEntries(
	ctx context.Context, scan EntryScan, visit func(*foundEntry) bool,
) (oversized []foundEntry, deleted int, err error) {
	ix, err := x.findReady(ctx, scan.Index)
	if err != nil {
		return nil, 0, err
	}

	if !x.engine.gate.enter() {
		return nil, 0, ErrClosed
	}
	defer x.engine.gate.leave()

	x.engine.pacer.MarkUsed()
	if x.store.lost.hidesKeysOf(ix.Bucket, scan.Partitions) {
		return nil, 0, errLostKey
	}

	it, err := x.engine.db.NewIter(keys.RangeOptions(keys.EntryRange(ix.id)))
	if err != nil {
		return nil, 0, base.Wrap("reading an index", err)
	}

	m := entryMerger{store: x.store, it: it, isReverse: scan.Span.Reverse}
	if !x.isCurrent(ix) {
		err = fmt.Errorf("%w: this node has just dropped it", ErrIndexNotReady)
	} else if err = m.run(ctx, ix, scan, visit); err == nil {
		oversized, err = m.readOversized(ctx, ix, scan)
	}

	// Deleted entries slow down every scan until they are compacted, as in front of a queue. A step
	// over one costs about as much as compacting 8 bytes, so counting each step as a byte of
	// garbage starts the compaction once the scans have wasted as much time as it takes.
	stats := it.Stats()
	deleted = max(0, int(stats.InternalStats.PointCount)-m.rows)
	if deleted >= manyDeletedEntries {
		x.store.garbage.add(entryGarbage+ix.id, int64(deleted))
	}

	return oversized, deleted, cmp.Or(err, base.Wrap("reading an index", it.Close()))
}

// An entryHead is the next entry under one prefix of a scan.
type entryHead struct {
	// start and end are the bounds of the rows that remain, and skip is the length of the part of
	// their keys that precedes the position.
	start, end []byte
	skip       int
	key, value []byte
}

// newEntryHead returns a head that has not been read yet, or nil if span is empty.
func newEntryHead(ix *secondaryIndex, prefix string, span object.Span) *entryHead {
	common := keys.AppendEntry(nil, ix.id, prefix, "")
	h := &entryHead{
		start: append(keys.AppendEntry(nil, ix.id, prefix, span.After), 0), // the immediate successor
		end:   keys.AppendEntry(nil, ix.id, prefix, span.Before),
		skip:  len(common),
	}

	switch {
	case span.Before != "":
	case prefix == "":
		h.end = keys.AppendEntry(nil, ix.id, index.Skipped, "")
	default:
		h.end = object.PrefixEnd(common)
	}

	if bytes.Compare(h.start, h.end) >= 0 {
		return nil
	}
	return h
}

// headsOf returns the heads of a scan whose span is the given one.
func headsOf(ix *secondaryIndex, scan EntryScan, span object.Span) (heads []*entryHead) {
	spans := []object.Span{span}
	if scan.Floor != "" {
		spans = append(spans, span)
		spans[0].Before = min(cmp.Or(span.Before, scan.Floor), object.PrefixEnd(index.Any))
		spans[1].After = max(span.After, scan.Floor)
	}

	for _, prefix := range scan.Prefixes {
		for _, span := range spans {
			if h := newEntryHead(ix, prefix, span); h != nil {
				heads = append(heads, h)
			}
		}
	}
	return heads
}

func (h *entryHead) position() []byte { return h.key[h.skip:] }

// An entryMerger merges the entries under several prefixes by their positions. It is a heap of the
// prefixes that have entries left. They share one iterator, which seeks whenever another prefix
// comes first.
type entryMerger struct {
	store     *Store
	it        *pebble.Iterator
	isReverse bool
	heads     []*entryHead
	current   *entryHead // the head at whose entry the iterator stands
	rows      int        // the number of entries read
	// hasExpired holds the results of checkExpiry, by key.
	hasExpired map[string]bool
}

// Len, Less, Swap and Push implement [heap.Interface].
func (m *entryMerger) Len() int { return len(m.heads) }
func (m *entryMerger) Less(i, j int) bool {
	return (bytes.Compare(m.heads[i].position(), m.heads[j].position()) < 0) != m.isReverse
}
func (m *entryMerger) Swap(i, j int) { m.heads[i], m.heads[j] = m.heads[j], m.heads[i] }
func (m *entryMerger) Push(h any)    { m.heads = append(m.heads, h.(*entryHead)) }

// Pop implements [heap.Interface].
func (m *entryMerger) Pop() any {
	m.heads = m.heads[:len(m.heads)-1]
	return nil
}

// run implements [Indexes.visitEntries].
func (m *entryMerger) run(ctx context.Context, ix *secondaryIndex, scan EntryScan, visit func(*foundEntry) bool) error {
	for _, h := range headsOf(ix, scan, scan.Span) {
		if m.advance(h) {
			heap.Push(m, h)
		}
		if err := m.err(); err != nil {
			return err
		}
	}

	// A document with several of the prefixes has the same position under each.
	var last []byte
	var e foundEntry
	for len(m.heads) > 0 {
		h := m.heads[0]
		if !bytes.Equal(h.position(), last) {
			if err := m.describe(&e, ix, &scan, h); err != nil || !visit(&e) {
				return err
			}
		}

		if last = append(last[:0], h.position()...); m.advance(h) {
			heap.Fix(m, 0)
		} else {
			heap.Pop(m)
		}
		if err := cmp.Or(m.err(), ctx.Err()); err != nil {
			return err
		}
	}

	return nil
}

// describe sets e to the entry of h.
func (m *entryMerger) describe(e *foundEntry, ix *secondaryIndex, scan *EntryScan, h *entryHead) (err error) {
	if e.entryValue, err = decodeEntryValue(h.value); err != nil {
		return err
	}

	part, isWanted := slices.BinarySearch(scan.Partitions, e.partition)
	hasExpired := e.liveUntilMS <= scan.NowMS
	if isWanted && hasExpired && !ix.IsLegacy {
		hasExpired, err = m.checkExpiry(ix.refOf(h.key, e.partition), scan.NowMS)
	}

	if e.position, e.part = h.position(), part; !isWanted || hasExpired {
		e.part = -1
	}
	return err
}

// refOf returns the data row that an entry belongs to.
func (ix *secondaryIndex) refOf(entryKey []byte, partition uint32) object.Ref {
	terms := string(entryKey[keys.PartitionBytes:])
	key, isOversized := strings.CutPrefix(terms, index.Oversized)
	if !isOversized {
		key = ix.layout.SkipTerms(terms, len(ix.layout.Fields))
	}
	return object.Ref{Partition: partition, Bucket: ix.Bucket, Key: key}
}

// checkExpiry reports whether all values of a key have expired.
func (m *entryMerger) checkExpiry(ref object.Ref, nowMS int64) (bool, error) {
	if hasExpired, isKnown := m.hasExpired[ref.Key]; isKnown {
		return hasExpired, nil
	}
	if m.hasExpired == nil {
		m.hasExpired = map[string]bool{}
	}

	o, err := m.store.Get(ref)
	m.hasExpired[ref.Key] = o.DeadAtMS() <= nowMS
	return m.hasExpired[ref.Key], err
}

// readOversized returns the wanted entries that are [index.Oversized], from the iterator's
// snapshot.
func (m *entryMerger) readOversized(
	ctx context.Context, ix *secondaryIndex, scan EntryScan,
) (found []foundEntry, _ error) {
	m.heads, m.isReverse = nil, false
	scan.Prefixes, scan.Span, scan.Floor = []string{index.Oversized}, object.Span{}, ""

	err := m.run(ctx, ix, scan, func(e *foundEntry) bool {
		if e.part >= 0 {
			found = append(found, foundEntry{position: bytes.Clone(e.position), partition: e.partition, part: e.part})
		}
		return len(found) <= ix.layout.MaxOversized()
	})

	if len(found) > ix.layout.MaxOversized() {
		return nil, fmt.Errorf("%w: over %d documents exceed the limit, such as %.100q",
			index.ErrTooManyEntries, ix.layout.MaxOversized(), found[0].position)
	}
	return found, err
}

// err returns the error of the last step. The next seek would clear it.
func (m *entryMerger) err() error { return base.Wrap("reading an index", m.it.Error()) }

// advance reads the next entry of h, and reports whether there is one.
func (m *entryMerger) advance(h *entryHead) (ok bool) {
	switch {
	case m.current == h && m.isReverse:
		ok = m.it.Prev()
	case m.current == h:
		ok = m.it.Next()
	default:
		m.current = h
		ok = m.seekPast(h)
	}

	if ok {
		m.rows++
		h.key = append(h.key[:0], m.it.Key()...)
		h.value = append(h.value[:0], m.it.Value()...)
	}
	return ok
}

// seekPast moves the iterator to the entry that follows the last entry of h.
func (m *entryMerger) seekPast(h *entryHead) bool {
	m.it.SetBounds(h.start, h.end)

	switch {
	case m.isReverse && h.key == nil:
		return m.it.Last()
	case m.isReverse:
		return m.it.SeekLT(h.key)
	case h.key == nil:
		return m.it.First()
	}
	return m.it.SeekGE(append(h.key, 0))
}
