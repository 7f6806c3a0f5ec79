package safefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// accessError is a permission error with the facts that are needed to correct it.
type accessError struct {
	error
	facts string
}

func (e accessError) Error() string { return e.error.Error() + " (" + e.facts + ")" }
func (e accessError) Unwrap() error { return e.error }

// ExplainAccess adds to a permission error the path that denies access, its owner and mode, and the
// user of this process. In a container, that user is rarely the one who created a mounted
// directory. A relative path in err is taken to be below dir. Any other error is returned
// unchanged.
func ExplainAccess(err error, dir string) error {
	if !errors.Is(err, fs.ErrPermission) || errors.As(err, new(accessError)) {
		return err
	}

	var path string
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		path = e.Path
	} else if e, ok := errors.AsType[*os.LinkError](err); ok {
		path = filepath.Dir(e.New)
	} else {
		return err
	}

	if !filepath.IsAbs(path) {
		path = filepath.Join(dir, path)
	}
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}

	// If the path does not exist or cannot be reached, the obstacle is its closest ancestor that
	// can.
	info, statErr := os.Stat(path)
	for ; statErr != nil && path != filepath.Dir(path); info, statErr = os.Stat(path) {
		path = filepath.Dir(path)
	}

	user, group, ok := ownerOf(info)
	if !ok {
		return err
	}

	return accessError{
		err,
		fmt.Sprintf("%s is owned by user %d and group %d with mode %04o, and this process runs as user %d and group %d",
			path, user, group, info.Mode().Perm(), os.Geteuid(), os.Getegid()),
	}
}

// InTempDir calls create with the directory for temporary files. If that fails and $TMPDIR is not
// set, it tries the working directory, which is the only writable one in a container with a
// read-only root file system.
func InTempDir[T any](create func(dir string) (T, error)) (T, error) {
	result, err := create(os.TempDir())
	if err == nil {
		return result, nil
	}
	if dir, noDir := os.Getwd(); noDir == nil && os.Getenv("TMPDIR") == "" {
		if result, err := create(dir); err == nil {
			return result, nil
		}
	}

	return result, fmt.Errorf(
		"no writable directory for temporary files: mount one at %s (with Docker, --tmpfs %[1]s), "+
			"or set TMPDIR to another one: %w",
		os.TempDir(), err)
}
