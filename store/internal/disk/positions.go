package disk

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/internal/sleep"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble cannot distinguish a truncated log or manifest from one whose last write was interrupted
// by a crash, and it does not detect a missing log. The store therefore records, outside Pebble,
// which of these files exist and how far each has been synced. Only durable state is recorded, so
// the record may be out of date but never claims more than is on disk. On startup, recovery.go
// checks the files against this record.

const (
	// PositionsName is the name of the slotFile that stores the synced length of each log and
	// manifest.
	PositionsName = "POSITIONS"
	// positionsWriteInterval is the minimum time between writes of the POSITIONS file. It bounds
	// how out of date the file can be after a process crash.
	positionsWriteInterval = 10 * time.Millisecond
	// PositionsSyncInterval is how often the POSITIONS file is synced. It bounds how out of date
	// the file can be after a power failure.
	PositionsSyncInterval = time.Second

	// ManifestPrefix is the file name prefix of Pebble's manifests.
	ManifestPrefix = "MANIFEST-"
	// MirrorPrefix is the file name prefix of a manifest's backup copy.
	MirrorPrefix = "mirror-"
)

// position describes the prefix of a file that has been synced.
type position struct {
	Length   int64
	Checksum uint32 // CRC-32C of the prefix
	// Head is the start of the file, where Pebble puts the checksum of the first record. It
	// distinguishes a log that was damaged from one that was replaced.
	Head [4]byte
}

// positionSet is the recorded state of the engine's files, which are identified by their numbers.
type positionSet struct {
	// manifest is the file number of the current manifest, or 0 if there is none. Pebble may have
	// switched to a newer manifest since this was recorded.
	manifest int
	// files holds the positions of the manifest and the logs, by file number. It may include logs
	// that have already been flushed.
	files map[int]position
}

type encodedPosition struct {
	Number   int64
	Position position
}

func (p positionSet) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(p.manifest))
	for _, number := range slices.Sorted(maps.Keys(p.files)) {
		// The type has a fixed size.
		b, _ = binary.Append(b, binary.BigEndian, encodedPosition{int64(number), p.files[number]})
	}
	return b
}

// decodePositions is the inverse of encode. ok is false if b is not an encoded positionSet.
func decodePositions(b []byte) (p positionSet, ok bool) {
	p.files = make(map[int]position)
	if len(b) < 8 {
		return p, false
	}

	p.manifest = int(binary.BigEndian.Uint64(b))
	for b = b[8:]; len(b) > 0; {
		var e encodedPosition
		n, err := binary.Decode(b, binary.BigEndian, &e)
		if err != nil {
			return positionSet{files: make(map[int]position)}, false
		}
		p.files[int(e.Number)], b = e.Position, b[n:]
	}

	return p, true
}

// positionTracker tracks how far Pebble has synced its logs and manifests.
type positionTracker struct {
	changed chan struct{}
	file    *slotFile // used by one goroutine at a time: Open, RecordPositions, then Close

	mu       sync.Mutex
	recorded positionSet
	// synced has the positions of all tracked files. A file is recorded only once its
	// directory entry is durable, and a manifest only once its marker is durable too.
	synced map[int]position
	// unlinked lists the new files whose directory entries have not been synced yet.
	unlinked []engineFile
}

type engineFile struct {
	number   int
	manifest bool
}

func newPositionTracker(file *slotFile, recorded positionSet) *positionTracker {
	return &positionTracker{
		changed:  make(chan struct{}, 1),
		file:     file,
		recorded: recorded,
		synced:   maps.Clone(recorded.files),
	}
}

// update changes the tracker under its lock, and wakes RecordPositions.
func (t *positionTracker) update(change func()) {
	t.mu.Lock()
	change()
	t.mu.Unlock()
	sleep.Wake(t.changed)
}

// created records the creation of a log file or a manifest marker file.
func (t *positionTracker) created(f engineFile) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unlinked = append(t.unlinked, f)
}

// syncDir calls sync, and then records the files that were created before the call.
func (t *positionTracker) syncDir(sync func() error) error {
	t.mu.Lock()
	files := slices.Clone(t.unlinked)
	t.mu.Unlock()

	if err := sync(); err != nil || len(files) == 0 {
		return err
	}

	t.update(func() {
		for _, f := range files {
			i := slices.Index(t.unlinked, f)
			if i < 0 {
				continue // a concurrent sync has recorded it
			}

			t.unlinked = slices.Delete(t.unlinked, i, i+1)
			if f.manifest {
				delete(t.recorded.files, t.recorded.manifest)
				t.recorded.manifest = f.number
			}
			t.recorded.files[f.number] = t.synced[f.number]
		}
	})

	return nil
}

// advance records that a file has been synced up to p.
func (t *positionTracker) advance(number int, p position) {
	t.update(func() {
		t.synced[number] = p
		if _, ok := t.recorded.files[number]; ok {
			t.recorded.files[number] = p
		}
	})
}

// forget stops tracking a file that Pebble no longer needs. The positions on disk do not have to be
// updated first, because recovery ignores logs that the manifest marks as flushed.
func (t *positionTracker) forget(number int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.synced, number)
	delete(t.recorded.files, number)
}

func (t *positionTracker) encode() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.recorded.encode()
}

