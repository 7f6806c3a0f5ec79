package store

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/object"
)

// rawBytes returns the total size of the keys and values of all rows of the given kinds.
func rawBytes(t *testing.T, s *Store, kinds ...byte) (total int64) {
	t.Helper()
	for _, kind := range kinds {
		wantError(t, s.Current().withIterator(func(it *pebble.Iterator) error {
			it.SetBounds([]byte{kind}, []byte{kind + 1})
			return visitRows(it, func(key, value []byte) error {
				total += int64(len(key) + len(value))
				return nil
			})
		}), nil)
	}
	return total
}

func TestStoredBytesMatchesTheRows(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	setJournal(s, 1, time.Hour)

	var got int64
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 40 {
		o := randomObject(rng, i)
		if sibling := &o.Siblings[0]; sibling.ExpiresMS != 0 {
			sibling.ExpiresMS = time.Now().Add(24 * time.Hour).UnixMilli()
			sibling.Value = make([]byte, 10*i)
		}

		ref := testRef(1, strings.Repeat("k", 1+i))
		mustMerge(t, s, ref, o)
		got += s.StoredBytes(object.Entry{Ref: ref, Object: mustGet(t, s, ref)})
	}

	want := rawBytes(t, s, keys.KindData, keys.KindIndex, keys.KindCandidate, keys.KindExpiry, keys.KindTimer)
	if got != want {
		t.Errorf("the keys are counted as %d bytes, but their rows have %d", got, want)
	}
	if got, want := s.journals.Bytes()["b"], rawBytes(t, s, keys.KindJournal); got != want {
		t.Errorf("the journal is counted as %d bytes, but its rows have %d", got, want)
	}
}

func TestRecordBytes(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	rng := rand.NewChaCha8([32]byte{})

	b := s.engine.db.NewBatch()
	record := make([]byte, 200)
	for range 5000 {
		_, _ = rng.Read(record)
		_ = b.Set(keys.AppendRecord(nil, testRef(1, "hot"), rng.Uint64()), record, nil)
	}
	s.engine.applyNoSync(b)
	wantError(t, s.engine.db.Flush(), nil)

	want := rawBytes(t, s, keys.KindRecord)
	for exact, margin := range map[bool]int64{true: 0, false: want / 5} {
		got, estimated, err := s.records.Bytes(t.Context(), 1, "b", exact)
		if err != nil || estimated == exact || got < want-margin || got > want+margin {
			t.Errorf("exact=%t: got %d bytes, estimated=%t, %v; want %d bytes", exact, got, estimated, err, want)
		}
	}
}
