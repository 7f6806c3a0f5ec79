package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
)

// Before the engine is opened, and so before it deletes anything, the manifest and the logs are
// compared with their recorded positions. A bad manifest is restored from its mirror. If a log is
// bad, the store recovers in these steps, each of which may be repeated after a crash:
//
//  1. It writes the file lossName, which stays until [Store.AcknowledgeLogLoss].
//  2. It renames all logs that were not flushed. Replaying the logs after a hole would leave
//     Merkle leaves and counts that disagree with the rows.
//  3. It opens the engine on the tables, and restores its own records from their copy.
//  4. It merges every object that can be read from the renamed logs, and then removes them.
//
// If the manifest and its mirror are both bad, it is unknown which tables are current, and merging
// them all would bring deleted keys back. A store that has replicas then moves all the engine's
// files aside and continues with step 3, as if everything had been in a log that was lost.
//
// A table that is missing or has the wrong size is handled like a table in which every block is
// damaged: the store keeps its other tables, and the keys in that table's range are repaired.
//
// A file that cannot be read is handled like a damaged file. However, the error may pass, so a
// store without replicas fails to open if recovering would lose writes. A store with replicas
// keeps the file, and merges it later (see unreadable.go).

const (
	// lossName is the file that describes a log loss until the loss is acknowledged.
	lossName = "LOST-WRITES"
	// salvagePrefix is the name prefix of logs whose objects have not been merged yet.
	salvagePrefix = "salvage-"
	// foreignPrefix is the name prefix of logs that this store did not write. The store never
	// deletes them.
	foreignPrefix = "foreign-"
	// unreadablePrefix is the name prefix of logs and databases that have not been merged
	// completely because of read errors.
	unreadablePrefix = "unreadable-"
	// setAsidePrefix is the name prefix of directories that hold a database whose manifest was
	// lost. The store never deletes them.
	setAsidePrefix = "set-aside-"
	// wrongSizePrefix is the name prefix of sstables whose size does not match the manifest. The
	// store never deletes them.
	wrongSizePrefix = "wrong-size-"
	// logBlockBytes is the size of the blocks of a Pebble log. Reading can resume at any block.
	logBlockBytes = 32 << 10
)

var errNoManifest = errors.New("the manifest and its mirror are both missing or damaged")

// LogLoss describes how the write-ahead log was found missing, truncated, replaced or damaged, or
// returns "" if it was intact. A lost manifest counts as the loss of all data; see
// [Options].HasReplicas.
//
// After a loss, the store is consistent and contains everything that could be read. Its identity
// and the records of [Meta.Save] are current. However, it may lack any acknowledged write, so
// the caller must not count it in a quorum until it has caught up with other replicas. Every Open
// reports the loss until [Store.AcknowledgeLogLoss] is called.
func (s *Store) LogLoss() string { return s.dir.lostWrites() }

// lostWrites describes a loss of writes that has not been acknowledged, or returns "".
func (d *dataDir) lostWrites() string {
	if loss := d.logLoss.Load(); loss != nil {
		return *loss
	}
	return ""
}

