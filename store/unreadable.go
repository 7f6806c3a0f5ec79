package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// If a read error hides a log or both manifests from Open, the store recovers as from a checksum
// mismatch, but keeps the log or the old database. Those files may hold any key, so the store sets
// all rows aside (see setaside.go) before it serves. No node can then purge anything, as if this
// node were still down, so merging the files later is as safe as merging them in Open.
//
// Only files that have a record are merged. Old journal entries are not restored, because the
// merge journals each change again.

const (
	// movingName is the directory into which a database with unreadable manifests is being moved.
	// When the move is complete, the directory is renamed like a log that awaits salvage.
	movingName = "moving-database"
	// databaseSuffix ends the later names of that directory. The names of logs end in a number.
	databaseSuffix = "-database"
)

// mergeableRows holds the ranges of the rows from which all other rows are derived.
var mergeableRows = []gap{
	{[]byte{kindData}, []byte{kindData + 1}},
	allHints,
	{[]byte{kindRecord}, []byte{kindRecord + 1}},
}

// moveUnreadableDatabase is like setDatabaseAside, but leaves the database for salvageLogs. The
// database keeps its recorded positions, so that its files can be verified later.
func (d *dataDir) moveUnreadableDatabase(positions *slotFile, recorded positionSet) error {
	fsys, dir := d.fs, d.path(movingName)
	if err := makeDir(fsys, dir); err != nil {
		return err
	}

	// An interrupted move may have reset the store's own positions already.
	saved := fsys.PathJoin(dir, positionsName)
	_, err := fsys.Stat(saved)
	if errors.Is(err, fs.ErrNotExist) {
		err = writeFile(fsys, saved, recorded.encode())
	}
	if err != nil {
		return err
	}

	const loss = "a read error hides the manifest, so the node starts empty and keeps the old database"
	if err := d.moveDatabase(positions, dir, loss); err != nil {
		return err
	}

	if err := fsys.Rename(dir, d.path(fmt.Sprint(salvagePrefix, positions.generation, databaseSuffix))); err != nil {
		return err
	}
	return syncDir(fsys, d.root)
}

// keepUnreadable makes a log or a database that awaits salvage rereadable. index must be unique
// within this boot. The record is saved first, so that the next Open starts over after a crash.
func (lk *LostKeys) keepUnreadable(name string, index int) error {
	suffix := name[strings.LastIndex(name, "-"):]
	kept := fmt.Sprintf("%s%d-%d%s", unreadablePrefix, lk.meta.identity.Boot, index, suffix)
	hidden := newLostList()
	hidden.setAside = mergeableRows
	if err := lk.save(rereadRecordPrefix+kept, hidden.encode()); err != nil {
		return err
	}

	lk.engine.log.Error("read errors may hide writes, which will be restored once they are readable; no "+
		`tombstones are purged until you fix the disk, or discard the writes with "starling cluster accept-loss"`,
		"file", lk.dir.path(kept))
	return lk.engine.opts.FS.Rename(lk.dir.path(name), lk.dir.path(kept))
}

// rereadUnreadable is like rereadCheckpoint, for a log or a database of keepUnreadable.
func (rp *Repairer) rereadUnreadable(
	ctx context.Context, name string, record []byte, isDropped func(string) bool,
) error {
	if _, err := rp.engine.opts.FS.Stat(rp.dir.path(name)); errors.Is(err, fs.ErrNotExist) {
		rp.log.Warn("no longer waiting for an unreadable file, because it does not exist", "file", rp.dir.path(name))
		return rp.lost.save(rereadRecordPrefix+name, nil)
	}

	if strings.HasSuffix(name, databaseSuffix) {
		return rp.rereadDatabase(ctx, name, record, isDropped)
	}

	if err := (rereader{s: rp.store, isDropped: isDropped}).restoreLog(ctx, name, record); err != nil {
		return err
	}

	// Saving the record syncs the current log, and with it the restored rows.
	if err := rp.lost.save(rereadRecordPrefix+name, nil); err != nil {
		return err
	}

	rp.log.Warn("merged the intact records of a log, because the disk can read it again", "file", rp.dir.path(name))
	return rp.engine.opts.FS.Remove(rp.dir.path(name))
}

// rereadDatabase merges a database whose manifests were unreadable. If one of its logs is bad, it
// merges the tables and each log separately, as Open does.
func (rp *Repairer) rereadDatabase(ctx context.Context, name string, record []byte, isDropped func(string) bool) error {
	old := rp.dir.movedDatabase(name)
	c, err := old.checkMovedDatabase()
	if err != nil {
		return err
	}

	switch loss, err := old.checkLogs(c); {
	case loss != "" || errors.Is(err, errUnreadable):
	case err != nil:
		return err
	default:
		// Only the replay finds damage beyond the recorded positions.
		if err := rp.rereadCheckpoint(ctx, name, record, isDropped); err == nil || !isLogReplayError(err) {
			return err
		}
	}

	logs, err := rp.detachLogs(old, c, record)
	if err != nil {
		return err
	}

	err = rp.rereadCheckpoint(ctx, name, record, isDropped)
	for _, log := range logs {
		err = errors.Join(err, rp.rereadUnreadable(ctx, log, record, isDropped))
	}
	return err
}

