//go:build !unix

package safefile

import (
	"errors"
	"io/fs"
	"os"
)

// This platform has no paths for descriptors and no advisory locks, and cannot rename or remove a
// file that is open.

func isDescriptor(string) bool { return false }

func openDescriptor(string) (*os.File, error) { return nil, errors.ErrUnsupported }

func openStaging(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
}

func copyOwner(*os.File, fs.FileInfo) bool { return true }

func renameAndClose(f *os.File, path string) error {
	if err := f.Close(); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

func removeAndClose(f *os.File) error { return errors.Join(f.Close(), os.Remove(f.Name())) }

func ownerOf(fs.FileInfo) (user, group uint32, ok bool) { return 0, 0, false }

// CheckWritable returns nil, because this platform cannot tell without writing.
func CheckWritable(string) error { return nil }
