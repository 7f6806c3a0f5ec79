//go:build measure

package store

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/waittest"
	"starling/store/object"
	"starling/store/version"
)

var (
	costValueBytes = flag.Int("value", 1024, "size of the values in TestStorageCosts")
	costMiB        = flag.Int("mib", 48,
		"size of the keys and values in TestStorageCosts, which stands for 64 times as much")
)

// costScale divides the sizes of the cache, the memtables, the levels and the tables, and the
// number of partitions. A small store then has the shape of a large one.
const costScale = 64

// countingFS counts the bytes that are read and written, and skips syncs.
type countingFS struct {
	vfs.FS
	written, read, reads atomic.Int64
}

type countingFile struct {
	vfs.File
	fs *countingFS
}

func (fs *countingFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return countingFile{f, fs}, nil
}

func (fs *countingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.wrap(fs.FS.Create(name, c))
}

func (fs *countingFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.wrap(fs.FS.ReuseForWrite(old, name, c))
}

func (fs *countingFS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	return fs.wrap(fs.FS.Open(name, o...))
}

func (f countingFile) Write(p []byte) (int, error) {
	f.fs.written.Add(int64(len(p)))
	return f.File.Write(p)
}

func (f countingFile) ReadAt(p []byte, offset int64) (int, error) {
	f.fs.read.Add(int64(len(p)))
	f.fs.reads.Add(1)
	return f.File.ReadAt(p, offset)
}

func (countingFile) Sync() error                    { return nil }
func (countingFile) SyncData() error                { return nil }
func (countingFile) SyncTo(int64) (bool, error)     { return false, nil }
func (countingFile) Preallocate(int64, int64) error { return nil }

// TestStorageCosts prints the bytes that a store writes and reads with the current engine settings,
// and with alternatives. One writer stores every key, and then overwrites as many at random, while
// compactions keep up. The figures are counts, so they do not depend on the speed of the machine.
func TestStorageCosts(t *testing.T) {
	out := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer out.Flush()

	fmt.Fprintln(
		out,
		"SETTINGS\tWRITTEN PER BYTE\tSPACE\tINDEX KiB\tRANGE: READS\tCACHE KiB\tGET: READS\tBYTES\tALLOCATED\t"+
			"CACHE KiB\tGET: READS\tBYTES\tALLOCATED\t",
	)

	for _, variant := range []struct {
		name string
		tune func(*pebble.Options)
	}{
		{"current", func(*pebble.Options) {}},
		{"blocks of 16 KiB", func(o *pebble.Options) {
			for i := range o.Levels {
				o.Levels[i].BlockSize = 16 << 10
				o.Levels[i].IndexBlockSize = 256 << 10
			}
		}},
		{"smaller levels", func(o *pebble.Options) {
			o.L0CompactionThreshold /= 4
			o.LBaseMaxBytes /= 8
		}},
	} {
		m := &costModel{
			t:    t,
			fs:   &countingFS{FS: vfs.Default},
			rand: rand.New(rand.NewPCG(1, 1)),
			keys: *costMiB << 20 / (*costValueBytes + costNameBytes),
		}

		o := Options{
			Dir:            t.TempDir(),
			FS:             m.fs,
			Durability:     None,
			FreeFloorBytes: -1,
			CacheBytes:     DefaultCacheBytes / costScale,
		}

		o.tuneEngine = func(o *pebble.Options) {
			o.LBaseMaxBytes = baseLevelBytes(o.L0CompactionThreshold/2, costScale*int64(o.MemTableSize)) / costScale
			for i := range o.TargetFileSizes {
				o.TargetFileSizes[i] /= costScale
			}
			variant.tune(o)
		}

		m.s = mustOpen(t, o)
		m.write(func(i int) int { return i })
		before := m.fs.written.Load()
		m.ranges, m.rangeReads = 0, 0
		m.write(func(int) int { return m.rand.IntN(m.keys) })
		userBytes := float64(m.keys * (*costValueBytes + costNameBytes))
		tableBytes, indexBytes := m.tableSizes()
		fmt.Fprintf(out, "%s\t%.1f\t%.2f\t%d\t",
			variant.name, float64(m.fs.written.Load()-before)/userBytes, float64(tableBytes)/userBytes, indexBytes>>10)
		fmt.Fprintf(out, "%.1f\t", float64(m.rangeReads)/float64(m.ranges))
		fmt.Fprint(out, o.CacheBytes>>10, "\t", m.read())
		mustClose(t, m.s)

		// Read the same tables again, with a cache that cannot hold their indexes and filters.
		o.CacheBytes = 256 << 10
		o.MemtableBytes = MinMemtableBytes
		m.s = mustOpen(t, o)
		fmt.Fprint(out, o.CacheBytes>>10, "\t", m.read(), "\n")
		mustClose(t, m.s)
	}
}

