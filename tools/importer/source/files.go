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
)

// withFile passes a dump to read, and names it in errors. Dumps are read twice, so a pipe will not do.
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
	defer func() { _ = f.Close() }() // only read from
	if err := read(io.NewSectionReader(f, 0, info.Size())); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// hashBody writes a file to h, but for its last n bytes, which it returns.
func hashBody(ctx context.Context, h io.Writer, f *io.SectionReader, n int64) (trailer []byte, _ error) {
	if f.Size() < n {
		return nil, io.ErrUnexpectedEOF
	}
	if _, err := io.Copy(h, interruptible{ctx, io.NewSectionReader(f, 0, f.Size()-n)}); err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(f, f.Size()-n, n))
}

// unzip returns the content of a file that may be compressed with gzip. If so, it verifies the checksum first.
func unzip(ctx context.Context, f *io.SectionReader) (_ io.Reader, zipped bool, _ error) {
	whole := func() *bufio.Reader { return bufio.NewReader(interruptible{ctx, io.NewSectionReader(f, 0, f.Size())}) }
	if magic, _ := whole().Peek(2); string(magic) != "\x1f\x8b" { // the next read meets the error again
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

// keySet is a set of keys in a temporary file. Keys that are too long for Starling stay too long
// and distinct, but do not keep their ends.
type keySet struct {
	db  *bbolt.DB
	tx  *bbolt.Tx
	set *bbolt.Bucket
	len int
}

// keySetBatch is how many new keys a set holds in memory.
const keySetBatch = 4096

// withKeySet passes an empty set to use.
func withKeySet(use func(*keySet) error) (err error) {
	f, err := os.CreateTemp("", "starling-import-")
	if err != nil {
		return err
	}
	// Without a name, the file goes even if the process is killed. Not every system allows that.
	if os.Remove(f.Name()) != nil {
		defer func() { err = errors.Join(err, os.Remove(f.Name())) }()
	}
	var s keySet
	s.db, err = bbolt.Open(f.Name(), 0o600, &bbolt.Options{
		NoSync: true, NoGrowSync: true, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType,
		OpenFile: func(string, int, os.FileMode) (*os.File, error) { return f, nil },
	})
	if err != nil {
		return err
	}
	if err = s.begin(); err == nil {
		err = use(&s)
	}
	if s.tx != nil {
		_ = s.tx.Rollback() // a commit that failed has ended it already
	}
	return errors.Join(err, s.db.Close())
}

func (s *keySet) begin() (err error) {
	if s.tx, err = s.db.Begin(true); err == nil {
		s.set, err = s.tx.CreateBucketIfNotExists([]byte("keys"))
	}
	return err
}

// add reports whether the key is new.
func (s *keySet) add(key []byte) (bool, error) {
	name := append([]byte{0}, key[:min(len(key), client.MaxKeyBytes)]...) // bbolt takes no empty key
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
		return true, fmt.Errorf("keeping the keys in a temporary file ($TMPDIR says where): %w", err)
	}
	return true, s.begin()
}

// each visits the keys in order.
func (s *keySet) each(visit func(key string) error) error {
	return s.set.ForEach(func(name, _ []byte) error { return visit(string(name[1:])) })
}
