package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/datatype"
	"starling/store/internal/keys"
)

const (
	// journalsRecord is the name under which the state of all journals is saved.
	journalsRecord = "journals"
	// journalInterval is the time between two rounds of trimming journals and firing their timers.
	journalInterval = time.Second
	// journalBatchRows limits the entries and timers that background work commits in one batch.
	journalBatchRows = 256
	// maxTrimDelay limits how long entries outlive their retention time. They are deleted in
	// groups, because every deletion saves the state of all journals.
	maxTrimDelay = 10 * time.Minute
	// maxSalvagedEntries limits the entries of each journal that a repair keeps in memory, and so
	// the entries that survive damage to the journal.
	maxSalvagedEntries = 4096
)

// JournalConfig describes the journal of a bucket.
type JournalConfig struct {
	// ID identifies the journal, and must not be 0. Mode is the mode of the bucket. A change of
	// either discards the bucket's entries and starts another journal.
	ID   uint64
	Mode datatype.Mode
	// Retention is how long entries are kept. Time during which the store is closed does not count.
	Retention time.Duration
}

// Journals holds the journals of a store and their timers. It is safe for concurrent use.
type Journals struct {
	engine  *engine
	stripes *stripes
	meta    *Meta
	lost    *LostKeys
	clock   *clock

	// These fields do not change after Open.
	boot, logLossBoot uint64
	opened            time.Time
	uptimeAtOpen      uint64
	kick              chan struct{} // wakes up Journals.maintain

	// active holds the journals that have not been stopped, by bucket. The map is never modified.
	active atomic.Pointer[map[string]*journal]
	// firedMS is the time up to which timers have fired or are about to. firedAllMS is set to
	// firedMS once all of those timers have fired. Both are in Unix milliseconds.
	firedMS, firedAllMS atomic.Int64
	// hasEarlyTimers is true if a timer has been set for a time before firedMS.
	hasEarlyTimers atomic.Bool

	// mu serializes all changes to journals other than the writes of keys. It is acquired before
	// the stripe locks and Meta.mu.
	mu sync.Mutex
	// all holds the journals by bucket. It includes the stopped ones, so that a new journal of the
	// same bucket can report a gap to the readers of the old one.
	all         map[string]*journal
	savedUptime uint64
}

// find returns the journal of a bucket, or nil if it has none.
func (set *Journals) find(bucket string) *journal {
	if active := set.active.Load(); active != nil {
		return (*active)[bucket]
	}
	return nil
}

// listActive returns the journals that have not been stopped, sorted by bucket.
func (set *Journals) listActive() (journals []*journal) {
	if active := set.active.Load(); active != nil {
		for _, bucket := range slices.Sorted(maps.Keys(*active)) {
			journals = append(journals, (*active)[bucket])
		}
	}
	return journals
}

// hasActive reports whether any bucket has a journal.
func (set *Journals) hasActive() bool { return set.active.Load() != nil }

// uptime returns the number of seconds for which the store has been open, summed over its boots. It
// may leave out up to maxTrimDelay of each boot, and the time in which there was no journal.
func (set *Journals) uptime() uint64 {
	return set.uptimeAtOpen + uint64(time.Since(set.opened)/time.Second)
}

