package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

func wantHolds(t *testing.T, s *Store, partition uint32, want bool) {
	t.Helper()
	held, err := s.HasPartition(partition)
	if err != nil || held != want {
		t.Errorf("partition %d is held: %v, %v; want %v", partition, held, err, want)
	}
}

func TestHasPartition(t *testing.T) {
	s := openFor(t, hinting(vfs.NewMem()))
	wantHolds(t, s, 1, false)
	mustPut(t, s, testRef(1, "k"), nil, "v")
	mustPut(t, s, testRef(MaxPartitions-1, "k"), nil, "v")

	for p, want := range map[uint32]bool{
		0:                 false,
		1:                 true,
		2:                 false,
		MaxPartitions - 2: false,
		MaxPartitions - 1: true,
	} {
		wantHolds(t, s, p, want)
	}

	mustPutHint(t, s, hintName{testTarget(1), testRef(2, "k")}, nil, object.Sibling{})
	wantHolds(t, s, 2, false) // A hint belongs to another node.
	gone := mustDelete(t, s, testRef(1, "k"), 1)
	wantHolds(t, s, 1, true) // A tombstone counts as data.

	mustPurge(t, s, testRef(1, "k"), gone.Object)
	wantHolds(t, s, 1, true) // The counts row that a purge leaves also counts.
	for _, p := range []uint32{1, MaxPartitions - 1} {
		if err := s.DropPartition(p); err != nil {
			t.Fatal(err)
		}
		wantHolds(t, s, p, false)
	}

	if _, err := s.HasPartition(MaxPartitions); !errors.Is(err, ErrInvalid) {
		t.Errorf("a partition beyond the last: %v", err)
	}
}

// Every kind of row counts, so that none is left behind.
func TestHasPartitionFindsEveryKindOfRow(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	for i, kind := range keys.PartitionKinds {
		p := uint32(10 + i)
		b := s.engine.db.NewBatch()
		_ = b.Set(append(keys.AppendPrefix(nil, kind, p), 1, 2, 3), nil, nil)
		s.engine.saveRows(b)
		wantHolds(t, s, p, true)
		wantHolds(t, s, p+1, false)
	}
}

// bytesOf computes the exact size that PartitionBytes estimates.
func bytesOf(t *testing.T, s *Store, partition uint32) (n int64) {
	t.Helper()
	for e, err := range s.Scan(partition, object.Ref{}) {
		if err != nil {
			t.Fatal(err)
		}
		n += int64(e.Object.Size() + len(e.Ref.Bucket) + 1 + len(e.Ref.Key))
	}
	return n
}

// putBytes puts a value of the given size without waiting for a sync.
func putBytes(t *testing.T, s *Store, ref object.Ref, bytes int) {
	t.Helper()
	if _, err := s.Put(ref, nil, object.Sibling{Value: make([]byte, bytes)}); err != nil {
		t.Fatal(err)
	}
}

func wantBytes(t *testing.T, s *Store, partition uint32, factor float64) {
	t.Helper()
	want := float64(bytesOf(t, s, partition))
	got, err := s.PartitionBytes(partition)
	if err != nil || float64(got) > want*factor || float64(got) < want/factor {
		t.Errorf("partition %d: %d bytes, %v; want about %.0f", partition, got, err, want)
	}
}

func TestPartitionBytes(t *testing.T) {
	o := small(vfs.NewMem())
	o.Durability = None
	s := openFor(t, o)
	rng := rand.New(rand.NewPCG(1, 2))
	wantBytes(t, s, 1, 1) // an empty partition

	put := func(p uint32, bucket string, n, bytes int) {
		for i := range n {
			putBytes(t, s, object.Ref{Partition: p, Bucket: bucket, Key: fmt.Sprintf("key-%05d", i)}, bytes)
		}
	}

	put(1, "b", sampleKeys, 100)
	wantBytes(t, s, 1, 1) // With so few keys, all are sampled.
	put(2, "b", 1000, 1024)
	wantBytes(t, s, 2, 1.01)

	put(3, "small", 200, 10) // Both buckets have equally many keys, but one has almost all the bytes.
	put(3, "tall", 200, 4000)
	wantBytes(t, s, 3, 2)

	for i := range 300 {
		putBytes(t, s, testRef(4, fmt.Sprint(i)), rng.IntN(3000))
	}
	wantBytes(t, s, 4, 2)

	put(4, "b", 300, 0) // an adjacent partition
	wantBytes(t, s, 4, 2)
	if err := s.DropPartition(4); err != nil {
		t.Fatal(err)
	}
	wantBytes(t, s, 4, 1)
	if _, err := s.PartitionBytes(MaxPartitions); !errors.Is(err, ErrInvalid) {
		t.Errorf("a partition beyond the last: %v", err)
	}
}

// A leaf with many keys is sampled completely, because its first keys all belong to the first
// bucket.
func TestPartitionBytesSamplesWholeLeaves(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	n := 0
	dataKey := []byte(nil)
	for i := 0; n < 2*sampleKeys; i++ {
		bucket, bytes := "small", 10
		if n >= sampleKeys {
			bucket, bytes = "tall", 4000
		}

		ref := object.Ref{Partition: 1, Bucket: bucket, Key: strconv.Itoa(i)}
		dataKey = keys.AppendData(dataKey[:0], ref)
		if merkle.LeafOf(keys.NameHash(dataKey)) != 0 {
			continue
		}

		n++
		putBytes(t, s, ref, bytes)
	}
	wantBytes(t, s, 1, 1)
}

// An unreadable row causes an error instead of counting as empty.
func TestSizesOfDamagedRows(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustPut(t, s, testRef(1, "k"), nil, "v")
	b := s.engine.db.NewBatch()
	_ = b.Set(append(keys.AppendPrefix(nil, keys.KindIndex, 1), 0), nil, nil) // a truncated key
	s.engine.saveRows(b)
	if _, err := s.PartitionBytes(1); !errors.Is(err, ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}

	mustClose(t, s)
	if _, err := s.HasPartition(1); !errors.Is(err, ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
	if _, err := s.PartitionBytes(1); !errors.Is(err, ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
}
