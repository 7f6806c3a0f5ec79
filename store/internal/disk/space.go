package disk

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/sleep"
	"starling/store/internal/base"
)

const (
	// SpaceCheckInterval is how often free space is measured.
	SpaceCheckInterval = time.Second
	// FullCooldown is how long after the last disk-full error the store waits before it accepts
	// new values again. Pebble keeps retrying its background work during that time.
	FullCooldown = time.Second
	// FullBackoff is the delay after each write that hits a full disk. It keeps Pebble's
	// retries from spinning.
	FullBackoff = 100 * time.Millisecond
	// Free space is also measured after every minMeasureBytes to maxMeasureBytes of writes. A lower
	// floor means more frequent measurements.
	minMeasureBytes = 1 << 20
	maxMeasureBytes = 16 << 20
	// MinFreeBytes is the free space required to open the store, and to resume writes after a
	// disk-full error, unless the floor is higher.
	MinFreeBytes = 16 << 20
	// SpaceReserve is the free space below which even deletes are rejected, because Pebble must
	// flush deletes before it can free any space. It is capped at a quarter of the floor.
	SpaceReserve = 64 << 20
)

// Space monitors free disk space and decides whether to admit writes. Below the floor, new values
// are rejected, but deletes are still accepted so that users can free space. Below the smaller
// reserve, deletes are rejected too.
type Space struct {
	fs      vfs.FS
	dir     string
	floor   int64
	reserve int64
	step    int64 // bytes of writes between two measurements
	log     *slog.Logger

	errFull, errExhausted error // returned for new values and for deletes, respectively

	full      atomic.Bool  // new values are rejected
	exhausted atomic.Bool  // deletes are rejected too
	avail     atomic.Int64 // free bytes at the last measurement, or -1 if unknown
	total     atomic.Int64 // size of the disk in bytes, or -1 if unknown
	written   atomic.Int64 // bytes written since the last measurement
	logged    atomic.Int64 // bytes written since the last call to TakeWritten
	kick      chan struct{}
	lowSpace  chan struct{}
	stop      <-chan struct{}

	mu         sync.Mutex
	lastFull   time.Time // time of the last disk-full error
	compacting int       // number of running compactions
	compacted  time.Time // time at which a compaction last started or ended
}

// NewSpace returns a monitor for the disk of d. floor is in bytes, and is disabled unless it is
// positive. The channel stop must be closed when the store closes.
func NewSpace(d *Dir, floor int64, stop <-chan struct{}) *Space {
	floor = max(0, floor)
	reserve := min(floor/4, SpaceReserve)
	return &Space{
		fs:      d.opts.FS,
		dir:     d.opts.Path,
		floor:   floor,
		reserve: reserve,
		step:    min(max(floor/16, minMeasureBytes), maxMeasureBytes),
		log:     d.opts.Logger,
		errFull: fmt.Errorf(
			"%w: new values are rejected until %d bytes are free and the disk accepts writes: "+
				"delete some keys, or free up space on the disk",
			base.ErrDiskFull, resumeBytes(floor)),
		errExhausted: fmt.Errorf(
			"%w: deletes are rejected too until %d bytes are free: free up space on the disk",
			base.ErrDiskFull, reserve+reserve/4),
		kick:     make(chan struct{}, 1),
		lowSpace: make(chan struct{}, 1),
		stop:     stop,
	}
}

// resumeBytes returns the free space at which a full store accepts new values again.
func resumeBytes(floor int64) int64 { return max(floor+floor/4, MinFreeBytes) }

// Check returns ErrDiskFull if new values are being rejected.
func (s *Space) Check() error {
	if s.full.Load() {
		return s.errFull
	}
	return nil
}

// CheckDelete returns ErrDiskFull if deletes are being rejected.
func (s *Space) CheckDelete() error {
	if s.exhausted.Load() {
		return s.errExhausted
	}
	return nil
}

// IsFull reports whether new values are being rejected.
func (s *Space) IsFull() bool { return s.full.Load() }

// WhenLow returns a channel that is signaled after each measurement while the disk is full.
func (s *Space) WhenLow() <-chan struct{} { return s.lowSpace }

// Usage describes a disk, in bytes. Free and Total are -1 if unknown. New values are rejected when
// Free falls below Floor, until it reaches Resume.
type Usage struct{ Free, Total, Floor, Resume int64 }