// load restores the journals when the store is opened.
func (set *Journals) load() error {
	set.boot = set.meta.identity.Boot
	set.opened = time.Now()
	set.kick = make(chan struct{}, 1)
	set.all = map[string]*journal{}

	record := set.meta.records[journalsRecord]
	if record == nil {
		return nil
	}

	saved, err := decodeJournals(record)
	if err != nil {
		return fmt.Errorf("%w: reading the state of the journals: %w", ErrCorrupt, err)
	}

	set.uptimeAtOpen = saved.Uptime
	set.savedUptime = saved.Uptime
	set.logLossBoot = saved.LogLossBoot

	hasLostLog := set.engine.dir.LostWrites() != ""
	for bucket, state := range saved.Journals {
		j := &journal{
			bucket: bucket,
			id:     state.ID,
			mode:   state.Mode,
			state:  state,
			end:    state.Trimmed.Offset,
		}

		// An unreadable row only makes the journal appear smaller and younger. The new boot orders
		// the next entries after it in any case.
		if last, _ := set.readLastEntries(j, 1); len(last) > 0 {
			if e, err := decodeEntry(last[0].key, last[0].value); err == nil {
				j.end = max(j.end, e.End.Offset)
				set.uptimeAtOpen = max(set.uptimeAtOpen, e.uptime)
				// This lets fireTimers notice a clock that was set back while the store was closed.
				set.firedMS.Store(max(set.firedMS.Load(), e.TimeMS-timerMargin.Milliseconds()))
			}
		}

		if hasLostLog {
			j.requestTimerScan(0)
		}
		set.all[bucket] = j
	}

	set.updateActive()
	if hasLostLog {
		set.logLossBoot = set.boot
		set.save(set.engine.db.NewBatch())
	}
	return nil
}

// readLastEntries returns up to limit rows from the end of a journal, newest first. It stops at the
// first row that it cannot read. complete is true if the journal has no other rows.
func (set *Journals) readLastEntries(j *journal, limit int) (rows []keyValue, complete bool) {
	it, err := set.engine.db.NewIter(&pebble.IterOptions{
		LowerBound: j.keyAfter(j.state.Trimmed),
		UpperBound: j.rows(keys.KindJournal).end,
	})
	if err != nil {
		return nil, false
	}

	for ok := it.Last(); ok && len(rows) < limit; ok = it.Prev() {
		rows = append(rows, keyValue{bytes.Clone(it.Key()), bytes.Clone(it.Value())})
	}
	return rows, it.Close() == nil && len(rows) < limit
}

// updateActive derives set.active from set.all. The caller must hold set.mu.
func (set *Journals) updateActive() {
	active := maps.Clone(set.all)
	maps.DeleteFunc(active, func(_ string, j *journal) bool { return j.id == 0 })
	if len(active) == 0 {
		set.active.Store(nil)
		return
	}

	set.active.Store(&active)
	sleep.Wake(set.kick)
}

// save adds the state of all journals to the batch, and commits it durably. The caller must
// hold Journals.mu.
func (set *Journals) save(b *pebble.Batch) {
	set.meta.mu.Lock()
	defer set.meta.mu.Unlock()
	set.saveLocked(b)
}

// saveLocked is like save, for a caller that also holds Meta.mu.
func (set *Journals) saveLocked(b *pebble.Batch) {
	set.savedUptime = set.uptime()
	saved := savedJournals{
		Uptime:      set.savedUptime,
		LogLossBoot: set.logLossBoot,
		Journals:    map[string]journalState{},
	}
	for bucket, j := range set.all {
		saved.Journals[bucket] = j.state
	}

	record := saved.encode()
	_ = b.Set(keys.Meta(keys.ScopeUser, journalsRecord), record, nil) // can fail only for an indexed batch
	set.engine.saveRows(b)
	set.meta.records[journalsRecord] = record
	if err := set.meta.copyRecords(); err != nil {
		// The copy is used only after the write-ahead log is lost, and that loss is reported to
		// readers.
		set.engine.log.Warn("failed to copy the state of the journals", "err", err)
	}
}

// updateState changes the saved state of a journal in memory. The caller must hold Journals.mu.
func (j *journal) updateState(change func(*journalState)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.state)
}

