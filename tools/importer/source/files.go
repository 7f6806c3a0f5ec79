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

	"starling/client"
	"starling/internal/safefile"
)

// withFile opens a dump, passes it to read, and adds the path to any error. The dump must be a
// regular file, because it is read twice.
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

// unzip returns a reader for the contents of f, which may be compressed with gzip. For a compressed
// file, it verifies the checksum first.
func unzip(ctx context.Context, f *io.SectionReader) (_ io.Reader, zipped bool, _ error) {
	whole := func() *bufio.Reader {
		return bufio.NewReader(interruptible{ctx, io.NewSectionReader(f, 0, f.Size())})
	}
	if magic, _ := whole().Peek(2); string(magic) != "\x1f\x8b" { // the next read returns the same error
		return whole(), false, nil
	}

	z, err := gzip.NewReader(whole())
	if err != nil {
		return nil, true, err
	}
	if _, err := io.Copy(io.Discard, z); err != nil {
		return nil, true, err
	}
	return z, true, z.Reset(whole())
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
func withKeySet(use func(*keySet) error) (err error) {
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
