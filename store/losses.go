package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

const (
	// maxSuspects bounds how many damaged tables wait to be looked into. A read of
	// one that was left out names it again.
	maxSuspects = 256
	// lookAgain is how soon a table in which no damage was found is looked into
	// again. Reads that began before a damaged table was replaced still name it.
	lookAgain = time.Minute
)

// loss is what damaged tables, or rows, took from a store: partitions that have
// to be repaired together. A damaged block may have held rows of several.
type loss struct {
	partitions []uint32 // sorted
	tables     []string // paths
	gaps       []gap    // in order, and apart
}

// losses keeps what was lost and is not repaired yet.
type losses struct {
	mu       sync.Mutex
	list     []loss
	suspects []string             // damaged tables to be looked into
	looked   map[string]time.Time // tables that were, or wait for it
	untold   bool                 // somebody is to be told of the list
	work     chan struct{}
	any      atomic.Bool // there is a loss or a suspect
}

func newLosses() *losses {
	return &losses{looked: make(map[string]time.Time), work: make(chan struct{}, 1)}
}

// changed gives mu back after a change of the list or the suspects.
func (l *losses) changed() {
	l.any.Store(len(l.list)+len(l.suspects) > 0)
	l.mu.Unlock()
}

// has reports whether a partition is known to have lost rows.
func (l *losses) has(partition uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.list, func(n loss) bool {
		_, found := slices.BinarySearch(n.partitions, partition)
		return found
	})
}

// swallowed reports whether a gap begins before a range and ends behind it, so that
// nothing in it can be read.
func (l *losses) swallowed(start, end []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.list, func(n loss) bool {
		return slices.ContainsFunc(n.gaps, func(g gap) bool {
			return bytes.Compare(g.start, start) < 0 && bytes.Compare(end, g.end) < 0
		})
	})
}

// add takes in a loss, together with those that it shares a partition with, or
// the edge of a gap.
func (l *losses) add(n loss) {
	l.mu.Lock()
	defer l.changed()
	l.list = slices.DeleteFunc(l.list, func(o loss) bool {
		if !n.meets(o) {
			return false
		}
		n = n.with(o)
		return true
	})
	l.list = append(l.list, n)
	l.untold = true
	l.wake()
}

// meets reports whether two losses have to be repaired together.
func (n loss) meets(o loss) bool {
	return slices.ContainsFunc(n.partitions, func(p uint32) bool {
		_, found := slices.BinarySearch(o.partitions, p)
		return found
	}) || slices.ContainsFunc(n.gaps, func(g gap) bool { return slices.ContainsFunc(o.gaps, g.touches) })
}

func (n loss) with(o loss) loss {
	n.partitions = slices.Concat(n.partitions, o.partitions)
	slices.Sort(n.partitions)
	n.partitions = slices.Compact(n.partitions)
	n.tables = slices.Concat(n.tables, o.tables)
	n.gaps = joined(slices.Concat(n.gaps, o.gaps))
	return n
}

// suspect asks for a look into a damaged table.
func (l *losses) suspect(table string, now time.Time) {
	l.mu.Lock()
	defer l.changed()
	if until, ok := l.looked[table]; ok && now.Before(until) || len(l.suspects) == maxSuspects {
		return
	}
	l.looked[table] = now.Add(24 * 365 * time.Hour) // until it was
	l.suspects = append(l.suspects, table)
	l.wake()
}

// forgive has a table looked into again, from some time on, if it is named again.
func (l *losses) forgive(table string, from time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.looked[table] = from
}

// wake lets the worker look for work. mu is held.
func (l *losses) wake() {
	select {
	case l.work <- struct{}{}:
	default:
	}
}

// next gives a table to be looked into, which stays in the list until
// lookedInto is called, or "", and whether somebody is to be told of a loss.
func (l *losses) next() (table string, tell bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.suspects) > 0 {
		return l.suspects[0], false
	}
	tell = l.untold
	l.untold = false
	return "", tell
}

// lookedInto takes the first table off the list.
func (l *losses) lookedInto() {
	l.mu.Lock()
	defer l.changed()
	l.suspects = l.suspects[1:]
}

// forget takes note that a partition was dropped. It may lose rows again.
func (l *losses) forget(partition uint32) {
	l.mu.Lock()
	defer l.changed()
	l.list = slices.DeleteFunc(l.list, func(n loss) bool {
		return len(n.gaps) == 0 && slices.Equal(n.partitions, []uint32{partition})
	})
}