// AcknowledgeLogLoss makes the store stop reporting a loss, once the caller has durably recorded
// its consequences. It does nothing if there is no loss.
func (s *Store) AcknowledgeLogLoss() error {
	if s.LogLoss() == "" {
		return nil
	}
	if err := s.opts.FS.Remove(s.dir.path(lossName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return wrap("removing "+lossName, err)
	}
	if err := syncDir(s.opts.FS, s.opts.Dir); err != nil {
		return wrap("removing "+lossName, err)
	}

	s.dir.logLoss.Store(nil)
	return nil
}

// fileCheck holds the result of checking Pebble's files against their recorded positions.
type fileCheck struct {
	recorded positionSet
	// known is false if the POSITIONS file is missing or damaged.
	known bool
	// firstLog is the lowest number of a log that has not been flushed.
	firstLog int
}

// checkFiles verifies the manifest and the logs, repairs what it can, and starts tracking
// positions.
func (d *dataDir) checkFiles() (c fileCheck, err error) {
	fsys, dir := d.readFS(), d.root
	encoded, file, err := readSlots(fsys, dir, positionsName)
	if err != nil {
		return c, wrap("reading "+positionsName, err)
	}

	c.recorded, c.known = decodePositions(encoded)
	if d.savedRecords, d.recordsCopy, err = readSlots(fsys, dir, recordsName); err != nil {
		return c, wrap("reading "+recordsName, err)
	}

	if err := errors.Join(file.readError(), d.recordsCopy.readError()); err != nil {
		if !c.known && !d.hasReplicas() {
			return c, wrap("reading "+positionsName+" and "+recordsName, err)
		}
		d.log.Error("a file cannot be read, and is treated as damaged", "err", err)
	}

	engine, err := pebble.Peek(dir, fsys)
	if err != nil {
		return c, d.classifyOpenError(err)
	}

	if engine.Exists && !c.known && d.savedRecords == nil {
		return c, fmt.Errorf(
			"%w: %s has a database without the files %s-* and %s-*: another program or an older release wrote it, "+
				"or the files were deleted; "+
				"to keep the data of an older release, start that release, export the buckets, and import them here",
			ErrFormat, dir, positionsName, recordsName)
	}

	current, _ := numberAfter(engine.ManifestFilename, manifestPrefix)
	wasMoved, err := d.checkManifestOrMove(&c, current, file)
	if err != nil {
		return c, err
	}
	if wasMoved {
		return d.checkFiles()
	}

	loss, err := d.checkLogs(c)
	if err != nil {
		return c, err
	}
	if !c.known && engine.Exists {
		loss = fmt.Sprintf("the log cannot be verified, because the files %s-* are missing or damaged",
			positionsName)
	}

	if earlier, err := d.readOrEmpty(lossName); err != nil {
		return c, wrap("reading "+lossName, err)
	} else if earlier != nil {
		text := cmp.Or(string(earlier), "writes were lost") + " (found at an earlier start)"
		d.logLoss.Store(&text)
	}

	d.removeOldMirrors(max(current, c.recorded.manifest))
	d.positions = newPositionTracker(file, positionSet{c.recorded.manifest, maps.Clone(c.recorded.files)})
	if err := file.open(fsys, dir, positionsName); err != nil {
		return c, d.classifyOpenError(err)
	}
	if loss != "" {
		return c, d.setLogsAside(c, loss)
	}

	if !c.known {
		// Write the POSITIONS file before creating the database, so that a database without that
		// file can be recognized as created by another program.
		if err := d.positions.save(); err != nil {
			return c, d.classifyOpenError(err)
		}
	}

	return c, nil
}

// checkManifestOrMove sets c.firstLog from the manifest. If there is no usable manifest and the
// store has replicas, it moves the database aside instead.
func (d *dataDir) checkManifestOrMove(c *fileCheck, marked int, positions *slotFile) (wasMoved bool, err error) {
	names, err := d.fs.List(d.root)
	if err != nil {
		return false, d.classifyOpenError(err)
	}

	// An interrupted move must be finished, even if the manifest has become readable.
	isUnreadable := slices.Contains(names, movingName)
	if isUnreadable {
		err = fmt.Errorf("%w: %s: %w; no file was deleted", ErrCorrupt, d.path(movingName), errNoManifest)
	} else {
		failedReads := d.errs.reads.Load()
		c.firstLog, err = d.checkManifest(marked, c.recorded)
		isUnreadable = d.errs.reads.Load() > failedReads
	}

	switch {
	case !errors.Is(err, errNoManifest) || !d.hasReplicas():
		return false, err
	case isUnreadable:
		err = d.moveUnreadableDatabase(positions, c.recorded)
	default:
		err = d.setDatabaseAside(positions)
	}

	if err != nil {
		return false, d.classifyOpenError(err)
	}
	return true, nil
}

// checkManifest verifies the manifest that the marker names, and restores it and its marker if
// necessary. It returns the lowest number of a log that has not been flushed.
func (d *dataDir) checkManifest(marked int, recorded positionSet) (firstLog int, err error) {
	fsys := d.fs
	number := max(marked, recorded.manifest)
	name := numberedName(manifestPrefix, number)
	primary, err1 := d.readOrEmpty(name)
	mirror, err2 := d.readOrEmpty(numberedName(mirrorPrefix, number))
	names, err3 := fsys.List(d.root)
	if err := errors.Join(err1, err2, err3); err != nil {
		return 0, wrap("reading the manifest", err)
	}

	if number == 0 {
		// Without a manifest, Pebble would create an empty database and then delete the existing
		// sstables as obsolete.
		if slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") }) {
			return 0, fmt.Errorf(
				"%w: %s has tables, but the marker.manifest file and the files %s-* are missing; no file was deleted",
				ErrCorrupt, d.root, positionsName)
		}
		return 0, nil
	}

	// A manifest that is newer than the recorded one has no recorded position, so its mirror is the
	// only evidence that this store wrote it.
	if recorded.manifest != 0 && number > recorded.manifest && mirror == nil {
		return 0, fmt.Errorf(
			"%w: the marker.manifest file in %s names %s, which this store is not known to have written; "+
				"no file was deleted",
			ErrCorrupt, d.root, name)
	}

	// scan returns zero edits if the manifest contents in b do not match the recorded position.
	scan := func(b []byte) (edits, firstLog int) {
		p := recorded.files[number]
		if int64(len(b)) < p.Length || crc32.Checksum(b[:p.Length], castagnoli) != p.Checksum {
			return 0, 0
		}
		return scanManifest(b)
	}

	edits, firstLog := scan(primary)
	mirrorEdits, mirrorFirstLog := scan(mirror)
	if edits == 0 && mirrorEdits == 0 {
		return 0, fmt.Errorf("%w: %s: %w; no file was deleted", ErrCorrupt, d.path(name), errNoManifest)
	}

	for _, other := range names {
		if n, ok := numberAfter(other, mirrorPrefix); ok && n > number && marked != number {
			return 0, fmt.Errorf(
				"%w: the marker.manifest file in %s is missing or outdated, and it is unknown which manifest is "+
					"current; no file was deleted",
				ErrCorrupt, d.root)
		}
	}

	// After a power failure, the mirror may be one edit ahead of an intact manifest. In that case
	// either copy is valid.
	if mirrorEdits > edits {
		if err := writeFile(fsys, d.path(name), mirror); err != nil {
			return 0, d.classifyOpenError(err)
		}
		firstLog = mirrorFirstLog
	}

	if marked != number {
		marker, _, err := atomicfs.LocateMarker(fsys, d.root, "manifest")
		if err == nil {
			err = marker.Move(name)
			err = errors.Join(err, marker.Close())
		}
		if err != nil {
			return 0, d.classifyOpenError(err)
		}
	}

	if edits == 0 || marked != number {
		d.onDamage()
		d.log.Error("the manifest or its marker was missing or damaged, and has been restored without loss",
			"manifest", d.path(name))
	}

	return firstLog, nil
}

