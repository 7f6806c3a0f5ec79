//go:build unix

package safefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// isDescriptor reports whether path, whose directory contains no links, names a file descriptor of
// this process.
func isDescriptor(path string) bool {
	dir := filepath.Dir(path)
	return dir == "/dev/fd" || dir == fmt.Sprintf("/proc/%d/fd", os.Getpid())
}

// openDescriptor duplicates the descriptor that path names. Opening path again would fail for a
// socket, and would write to the start of a file that the shell has opened for appending.
func openDescriptor(path string) (*os.File, error) {
	fd, err := strconv.Atoi(filepath.Base(path))
	if flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); flags&unix.FD_CLOEXEC != 0 {
		err = syscall.EBADF // it was not inherited, so it is in use by this program
	}
	if err == nil {
		fd, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}

	return os.NewFile(uintptr(fd), path), nil
}

// openStaging opens or creates a staging file, and locks it until it is closed.
func openStaging(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	existed := errors.Is(err, fs.ErrExist)
	if existed {
		f, err = os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
	}
	if err != nil {
		return nil, err
	}

	// Other errors mean that the file system has no locks, which should not prevent all writes.
	isLocked := errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB), syscall.EWOULDBLOCK)
	opened, err := f.Stat()
	named, _ := os.Lstat(path) // the previous holder of the lock may have renamed or removed the file
	switch {
	case err != nil:
	case isLocked || !os.SameFile(opened, named):
		err = fmt.Errorf("another process is writing %s: wait for it to finish, or choose another file", path)
	case existed && !isOwnFile(opened):
		err = fmt.Errorf(
			"%s is in the way, and is not a regular file of this user: remove it, or choose another file",
			path)
	}

	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// isOwnFile reports whether info describes a regular file of this user that has only one name.
func isOwnFile(info fs.FileInfo) bool {
	stat := info.Sys().(*syscall.Stat_t)
	return info.Mode().IsRegular() && stat.Nlink == 1 && int(stat.Uid) == os.Geteuid()
}

// copyOwner gives f the user and the group of old, as far as this process is allowed to. It reports
// whether f has the group.
func copyOwner(f *os.File, old fs.FileInfo) bool {
	stat := old.Sys().(*syscall.Stat_t)
	return f.Chown(int(stat.Uid), int(stat.Gid)) == nil || f.Chown(-1, int(stat.Gid)) == nil
}

// renameAndClose renames f durably. It closes f last, because that releases the lock.
func renameAndClose(f *os.File, path string) error {
	renameErr := os.Rename(f.Name(), path)
	if err := errors.Join(renameErr, f.Close()); err != nil {
		return err
	}

	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func removeAndClose(f *os.File) error { return errors.Join(os.Remove(f.Name()), f.Close()) }

// ownerOf returns the user and group that own a file. info may be nil.
func ownerOf(info fs.FileInfo) (user, group uint32, ok bool) {
	if info == nil {
		return 0, 0, false
	}
	stat := info.Sys().(*syscall.Stat_t)
	return stat.Uid, stat.Gid, true
}

// CheckWritable returns an error if this process may not create files in dir. It writes nothing.
func CheckWritable(dir string) error {
	if err := unix.Access(dir, unix.W_OK|unix.X_OK); err != nil {
		return ExplainAccess(&fs.PathError{Op: "write to", Path: dir, Err: err}, "")
	}
	return nil
}