// healed takes note that a loss is repaired, unless more came to it. A table that is
// named after that has another damage, or is read by who began before.
func (l *losses) healed(n loss, now time.Time) {
	l.mu.Lock()
	defer l.changed()
	l.list = slices.DeleteFunc(l.list, func(o loss) bool {
		return slices.Equal(n.partitions, o.partitions) && len(n.gaps) == len(o.gaps)
	})
	for _, table := range n.tables {
		l.looked[table] = now
	}
}

// find gives the loss of just these partitions.
func (l *losses) find(partitions []uint32) (loss, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.list, func(n loss) bool { return slices.Equal(n.partitions, partitions) })
	if i < 0 {
		return loss{}, false
	}
	return l.list[i], true
}

// Damaged lists the partitions that lost rows, in groups that [Store.Repair]
// repairs together. A group may have none, where what was lost can be made anew.
func (s *Store) Damaged() [][]uint32 {
	s.losses.mu.Lock()
	defer s.losses.mu.Unlock()
	groups := make([][]uint32, len(s.losses.list))
	for i, n := range s.losses.list {
		groups[i] = slices.Clone(n.partitions)
	}
	return groups
}

// failed wraps an error of the engine. A partition with rows that are damaged has
// to be repaired.
func (s *Store) failed(doing string, partition uint32, err error) error {
	return s.lost(partition, wrap(doing, err))
}

// lost is failed for an error that is wrapped already, or nil.
func (s *Store) lost(partition uint32, err error) error {
	// The engine tells of a damaged table itself, which is looked into for all that it
	// lost. A row that is no object has nobody else to tell.
	if !errors.Is(err, ErrCorrupt) || pebble.ExtractDataCorruptionInfo(err) != nil || s.losses.has(partition) {
		return err
	}
	s.log.Error("partition lost rows", "partition", partition, "error", err)
	s.giveUp(loss{partitions: []uint32{partition}})
	return err
}

// giveUp has the partitions of a loss repaired. They lost their memory, so their
// actors must not mint again.
func (s *Store) giveUp(n loss) {
	for _, p := range n.partitions {
		if !s.losses.has(p) {
			s.actors.drop(p)
		}
	}
	s.losses.add(n)
}

// watchLosses looks into damaged tables, and tells that something was lost, until
// ctx is done.
func (s *Store) watchLosses(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.losses.work:
		}
		table, tell := s.losses.next()
		for ; table != "" && ctx.Err() == nil; table, tell = s.losses.next() {
			if _, err := s.lookInto(table); err != nil {
				s.log.Error("looking into a damaged table", "table", table, "error", err)
			}
			s.losses.lookedInto()
		}
		if tell {
			s.opts.OnDamage()
		}
	}
}

// lookInto finds out what a damaged table lost, and reports whether it lost anything.
func (s *Store) lookInto(table string) (lost bool, err error) {
	gaps, err := s.gapsOf(table)
	var partitions []uint32
	if err == nil && len(gaps) > 0 {
		partitions, err = s.losersOf(gaps)
	}
	if err != nil || len(gaps) == 0 {
		s.losses.forgive(table, time.Now().Add(lookAgain))
		return false, err
	}
	n := loss{partitions: partitions, tables: []string{table}, gaps: gaps}
	s.log.Error("a table is damaged", "table", table, "partitions", len(n.partitions), "gaps", len(gaps))
	s.giveUp(n)
	return true, nil
}

// damaged returns a distance n of up to far behind which partitions can be
// read again, with leaps that grow and then halve: a seek into the gap behind
// a damaged block fails for as many partitions as the gap has.
func damaged(far uint32, readable func(n uint32) bool) uint32 {
	bad, leap := uint32(0), uint32(1)
	for leap <= far && !readable(leap) {
		bad, leap = leap, leap*2
	}
	good := min(leap, far+1)
	return bad + uint32(sort.Search(int(good-bad-1), func(i int) bool { return readable(bad + 1 + uint32(i)) }))
}

// gap is a range of keys, without its end, that a damaged table may have had rows
// in and cannot give. It begins and ends between two cells.
type gap struct{ start, end []byte }

func (g gap) touches(o gap) bool {
	return bytes.Compare(g.start, o.end) <= 0 && bytes.Compare(o.start, g.end) <= 0
}

// joined sorts gaps and makes one of those that touch.
func joined(gaps []gap) (apart []gap) {
	slices.SortFunc(gaps, func(a, b gap) int { return bytes.Compare(a.start, b.start) })
	for _, g := range gaps {
		if n := len(apart); n > 0 && apart[n-1].touches(g) {
			if bytes.Compare(apart[n-1].end, g.end) < 0 {
				apart[n-1].end = g.end
			}
			continue
		}
		apart = append(apart, g)
	}
	return apart
}

