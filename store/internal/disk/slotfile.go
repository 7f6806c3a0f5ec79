package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	// slotHeaderBytes is the size of a slot's checksum (4), payload length (4) and generation (8).
	slotHeaderBytes = 16
	// slotReserveBytes is preallocated for each slot, so that it can be written on a full disk.
	slotReserveBytes = 64 << 10
)

// slotFile stores one value outside the engine, in two files that are overwritten in place.
// Writes go to one file until it has been synced, and then to the other. A power failure can
// therefore only tear a value that was never synced. A slotFile is not safe for concurrent use.
type slotFile struct {
	files      [2]vfs.File
	next       int // index of the file to write next
	generation uint64
	// unreadable holds the errors of the files that readSlots could not read.
	unreadable [2]error
}

// readError returns an error if readSlots could not read one of the files.
func (f *slotFile) readError() error { return errors.Join(f.unreadable[:]...) }

func slotPath(fsys vfs.FS, dir, name string, slot int) string {
	return fsys.PathJoin(dir, fmt.Sprintf("%s-%d", name, slot))
}

// readSlots returns the newest intact value of a slotFile, or nil if no slot is intact, and
// the state that open needs. It changes nothing on disk.
func readSlots(fsys vfs.FS, dir, name string) (value []byte, f *slotFile, err error) {
	f = &slotFile{}
	for slot := range f.files {
		b, err := readFile(fsys, slotPath(fsys, dir, name, slot))
		if errors.Is(err, errUnreadable) {
			f.unreadable[slot] = err
		} else if err != nil {
			return nil, nil, err
		}
		if len(b) < slotHeaderBytes {
			continue
		}

		end := slotHeaderBytes + int64(binary.BigEndian.Uint32(b[4:]))
		if end > int64(len(b)) || crc32.Checksum(b[4:end], castagnoli) != binary.BigEndian.Uint32(b) {
			continue
		}

		if generation := binary.BigEndian.Uint64(b[8:]); generation > f.generation {
			value = b[slotHeaderBytes:end]
			f.generation = generation
			f.next = 1 - slot
		}
	}

	return value, f, nil
}

// open opens both files for writing, and creates those that are missing. It replaces an unreadable
// file, because overwriting part of a bad sector fails too.
func (f *slotFile) open(fsys vfs.FS, dir, name string) (err error) {
	created := false
	for slot := range f.files {
		path := slotPath(fsys, dir, name, slot)
		if _, err = fsys.Stat(path); errors.Is(err, fs.ErrNotExist) || f.unreadable[slot] != nil {
			created = true
			f.files[slot], err = fsys.Create(path, vfs.WriteCategoryUnspecified)
		} else {
			f.files[slot], err = fsys.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		}

		if err != nil {
			f.files[slot] = nil
			return err
		}
		_ = f.files[slot].Preallocate(0, slotReserveBytes) // best effort
	}

	if created {
		if err := SyncDir(fsys, dir); err != nil {
			return err
		}
	}

	// Sync the newest value, because it may be only in the page cache if the previous process was
	// killed.
	return f.files[1-f.next].SyncData()
}

// write stores a value without syncing it. The value survives a process crash, but may be lost in a
// power failure.
func (f *slotFile) write(value []byte) error {
	f.generation++
	b := binary.BigEndian.AppendUint32(make([]byte, 4, slotHeaderBytes+len(value)), uint32(len(value)))
	b = append(binary.BigEndian.AppendUint64(b, f.generation), value...)
	binary.BigEndian.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	_, err := f.files[f.next].WriteAt(b, 0)
	return err
}

// save stores a value durably.
func (f *slotFile) save(value []byte) error {
	err := f.write(value)
	if err == nil {
		err = f.files[f.next].SyncData()
	}
	if err == nil {
		f.next = 1 - f.next
	}
	return err
}

// close closes the files that are open. f may be nil.
func (f *slotFile) close() (err error) {
	if f == nil {
		return nil
	}

	for _, file := range f.files {
		if file != nil {
			err = errors.Join(err, file.Close())
		}
	}
	return err
}

// errUnreadable means that a file could be opened, but that reading it failed with EIO.
var errUnreadable = errors.New("unreadable file")

// readFile returns the contents of a file, or nil if the file does not exist. With errUnreadable,
// it returns an empty slice that is not nil.
func readFile(fsys vfs.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	b, err := io.ReadAll(f)
	if IsIOError(err) {
		b, err = []byte{}, fmt.Errorf("%w: %w", errUnreadable, err)
	}
	return b, errors.Join(err, f.Close())
}

// readOrEmpty is like readFile, but treats an unreadable file like a file that has lost its
// contents.
func (d *Dir) readOrEmpty(name string) ([]byte, error) {
	b, err := readFile(d.ReadFS(), d.Path(name))
	if errors.Is(err, errUnreadable) {
		d.opts.Logger.Error("a file cannot be read, and is treated as damaged", "file", name, "err", err)
		return b, nil
	}
	return b, err
}

// WriteFile replaces a file atomically and durably.
func WriteFile(fsys vfs.FS, path string, b []byte) error {
	temp := path + ".tmp"
	f, err := fsys.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}

	_, err = f.Write(b)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := fsys.Rename(temp, path); err != nil {
		return err
	}
	return SyncDir(fsys, fsys.PathDir(path))
}
