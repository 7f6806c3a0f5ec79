package store

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// counts holds the store's counters. They start at zero when the store is opened.
type counts struct {
	retries, hashCacheHits, corruptions, backgroundErrors, slowDisk atomic.Uint64
	purged, repairs                                                 atomic.Uint64
	syncs, slowSyncs                                                atomic.Uint64
	usedBytes                                                       atomic.Int64 // as last measured
	tableBytes                                                      atomic.Int64 // the live sstables at that time
	freeAtUsedBytes                                                 atomic.Int64 // free space at that time
	hashCacheBytes                                                  atomic.Int64

	mu          sync.Mutex
	stalls      uint64
	stalled     time.Duration
	stallSince  time.Time // zero unless writes are stalled
	stallCauses int       // the memtables and level 0 can stall writes at the same time
}

func (c *counts) onStallBegin() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.stalls++
	c.stallCauses++
	if c.stallCauses == 1 {
		c.stallSince = time.Now()
	}
}

func (c *counts) onStallEnd() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.stallCauses = max(0, c.stallCauses-1)
	if c.stallCauses == 0 && !c.stallSince.IsZero() {
		c.stalled += time.Since(c.stallSince)
		c.stallSince = time.Time{}
	}
}

// isStalled reports whether writes are currently stalled.
func (c *counts) isStalled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.stallSince.IsZero()
}

// stallTotals returns the number and total duration of write stalls, including one in progress.
func (c *counts) stallTotals() (n uint64, total time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	total = c.stalled
	if !c.stallSince.IsZero() {
		total += time.Since(c.stallSince)
	}
	return c.stalls, total
}

// slowSync is the wait time above which a sync is counted as slow.
const slowSync = 100 * time.Millisecond

// observeSyncWait records how long a write waited for a sync.
func (e *engine) observeSyncWait(elapsed time.Duration) {
	e.syncWaits.Observe(elapsed.Seconds())
	e.counts.syncs.Add(1)
	if elapsed > slowSync {
		e.counts.slowSyncs.Add(1)
	}
}

// Stats describes the state of a store. Counters start at zero when the store is opened.
type Stats struct {
	// UsedBytes is the store's size on disk, measured up to ten seconds ago. FreeBytes and
	// TotalBytes describe the disk, and are -1 if unknown. Full is true while new values are
	// rejected.
	UsedBytes, FreeBytes, TotalBytes int64
	Full                             bool
	// ResumeBytes is the free space at which a full store accepts new values again.
	ResumeBytes int64
	// InMemory is true if the directory is on a file system that a reboot erases.
	InMemory bool
	// DiskError is the last error of the file system within two minutes, unless a repair has
	// followed it.
	DiskError error
	// Unrepaired is true while any damage awaits its inspection or its repair.
	Unrepaired bool
	// Syncs is the number of writes that waited for a sync, and SlowSyncs is the number that waited
	// more than 100 ms. Hangs is the number of disk operations that took several seconds.
	Syncs, SlowSyncs, Hangs uint64
	// Stalled is the total time for which Pebble stalled writes.
	Stalled time.Duration
	// Corruptions is the number of damaged blocks encountered. Damaged is the number of partitions
	// awaiting repair.
	Corruptions uint64
	Damaged     int
	// Hints and HintBytes are the number and total size of the hints currently stored.
	Hints, HintBytes int64
	HintsDeleted     uint64
}

// Stats returns the store's statistics. It does not call into Pebble, so it returns even while the
// disk hangs.
func (s *Store) Stats() Stats {
	c := &s.counts
	space := s.engine.space.Usage()
	hints := s.hints.total()
	_, stalled := c.stallTotals()
	return Stats{
		UsedBytes:    c.usedBytes.Load(),
		FreeBytes:    space.Free,
		TotalBytes:   space.Total,
		Full:         s.engine.space.IsFull(),
		ResumeBytes:  space.Resume,
		InMemory:     s.dir.IsInMemory(),
		DiskError:    s.dir.Errors().Recent(),
		Unrepaired:   s.losses.any.Load(),
		Syncs:        c.syncs.Load(),
		SlowSyncs:    c.slowSyncs.Load(),
		Hangs:        c.slowDisk.Load(),
		Stalled:      stalled,
		Corruptions:  c.corruptions.Load(),
		Damaged:      len(slices.Concat(s.repairer.Damaged()...)),
		Hints:        hints.hints,
		HintBytes:    hints.bytes,
		HintsDeleted: s.hints.deleted.Load(),
	}
}