// save records the positions durably.
func (t *positionTracker) save() error { return t.file.save(t.encode()) }

// SavePositions records the positions durably. It must not run during RecordPositions.
func (d *Dir) SavePositions() error { return d.ClassifyOpenError(d.positions.save()) }

// RecordPositions writes the positions whenever they change, until ctx is done. Client writes never
// wait for it.
func (d *Dir) RecordPositions(ctx context.Context) {
	t := d.positions
	var syncDue, pause <-chan time.Time
	failing := false
	for changed := t.changed; ; {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-pause:
			changed, pause = t.changed, nil
			continue
		case <-changed:
			err = t.file.write(t.encode())
			changed = nil
			pause = time.After(positionsWriteInterval)
			if syncDue == nil {
				syncDue = time.After(PositionsSyncInterval)
			}
		case <-syncDue:
			syncDue, err = nil, t.save()
			if err != nil {
				syncDue = time.After(PositionsSyncInterval)
			}
		}

		d.errs.Record(err)
		if err != nil && !failing {
			d.opts.Logger.Error("failed to record the synced log position; a truncated log may go undetected",
				"err", err)
		}
		failing = err != nil
	}
}

// trackedFile reports the synced prefix of a log or manifest to a positionTracker.
type trackedFile struct {
	vfs.File
	tracker *positionTracker
	number  int
	written position
}

// Write implements vfs.File.
func (f *trackedFile) Write(p []byte) (int, error) {
	if f.written.Length < int64(len(f.written.Head)) {
		copy(f.written.Head[f.written.Length:], p)
	}

	// Compute the checksum first, because a vfs.File may modify p. It does not matter if the write
	// then fails, because Pebble does not use a log or manifest after a failed write.
	f.written.Checksum = crc32.Update(f.written.Checksum, castagnoli, p)
	f.written.Length += int64(len(p))
	return f.File.Write(p)
}

// Sync implements vfs.File.
func (f *trackedFile) Sync() error { return f.syncWith(f.File.Sync) }

// SyncData implements vfs.File.
func (f *trackedFile) SyncData() error { return f.syncWith(f.File.SyncData) }

func (f *trackedFile) syncWith(sync func() error) error {
	err := sync()
	if err == nil {
		f.tracker.advance(f.number, f.written)
	}
	return err
}

// mirroredFile writes a manifest to two files. The sstables are unusable without the manifest, and
// it is small, so a second copy is a cheap protection against corruption.
type mirroredFile struct {
	vfs.File
	mirror vfs.File
}

// Write implements vfs.File.
func (f mirroredFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(slices.Clone(p)) // a vfs.File may modify its argument
	if err == nil {
		_, err = f.mirror.Write(p)
	}
	return n, err
}

// Sync implements vfs.File.
func (f mirroredFile) Sync() error { return errors.Join(f.File.Sync(), f.mirror.Sync()) }

// SyncData implements vfs.File.
func (f mirroredFile) SyncData() error { return f.Sync() }

// Close implements vfs.File.
func (f mirroredFile) Close() error { return errors.Join(f.File.Close(), f.mirror.Close()) }

// numberedName returns the name of a manifest or of its mirror.
func numberedName(prefix string, number int) string { return fmt.Sprintf("%s%06d", prefix, number) }

// numberAfter parses the number that follows the last occurrence of prefix in a file name.
func numberAfter(name, prefix string) (number int, ok bool) {
	i := strings.LastIndex(name, prefix)
	if i < 0 {
		return 0, false
	}
	number, err := strconv.Atoi(name[i+len(prefix):])
	return number, err == nil
}

// track wraps a file that the engine has just created, if it is a log or a manifest of the store.
func (g *GuardedFS) track(name string, f vfs.File) (vfs.File, error) {
	if !g.isOwn(name) {
		return f, nil // part of a checkpoint
	}

	base := g.PathBase(name)
	if number, ok := logNumber(g, name); ok {
		g.positions.created(engineFile{number: number})
		return &trackedFile{File: f, tracker: g.positions, number: number}, nil
	}

	number, ok := numberAfter(base, ManifestPrefix)
	switch {
	case !ok:
		return f, nil
	case strings.HasPrefix(base, "marker."):
		g.positions.created(engineFile{number: number, manifest: true})
		return f, nil
	}

	mirror, err := g.Create(g.PathJoin(g.dir, numberedName(MirrorPrefix, number)), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &trackedFile{File: mirroredFile{f, mirror}, tracker: g.positions, number: number}, nil
}

// untrack stops tracking a file. It is called before Pebble removes or recycles the file.
func (g *GuardedFS) untrack(name string) {
	if !g.isOwn(name) {
		return
	}

	if number, ok := logNumber(g, name); ok {
		g.positions.forget(number)
		return
	}

	number, ok := numberAfter(name, ManifestPrefix)
	if ok && strings.HasPrefix(g.PathBase(name), ManifestPrefix) {
		g.positions.forget(number)
		// If this fails, the next Open removes the file.
		_ = g.FS.Remove(g.PathJoin(g.dir, numberedName(MirrorPrefix, number)))
	}
}

// isOwn reports whether a file is in the store's directory.
func (g *GuardedFS) isOwn(name string) bool { return name == g.PathJoin(g.dir, g.PathBase(name)) }