// removeOldMirrors removes the mirrors of the manifests before the current manifest. It ignores
// errors, because a leftover mirror only wastes space.
func (d *dataDir) removeOldMirrors(current int) {
	names, _ := d.fs.List(d.root)
	for _, name := range names {
		if n, ok := numberAfter(name, mirrorPrefix); ok && n < current {
			_ = d.fs.Remove(d.path(name))
		}
	}
}

// hasReplicas calls [Options].HasReplicas with the metadata from the RECORDS file. It returns false
// if that metadata may be outdated, because recovering from replicas depends on it.
func (d *dataDir) hasReplicas() bool {
	if d.recordsCopy.readError() != nil {
		return false
	}

	return d.savedRecords != nil && d.isReplicated != nil && d.isReplicated(func(name string) []byte {
		for r := batchrepr.Read(d.savedRecords); ; {
			// The slotFile has verified the checksum.
			if _, key, value, ok, _ := r.Next(); !ok || bytes.Equal(key, metaKey(scopeUser, name)) {
				return value
			}
		}
	})
}

// setDatabaseAside permanently moves a database without a manifest into a subdirectory.
func (d *dataDir) setDatabaseAside(positions *slotFile) error {
	dir := d.path(fmt.Sprint(setAsidePrefix, positions.generation))
	loss := fmt.Sprintf("%v, so the database was moved to %s and the node starts empty", errNoManifest, dir)
	if err := d.moveDatabase(positions, dir, loss); err != nil {
		return err
	}

	d.log.Error(
		"the manifest and its mirror are both missing or damaged: the database has been moved aside; "+
			"keep it until this node has caught up and starling status reports no lost writes",
		"dir", dir)
	return nil
}

