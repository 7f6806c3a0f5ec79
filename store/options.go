package store

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"math/bits"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/object"
)

// Durability determines when a write is safe from a process or machine crash. Under every setting,
// a clean shutdown loses nothing, metadata is always synced, and an actor whose writes may have
// been lost is never reused.
type Durability uint8

const (
	// Sync makes Wait block until the write has been synced to the write-ahead log.
	Sync Durability = iota
	// Interval makes Wait return immediately, and syncs the log every SyncEvery. A process or
	// machine crash can lose the writes of one interval.
	Interval
	// None syncs the log only when it is rotated. A process crash can lose the last tens of KiB,
	// and a machine crash can lose minutes of writes.
	None
)

var durabilityNames = [...]string{"sync", "interval", "none"}

// String returns the name used for d in configuration files.
func (d Durability) String() string {
	if int(d) < len(durabilityNames) {
		return durabilityNames[d]
	}
	return fmt.Sprintf("durability(%d)", uint8(d))
}

// ParseDurability is the inverse of [Durability.String].
func ParseDurability(s string) (Durability, error) {
	for d, name := range durabilityNames {
		if name == s {
			return Durability(d), nil
		}
	}
	return 0, fmt.Errorf("%w: unknown durability %q: must be sync, interval or none", ErrInvalid, s)
}

// Defaults of [Options].
const (
	DefaultCacheBytes      = 256 << 20
	DefaultMemtableBytes   = 64 << 20
	DefaultFreeFloorBytes  = 256 << 20
	DefaultMaxSiblings     = 100
	DefaultMaxObjectBytes  = 32 << 20
	DefaultJournalMaxBytes = 1 << 30
	DefaultSyncEvery       = 100 * time.Millisecond
)

// Bounds of [Options].MemtableBytes.
const (
	MinMemtableBytes = 64 << 10
	MaxMemtableBytes = 1 << 30
)

// memtableShare limits the default memtable size to CacheBytes/memtableShare, because Pebble takes
// the memory for memtables from the block cache. Four memtables and a full hash cache then leave a
// seventh of the cache for blocks. With no room for blocks, every sstable read would also have to
// read and decompress the index.
const memtableShare = 8

// Options configure a store. Without cgo, the cache is allocated on the Go heap, so any heap limit
// must be well above CacheBytes.
type Options struct {
	// Dir is the data directory. It is created if it does not exist.
	Dir string
	// FS is the file system to use. If nil, the operating system's file system is used.
	FS vfs.FS
	// Durability applies to puts and merges, including writes to hints.
	Durability Durability
	// SyncEvery is the longest time between two syncs under [Interval].
	SyncEvery time.Duration
	// Partitions is the number of partitions in the cluster, a power of two up to [MaxPartitions],
	// or 0 if it is not known yet. If it is set, the store rejects a Ref whose key does not hash to
	// its partition.
	Partitions int
	// CacheBytes is the total memory for cached rows, hashes, blocks and memtables. MemtableBytes
	// is the size of one memtable. It defaults to [DefaultMemtableBytes] or an eighth of
	// CacheBytes, whichever is smaller. When writes outpace flushes, there can be up to four
	// memtables, and their memory is taken from the block cache.
	CacheBytes, MemtableBytes int64
	// MaxConcurrentLoads limits the number of rows that are read from Pebble concurrently. 0 means
	// no limit.
	MaxConcurrentLoads int
	// MaxSublevels bounds the depth of level 0, because a compaction or a scan keeps one block of
	// each sublevel in memory, and a block is as large as its largest value. The default and
	// maximum is 36. If it is set to a smaller value, large writes are slowed down gradually as
	// level 0 approaches that depth.
	MaxSublevels int
	// Limits restricts the size and sibling count of an object after a put. A zero field selects
	// the default, and a negative field means no limit.
	Limits object.Limits
	// HintsMaxBytes limits the total size of all hints, and HintsMaxTargetBytes limits the hints
	// for a single target. Both count keys and values. A write that would exceed a limit fails with
	// [ErrHintsFull]. A limit of 0 rejects all new hints, but keeps existing ones.
	HintsMaxBytes, HintsMaxTargetBytes int64
	// JournalMaxBytes limits the size of each bucket's journal. Beyond it, the oldest entries are
	// deleted before their retention time is over. 0 selects the default.
	JournalMaxBytes int64
	// Now returns the time for journal entries, for the arrival of tombstones, and for the expiry
	// of values in buckets with a journal. It returns the Unix epoch while the time is unknown. If
	// nil, time.Now is used.
	Now func() time.Time
	// IndexHashes keeps the hashes in the index up to date, so that [View.KeyHashes] does not have
	// to read values. It adds one row write to every update.
	IndexHashes bool
	// MetersUndeclared makes [Meters.Configure] create the meters of [Undeclared].
	MetersUndeclared bool
	// FreeFloorBytes is the amount of free disk space below which new values are rejected. 0
	// selects the default. A negative value disables the check, in which case a full disk may
	// terminate the process.
	FreeFloorBytes int64
	// Rand is the source of actor IDs. If nil, crypto/rand is used. Its output must not repeat
	// across the stores of a cluster or across restarts.
	Rand io.Reader
	// Logger receives messages for operators. If nil, they are discarded.
	Logger *slog.Logger
	// Metrics, if not nil, is used to register the starling_store_* metrics.
	Metrics prometheus.Registerer
	// OnDamage, if not nil, is called when [Repairer.Damaged] has new entries. Reads of the damaged
	// rows fail with [ErrCorrupt] until their partitions are repaired. OnDamage runs on a goroutine
	// that Close waits for, so it must not call Close.
	OnDamage func()
	// HasReplicas reports whether this store's data is replicated on other nodes. Its argument
	// looks up a record written by [Meta.Save].
	//
	// Open calls it if both the manifest and its mirror are lost. If it returns true, Open moves
	// the sstables and logs into a subdirectory, starts with an empty database and reports a
	// [Store.LogLoss]. If it is nil or returns false, Open fails with [ErrCorrupt]. Similarly, if
	// an sstable listed in the manifest is missing, Open succeeds only if HasReplicas returns true,
	// and reports the sstable as damaged.
	HasReplicas func(record func(name string) []byte) bool
	// OnFatal is called when the write-ahead log cannot be written. Acknowledged writes may then
	// not be durable, so the process must stop. OnFatal is called with locks held, and must neither
	// return nor unwind its goroutine. If it is nil, the store logs the error and exits with status
	// 1.
	OnFatal func(err error)
	// TestHook is nil outside tests. Package storetest sets it.
	TestHook TestHook

	// tuneEngine, if not nil, changes Pebble's options. Only tests set it.
	tuneEngine func(*pebble.Options)
	// closeTimeout, if not 0, replaces diskFullTimeout in Close. Only tests set it.
	closeTimeout time.Duration
	// diskFullAttempts overrides the constant of that name in tests.
	diskFullAttempts int
}

