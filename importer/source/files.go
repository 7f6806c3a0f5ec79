package source

import (
	"bufio"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"go.etcd.io/bbolt"
	"golang.org/x/text/encoding"

	"starling/client"
	"starling/internal/safefile"
)

// withFile opens a dump, passes it to read, and adds the path to any error. The dump must be a
// regular file, because it is read several times.
func withFile(path string, read func(*io.SectionReader) error) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}

	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened read-only

	if err := read(io.NewSectionReader(f, 0, info.Size())); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// hashBody writes all but the last n bytes of f to h, and returns those last n bytes.
func hashBody(ctx context.Context, h io.Writer, f *io.SectionReader, n int64) (trailer []byte, _ error) {
	if f.Size() < n {
		return nil, io.ErrUnexpectedEOF
	}
	if _, err := io.Copy(h, interruptible{ctx, io.NewSectionReader(f, 0, f.Size()-n)}); err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(f, f.Size()-n, n))
}

// readFormat identifies the contents of f.
func readFormat(f *io.SectionReader) format { return peekFormat(bufio.NewReader(fromStart(f))) }

func fromStart(f *io.SectionReader) io.Reader { return io.NewSectionReader(f, 0, f.Size()) }

// withUnzipped is like withFile. If the dump is compressed with gzip, read gets a temporary file
// with its verified contents.
func withUnzipped(ctx context.Context, path string, read func(*io.SectionReader) error) error {
	return withFile(path, unzipping(ctx, read))
}

// unzipping returns a function that calls read, after removing one layer of gzip if there is one.
func unzipping(ctx context.Context, read func(*io.SectionReader) error) func(*io.SectionReader) error {
	return func(f *io.SectionReader) error {
		if readFormat(f) != formatGzip {
			return read(f)
		}

		z, err := gzip.NewReader(interruptible{ctx, f})
		if err != nil {
			return explainGzip(err)
		}
		return WithCopy(gzipReader{z}, read)
	}
}

// withBinaryDump is like withUnzipped, but rejects a file that is recognizably not in the format
// want.
func withBinaryDump(ctx context.Context, path string, want format, read func(*io.SectionReader) error) error {
	return withUnzipped(ctx, path, func(f *io.SectionReader) error {
		if got := readFormat(f); got != want && got != "" {
			return got.mismatch()
		}
		return read(f)
	})
}

// WithCopy copies r to a temporary file, so that use can read it more than once.
func WithCopy(r io.Reader, use func(*io.SectionReader) error) error {
	return withTempFile(func(f *os.File) error {
		defer func() { _ = f.Close() }() // Its contents are no longer needed.

		size, err := io.Copy(f, r)
		if err != nil {
			return fmt.Errorf("copy the input to a temporary file (set $TMPDIR to change its location): %w", err)
		}
		return use(io.NewSectionReader(f, 0, size))
	})
}

// withTempFile calls use with a new file, which use must close, and deletes the file.
func withTempFile(use func(*os.File) error) (err error) {
	f, err := safefile.InTempDir(func(dir string) (*os.File, error) {
		return os.CreateTemp(dir, "starling-import-")
	})
	if err != nil {
		return err
	}

	// Unlink the file now, so that it is removed even if the process is killed. Some systems cannot
	// unlink an open file.
	if os.Remove(f.Name()) != nil {
		defer func() { err = errors.Join(err, os.Remove(f.Name())) }()
	}
	return use(f)
}

// readJSONFile returns the text of a small JSON file, such as a manifest.
func readJSONFile(path string, e encoding.Encoding) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // opened read-only

	text, err := JSONText(f, e)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return io.ReadAll(text)
}

// keySet is a set of keys stored in a temporary file. A key that is too long for Starling is
// truncated and suffixed with its hash, so it remains too long and distinct.
type keySet struct {
	db  *bbolt.DB
	tx  *bbolt.Tx
	set *bbolt.Bucket
	len int
}

// keySetBatch is the number of new keys that a keySet buffers in memory.
const keySetBatch = 4096

// withKeySet calls use with an empty keySet, and deletes the set afterwards.
func withKeySet(use func(*keySet) error) error {
	return withTempFile(func(f *os.File) error { return withKeySetIn(f, use) })
}

func withKeySetIn(f *os.File, use func(*keySet) error) (err error) {
	var s keySet
	s.db, err = bbolt.Open(f.Name(), 0o600, &bbolt.Options{
		NoSync:         true,
		NoGrowSync:     true,
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
		OpenFile:       func(string, int, os.FileMode) (*os.File, error) { return f, nil },
	})
	if err != nil {
		return err
	}
	if err = s.begin(); err == nil {
		err = use(&s)
	}
	if s.tx != nil {
		_ = s.tx.Rollback() // a failed commit has already closed the transaction
	}

	return errors.Join(err, s.db.Close())
}

func (s *keySet) begin() (err error) {
	if s.tx, err = s.db.Begin(true); err == nil {
		s.set, err = s.tx.CreateBucketIfNotExists([]byte("keys"))
	}
	return err
}

// add inserts key and reports whether it was new.
func (s *keySet) add(key []byte) (bool, error) {
	name := append([]byte{0}, key[:min(len(key), client.MaxKeyBytes)]...) // bbolt does not allow empty keys
	if len(key) > client.MaxKeyBytes {
		name = fmt.Appendf(name, "...%x", sha256.Sum256(key))
	}
	if s.set.Get(name) != nil {
		return false, nil
	}

	s.len++
	if err := s.set.Put(name, []byte{1}); err != nil || s.len%keySetBatch != 0 {
		return true, err
	}
	if err := s.tx.Commit(); err != nil {
		return true, fmt.Errorf("write keys to a temporary file (set $TMPDIR to change its location): %w", err)
	}
	return true, s.begin()
}

// each visits the keys in order.
func (s *keySet) each(visit func(key string) error) error {
	return s.set.ForEach(func(name, _ []byte) error { return visit(string(name[1:])) })
}