// moveDatabase records a data loss and moves Pebble's files into dir. It updates the manifest
// marker and the POSITIONS file last, so that after a crash the next Open finds the bad manifest
// again and finishes the move. Logs that await salvage stay, and are merged into the new database.
func (d *dataDir) moveDatabase(positions *slotFile, dir, loss string) error {
	fsys := d.fs
	writeErr := writeFile(fsys, d.path(lossName), []byte(loss))
	mkdirErr := makeDir(fsys, dir)
	if err := errors.Join(writeErr, mkdirErr); err != nil {
		return err
	}

	names, err := fsys.List(d.root)
	if err != nil {
		return err
	}

	moveFirst := []string{
		"*.sst", "*.log", manifestPrefix + "*", mirrorPrefix + "*", "OPTIONS-*", "marker.format-version.*",
	}
	moveLast := []string{"marker.*"}

	for _, patterns := range [][]string{moveFirst, moveLast} {
		for i, name := range names {
			matchesName := func(pattern string) bool {
				ok, _ := path.Match(pattern, name)
				return ok
			}
			if !slices.ContainsFunc(patterns, matchesName) {
				continue
			}

			if err := fsys.Rename(d.path(name), fsys.PathJoin(dir, name)); err != nil {
				return err
			}
			names[i] = ""
		}

		if err := errors.Join(syncDir(fsys, dir), syncDir(fsys, d.root)); err != nil {
			return err
		}
	}

	d.onDamage()
	if err = positions.open(fsys, d.root, positionsName); err == nil {
		err = positions.save(positionSet{}.encode())
	}
	return errors.Join(err, positions.close())
}

// openWithPlaceholders opens Pebble. If the store has replicas, it replaces each sstable that is
// missing or has the wrong size with a zero-filled placeholder. Pebble then opens successfully and
// later reports the placeholder as corrupt. If the store has no replicas, nothing is changed, so
// that the operator can restore the file.
func (e *engine) openWithPlaceholders() error {
	err := e.openOnce()
	if !errors.Is(err, ErrCorrupt) || !e.dir.hasReplicas() {
		return err
	}

	// The error for a missing sstable does not include its size. Create an empty file and open
	// again, so that Pebble reports the expected size.
	if missing := missingTables(err); len(missing) > 0 {
		for _, number := range missing {
			if err := writeFile(e.opts.FS, e.dir.path(number+".sst"), nil); err != nil {
				return e.dir.classifyOpenError(err)
			}
		}
		if err = e.openOnce(); err == nil {
			return nil
		}
	}

	mismatches := wrongSizeTables(err)
	if len(mismatches) == 0 {
		return err
	}

	for _, m := range mismatches {
		name, found := m.number+".sst", m.found
		want, err := strconv.Atoi(m.want)

		// If the original has been kept already, this file is a placeholder that a crash cut short.
		original := e.dir.path(wrongSizePrefix + m.number)
		if _, statErr := e.opts.FS.Stat(original); err == nil && found != "0" && statErr != nil {
			err = e.opts.FS.Rename(e.dir.path(name), original)
		}
		if err == nil {
			err = writeFile(e.opts.FS, e.dir.path(name), make([]byte, want))
		}
		if err != nil {
			return e.dir.classifyOpenError(err)
		}

		e.counts.corruptions.Add(1)
		e.losses.queueInspection(e.dir.path(name), time.Now())
		e.log.Error("a table is missing or has the wrong size; its keys will be copied from other replicas",
			"table", e.dir.path(name), "bytes", found, "expected_bytes", want)
	}

	return e.openOnce()
}

