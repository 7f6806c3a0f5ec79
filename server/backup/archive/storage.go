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
)

// storage is folders of files. Names have the form folder/file.
type storage interface {
	// put creates or replaces a file in one step, durably.
	put(ctx context.Context, name string, content []byte) error
	// get reads a file, or its first limit bytes. A missing one is [fs.ErrNotExist].
	get(ctx context.Context, name string, limit int) ([]byte, error)
	// list gives the sizes of a folder's files, by their names within it.
	list(ctx context.Context, folder string) (map[string]int64, error)
	// remove deletes a file if it is there.
	remove(ctx context.Context, name string) error
	close()
}

// whole is the limit that reads all of a file.
const whole = math.MaxInt32

const s3Scheme = "s3://"

// openStorage opens a target that is one of those allowed, or lies below one.
func openStorage(c Config, target string) (storage, error) {
	for _, allowed := range c.Targets {
		below, ok := strings.CutPrefix(strings.TrimSuffix(target, "/")+"/", strings.TrimSuffix(allowed, "/")+"/")
		below = strings.TrimSuffix(below, "/")
		if !ok || below != "" && !fs.ValidPath(below) {
			continue
		}
		if location, ok := strings.CutPrefix(allowed, s3Scheme); ok {
			return openS3(c, path.Join(location, below))
		}
		root, err := os.OpenRoot(allowed)
		return directory{root, below}, err
	}
	// The target is not quoted: somebody may have put credentials into it.
	if len(c.Targets) == 0 {
		return nil, fmt.Errorf("%w: start the nodes with backup_targets set to a directory or to s3://BUCKET/PREFIX", ErrNotAllowed)
	}
	return nil, fmt.Errorf("%w: name %s in full, or something below it", ErrNotAllowed, strings.Join(c.Targets, " or "))
}

// directory is storage in a file system.
type directory struct {
	root  *os.Root
	below string
}

func (d directory) put(_ context.Context, name string, content []byte) error {
	name = filepath.Join(d.below, name)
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

// mkdir makes a directory and its parents, durably.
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

func (d directory) get(_ context.Context, name string, limit int) ([]byte, error) {
	f, err := d.root.Open(filepath.Join(d.below, name))
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, int64(limit)))
	return content, errors.Join(err, f.Close())
}

func (d directory) list(_ context.Context, folder string) (map[string]int64, error) {
	entries, err := fs.ReadDir(d.root.FS(), path.Join(d.below, folder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	sizes := make(map[string]int64, len(entries))
	for _, e := range entries {
		switch info, err := e.Info(); {
		case errors.Is(err, fs.ErrNotExist): // removed just now
		case err != nil:
			return nil, err
		case !info.IsDir():
			sizes[e.Name()] = info.Size()
		}
	}
	return sizes, nil
}

func (d directory) remove(_ context.Context, name string) error {
	name = filepath.Join(d.below, name)
	switch err := d.root.Remove(name); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return d.sync(filepath.Dir(name)) // a manifest must not come back without its parts
}

func (d directory) close() { _ = d.root.Close() } // nothing is written through it