// Configure starts and stops journals, so that exactly the buckets in configs have one. Buckets
// are identified by their stored names. Stopping a journal deletes its entries. The change is
// durable, and applies to all writes that begin after Configure returns. No write may be in
// progress.
//
// isDropped reports whether a bucket will never be used again, so that the store can forget that it
// once had a journal.
func (set *Journals) Configure(configs map[string]JournalConfig, isDropped func(bucket string) bool) {
	if !set.engine.gate.enter() {
		return
	}
	defer set.engine.gate.leave()

	set.mu.Lock()
	defer set.mu.Unlock()

	b := set.engine.db.NewBatch()
	changed := false
	var replaced []*journal
	for _, bucket := range slices.Concat(slices.Sorted(maps.Keys(set.all)), slices.Sorted(maps.Keys(configs))) {
		old, config := set.all[bucket], configs[bucket]
		switch {
		case old == nil && config.ID == 0, old != nil && old.state.JournalConfig == config && !isDropped(bucket):
			continue
		case old != nil && old.id == config.ID && old.mode == config.Mode && config.ID != 0:
			old.updateState(func(state *journalState) { state.Retention = config.Retention })
		case old == nil:
			set.all[bucket] = set.newJournal(bucket, config)
		default:
			replaced = append(replaced, old)
			set.all[bucket] = set.replaceJournal(b, old, config)
			if isDropped(bucket) {
				delete(set.all, bucket)
			}
		}
		changed = true
	}

	if !changed {
		_ = b.Close() // only releases memory
		return
	}

	set.save(b)
	set.updateActive()
	for _, j := range replaced {
		j.mu.Lock()
		j.wakeReaders()
		j.mu.Unlock()
	}
}

func (set *Journals) newJournal(bucket string, config JournalConfig) *journal {
	j := &journal{bucket: bucket, id: config.ID, mode: config.Mode, state: journalState{JournalConfig: config}}
	j.requestTimerScan(max(0, set.clock.nowMS()-timerMargin.Milliseconds()))
	return j
}

// replaceJournal returns the successor of the journal old, and adds the deletion of the old rows to
// the batch. Every position in the old journal is before the Trimmed position of the new one.
func (set *Journals) replaceJournal(b *pebble.Batch, old *journal, config JournalConfig) *journal {
	j := set.newJournal(old.bucket, config)
	old.mu.Lock()
	defer old.mu.Unlock()

	j.end = old.end + 1
	j.state.Trimmed = Position{set.boot, j.end}
	j.state.TrimmedMS = set.latestTimeOf(set.uptime())
	for _, rows := range []gap{old.rows(keys.KindJournal), old.rows(keys.KindTimer)} {
		_ = b.DeleteRange(rows.start, rows.end, nil) // can fail only for an indexed batch
		set.engine.countRangeDeletion(rows.start, rows.end)
	}

	// A reader of the old journal may be between reading its rows and reading its trim position.
	old.state.Trimmed = j.state.Trimmed
	old.state.TrimmedMS = j.state.TrimmedMS
	return j
}

// latestTimeOf returns the latest time, in Unix milliseconds, at which the store's uptime can have
// had the given value.
func (set *Journals) latestTimeOf(uptime uint64) int64 {
	nowMS := set.clock.nowMS()
	if nowMS == 0 {
		return math.MaxInt64
	}
	return nowMS - max(0, int64(set.uptime()-uptime)-1)*1000
}

// Confirm durably sets [JournalPage.Confirmed] for the journal with the given ID, if it
// exists. The store only saves the flag. Package feed uses it to record that all members keep the
// journal. It can fail with [ErrDiskFull] or [ErrClosed].
func (set *Journals) Confirm(bucket string, id uint64) error {
	return set.withLock(func() error {
		if j := set.find(bucket); j != nil && j.id == id && !j.state.Confirmed {
			j.updateState(func(state *journalState) { state.Confirmed = true })
			set.save(set.engine.db.NewBatch())
		}
		return nil
	})
}

// withLock calls fn while holding Journals.mu, provided that the store is open and has
// room for small writes.
func (set *Journals) withLock(fn func() error) error {
	if !set.engine.gate.enter() {
		return ErrClosed
	}
	defer set.engine.gate.leave()

	if err := set.engine.checkReserve(); err != nil {
		return err
	}

	set.mu.Lock()
	defer set.mu.Unlock()
	return fn()
}