// scanManifest returns the number of intact version edits at the start of a manifest, and the
// number of the oldest unflushed log according to those edits.
func scanManifest(b []byte) (edits, firstLog int) {
	// These are the first two fields of a version edit, both optional. Pebble's decoder is
	// internal.
	const tagComparator, tagLogNumber = 1, 2
	for r := record.NewReader(bytes.NewReader(b), 0); ; edits++ {
		edit, err := nextRecord(r)
		if err != nil {
			return edits, firstLog
		}
		if len(edit) > 0 && edit[0] == tagComparator {
			edit, _, _ = batchrepr.DecodeStr(edit[1:])
		}
		if len(edit) > 0 && edit[0] == tagLogNumber {
			number, _ := binary.Uvarint(edit[1:])
			firstLog = int(number)
		}
	}
}

func nextRecord(r *record.Reader) ([]byte, error) {
	record, err := r.Next()
	if err != nil {
		return nil, err
	}
	return io.ReadAll(record)
}

// checkLogs checks the unflushed logs against their recorded positions. It returns a description of
// the first mismatch, or "" if all logs match.
func (d *dataDir) checkLogs(c fileCheck) (loss string, err error) {
	for _, number := range slices.Sorted(maps.Keys(c.recorded.files)) {
		if number < c.firstLog || number == c.recorded.manifest {
			continue
		}
		if loss, err = d.checkLog(number, c.recorded.files[number]); loss != "" || err != nil {
			break
		}
	}

	if errors.Is(err, errUnreadable) && d.hasReplicas() {
		return fmt.Sprintf("a log file is damaged: %v", err), nil
	}
	return loss, wrap("verifying the log", err)
}

// checkLog checks a log against its recorded position p. It returns a description of the mismatch,
// or "" if the log matches.
func (d *dataDir) checkLog(number int, p position) (loss string, err error) {
	name := fmt.Sprintf("%06d.log", number)
	f, err := d.readFS().Open(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Sprintf("the log file %s is missing", name), nil
	}
	if err != nil {
		return "", err
	}

	sum := crc32.New(castagnoli)
	n, err := io.Copy(sum, io.LimitReader(f, p.Length))
	err = errors.Join(err, f.Close())
	switch {
	case isIOError(err):
		return "", fmt.Errorf("%w: %w", errUnreadable, err)
	case err != nil:
		return "", err
	case n < p.Length:
		return fmt.Sprintf("the log file %s is damaged: it has %d bytes, but %d were synced", name, n, p.Length), nil
	case sum.Sum32() != p.Checksum:
		return fmt.Sprintf(
			"the log file %s is damaged or was replaced: its first %d bytes differ from those that were synced",
			name, p.Length), nil
	}

	return "", nil
}

