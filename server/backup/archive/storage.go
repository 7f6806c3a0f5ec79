package archive

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"strings"

	"starling/internal/safefile"
)

// storage is a file store with one level of folders. Names have the form folder/file.
type storage interface {
	// put creates or replaces a file atomically and durably.
	put(ctx context.Context, name string, content []byte) error
	// get reads up to limit bytes of a file. It returns [fs.ErrNotExist] if the file does not
	// exist.
	get(ctx context.Context, name string, limit int) ([]byte, error)
	// list returns the sizes of the files in a folder, keyed by base name.
	list(ctx context.Context, folder string) (map[string]int64, error)
	// remove deletes a file. It succeeds if the file does not exist.
	remove(ctx context.Context, name string) error
	close()
}

// noLimit is the limit that makes get read an entire file.
const noLimit = math.MaxInt32

const s3Scheme = "s3://"

// openStorage opens target, which must equal or lie under one of c.Targets.
func openStorage(c Config, target string) (storage, error) {
	for _, allowed := range c.Targets {
		subdir, ok := strings.CutPrefix(strings.TrimSuffix(target, "/")+"/", strings.TrimSuffix(allowed, "/")+"/")
		subdir = strings.TrimSuffix(subdir, "/")
		if !ok || subdir != "" && !fs.ValidPath(subdir) {
			continue
		}
		if location, ok := strings.CutPrefix(allowed, s3Scheme); ok {
			return openS3(c, path.Join(location, subdir))
		}

		root, err := os.OpenRoot(allowed)
		return directory{root, subdir}, safefile.ExplainAccess(err, "")
	}

	// The errors do not quote the target, because a user may have put credentials in it.
	if len(c.Targets) == 0 {
		return nil, fmt.Errorf(
			"%w, which has no targets; start the nodes with backup_targets set to a directory or to s3://BUCKET/PREFIX",
			ErrNotAllowed)
	}

	return nil, fmt.Errorf("%w; use the full path of %s, or a location under it",
		ErrNotAllowed, strings.Join(c.Targets, " or "))
}

// directory implements storage on a local file system.
type directory struct {
	root   *os.Root
	subdir string
}

// explain adds the owner of the path to *err, if it is a permission error.
func (d directory) explain(err *error) { *err = safefile.ExplainAccess(*err, d.root.Name()) }

func (d directory) put(_ context.Context, name string, content []byte) (err error) {
	defer d.explain(&err)
	name = filepath.Join(d.subdir, name)
	if err := d.mkdir(filepath.Dir(name)); err != nil {
		return err
	}

	temporary := name + "." + rand.Text() + temporarySuffix
	f, err := d.root.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	_, err = f.Write(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = d.root.Rename(temporary, name)
	}
	if err != nil {
		return errors.Join(err, d.root.Remove(temporary))
	}
	return d.sync(filepath.Dir(name))
}

// mkdir durably creates a directory and any missing parents.
func (d directory) mkdir(dir string) error {
	if _, err := d.root.Stat(dir); dir == "." || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.mkdir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := d.root.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	return d.sync(filepath.Dir(dir))
}

func (d directory) sync(dir string) error {
	f, err := d.root.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (d directory) get(_ context.Context, name string, limit int) (_ []byte, err error) {
	defer d.explain(&err)
	f, err := d.root.Open(filepath.Join(d.subdir, name))
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, int64(limit)))
	return content, errors.Join(err, f.Close())
}

func (d directory) list(_ context.Context, folder string) (_ map[string]int64, err error) {
	defer d.explain(&err)
	entries, err := fs.ReadDir(d.root.FS(), path.Join(d.subdir, folder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	sizes := make(map[string]int64, len(entries))
	for _, e := range entries {
		switch info, err := e.Info(); {
		case errors.Is(err, fs.ErrNotExist): // The file was removed concurrently.
		case err != nil:
			return nil, err
		case !info.IsDir():
			sizes[e.Name()] = info.Size()
		}
	}

	return sizes, nil
}

func (d directory) remove(_ context.Context, name string) error {
	name = filepath.Join(d.subdir, name)
	switch err := d.root.Remove(name); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return safefile.ExplainAccess(err, d.root.Name())
	}
	return d.sync(filepath.Dir(name)) // Otherwise a crash could bring back a manifest whose parts are gone.
}

func (d directory) close() { _ = d.root.Close() } // Closing the root flushes no data, so the error is irrelevant.
