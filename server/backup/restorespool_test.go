package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/object"
)

func newTestSpool(t *testing.T, keys int) (*spool, *os.File) {
	file, err := os.Create(filepath.Join(t.TempDir(), "spool"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })

	s := &spool{file: file, chunkBytes: 200, parts: 300}
	for i := range keys {
		e := object.Entry{Ref: object.Ref{Bucket: "b", Key: fmt.Sprint(i)}, Object: written(1, fmt.Sprint("v", i))}
		if err := s.add(&destination{Record: bucket.Record{Name: "copy"}}, e); err != nil {
			t.Fatal(err)
		}
	}
	return s, file
}

func TestSpoolReturnsEachObjectInTheOrderOfTheRing(t *testing.T) {
	const keys = 2000
	s, _ := newTestSpool(t, keys)

	var bins []uint64
	seen, parts := map[string]bool{}, 0
	for range 2 { // The second pass must find the spool empty.
		err := s.drain(t.Context(), func(_ context.Context, entries []object.Entry, n int) error {
			for _, e := range entries {
				seen[e.Ref.Key] = e.Ref.Bucket == "b" && string(e.Object.Siblings[0].Value) == "v"+e.Ref.Key
				if bins = append(bins, ring.Position("copy", e.Ref.Key)>>(64-spoolBits)); !seen[e.Ref.Key] {
					t.Errorf("the spool returns %+v", e)
				}
			}
			parts += n
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	if len(seen) != keys || len(bins) != keys || parts != 300 || !slices.IsSorted(bins) {
		t.Errorf("the spool returns %d keys in %d entries, %d parts and the bins %v", len(seen), len(bins), parts, bins)
	}
}

func TestSpoolDetectsDamage(t *testing.T) {
	s, file := newTestSpool(t, 2000)
	if _, err := file.WriteAt([]byte("damage"), s.size/2); err != nil {
		t.Fatal(err)
	}

	err := s.drain(t.Context(), func(context.Context, []object.Entry, int) error { return nil })
	if !errors.Is(err, errSpoolDamaged) {
		t.Errorf("draining a damaged spool returns %v", err)
	}
}

func TestRestoreThroughASpoolWritesEveryKey(t *testing.T) {
	withFakeS3(t, "S3", func(s *site) {
		for range 400 {
			s.addKey(strings.Repeat("v", 1000))
		}
		s.succeeds(full)

		for _, s.runner.pageBytes = range []int{16, 256} { // The spool then holds 128 KiB, or 2 MiB.
			if job := s.succeeds(s.restoreCopy()); job.Keys != 400 || job.Done != job.Total {
				s.t.Errorf("the restore has written %d keys and %d of %d parts", job.Keys, job.Done, job.Total)
			}
		}
	})
}