// sample holds the values collected for one scrape.
type sample struct {
	*pebble.Metrics
	store      *Store
	levels     pebble.LevelMetrics // totals over all levels
	hints      hintTotals
	purge      purgeCounts
	stalls     uint64
	stallTime  time.Duration
	diskFull   float64
	freeBytes  float64
	totalBytes float64
	fsyncCount float64
}

// metric describes a Prometheus metric and how to read its value from a sample.
type metric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	get  func(sample) float64
}

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("starling_store_"+name, help, labels, nil)
}

func counter(name, help string, get func(sample) float64) metric {
	return metric{describe(name, help), prometheus.CounterValue, get}
}

func gauge(name, help string, get func(sample) float64) metric {
	return metric{describe(name, help), prometheus.GaugeValue, get}
}

func load(c *atomic.Uint64) float64 { return float64(c.Load()) }

var metricList = []metric{
	counter("wal_bytes_total", "Bytes written to the write-ahead log.", func(s sample) float64 {
		return float64(s.WAL.BytesWritten)
	}),
	counter("wal_fsyncs_total", "Syncs of the write-ahead log.", func(s sample) float64 { return s.fsyncCount }),
	gauge("wal_files", "Files of the write-ahead log that are still needed.", func(s sample) float64 {
		return float64(s.WAL.Files)
	}),
	gauge("wal_size_bytes", "Disk space of the write-ahead log.", func(s sample) float64 {
		return float64(s.WAL.PhysicalSize + s.WAL.ObsoletePhysicalSize)
	}),
	counter("write_stalls_total", "Times that memtables or level 0 stalled writes.", func(s sample) float64 {
		return float64(s.stalls)
	}),
	counter("write_stall_seconds_total", "Total time that writes were stalled.", func(s sample) float64 {
		return s.stallTime.Seconds()
	}),
	counter("block_cache_hits_total", "Blocks found in the cache.", func(s sample) float64 {
		return float64(s.BlockCache.Hits)
	}),
	counter("block_cache_misses_total", "Blocks read from disk.", func(s sample) float64 {
		return float64(s.BlockCache.Misses)
	}),
	counter("hash_cache_hits_total", "Key reads avoided because the cached hash matched the coordinator's version.",
		func(s sample) float64 { return load(&s.store.counts.hashCacheHits) }),
	// Use the value for L0, which receives all flushes. Pebble's total over all levels also
	// includes the bytes written to the WAL.
	counter("flushed_bytes_total", "Bytes of tables flushed from memtables.", func(s sample) float64 {
		return float64(s.Levels[0].TableBytesFlushed)
	}),
	counter("flushes_total", "Memtables flushed.", func(s sample) float64 { return float64(s.Flush.Count) }),
	counter("compaction_read_bytes_total", "Bytes of tables that compactions read.", func(s sample) float64 {
		return float64(s.levels.TableBytesRead)
	}),
	counter("compaction_written_bytes_total", "Bytes of tables that compactions wrote.", func(s sample) float64 {
		return float64(s.levels.TableBytesCompacted)
	}),
	counter("paced_seconds_total", "Total time that flushes and compactions were paused to reduce request latency.",
		func(s sample) float64 { return s.store.engine.pacer.Paused().Seconds() }),
	gauge("compactions_running", "Compactions in progress.", func(s sample) float64 {
		return float64(s.Compact.NumInProgress)
	}),
	counter("background_errors_total", "Failed flushes, compactions and other tasks.", func(s sample) float64 {
		return load(&s.store.counts.backgroundErrors)
	}),
	counter("slow_disk_total", "Disk operations that hung for seconds.", func(s sample) float64 {
		return load(&s.store.counts.slowDisk)
	}),
	counter("corruption_events_total", "Damaged blocks or files that a read, a compaction or the scrub found.",
		func(s sample) float64 { return load(&s.store.counts.corruptions) }),
	counter("damage_healed_total",
		"Times that damaged tables were rewritten from their readable rows and from other replicas.",
		func(s sample) float64 { return load(&s.store.counts.repairs) }),
	counter("actors_minted_total",
		"Actor IDs created: one on the first put to each partition, one for each hint that coordinates puts, "+
			"and more after an unclean shutdown or data loss.",
		func(s sample) float64 { return float64(s.store.actors.CreatedCount()) }),
	counter("retries_answered_total",
		"Retried puts that were recognized as already applied, here or on another replica, "+
			"and returned the original dot.",
		func(s sample) float64 { return load(&s.store.counts.retries) }),
	counter("hints_stored_total", "Hints stored for other nodes.", func(s sample) float64 {
		return load(&s.store.hints.stored)
	}),
	counter("hints_refused_total", "Hints rejected because a hint size limit was reached.", func(s sample) float64 {
		return load(&s.store.hints.rejected)
	}),
	counter("hints_deleted_total", "Hints deleted after delivery or transfer.", func(s sample) float64 {
		return load(&s.store.hints.deleted)
	}),
	gauge("hints", "Hints currently stored for other nodes.", func(s sample) float64 {
		return float64(s.hints.hints)
	}),
	gauge("hint_bytes", "Bytes of the hints' keys and values.", func(s sample) float64 {
		return float64(s.hints.bytes)
	}),
	gauge("indexes_building", "Secondary indexes that this node is still building, and cannot use for queries.",
		func(s sample) float64 { return float64(len(s.store.indexes.unready())) }),
	counter("purged_total", "Keys that were purged.", func(s sample) float64 {
		return load(&s.store.counts.purged)
	}),
	gauge("tombstones",
		"Keys that contain only tombstones, including keys whose expired values were dropped; -1 if unknown.",
		func(s sample) float64 { return float64(s.purge.tombstones) }),
	gauge("purge_candidates",
		"Keys that may be purged or pruned, because all their values are deleted or have a TTL, "+
			"their version vector is long, or they hold removed or expired state; -1 if unknown.",
		func(s sample) float64 { return float64(s.purge.candidates) }),
	gauge("hints_limit_bytes", "Maximum total size of hints. Above it, hints are dropped, and a write fails only "+
		"if its quorum needs the hint.",
		func(s sample) float64 { return float64(s.store.opts.HintsMaxBytes) }),
	gauge("block_cache_limit_bytes", "Memory limit of all caches and the memtables together (cache_bytes).",
		func(s sample) float64 { return float64(s.store.opts.CacheBytes) }),
	gauge("hash_cache_bytes", "Size of the hash cache. This memory is taken from the block cache.",
		func(s sample) float64 { return float64(s.store.counts.hashCacheBytes.Load()) }),
	gauge("block_cache_bytes", "Size of the cached blocks.", func(s sample) float64 {
		return float64(s.BlockCache.Size)
	}),
	gauge("memtable_bytes", "Memory of the memtables.", func(s sample) float64 { return float64(s.MemTable.Size) }),
	gauge("memtables", "Memtables, including those waiting to be flushed.", func(s sample) float64 {
		return float64(s.MemTable.Count)
	}),
	// Do not throttle or alert on the debt. Pebble counts the whole base level as soon as level 0
	// has one table, which an idle store never compacts.
	gauge("compaction_debt_bytes", "Estimated bytes that are waiting to be compacted.", func(s sample) float64 {
		return float64(s.Compact.EstimatedDebt)
	}),
	gauge("l0_sublevels", "Number of level 0 sublevels. A read may visit one sstable in each.", func(s sample) float64 {
		return float64(s.Levels[0].Sublevels)
	}),
	gauge("disk_used_bytes", "Disk space that the store uses.", func(s sample) float64 {
		return float64(s.DiskSpaceUsage())
	}),
	gauge("disk_free_bytes", "Free disk space as last measured; -1 if unknown.", func(s sample) float64 {
		return s.freeBytes
	}),
	gauge("disk_total_bytes", "Size of the disk as last measured; -1 if unknown.", func(s sample) float64 {
		return s.totalBytes
	}),
	gauge("disk_floor_bytes", "Free disk space below which new values are rejected.", func(s sample) float64 {
		return float64(s.store.engine.space.Usage().Floor)
	}),
	gauge("read_amplification", "Tables that a read of an absent key may visit.", func(s sample) float64 {
		return float64(s.ReadAmp())
	}),
	gauge("disk_full", "1 while new values are rejected because the disk is full, otherwise 0.",
		func(s sample) float64 { return s.diskFull }),
}

