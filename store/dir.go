package store

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// dirOptions configure a [dataDir].
type dirOptions struct {
	FS     vfs.FS
	Path   string
	Logger *slog.Logger
	// HasReplicas, if not nil, reports whether other nodes can replace lost data. Its argument
	// looks up the node's metadata.
	HasReplicas func(record func(name string) []byte) bool
	// OnDamage is called for each damaged file that is found before Pebble is open.
	OnDamage func()
}

// dataDir is a store's data directory. It owns the lock, and the files beside Pebble's that reveal
// a lost log or manifest. The methods that check or move files must not run concurrently.
type dataDir struct {
	fs           vfs.FS
	root         string
	log          *slog.Logger
	isReplicated func(record func(name string) []byte) bool
	onDamage     func()

	fileLock   *pebble.Lock
	isInMemory bool
	errs       diskErrors
	positions  *positionTracker
	logLoss    atomic.Pointer[string]
	// recordsCopy is a backup of the metadata records, stored outside Pebble. savedRecords holds
	// its contents from when the store began to open.
	recordsCopy  *slotFile
	savedRecords []byte
}

// newDataDir returns a directory that is not locked yet.
func newDataDir(o dirOptions) *dataDir {
	return &dataDir{fs: o.FS, root: o.Path, log: o.Logger, isReplicated: o.HasReplicas, onDamage: o.OnDamage}
}

// path returns the path of a file in the store's directory.
func (d *dataDir) path(name string) string { return d.fs.PathJoin(d.root, name) }

// lock creates the data directory if necessary and locks it.
func (d *dataDir) lock() error {
	if err := makeDir(d.fs, d.root); err != nil {
		return wrap("creating the data directory", err)
	}

	lock, err := pebble.LockDirectory(d.root, d.fs)
	if err != nil && !isLockConflict(err) {
		return wrap("locking the directory", err)
	}
	if err != nil {
		return fmt.Errorf("%w: %s is open in another process or in this one: %w", ErrLocked, d.root, err)
	}
	d.fileLock = lock

	if fsys, ok := d.fs.(volatileFS); ok && fsys.isInMemory(d.root) {
		d.isInMemory = true
		d.log.Warn("the data directory is in memory (tmpfs or ramfs), so a reboot erases it", "dir", d.root)
	}

	if _, isOSFS := d.fs.(privateFS); isOSFS {
		if err := makePrivate(d.root); err != nil {
			d.log.Warn(
				"failed to restrict permissions on the data directory, so other users may be able to read it; "+
					"use a directory owned by the node's user",
				"err", err)
		}
	}
	return nil
}

// isLockConflict reports whether locking a file failed because the lock is held. fcntl then returns
// EAGAIN, and Pebble returns an error of its own if this process holds the lock.
func isLockConflict(err error) bool {
	if errors.As(err, new(*fs.PathError)) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return false
	}
	return errors.Is(err, syscall.EAGAIN) || !isSystemError(err)
}

// makeDir durably creates a directory and any missing parents.
func makeDir(fsys vfs.FS, dir string) error {
	var missing []string
	for d := dir; ; d = fsys.PathDir(d) {
		if _, err := fsys.Stat(d); err == nil || fsys.PathDir(d) == d {
			break
		}
		missing = append(missing, d)
	}

	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	for _, d := range missing {
		if err := syncDir(fsys, fsys.PathDir(d)); err != nil {
			return err
		}
	}

	return nil
}

func syncDir(fsys vfs.FS, dir string) error {
	d, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// checkOptionsFile runs Pebble's compatibility check on the OPTIONS file in advance, because
// Pebble's own errors do not name the file. A damaged OPTIONS file loses no data, so the error is
// not [ErrCorrupt].
func (d *dataDir) checkOptionsFile(path string) error {
	text, err := readFile(d.readFS(), path)
	if errors.Is(err, errUnreadable) {
		d.log.Error("the engine's options cannot be read; the file holds no data, and is written again", "err", err)
		return wrap("removing the engine's options", d.fs.Remove(path))
	}
	if err != nil {
		return wrap("reading the engine's options", err)
	}

	o := pebble.Options{FS: d.fs, Comparer: pebble.DefaultComparer, Merger: leafMerger}
	if err := o.CheckCompatibility(d.root, string(text)); err != nil {
		return fmt.Errorf(
			"%w: %s is damaged or belongs to another program (%w). It holds no data: if this is the right directory, "+
				"delete the file and start again",
			ErrFormat, path, err)
	}
	return nil
}

// classifyOpenError wraps an error from opening the store in the matching sentinel error.
func (d *dataDir) classifyOpenError(err error) error {
	if isEngineFormatError(err) {
		return fmt.Errorf("%w: %s: %w; start it with the release that wrote it", ErrFormat, d.root, err)
	}
	if len(wrongSizeTables(err)) > 0 {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, d.root, err)
	}
	if isDiskFull(err) {
		return fmt.Errorf("%w: opening %s: %w", ErrDiskFull, d.root, err)
	}

	// Pebble does not count a missing file, or a missing or garbled marker, as corruption.
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, pebble.ErrDBNotPristine) || isMarkerError(err) {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, d.root, err)
	}
	return wrap("opening "+d.root, err)
}