// setLogsAside records a loss and renames the unflushed logs, so that Pebble does not replay them.
func (d *dataDir) setLogsAside(c fileCheck, loss string) error {
	if d.savedRecords == nil {
		return fmt.Errorf("%w: in %s %s, and the files %s-* are missing or damaged too; no file was deleted",
			ErrCorrupt, d.root, loss, recordsName)
	}

	fsys := d.fs
	if err := writeFile(fsys, d.path(lossName), []byte(loss)); err != nil {
		return d.classifyOpenError(err)
	}

	d.logLoss.Store(&loss)
	d.onDamage()
	logs, _, err := (&guardedFS{FS: fsys, dir: d.root}).logFiles()
	if err != nil {
		return wrap("listing the logs", err)
	}

	isForeign := d.foreignLogs(c, logs)
	for _, l := range logs {
		if l.number < c.firstLog {
			continue
		}

		prefix := salvagePrefix
		if isForeign[l.number] {
			prefix = foreignPrefix
			d.log.Warn("ignoring a log file that this store is not known to have written", "file", l.path)
		}

		// Pebble may reuse the file number, so include the generation to make the new name unique.
		name := fmt.Sprintf("%s%020d-%06d", prefix, d.positions.file.generation, l.number)
		if err := fsys.Rename(l.path, d.path(name)); err != nil {
			return d.classifyOpenError(err)
		}
	}

	for number := range c.recorded.files {
		if number != c.recorded.manifest {
			d.positions.forget(number)
		}
	}

	if err = syncDir(fsys, d.root); err == nil {
		err = d.positions.save()
	}
	if err != nil {
		return d.classifyOpenError(err)
	}
	return nil
}

// foreignLogs returns the numbers of the unflushed logs that this store is not known to have
// written.
func (d *dataDir) foreignLogs(c fileCheck, logs []logFile) map[int]bool {
	// A log may be too new to be listed. Pebble would have replayed it without the read error, so
	// only a real mismatch makes it suspect.
	hasMismatch := false
	for number, p := range c.recorded.files {
		if number >= c.firstLog && number != c.recorded.manifest && !hasMismatch {
			mismatch, _ := d.checkLog(number, p)
			hasMismatch = mismatch != ""
		}
	}

	foreign := make(map[int]bool)
	for _, l := range logs {
		if p, listed := c.recorded.files[l.number]; c.known && l.number >= c.firstLog {
			foreign[l.number] = !listed && hasMismatch || listed && d.isForeign(l, p)
		}
	}
	return foreign
}

// isForeign reports whether a log contains intact records that this store did not write. That is
// the case if its first record differs from the recorded one, or if it is undamaged but does not
// match its recorded position.
func (d *dataDir) isForeign(l logFile, p position) bool {
	if loss, _ := d.checkLog(l.number, p); loss == "" {
		return false // if the log cannot be read, salvageLogs reports that
	}

	f, err := d.fs.Open(l.path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // opened read-only

	var head [len(p.Head)]byte
	if _, err := f.ReadAt(head[:], 0); err != nil {
		return false
	}

	for r := newLogReader(record.NewReader, f, l.number); ; {
		if _, err := nextRecord(r); err != nil {
			return false
		}
		if head != p.Head || r.Offset() >= p.Length {
			return true
		}
	}
}

// newLogReader calls record.NewReader, whose second parameter has a type that is internal to
// Pebble.
func newLogReader[N ~uint64](newReader func(io.Reader, N) *record.Reader, r io.Reader, number int) *record.Reader {
	return newReader(r, N(number))
}

// salvageLogs merges the contents of the logs that were set aside, and removes the logs. It keeps a
// database or a log for rereading if a read error may have kept some writes from being merged.
func (rp *Repairer) salvageLogs() error {
	names, err := rp.engine.opts.FS.List(rp.engine.opts.Dir)
	if err != nil {
		return wrap("listing the logs", err)
	}

	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, salvagePrefix) })
	slices.Sort(names)
	for i, name := range names {
		isComplete := false
		if !strings.HasSuffix(name, databaseSuffix) {
			if isComplete, err = rp.salvageLog(name); err != nil {
				return wrap("salvaging "+name, err)
			}
		}
		rp.engine.syncLog()

		var removeErr error
		if isComplete {
			removeErr = rp.engine.opts.FS.Remove(rp.dir.path(name))
		} else {
			removeErr = rp.lost.keepUnreadable(name, i)
		}

		// Sync the removal, because a log that reappeared after a crash could resurrect purged
		// keys.
		syncErr := syncDir(rp.engine.opts.FS, rp.engine.opts.Dir)
		if err := errors.Join(removeErr, syncErr); err != nil {
			return wrap("removing "+name, err)
		}
	}

	return nil
}