// movedDatabase returns the subdirectory that holds a database whose manifests were unreadable.
func (d *dataDir) movedDatabase(name string) *dataDir {
	return &dataDir{
		fs:          d.fs,
		root:        d.path(name),
		log:         slog.New(slog.DiscardHandler),
		onDamage:    func() {},
		recordsCopy: &slotFile{},
	}
}

// checkMovedDatabase verifies the manifest and the options of a database as Open does, and restores
// the manifest from its mirror if necessary.
func (d *dataDir) checkMovedDatabase() (c fileCheck, err error) {
	encoded, err1 := readFile(d.fs, d.path(positionsName))
	engine, err2 := pebble.Peek(d.root, d.fs)
	if err := errors.Join(err1, err2); err != nil {
		return c, err
	}

	if c.recorded, c.known = decodePositions(encoded); !c.known {
		return c, fmt.Errorf("%w: %s is missing or damaged", ErrCorrupt, d.path(positionsName))
	}

	marked, _ := numberAfter(engine.ManifestFilename, manifestPrefix)
	if c.firstLog, err = d.checkManifest(marked, c.recorded); err != nil {
		return c, errors.Join(d.errs.recent(), err)
	}

	if engine.OptionsFilename == "" {
		return c, nil
	}
	return c, d.checkOptionsFile(engine.OptionsFilename)
}

// detachLogs moves the unflushed logs out of the database old, so that Pebble does not replay them.
// Each log that is not foreign gets a copy of the database's record, and its new name is returned.
func (rp *Repairer) detachLogs(old *dataDir, c fileCheck, record []byte) (names []string, err error) {
	fsys := rp.engine.opts.FS
	logs, _, err := (&guardedFS{FS: fsys, dir: old.root}).logFiles()
	if err != nil {
		return nil, err
	}

	// The newest log moves first. It may be unlisted, and would seem foreign after a crash if an
	// older log were missing.
	logs = slices.DeleteFunc(logs, func(l logFile) bool { return l.number < c.firstLog })
	slices.SortFunc(logs, func(a, b logFile) int { return b.number - a.number })
	isForeign := old.foreignLogs(c, logs)

	for _, l := range logs {
		name := fmt.Sprintf("%s-%06d", strings.TrimSuffix(fsys.PathBase(old.root), databaseSuffix), l.number)
		if isForeign[l.number] {
			name = foreignPrefix + strings.TrimPrefix(name, unreadablePrefix)
			rp.log.Warn("ignoring a log file that this store is not known to have written", "file", rp.dir.path(name))
		} else {
			names = append(names, name)
			err = rp.lost.save(rereadRecordPrefix+name, record)
		}

		if err == nil {
			err = fsys.Rename(l.path, rp.dir.path(name))
		}
		if err == nil {
			err = errors.Join(syncDir(fsys, rp.engine.opts.Dir), syncDir(fsys, old.root))
		}
		if err != nil {
			return nil, err
		}
	}

	return names, nil
}

// restoreLog merges the readable rows of a log in the ranges that record lists. Other keys may have
// been purged. It fails if any page is still unreadable.
func (r rereader) restoreLog(ctx context.Context, name string, record []byte) error {
	hidden, err := decodeLostList(record)
	if err != nil {
		return err
	}

	// Without this check, a lasting error would bring delivered hints back at every attempt.
	if err := r.s.repairer.probeBadPages(name); err != nil {
		return err
	}
	delete(r.s.repairer.badPages, name)

	var pages []int64
	var readErr error
	err = r.s.dir.visitLog(name, func(key, value []byte) error {
		if !slices.ContainsFunc(hidden.setAside, keyRange(key).overlaps) {
			return nil
		}
		return errors.Join(ctx.Err(), r.restoreRow(key, value))
	}, func(offset int64, err error) error {
		pages, readErr = append(pages, offset), err
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	slices.Sort(pages)
	r.s.repairer.badPages[name] = slices.Compact(pages)
	return readErr
}

// probeBadPages reads a sample of the pages that the last merge of a log could not read. It returns
// an error if they are all still unreadable.
func (rp *Repairer) probeBadPages(name string) error {
	f, err := rp.engine.opts.FS.Open(rp.dir.path(name))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened read-only

	pages := rp.badPages[name]
	for _, i := range rand.Perm(len(pages))[:min(len(pages), maxFailedRereads)] {
		if _, err = f.ReadAt(make([]byte, pageBytes), pages[i]); !isIOError(err) {
			return nil
		}
	}
	return err
}
