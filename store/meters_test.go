package store

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

// quotaOnB is a registry in which the bucket of testRef has a quota.
var quotaOnB = bucket.Registry{{Name: "b", Declared: true, Properties: bucket.Properties{MaxBytes: 1}}}

func mustCount(t testing.TB, s *Store) {
	t.Helper()
	mustSucceed(t, s.meters.Count(func() error { return nil }))
}

// checkMeter checks that a meter has counted exactly the given buckets, and returns its total.
func checkMeter(t testing.TB, s *Store, name string, buckets ...string) (total int64) {
	t.Helper()
	meters := s.meters.Of(buckets[0])
	if meters[RowBytes].Bucket() != name || !meters[RowBytes].IsCounted() || !meters[ValueBytes].IsCounted() {
		t.Fatalf("the meter %q is not counted", name)
	}

	for p := range uint32(max(indexedPartitions, lossPartitions)) {
		var want [EntryBytes]int64
		for _, b := range buckets {
			for e, err := range s.Scan(p, object.Ref{}) {
				if mustSucceed(t, err); e.Ref.Bucket == b {
					want[RowBytes] += rowBytes(e.Ref, e.Object)
					want[ValueBytes] += LiveBytes(e.Ref.Key, e.Object.Siblings)
				}
			}

			records, _, err := s.records.Bytes(t.Context(), p, b, true)
			mustSucceed(t, err)
			want[RowBytes] += records
		}

		for _, m := range meters[:EntryBytes] {
			if got := m.sums.load(p); got != want[m.Measure] {
				t.Fatalf("the meter %q has %d bytes in partition %d, want %d", m.name, got, p, want[m.Measure])
			}
		}
		total += want[RowBytes]
	}

	return total
}

// meterBytes returns one measure of the bucket b.
func meterBytes(s *Store, measure Measure) (total int64) {
	for p := range uint32(indexedPartitions) {
		if m := s.meters.Of("b")[measure]; m != nil {
			total += m.Bytes(p)
		}
	}
	return total
}

func TestDeletedAndExpiredValuesDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		s := openFor(t, small(fs))
		mustBuild(t, s, byTag)
		s.meters.Configure(quotaOnB)

		putDoc(t, s, 0, tagged(3))
		replaceValues(t, s, docRef(1), object.Sibling{Value: []byte(tagged(1)), ExpiresMS: 1000})
		replaceValues(t, s, docRef(2), object.Sibling{Value: []byte(tagged(2)), ExpiresMS: 2000})
		each := (meterBytes(s, ValueBytes) + meterBytes(s, EntryBytes)) / 3

		replaceValues(t, s, docRef(0), object.Sibling{Tombstone: true})
		s.engine.syncLog()
		s = openFor(t, small(copyFS(fs)))

		for i, nowMS := range []int64{999, 1000, 2000} {
			time.Sleep(time.Second)
			s.meters.OmitExpired(nowMS, func(string) time.Duration { return time.Second })
			mustCount(t, s)

			if got := meterBytes(s, ValueBytes) + meterBytes(s, EntryBytes); got != int64(2-i)*each {
				t.Errorf("at the time %d, the use is %d, want %d times %d", nowMS, got, 2-i, each)
			}
		}
	})
}

func resizeRecord(s *Store, ref object.Ref, tag uint64, size int) error {
	_, err := s.records.Update(ref, []uint64{tag}, func(int, []byte) []byte { return make([]byte, size) })
	return err
}

func TestMeterFollowsEveryChange(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	rng := rand.New(rand.NewPCG(1, 2))

	for _, indexes := range [][]index.Config{nil, {byTag}, nil} {
		mustBuild(t, s, indexes...)
		s.meters.Configure(quotaOnB)
		mustCount(t, s)

		for i := range 300 {
			changeRandomly(t, s, rng, 20)
			mustSucceed(t, resizeRecord(s, docRef(i%20), uint64(i%3), 1+rng.IntN(20)))
			checkMeter(t, s, "b", "b")
		}
	}

	isStale := func(_ object.Ref, tag uint64, _ []byte) bool { return tag == 1 }
	mustSucceed(t, s.records.Prune(1, isStale, func() error { return nil }))
	mustSucceed(t, s.DropPartition(2))
	checkMeter(t, s, "b", "b")
}

func TestMeterIgnoresAFailedBatch(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	s.meters.Configure(quotaOnB)
	mustCount(t, s)

	_, err := s.records.Update(docRef(0), []uint64{1, 2}, func(i int, _ []byte) []byte {
		return make([]byte, 1+i*datatype.MaxRecordBytes)
	})
	wantError(t, err, ErrInvalid)
	checkMeter(t, s, "b", "b")
}

func TestMeterCountsOlderRowsDuringChanges(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	const n = (countStepRows + 10) * indexedPartitions
	for i := range n {
		putDoc(t, s, i, tagged(i))
	}

	s.meters.Configure(quotaOnB)
	rng := rand.New(rand.NewPCG(3, 4))
	steps := 0

	mustSucceed(t, s.meters.Count(func() error {
		for range 50 {
			changeRandomly(t, s, rng, n+100)
		}

		// Each partition takes two steps, so this one interrupts the count of partition 1.
		if steps++; steps == 3 {
			return s.DropPartition(1)
		}
		return nil
	}))
	checkMeter(t, s, "b", "b")
}