// A cell is what is lost as a whole: the rows of one kind and partition, the
// hints for one target and partition, the expiries, the slots, the totals, and the
// store's records. It is named by what their keys begin with.

// cellOf is the cell of a row's key.
func cellOf(key []byte) []byte {
	size := 1
	switch {
	case slices.Contains(partitionKinds[:], key[0]):
		size = partitionBytes
	case key[0] == kindHint:
		size = targetBytes + partitionBytes
	}
	return bytes.Clone(key[:min(size, len(key))])
}

// A run of cells differs by the partition alone.

// inRun reports whether a cell is one of a run.
func inRun(cell []byte) bool {
	return len(cell) == partitionBytes || len(cell) == targetBytes+partitionBytes
}

// cellAfter is the n-th cell behind one of a run, whose number leaves room for it.
func cellAfter(cell []byte, n uint32) []byte {
	at := len(cell) - 4
	return binary.BigEndian.AppendUint32(bytes.Clone(cell[:at]), binary.BigEndian.Uint32(cell[at:])+n)
}

// behindRun is where the next run begins behind that of a cell: with the hints for
// another target, which is not known, or with another kind of rows.
func behindRun(cell []byte) []byte {
	if len(cell) == targetBytes+partitionBytes {
		return behindPrefix(cell[:1+targetBytes])
	}
	if kind := cell[0] + 1; slices.Contains(partitionKinds[:], kind) {
		return appendPrefix(nil, kind, 0)
	}
	return []byte{cell[0] + 1}
}

// behindCell is the first key behind a cell.
func behindCell(cell []byte) []byte {
	if inRun(cell) {
		return cellAfter(cell, 1)
	}
	return behindRun(cell)
}

// readableBehind finds the first key behind a cell, and between two, from which on
// a table can be read. There are few tries, as each takes the engine long.
func readableBehind(cell []byte, readable func(from []byte) bool) []byte {
	for {
		if inRun(cell) {
			far := MaxPartitions - 1 - binary.BigEndian.Uint32(cell[len(cell)-4:])
			if n := damaged(far, func(n uint32) bool { return readable(cellAfter(cell, n)) }); n < far {
				return cellAfter(cell, n+1)
			}
		}
		if cell = behindRun(cell); cell[0] > kindMeta || readable(cell) {
			return cell
		}
	}
}

// covers reports whether a gap has the rows of a kind and partition.
func (g gap) covers(kind byte, partition uint32) bool {
	start, _ := partitionRange(kind, partition)
	return bytes.Compare(g.start, start) <= 0 && bytes.Compare(start, g.end) < 0
}

// lostRows reports whether a partition that has keys may have lost rows in gaps that
// nothing else tells: counts can be made anew, and it has lost no candidate if it has
// none.
func (s *Store) lostRows(partition uint32, gaps []gap) bool {
	for _, kind := range partitionKinds {
		if kind == kindCounts || !slices.ContainsFunc(gaps, func(g gap) bool { return g.covers(kind, partition) }) {
			continue
		}
		if kind != kindCandidate {
			return true
		}
		if c, err := s.countsOf(partition); err != nil || c.candidates > 0 {
			return true
		}
	}
	return false
}

// losersOf lists the partitions that may have lost rows in gaps.
func (s *Store) losersOf(gaps []gap) ([]uint32, error) {
	held, err := s.heldPartitions()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(held, func(p uint32) bool { return !s.lostRows(p, gaps) }), nil
}

// newLosersOf lists the partitions that have rows in gaps since losersOf left them
// out. The locks of all keys are held.
func (s *Store) newLosersOf(n loss) (more []uint32) {
	for p := range s.states.changed() {
		if _, known := slices.BinarySearch(n.partitions, p); !known && s.lostRows(p, n.gaps) {
			more = append(more, p)
		}
	}
	return more
}

// heldPartitions lists the partitions that have keys, or may have: those of which
// no kind of row can be read that each of them has.
func (s *Store) heldPartitions() (held []uint32, err error) {
	it, err := s.db.NewIter(nil)
	if err != nil {
		return nil, wrap("looking for partitions", err)
	}
	defer func() { _ = it.Close() }() // its errors are those of the reads
	return appendHeld(nil, it, []byte{kindLeaf, kindIndex, kindData}, 0, MaxPartitions-1), nil
}