// maintain trims the journals and fires their timers until ctx is done.
func (set *Journals) maintain(ctx context.Context) {
	var lastErr string
	for ctx.Err() == nil {
		if !set.hasActive() {
			select {
			case <-ctx.Done():
			case <-set.kick:
			}
			continue
		}

		fireErr := set.fireTimers(ctx)
		trimErr := set.trimAll(ctx)
		scanErr := set.scanForTimers(ctx)

		err := errors.Join(fireErr, trimErr, scanErr)
		switch {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil && !errors.Is(err, ErrClosed):
			lastErr = err.Error()
			set.engine.log.Warn("failed to maintain the journals of change feeds; will retry", "err", err)
		}
		_ = sleep.For(ctx, journalInterval) // The loop checks ctx.
	}
}

// size returns the total size of the journal's entries in bytes.
func (j *journal) size() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.end - min(j.end, j.state.Trimmed.Offset)
}

// trimAll deletes the entries that exceed the retention time or the size limit of their
// journal.
func (set *Journals) trimAll(ctx context.Context) (err error) {
	if !set.engine.gate.enter() {
		return ErrClosed
	}
	defer set.engine.gate.leave()

	lastEntries := map[*journal]JournalEntry{}
	findTrimPoints := func(delayShare float64) {
		for _, j := range set.listActive() {
			if _, isFound := lastEntries[j]; isFound || j.size() == 0 {
				continue
			}

			last, findErr := set.findTrimPoint(ctx, j, delayShare)
			err = errors.Join(err, findErr)
			if last.End != (Position{}) {
				lastEntries[j] = last
			}
		}
	}

	// Once one journal must be trimmed, the journals that have waited for half of their delay share
	// its save. Otherwise the writes would grow with the square of the number of journals.
	findTrimPoints(1)
	if len(lastEntries) > 0 {
		findTrimPoints(0.5)
	}

	hasEntries := slices.ContainsFunc(set.listActive(), func(j *journal) bool { return j.size() > 0 })
	return errors.Join(err, set.withLock(func() error {
		// The uptime must be saved periodically, or the entries of an idle store that restarts
		// often would never age.
		isUptimeDue := hasEntries && set.uptime() >= set.savedUptime+uint64(maxTrimDelay/time.Second)
		if changed := set.limitTrimTimes(); !changed && !isUptimeDue && len(lastEntries) == 0 {
			return nil
		}

		b := set.engine.db.NewBatch()
		for _, j := range set.listActive() {
			if last, ok := lastEntries[j]; ok {
				set.trim(b, j, last.End, last.uptime)
			}
		}

		set.save(b)
		return nil
	}))
}

// limitTrimTimes lowers every TrimmedMS that is in the future, and reports whether there was one.
// Such a journal was trimmed while the time was unknown, and would report a gap to every query with
// a NotBeforeMS. The caller must hold Journals.mu, and must save the journals.
func (set *Journals) limitTrimTimes() (changed bool) {
	nowMS := set.clock.nowMS()
	for _, j := range set.listActive() {
		if nowMS > 0 && j.state.TrimmedMS > nowMS {
			j.updateState(func(state *journalState) { state.TrimmedMS = nowMS })
			changed = true
		}
	}
	return changed
}

// trim adds the deletion of a journal's entries up to the position p to the batch. None of them may
// have been written after the given uptime. The caller must hold Journals.mu, and must pass the
// batch to save.
func (set *Journals) trim(b *pebble.Batch, j *journal, p Position, uptime uint64) {
	if p.Compare(j.state.Trimmed) <= 0 {
		return
	}
	j.updateState(func(state *journalState) { state.Trimmed, state.TrimmedMS = p, set.latestTimeOf(uptime) })

	// The range deletions must not overlap. Pebble splits overlapping deletions at each other's
	// ends, which takes quadratic time and memory.
	start, end := j.keyAfter(j.deleted), j.keyAfter(p)
	_ = b.DeleteRange(start, end, nil) // can fail only for an indexed batch
	set.engine.countRangeDeletion(start, end)
	j.deleted = p
}