var (
	fsyncDesc = describe("wal_fsync_seconds",
		"Duration of syncs of the write-ahead log; each covers all writes before it.")

	levelFilesDesc = describe("level_files", "Number of sstables in each LSM level.", "level")
	levelBytesDesc = describe("level_bytes", "Total size of the sstables in each LSM level.", "level")
)

// newSyncWaits returns the histogram of the time that writes wait for a sync.
func newSyncWaits() prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:                            "starling_store_sync_wait_seconds",
		Help:                            "Time from applying a write until a sync made it durable.",
		Buckets:                         prometheus.ExponentialBuckets(0.0001, 2, 16),
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	})
}

// journalBytesDesc has no label for the bucket, because the right to read metrics does not reveal
// bucket names.
var journalBytesDesc = describe("journal_bytes",
	"Uncompressed size of the change feed journals on this node: all of them, and the largest. "+
		"The setting changes_max_bytes limits each journal.",
	"of")

// collector exports the metrics of one store.
type collector struct{ s *Store }

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	out <- fsyncDesc
	out <- levelFilesDesc
	out <- levelBytesDesc
	out <- journalBytesDesc
	c.s.engine.syncWaits.Describe(out)

	for _, m := range metricList {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector. A closed store has no metrics.
func (c collector) Collect(out chan<- prometheus.Metric) {
	s := c.s
	if !s.engine.gate.enter() {
		return
	}
	defer s.engine.gate.leave()

	v := sample{
		Metrics:    s.engine.db.Metrics(),
		store:      s,
		hints:      s.hints.total(),
		freeBytes:  float64(s.engine.space.Usage().Free),
		totalBytes: float64(s.engine.space.Usage().Total),
	}

	v.levels = v.Total()
	// Pebble reports the size that a recycled log had when it was opened, although the file may
	// have grown since.
	if size, err := s.dir.MeasureLogs(); err == nil {
		v.WAL.PhysicalSize = size
		v.WAL.ObsoletePhysicalSize = 0
	}

	v.stalls, v.stallTime = s.counts.stallTotals()
	var err error
	if v.purge, err = s.purgeCounts(); err != nil {
		v.purge = purgeCounts{-1, -1} // -1 means unknown; callers that read the rows get the error
	}
	if s.engine.space.IsFull() {
		v.diskFull = 1
	}
	if count, h, err := fsyncHistogram(v.LogWriter.FsyncLatency); err == nil {
		v.fsyncCount = float64(count)
		out <- h
	}

	s.engine.syncWaits.Collect(out)
	for i := range v.Levels {
		level := strconv.Itoa(i)
		l := &v.Levels[i]
		out <- prometheus.MustNewConstMetric(levelFilesDesc, prometheus.GaugeValue, float64(l.TablesCount), level)
		out <- prometheus.MustNewConstMetric(levelBytesDesc, prometheus.GaugeValue, float64(l.TablesSize), level)
	}

	var all, largest float64
	for _, j := range s.journals.listActive() {
		size := float64(j.size())
		all = all + size
		largest = max(largest, size)
	}

	out <- prometheus.MustNewConstMetric(journalBytesDesc, prometheus.GaugeValue, all, "all")
	out <- prometheus.MustNewConstMetric(journalBytesDesc, prometheus.GaugeValue, largest, "largest")
	for _, m := range metricList {
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, m.get(v))
	}
}

// fsyncHistogram converts Pebble's fsync latency histogram from nanoseconds to seconds, and reduces
// its hundred buckets to about a tenth as many.
func fsyncHistogram(h prometheus.Histogram) (uint64, prometheus.Metric, error) {
	var m dto.Metric
	if err := h.Write(&m); err != nil {
		return 0, nil, err
	}

	from := m.GetHistogram()
	buckets := make(map[float64]uint64)
	bound := 100e3 // nanoseconds
	for _, b := range from.GetBucket() {
		if b.GetUpperBound() >= bound {
			buckets[b.GetUpperBound()/1e9] = b.GetCumulativeCount()
			bound = 1.9 * b.GetUpperBound()
		}
	}

	count := from.GetSampleCount()
	c, err := prometheus.NewConstHistogram(fsyncDesc, count, from.GetSampleSum()/1e9, buckets)
	return count, c, err
}

func (s *Store) registerMetrics() error {
	if s.opts.Metrics == nil {
		return nil
	}
	return s.opts.Metrics.Register(collector{s})
}

func (s *Store) unregisterMetrics() {
	if s.opts.Metrics != nil {
		s.opts.Metrics.Unregister(collector{s})
	}
}
