package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"

	"starling/store/internal/disk"
	"starling/store/internal/keys"
)

// If a read error hides a log or both manifests from Open, the store recovers as from a checksum
// mismatch, but keeps the log or the old database. Those files may hold any key, so the store sets
// all rows aside (see setaside.go) before it serves. No node can then purge anything, as if this
// node were still down, so merging the files later is as safe as merging them in Open.
//
// Only files that have a record are merged. Old journal entries are not restored, because the
// merge journals each change again.

// mergeableRows holds the ranges of the rows from which all other rows are derived.
var mergeableRows = []gap{
	{[]byte{keys.KindData}, []byte{keys.KindData + 1}},
	allHints,
	{[]byte{keys.KindRecord}, []byte{keys.KindRecord + 1}},
}

// salvageLogs merges the logs that Pebble could not replay.
func (rp *Repairer) salvageLogs() error {
	return rp.dir.SalvageLogs(disk.SalvageOptions{
		Merge: func(key, value []byte) error {
			if !slices.ContainsFunc(mergeableRows, keyRange(key).overlaps) {
				return nil
			}

			// A key in a damaged table is recovered from the other replicas later.
			if err := ignoreCorrupt(rp.mergeRow(key, value)); !errors.Is(err, ErrHintsFull) {
				return err
			}
			return nil
		},
		Sync: func() { rp.engine.syncLog() },
		Keep: rp.lost.keepUnreadable,
	})
}

// keepUnreadable makes a log or a database that awaits salvage rereadable. index must be unique
// within this boot. The record is saved first, so that the next Open starts over after a crash.
func (lk *LostKeys) keepUnreadable(name string, index int) error {
	suffix := name[strings.LastIndex(name, "-"):]
	kept := fmt.Sprintf("%s%d-%d%s", disk.UnreadablePrefix, lk.meta.identity.Boot, index, suffix)
	hidden := newLostList()
	hidden.setAside = mergeableRows
	if err := lk.save(rereadRecordPrefix+kept, hidden.encode()); err != nil {
		return err
	}

	lk.engine.log.Error("read errors may hide writes, which will be restored once they are readable; no "+
		`tombstones are purged until you fix the disk, or discard the writes with "starling cluster accept-loss"`,
		"file", lk.dir.Path(kept))
	return lk.engine.opts.FS.Rename(lk.dir.Path(name), lk.dir.Path(kept))
}

// rereadUnreadable is like rereadCheckpoint, for a log or a database of keepUnreadable.
func (rp *Repairer) rereadUnreadable(
	ctx context.Context, name string, record []byte, isDropped func(string) bool,
) error {
	if _, err := rp.engine.opts.FS.Stat(rp.dir.Path(name)); errors.Is(err, fs.ErrNotExist) {
		rp.log.Warn("no longer waiting for an unreadable file, because it does not exist", "file", rp.dir.Path(name))
		return rp.lost.save(rereadRecordPrefix+name, nil)
	}

	if strings.HasSuffix(name, disk.DatabaseSuffix) {
		return rp.rereadDatabase(ctx, name, record, isDropped)
	}

	if err := (rereader{s: rp.store, isDropped: isDropped}).restoreLog(ctx, name, record); err != nil {
		return err
	}

	// Saving the record syncs the current log, and with it the restored rows.
	if err := rp.lost.save(rereadRecordPrefix+name, nil); err != nil {
		return err
	}

	rp.log.Warn("merged the intact records of a log, because the disk can read it again", "file", rp.dir.Path(name))
	return rp.engine.opts.FS.Remove(rp.dir.Path(name))
}

// rereadDatabase merges a database whose manifests were unreadable. If one of its logs is bad, it
// merges the tables and each log separately, as Open does.
func (rp *Repairer) rereadDatabase(ctx context.Context, name string, record []byte, isDropped func(string) bool) error {
	old, hasBadLog, err := rp.dir.CheckMoved(name)
	if err != nil {
		return err
	}

	if !hasBadLog {
		// Only the replay finds damage beyond the recorded positions.
		if err := rp.rereadCheckpoint(ctx, name, record, isDropped); err == nil || !disk.IsLogReplayError(err) {
			return err
		}
	}

	logs, err := rp.dir.DetachLogs(old, func(log string) error { return rp.lost.save(rereadRecordPrefix+log, record) })
	if err != nil {
		return err
	}

	err = rp.rereadCheckpoint(ctx, name, record, isDropped)
	for _, log := range logs {
		err = errors.Join(err, rp.rereadUnreadable(ctx, log, record, isDropped))
	}
	return err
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
	err = r.s.dir.VisitLog(name, func(key, value []byte) error {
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
	f, err := rp.engine.opts.FS.Open(rp.dir.Path(name))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened read-only

	pages := rp.badPages[name]
	for _, i := range rand.Perm(len(pages))[:min(len(pages), maxFailedRereads)] {
		if _, err = f.ReadAt(make([]byte, disk.PageBytes), pages[i]); !disk.IsIOError(err) {
			return nil
		}
	}
	return err
}