// appendHeld appends the partitions from first to last that have rows of the first
// of the kinds, and where these cannot be read, of the next.
func appendHeld(held []uint32, it *pebble.Iterator, kinds []byte, first, last uint32) []uint32 {
	end := appendPrefix(nil, kinds[0], last+1)
	seek := func(p uint32) (found, readable bool) {
		it.SetBounds(appendPrefix(nil, kinds[0], p), end)
		found = it.First()
		return found, it.Error() == nil
	}
	for p := first; p <= last; p++ {
		found, readable := seek(p)
		switch {
		case found:
			p = partitionOf(it.Key())
			held = append(held, p)
		case readable:
			return held
		default:
			behind := p + damaged(last-p, func(n uint32) bool {
				_, readable := seek(p + n)
				return readable
			})
			if len(kinds) > 1 {
				held = appendHeld(held, it, kinds[1:], p, behind)
			} else {
				for ; p <= behind; p++ {
					held = append(held, p)
				}
			}
			p = behind
		}
	}
	return held
}

// openTable opens a table past the engine, which keeps what it read.
func (s *Store) openTable(path string) (*sstable.Reader, error) {
	f, err := openForReading(s.opts.FS, path)
	if err != nil {
		return nil, err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		_ = f.Close() // the first error counts
		return nil, err
	}
	r, err := sstable.NewReader(context.Background(), readable, s.tables)
	if err != nil {
		_ = readable.Close() // the first error counts
	}
	return r, err
}

// gapsOf reads a damaged table and gives its gaps, as far as the engine uses it: it
// may have replaced it, or a part of it, since.
func (s *Store) gapsOf(path string) (gaps []gap, err error) {
	levels, err := s.db.SSTables()
	if err != nil {
		return nil, wrap("listing tables", err)
	}
	for _, t := range slices.Concat(levels...) {
		if s.tablePath(t) != path {
			continue
		}
		in, err := s.gapsWithin(path, t.Smallest.UserKey, t.Largest.UserKey)
		if err != nil {
			return nil, err
		}
		gaps = append(gaps, in...)
	}
	return joined(gaps), nil
}

// tablePath is the path of the file that a table is in, or is a part of.
func (s *Store) tablePath(t pebble.SSTableInfo) string {
	return s.tableFilePath(uint64(t.BackingSSTNum))
}

func (s *Store) tableFilePath(number uint64) string { return s.path(fmt.Sprintf("%06d.sst", number)) }

// gapsWithin gives the gaps of a table's file between two keys, both included.
func (s *Store) gapsWithin(path string, first, last []byte) (gaps []gap, err error) {
	all := []gap{{cellOf(first), behindCell(cellOf(last))}}
	r, err := s.openTable(path)
	if pebble.IsCorruptionError(err) {
		return all, nil
	}
	if err != nil {
		return nil, wrap("opening a damaged table", err)
	}
	defer func() { _ = r.Close() }() // nothing was written
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return all, nil
	}
	defer func() { _ = it.Close() }() // its errors are those of the reads
	readable := func(from []byte) bool {
		it.SeekGE(from, 0)
		return it.Error() == nil
	}
	for from := cellOf(first); bytes.Compare(from, last) <= 0; {
		// The cell of the last row that can be read may go on in the gap. If there is
		// no other before it, the gap begins where the one before has ended: a table
		// is cut between two rows that can be read.
		start, cell := from, []byte(nil)
		for kv := it.SeekGE(from, 0); kv != nil && bytes.Compare(kv.K.UserKey, last) <= 0; kv = it.Next() {
			if cell != nil && bytes.HasPrefix(kv.K.UserKey, cell) {
				continue
			}
			if cell != nil {
				start = cellOf(kv.K.UserKey)
			}
			cell = cellOf(kv.K.UserKey)
		}
		if it.Error() == nil {
			break
		}
		if cell == nil {
			cell = from
		}
		from = readableBehind(cell, readable)
		gaps = append(gaps, gap{start, from})
	}
	if !completes(r, it) {
		return all, nil
	}
	return gaps, nil
}

// completes reports whether what a table has besides its rows can be read: the
// filter, and deletions of ranges.
func completes(r *sstable.Reader, it sstable.Iterator) bool {
	key := []byte{0xff, 0xff} // sorts after every row, so the seek reads no data block
	it.SeekPrefixGE(key, key, 0)
	if it.Error() != nil {
		return false
	}
	ranges, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err == nil && ranges != nil {
		ranges.Close()
	}
	return err == nil
}