// withDefaults validates o and returns it with defaults filled in.
func (o Options) withDefaults() (Options, error) {
	switch {
	case o.Dir == "":
		return o, fmt.Errorf("%w: Dir is required", ErrInvalid)
	case int(o.Durability) >= len(durabilityNames):
		return o, fmt.Errorf("%w: unknown %s", ErrInvalid, o.Durability)
	case o.Partitions < 0 || o.Partitions > MaxPartitions || bits.OnesCount(uint(o.Partitions)) > 1:
		return o, fmt.Errorf("%w: Partitions is %d, must be a power of two up to %d",
			ErrInvalid, o.Partitions, MaxPartitions)
	case o.CacheBytes < 0 || o.MemtableBytes < 0 || o.SyncEvery < 0 ||
		o.HintsMaxBytes < 0 || o.HintsMaxTargetBytes < 0 || o.JournalMaxBytes < 0:
		return o, fmt.Errorf(
			"%w: cache size, memtable size, hint and journal limits and sync interval must not be negative",
			ErrInvalid)
	case o.MemtableBytes != 0 && (o.MemtableBytes < MinMemtableBytes || o.MemtableBytes > MaxMemtableBytes):
		return o, fmt.Errorf("%w: memtable size is %d bytes, must be between %d and %d",
			ErrInvalid, o.MemtableBytes, MinMemtableBytes, MaxMemtableBytes)
	}

	if o.FS == nil || o.FS == vfs.Default {
		o.FS = disk.OS()
		// Use the absolute path, because within a process the directory lock is identified by its
		// path.
		dir, err := filepath.Abs(o.Dir)
		if err != nil {
			return o, base.Wrap("resolving the data directory path", err)
		}
		o.Dir = dir
	}

	o.SyncEvery = cmp.Or(o.SyncEvery, DefaultSyncEvery)
	o.CacheBytes = cmp.Or(o.CacheBytes, DefaultCacheBytes)
	o.MemtableBytes = cmp.Or(o.MemtableBytes,
		min(DefaultMemtableBytes, max(o.CacheBytes/memtableShare, MinMemtableBytes)))
	if o.MaxSublevels <= 0 || o.MaxSublevels > defaultMaxSublevels {
		o.MaxSublevels = defaultMaxSublevels
	}

	o.FreeFloorBytes = cmp.Or(o.FreeFloorBytes, DefaultFreeFloorBytes)
	o.Limits.Siblings = cmp.Or(o.Limits.Siblings, DefaultMaxSiblings)
	o.Limits.Bytes = cmp.Or(o.Limits.Bytes, DefaultMaxObjectBytes)
	o.JournalMaxBytes = cmp.Or(o.JournalMaxBytes, DefaultJournalMaxBytes)
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Rand == nil {
		o.Rand = rand.Reader
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.OnDamage == nil {
		o.OnDamage = func() {}
	}

	return o, nil
}
