package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// privateFS wraps the operating system's file system so that new files are accessible only to their
// owner, regardless of the umask. Pebble has no option for this.
type privateFS struct{ vfs.FS }

// OS returns the operating system's file system, on which new files are private.
func OS() vfs.FS { return privateFS{vfs.Default} }

// volatileFS is a file system that can tell whether a reboot erases a directory. privateFS
// implements it on Linux.
type volatileFS interface{ isInMemory(dir string) bool }

// Unwrap implements vfs.FS.
func (p privateFS) Unwrap() vfs.FS { return p.FS }

// Create implements vfs.FS.
func (p privateFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.Create(name, c)
	if err == nil {
		_ = os.Chmod(name, 0o600) // if chmod is unsupported, Open has already logged a warning
	}
	return f, err
}

// makePrivate removes group and other permissions from a directory and the files in it.
func makePrivate(dir string) error {
	entries, err := os.ReadDir(dir)
	err = errors.Join(err, restrictPermissions(dir))
	for _, e := range entries {
		if e.Type().IsRegular() {
			err = errors.Join(err, restrictPermissions(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

func restrictPermissions(path string) error {
	info, err := os.Stat(path)
	if err != nil || info.Mode()&0o077 == 0 {
		return err
	}
	if info.Mode()&fs.ModeSticky != 0 {
		return errors.New(path + " is shared between users")
	}
	return os.Chmod(path, info.Mode()&^0o077)
}
