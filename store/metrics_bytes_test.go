package store

import (
	"io"
	"math"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/waittest"
)

// meteredFS counts the bytes that are written to files, by the category that Pebble gives them.
type meteredFS struct {
	vfs.FS
	mu      sync.Mutex
	written map[vfs.DiskWriteCategory]float64
}

type meteredFile struct {
	vfs.File
	fs       *meteredFS
	category vfs.DiskWriteCategory
}

func (fs *meteredFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return meteredFile{f, fs, c}, err
}

func (fs *meteredFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(old, name, c)
	return meteredFile{f, fs, c}, err
}

func (f meteredFile) Write(p []byte) (int, error) {
	f.fs.mu.Lock()
	f.fs.written[f.category] += float64(len(p))
	f.fs.mu.Unlock()
	return f.File.Write(p)
}

// TestByteMetricsMatchTheFileSystem compares each metric that counts bytes with what the file
// system has seen. In Pebble 2.1.7, Metrics.Total adds the bytes of the log to TableBytesFlushed
// (see metrics.go there), which once doubled starling_store_flushed_bytes_total.
func TestByteMetricsMatchTheFileSystem(t *testing.T) {
	fs := &meteredFS{FS: vfs.NewMem(), written: map[vfs.DiskWriteCategory]float64{}}
	r := prometheus.NewRegistry()
	o := small(fs)
	o.Metrics = r
	o.CacheBytes = 8 << 20
	o.MemtableBytes = 1 << 20

	s := openFor(t, o)
	random := newRand(1)
	for i := range 600 {
		value := make([]byte, 8<<10)
		if i%100 == 0 {
			value = make([]byte, 600<<10) // too large for a memtable, so Pebble accounts for it separately
		}
		if _, err := io.ReadFull(random, value); err != nil {
			t.Fatal(err)
		}
		mustPut(t, s, testRef(uint32(i%4), key(i)), nil, string(value))
	}

	if err := s.engine.db.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
		t.Fatal(err)
	}

	sizeOf := func(suffix string) (sum float64) {
		names, _ := fs.List(o.Dir)
		for _, name := range names {
			info, err := fs.Stat(fs.PathJoin(o.Dir, name))
			if err == nil && (suffix == "" || filepath.Ext(name) == suffix) {
				sum += float64(info.Size())
			}
		}
		return sum
	}

	var mismatches []any
	defer func() {
		if t.Failed() {
			t.Log(mismatches...)
		}
	}()

	waittest.Eventually(t, "the metrics to match, once obsolete files are deleted", func() bool {
		got := scrape(t, r)
		tables, logs, all := sizeOf(".sst"), sizeOf(".log"), sizeOf("")

		fs.mu.Lock()
		defer fs.mu.Unlock()

		mismatches = nil
		for name, want := range map[string]float64{
			"wal_bytes_total":                fs.written["pebble-wal"],
			"flushed_bytes_total":            fs.written["pebble-memtable-flush"],
			"compaction_written_bytes_total": fs.written["pebble-compaction"],
			// Every table that no longer exists was read by a compaction, and read only once.
			"compaction_read_bytes_total": fs.written["pebble-memtable-flush"] +
				fs.written["pebble-compaction"] - tables,
			"level_bytes":     tables,
			"wal_size_bytes":  logs,
			"disk_used_bytes": all,
		} {
			if value := got["starling_store_"+name]; want == 0 || math.Abs(value-want) > 0.03*want {
				mismatches = append(mismatches, name, "is", int(value), "but measured", int(want), "\n")
			}
		}

		return mismatches == nil
	})
}