// salvageLog merges every readable row of a log, and reports whether no read has failed.
func (rp *Repairer) salvageLog(name string) (isComplete bool, err error) {
	failedReads := rp.dir.errs.reads.Load()
	err = rp.dir.visitLog(name, func(key, value []byte) error {
		// A key in a damaged table is recovered from the other replicas later.
		if err := ignoreCorrupt(rp.mergeRow(key, value)); !errors.Is(err, ErrHintsFull) {
			return err
		}
		return nil
	}, func(int64, error) error {
		rp.dir.errs.reads.Add(1)
		return nil
	})

	return rp.dir.errs.reads.Load() == failedReads, err
}

// visitLog calls visitBatch for every readable batch of a log, both before and after any damage.
// For onBadPage, see zeroingReader.
func (d *dataDir) visitLog(name string, visit func(key, value []byte) error, onBadPage func(int64, error) error) error {
	f, err := d.fs.Open(d.path(name))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened read-only

	info, err := f.Stat()
	if err != nil {
		return err
	}

	number, _ := numberAfter(name, "-")
	readable := zeroingReader{f, onBadPage}
	for start := int64(0); start < info.Size(); {
		r := newLogReader(record.NewReader, io.NewSectionReader(readable, start, info.Size()-start), number)
		var intact int64 // length of the intact records from start
		batch, err := nextRecord(r)
		for ; err == nil; batch, err = nextRecord(r) {
			intact = r.Offset()
			if err := visitBatch(batch, visit); err != nil {
				return err
			}
		}

		switch {
		case errors.Is(err, record.ErrInvalidChunk), errors.Is(err, record.ErrZeroedChunk):
			// The reader returns these errors only if intact records follow the damage, so resume
			// at the next block.
			start += (intact/logBlockBytes + 1) * logBlockBytes
		case errors.Is(err, io.EOF), errors.Is(err, record.ErrUnexpectedEOF):
			return nil
		default:
			return err
		}
	}

	return nil
}

// visitBatch visits the objects, hints and idempotency records from one batch of a salvaged log.
// All other rows are derived from these. Deletions are skipped, which is safe because nothing
// relies on a deletion until [Store.Persist] has flushed it to an sstable.
func visitBatch(batch []byte, visit func(key, value []byte) error) error {
	for r := batchrepr.Read(batch); ; {
		kind, key, value, ok, err := r.Next()
		if !ok || err != nil {
			return nil
		}
		if kind != pebble.InternalKeyKindSet || !slices.ContainsFunc(mergeableRows, keyRange(key).overlaps) {
			continue
		}

		if err := visit(key, value); err != nil {
			return err
		}
	}
}

// mergeRow merges a data or hint row, or stores an idempotency record. It ignores other rows.
func (rp *Repairer) mergeRow(key, value []byte) error {
	switch key[0] {
	case kindData:
		ref, err1 := parseDataKey(key)
		o, err2 := decode(value)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		_, err := rp.store.Merge(ref, o)
		return err
	case kindHint:
		target, ref, err1 := parseHintKey(key)
		o, err2 := decode(value)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		_, err := rp.store.hints.Merge(target, ref, o)
		return err
	case kindRecord:
		b := rp.engine.db.NewBatch()
		_ = b.Set(key, value, nil) // can fail only for an indexed batch
		rp.engine.applyNoSync(b)
	}

	return nil
}