func TestMeterSurvivesCrashesWithoutACount(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	s.meters.Configure(quotaOnB)
	mustCount(t, s)
	mustPut(t, s, docRef(0), nil, "synced")

	rng := rand.New(rand.NewPCG(5, 6))
	for seed := range uint64(5) {
		for range 100 {
			changeRandomly(t, s, rng, 50)
		}

		restarted := openFor(t, small(crash(fs, 50, seed)))
		restarted.meters.Configure(quotaOnB)
		checkMeter(t, restarted, "b", "b")
	}
}

func TestMeterResumesItsCountAfterARestart(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, small(fs))
	for i := range 20 {
		putDoc(t, s, i, "older")
	}

	s.meters.Configure(quotaOnB)
	errInterrupted := errors.New("interrupted")
	wantError(t, s.meters.Count(func() error { return errInterrupted }), errInterrupted)
	mustClose(t, s)

	s = openFor(t, small(fs))
	putDoc(t, s, 0, "newer than the meter")
	mustCount(t, s)
	checkMeter(t, s, "b", "b")
}

func TestMeterIsDeletedWithItsQuota(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	s.meters.Configure(quotaOnB)
	putDoc(t, s, 0, "counted")

	s.meters.Configure(nil)
	putDoc(t, s, 0, "not counted")
	visitKind(t, s, keys.KindMeter, func(key, _ []byte) { t.Errorf("the row %q remains", key) })

	s.meters.Configure(quotaOnB)
	mustCount(t, s)
	checkMeter(t, s, "b", "b")
}

func TestUndeclaredMeterFollowsTheRegistry(t *testing.T) {
	o := small(vfs.NewMem())
	o.MetersUndeclared = true
	s := openFor(t, o)

	s.meters.Configure(nil)
	for _, stored := range []string{"a", "b", "c", "c~1"} {
		mustPut(t, s, object.Ref{Partition: 1, Bucket: stored, Key: "k"}, nil, strings.Repeat(stored, 100))
	}
	mustCount(t, s)
	checkMeter(t, s, Undeclared, "a", "b", "c")

	// Declaring an empty bucket needs no count.
	empty := bucket.Record{Name: "empty", Declared: true}
	s.meters.Configure(bucket.Registry{empty})
	checkMeter(t, s, Undeclared, "a", "b", "c")

	dropped := bucket.Record{Name: "c", Incarnation: 1}
	s.meters.Configure(bucket.Registry{quotaOnB[0], dropped, empty})
	mustDropBucket(t, s, 1, "c")
	mustCount(t, s)
	checkMeter(t, s, Undeclared, "a", "c~1")
	checkMeter(t, s, "b", "b")
}

func TestMeterIsCountedAgainAfterARepair(t *testing.T) {
	t.Run("of a value", func(t *testing.T) { testMeterAfterDamage(t, noise(50, 2000)[1000:1020]) })
	t.Run("of the meter", func(t *testing.T) { testMeterAfterDamage(t, []byte(`{"Next":`)) })
}

// testMeterAfterDamage damages the block that holds part while the store is open.
func testMeterAfterDamage(t *testing.T, part []byte) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.tuneEngine = func(o *pebble.Options) {
		withBlockSize(256)(o)
		o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	}

	s := openFor(t, o)
	s.meters.Configure(quotaOnB)
	mustCount(t, s)
	for i := range 100 {
		putDoc(t, s, i, string(noise(uint64(i), 2000)))
	}
	mustSucceed(t, s.flush())

	for _, table := range filesWith(t, fs, ".sst") {
		f, err := fs.Open(table)
		mustSucceed(t, err)
		contents, err := io.ReadAll(f)
		mustSucceed(t, errors.Join(err, f.Close()))

		if at := bytes.Index(contents, part); at >= 0 {
			damage(t, fs, table, int64(at))
		}
	}

	if scrubAll(t, s) == 0 {
		t.Fatal("no table was damaged")
	}
	waittest.Eventually(t, "the damage is found", func() bool { return len(s.repairer.Damaged()) > 0 })

	healAll(t, s, lostPartitions(s), func(object.Ref) RecoveredObject {
		return RecoveredObject{Object: foreign(1, 1, "a smaller value"), Confirmed: true}
	})
	mustCount(t, s)
	checkMeter(t, s, "b", "b")

	mustClose(t, s)
	checkMeter(t, openFor(t, o), "b", "b")
}

func TestMeterIsCountedAgainIfItsRowsAreUnreadable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openFor(t, small(fs))
	s.meters.Configure(quotaOnB)
	mustCount(t, s)
	mustSucceed(t, s.engine.db.Set(keys.AppendMeter(nil, "b"), []byte("damaged"), nil))
	mustPut(t, s, docRef(0), nil, "value")

	s = openFor(t, small(copyFS(fs)))
	s.meters.Configure(quotaOnB)
	mustCount(t, s)
	checkMeter(t, s, "b", "b")
}

func TestQuotaDoesNotRejectTheRetryOfAnEvictedPut(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	ref := docRef(0)
	put := func(n int, attempt object.Attempt, result error) error {
		_, err := s.Update(ref, op(n), func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
			return o.Vector, object.Sibling{Value: bytes.Repeat([]byte{1}, n), ModifiedMS: 1, Attempt: attempt}, result
		})
		return err
	}

	for n := 1; n < 200; n++ {
		mustSucceed(t, put(n, object.AttemptFirst, nil))
	}
	s.recent = newRecentPutTable()
	if _, isListed := mustGet(t, s, ref).FindOp(op(100)); isListed {
		t.Fatal("the key still lists the put")
	}

	mustSucceed(t, put(100, object.AttemptRetry, ErrOverQuota))
	wantError(t, put(1000, object.AttemptRetry, ErrOverQuota), ErrOverQuota)
}