// Usage returns the last measurement. It never blocks.
func (s *Space) Usage() Usage {
	return Usage{s.avail.Load(), s.total.Load(), s.floor, resumeBytes(s.floor)}
}

// TakeWritten returns the number of bytes written since the previous call.
func (s *Space) TakeWritten() int64 { return s.logged.Swap(0) }

// RecordWrite counts n written bytes, and triggers a measurement after every s.step bytes.
func (s *Space) RecordWrite(n int) {
	s.logged.Add(int64(n))
	if s.written.Add(int64(n)) < s.step {
		return
	}

	s.written.Store(0)
	sleep.Wake(s.kick)
}

// onFull is called when a write hits a full disk. The write is retried when onFull returns. It
// sleeps even while the store is closing, because a write then has a limited number of attempts and
// would otherwise use them up immediately.
func (s *Space) onFull() {
	s.RecordFull(base.ErrDiskFull)
	time.Sleep(FullBackoff)
}

// stopped reports whether the store is closing.
func (s *Space) stopped() bool {
	select {
	case <-s.stop:
		return true
	default:
		return false
	}
}

// RecordFull records that a write has just hit a full disk.
func (s *Space) RecordFull(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastFull = time.Now()
	s.set(true, "reason", err)
}

// AddCompactions adjusts the number of running compactions by delta.
func (s *Space) AddCompactions(delta int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.compacting += delta
	s.compacted = time.Now()
}

// Run measures free space periodically and on demand, until the store closes.
func (s *Space) Run() {
	tick := time.NewTicker(SpaceCheckInterval)
	defer tick.Stop()

	for {
		select {
		case <-s.stop:
			return
		case <-tick.C:
		case <-s.kick:
		}
		s.Measure()
	}
}

// Measure reads the free space and updates the state. New values are rejected below the floor, and
// deletes below the reserve. To avoid flapping, each is accepted again only at 25% above its
// threshold.
func (s *Space) Measure() {
	usage, err := s.fs.GetDiskUsage(s.dir)
	known := err == nil
	avail, total := int64(-1), int64(-1)
	if known {
		avail = int64(min(usage.AvailBytes, 1<<62))
		total = int64(min(usage.TotalBytes, 1<<62))
	}

	s.avail.Store(avail)
	s.total.Store(total)

	s.mu.Lock()
	defer s.mu.Unlock()

	// A compaction may temporarily use half of the reserve, so lower the threshold to keep
	// accepting deletes. Once deletes are rejected, the full reserve must be free before they
	// resume.
	threshold := s.reserve
	if s.compacting > 0 || time.Since(s.compacted) < FullCooldown {
		threshold /= 4
	}

	switch {
	case known && avail < threshold:
		if !s.exhausted.Swap(true) {
			s.log.Error("disk reserve is exhausted: rejecting deletes as well as new values",
				"free_bytes", avail, "reserve_bytes", s.reserve)
		}
	case !known || avail >= s.reserve+s.reserve/4:
		s.exhausted.Store(false)
	}

	switch {
	case known && avail < s.floor:
		s.set(true, "free_bytes", avail, "floor_bytes", s.floor, "needed_bytes", resumeBytes(s.floor))
	case known && avail < resumeBytes(s.floor):
	case time.Since(s.lastFull) >= FullCooldown:
		s.set(false, "free_bytes", avail)
	}

	if s.full.Load() {
		s.SignalLow()
	}
}

// SignalLow signals the channel of WhenLow. It never blocks.
func (s *Space) SignalLow() { sleep.Wake(s.lowSpace) }

// set updates the full state and logs any change. The caller must hold s.mu.
func (s *Space) set(full bool, logAttrs ...any) {
	if s.full.Swap(full) == full {
		return
	}

	if full {
		s.log.Error("disk is full: rejecting new values until space is freed", logAttrs...)
	} else {
		s.log.Info("disk has space again: accepting new values", logAttrs...)
	}
}

// CheckStartable returns ErrDiskFull if there is too little space even for the store's metadata.
// Opening the store would otherwise terminate the process partway through.
func (s *Space) CheckStartable() error {
	usage, err := s.fs.GetDiskUsage(s.dir)
	if err == nil && usage.AvailBytes < MinFreeBytes {
		return fmt.Errorf("%w: %d bytes are free in %s, %d are needed to start",
			base.ErrDiskFull, usage.AvailBytes, s.dir, MinFreeBytes)
	}
	return nil
}
