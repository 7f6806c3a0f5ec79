package safefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// maxLinks limits the length of a chain of symbolic links, as the kernel does.
const maxLinks = 40

// A File is output that is being written. Unless it is a stream, the embedded file is a staging
// file next to the destination. The caller must finish with Commit, Discard or Close. Close keeps
// the staging file for [Resume].
type File struct {
	*os.File
	// destination is the regular file that Commit creates or replaces. It is empty for a stream.
	destination string
	// perm holds the permissions of a new file. withheld holds those that are not taken over from
	// an existing file.
	perm, withheld fs.FileMode
}

// Create opens path for writing. If Commit creates a new file, the file has the permissions perm.
// Create fails if path is a directory or a write-protected file, or is being written by another
// process. It blocks while path is a pipe without a reader.
func Create(path string, perm fs.FileMode) (*File, error) {
	if err := checkWritable(path); err != nil {
		return nil, err
	}
	return create(path, perm)
}

// Resume is like [Create], but the staging file is the destination's name followed by suffix, and
// keeps the contents that an earlier process left in it.
func Resume(path, suffix string, perm fs.FileMode) (*File, error) {
	if err := checkWritable(path); err != nil {
		return nil, err
	}
	return open(path, "", suffix, perm)
}

// WriteFile writes data to path as [Create] and [File.Commit] do, with two differences that suit
// private keys. It replaces a file that is write-protected, and users outside the file's group get
// no permissions beyond perm.
func WriteFile(path string, data []byte, perm fs.FileMode) error {
	f, err := create(path, perm)
	if err != nil {
		return err
	}

	f.withheld = 0o007 &^ perm
	if _, err := f.Write(data); err != nil {
		return errors.Join(err, f.Discard())
	}
	return f.Commit()
}

func checkWritable(path string) error {
	if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o222 == 0 {
		return fmt.Errorf("%s is write-protected: remove it, or choose another file", path)
	}
	return nil
}

// create opens path with an empty staging file. Its name is fixed, so that killed processes do not
// leave more and more of them behind.
func create(path string, perm fs.FileMode) (*File, error) {
	f, err := open(path, ".", ".starling-new", perm)
	if err == nil && !f.IsStream() {
		if err := f.Truncate(0); err != nil {
			return nil, errors.Join(err, f.Discard())
		}
	}
	return f, err
}

// open opens a stream, or the staging file whose name is the destination's between prefix and
// suffix.
func open(path, prefix, suffix string, perm fs.FileMode) (*File, error) {
	path, err := followLinks(path)
	if err != nil {
		return nil, err
	}

	f := &File{perm: perm}
	switch info, statErr := os.Stat(path); {
	case isDescriptor(path):
		f.File, err = openDescriptor(path)
	case statErr != nil && !errors.Is(statErr, fs.ErrNotExist):
		err = statErr
	case statErr == nil && !info.Mode().IsRegular():
		f.File, err = os.OpenFile(path, os.O_WRONLY, 0) // fails for a directory
	default:
		f.destination = path
		f.File, err = openStaging(filepath.Join(filepath.Dir(path), prefix+filepath.Base(path)+suffix))
	}

	if err != nil {
		return nil, err
	}
	return f, nil
}

// followLinks returns the path that path leads to. Unlike [filepath.EvalSymlinks], it accepts a
// file that does not exist yet, and stops at a descriptor.
func followLinks(path string) (string, error) {
	for range maxLinks {
		dir, name := filepath.Split(path)
		dir, err := filepath.EvalSymlinks(dir + ".")
		if err != nil {
			return "", fmt.Errorf("write %s: %w", path, err)
		}

		path = filepath.Join(dir, name)
		target, err := os.Readlink(path)
		if err != nil || isDescriptor(path) {
			return path, nil
		}

		path = target
		if !filepath.IsAbs(target) {
			path = dir + string(filepath.Separator) + target // Join would remove ".." without following links
		}
	}

	return "", fmt.Errorf("write %s: too many levels of symbolic links", path)
}

// IsStream reports whether writes go directly to a pipe, a device or an inherited descriptor.
func (f *File) IsStream() bool { return f.destination == "" }

// ReplacesData reports whether Commit would replace a file that is not empty.
func (f *File) ReplacesData() bool {
	info, err := os.Stat(f.destination)
	return err == nil && info.Size() > 0
}

// Commit makes the output durable under its final name, and closes it. After an error, the staging
// file may remain.
func (f *File) Commit() error {
	if f.IsStream() {
		return f.Close()
	}

	perm := f.perm
	if old, err := os.Stat(f.destination); err == nil {
		perm = old.Mode().Perm() &^ f.withheld
		if !copyOwner(f.File, old) {
			perm &^= 0o070 // these permissions were meant for another group
		}
	}

	// This fails on file systems without permissions. Otherwise the file remains private.
	_ = f.Chmod(perm)
	if err := f.Sync(); err != nil {
		return errors.Join(err, f.Close())
	}
	return renameAndClose(f.File, f.destination)
}

// Discard closes the output and removes the staging file. The destination is unchanged.
func (f *File) Discard() error {
	if f.IsStream() {
		return f.Close()
	}
	return removeAndClose(f.File)
}