// costNameBytes is the length of a bucket name and a key in TestStorageCosts.
const costNameBytes = len("bench") + len("user000000000000")

type costModel struct {
	t    *testing.T
	s    *Store
	fs   *countingFS
	rand *rand.Rand
	keys int
	// ranges and rangeReads count the ranges that sampleRanges has read, and their disk reads.
	ranges, rangeReads int64
}

func (m *costModel) ref(i int) object.Ref {
	key := fmt.Sprintf("user%012d", i)
	return object.Ref{
		Partition: uint32(xxhash.Sum64String("bench\x00"+key) % (1024 / costScale)),
		Bucket:    "bench",
		Key:       key,
	}
}

// write performs as many puts as there are keys. choose returns the key of each.
func (m *costModel) write(choose func(i int) int) {
	defer m.s.engine.pacer.Suspend()()
	for i := range m.keys {
		sib := object.Sibling{
			Value:       noise(m.rand.Uint64(), *costValueBytes),
			ContentType: "application/octet-stream",
			ModifiedMS:  time.Now().UnixMilli(),
		}

		_, err := m.s.Update(m.ref(choose(i)), object.OpID(noise(m.rand.Uint64(), 16)), func(
			old object.Object, _ version.Dot,
		) (version.Vector, object.Sibling, error) {
			return old.Vector, sib, nil
		})
		if err != nil {
			m.t.Fatal(err)
		}
		if i%max(1, int(m.s.opts.MemtableBytes)/2/(*costValueBytes+300)) == 0 {
			m.awaitCompactions()
			m.sampleRanges()
		}
	}

	if err := m.s.flush(); err != nil {
		m.t.Fatal(err)
	}
	m.awaitCompactions()
}

// sampleRanges reads some ranges of ten keys. It runs between writes, because the cost of a range
// depends on the current depth of level 0.
func (m *costModel) sampleRanges() {
	list, err := m.s.List("bench", "")
	if err != nil {
		m.t.Fatal(err)
	}
	defer list.Close()

	before := m.fs.reads.Load()
	for range 20 {
		ref := m.ref(m.rand.IntN(m.keys))
		if _, err := list.Read(ref.Partition, object.Span{After: ref.Key}, 10); err != nil {
			m.t.Fatal(err)
		}
		m.ranges++
	}
	m.rangeReads += m.fs.reads.Load() - before
}

func (m *costModel) awaitCompactions() {
	waittest.Eventually(m.t, "flushes and compactions to finish", func() bool {
		e := m.s.engine.db.Metrics()
		return e.Flush.NumInProgress+e.Compact.NumInProgress == 0
	})
}

// tableSizes returns the total size of the sstables, and of their indexes and filters.
func (m *costModel) tableSizes() (total, index uint64) {
	levels, err := m.s.engine.db.SSTables(pebble.WithProperties())
	if err != nil {
		m.t.Fatal(err)
	}

	for _, level := range levels {
		for _, table := range level {
			total = total + table.Size
			index = index + table.Properties.IndexSize + table.Properties.FilterSize
		}
	}
	return total, index
}

// read gets random keys, and returns the cost of one get as table cells. The first gets only fill
// the cache.
func (m *costModel) read() string {
	const gets = 8000
	var before, after runtime.MemStats
	var bytes, reads int64
	for range 2 {
		m.awaitCompactions()
		runtime.ReadMemStats(&before)
		bytes, reads = m.fs.read.Load(), m.fs.reads.Load()
		for range gets {
			mustGet(m.t, m.s, m.ref(m.rand.IntN(m.keys)))
		}
	}

	runtime.ReadMemStats(&after)
	return fmt.Sprintf("%.2f\t%d\t%d\t",
		float64(m.fs.reads.Load()-reads)/gets, (m.fs.read.Load()-bytes)/gets, (after.TotalAlloc-before.TotalAlloc)/gets)
}