// findTrimPoint returns the last entry of a journal that should be deleted now, or the zero entry.
// It returns the zero entry until a limit has been exceeded by enough to make a range deletion
// worthwhile. For the retention time, that is delayShare times the journal's usual delay.
func (set *Journals) findTrimPoint(
	ctx context.Context, j *journal, delayShare float64,
) (last JournalEntry, err error) {
	j.mu.Lock()
	state, tail := j.state, Position{set.boot, j.readableEnd()}
	j.mu.Unlock()

	now := set.uptime()
	maxBytes := uint64(set.engine.opts.JournalMaxBytes)
	delay := time.Duration(delayShare * float64(min(state.Retention/8, maxTrimDelay)))

	// Old entries are kept while the time is unknown, as it is just after a start. Trimming them
	// now could not record an accurate TrimmedMS, so a reader that began while this node was down
	// would see a gap after its NotBeforeMS.
	isTimeKnown := set.clock.nowMS() > 0
	isOlder := func(e JournalEntry, age time.Duration) bool {
		return isTimeKnown && now > e.uptime+uint64(age/time.Second)
	}

	isTooLarge := j.size() > maxBytes
	err = set.engine.visitRange(j.keyAfter(state.Trimmed), j.keyAfter(tail), func(key, value []byte) error {
		e, err := decodeEntry(key, value)
		switch {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case isTooLarge && e.End.Offset+maxBytes-maxBytes/8 < tail.Offset:
		case last.End == Position{} && !isOlder(e, state.Retention+delay),
			!isOlder(e, state.Retention):
			return errStop
		}

		last = e
		return nil
	})

	return last, ignoreStop(err)
}

// salvage prepares the journals for the excision of gaps by [Repairer.Repair], and returns the
// rows that must be written back. Each damaged journal keeps its newest readable entries, so that
// readers near its tail can continue, and is trimmed before them. After a read error, the trimmed
// entries are set aside. Lost timers are recreated in the background. The caller must hold
// Journals.mu, all stripe locks and Meta.mu.
func (set *Journals) salvage(n loss) (rows []keyValue, err error) {
	isDamaged := func(rows gap) bool { return slices.ContainsFunc(n.gaps, rows.overlaps) }

	var setAside []gap
	trims := map[*journal]Position{}
	changed := false
	for _, j := range set.listActive() {
		if isDamaged(j.rows(keys.KindTimer)) {
			j.requestTimerScan(set.firedAllMS.Load())
			changed = true
		}
		if !isDamaged(j.rows(keys.KindJournal)) {
			continue
		}

		kept, complete := set.readLastEntries(j, maxSalvagedEntries)
		rows = append(rows, kept...)
		if complete {
			continue
		}

		trimmed := Position{set.boot, j.end}
		if len(kept) > 0 {
			oldest := kept[len(kept)-1]
			if e, err := decodeEntry(oldest.key, oldest.value); err == nil {
				trimmed = Position{e.End.Boot, e.End.Offset - uint64(len(oldest.key)+len(oldest.value))}
			}
		}

		if n.hasReadErrors && trimmed.Compare(j.state.Trimmed) > 0 {
			setAside = append(setAside, gap{j.keyAfter(j.state.Trimmed), j.keyAfter(trimmed)})
		}
		trims[j] = trimmed
		changed = true
	}

	if !changed {
		return rows, nil
	}

	b := set.engine.db.NewBatch()
	if err := set.lost.setAside(b, setAside); err != nil {
		return nil, errors.Join(err, b.Close())
	}

	for j, trimmed := range trims {
		j.updateState(func(state *journalState) {
			state.Trimmed, state.TrimmedMS = trimmed, set.latestTimeOf(set.uptime())
		})
	}

	set.saveLocked(b)
	return rows, nil
}
