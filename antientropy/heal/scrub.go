package heal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/store"
)

const (
	// scrubRecordName is the name of the store's metadata record that holds the scrubState.
	scrubRecordName = "scrub"
	// scrubCheckpoint is the minimum interval at which a running pass saves its progress.
	scrubCheckpoint = 10 * time.Second
	// scrubWindowShare is the ratio of the scrub interval to the scrub window, which is one day by
	// default. A pass starts one window before it is due, is throttled to take half a window, and
	// is reported as overdue one window after it is due.
	scrubWindowShare = 7
	// scrubClockSlack is the clock skew tolerated when loading the saved state. A saved timestamp
	// that is further in the future is discarded.
	scrubClockSlack = time.Minute

	// Read rate limits, in bytes per second. A scheduled pass runs between minScrubRate and
	// maxScrubRate. A manually started or late pass runs at maxScrubRate, and slows down to
	// busyScrubRate while clients are delayed.
	minScrubRate  = 1 << 20
	busyScrubRate = 16 << 20
	maxScrubRate  = 64 << 20
)

// scrubClass throttles a manually started or late pass.
var scrubClass = throttle.Class{BusyShare: float64(busyScrubRate) / maxScrubRate, FloorBytes: busyScrubRate}

var errScrubRestarts = errors.New("a new scrub was requested")

// ScrubStore is the part of [store.Repairer] that the scrub uses.
type ScrubStore interface {
	TableFiles() ([]store.TableFile, error)
	VerifyTable(number uint64, throttle func(bytes int) error) (damaged bool, err error)
	Damaged() [][]uint32
}

// ScrubMeta is the part of [store.Meta] in which the scrub keeps its progress.
type ScrubMeta interface {
	Load(name string) ([]byte, error)
	Save(name string, b []byte) error
}

// scrubState is the durable state of the scrub.
type scrubState struct {
	// Since is the start time of the last completed pass, and Verified is true if there is such a
	// pass. Otherwise, Since is the time at which the node first started.
	Since    time.Time
	Verified bool
	// Pass is the sequence number of the latest pass. The following fields, up to and including
	// Error, describe that pass.
	Pass               uint64
	Began              time.Time
	Running, Requested bool
	// Next and Last are the lowest and highest numbers of the files that remain to be verified.
	Next, Last            uint64
	BytesDone, BytesTotal int64
	DamagedFiles          int
	// Error is the first error that prevented a file from being verified. A pass with an error does
	// not count as completed.
	Error string
	// Unrepaired lists the damaged files. The store does not persist damage reports, so these files
	// are verified again after a restart.
	Unrepaired []uint64
}

// shift returns st with its timestamps converted from one clock to another. from and to are the
// current time on the source and destination clock.
func (st scrubState) shift(from, to time.Time) scrubState {
	st.Since = to.Add(st.Since.Sub(from))
	st.Began = to.Add(st.Began.Sub(from))
	return st
}

// ScrubberOptions configures a [Scrubber]. All fields are required.
type ScrubberOptions struct {
	Store ScrubStore
	Meta  ScrubMeta
	// Interval is the longest time for which a block should stay unverified.
	Interval time.Duration
	// Now returns the cluster time, and AwaitClock waits briefly for that time to become available.
	// Cluster time is used only for the timestamps that are saved to disk. In memory, the scrubber
	// uses the monotonic clock, so clock jumps do not affect it.
	Now        func() time.Time
	AwaitClock func(context.Context) error
	// Pressure returns the node's load from 0 to 1; see package throttle.
	Pressure func() float64
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
}

// A Scrubber detects disk corruption by periodically reading all table files. Each pass verifies
// the files that exist when it starts, in file number order. Files that a compaction deletes during
// the pass are skipped, because the compaction has verified and rewritten their contents. When a
// pass completes, every block has therefore been verified or written since the pass started, so the
// scrub's age is measured from the start of the pass.
type Scrubber struct {
	opts ScrubberOptions

	bytes prometheus.Counter
	kick  chan struct{}
	// saved is the state loaded from disk at startup. Its timestamps are in cluster time.
	saved   scrubState
	limiter *throttle.Limiter

	mu sync.Mutex
	// state is the current state, with timestamps from the monotonic clock. Only the Run goroutine
	// modifies it, so that goroutine may read it without holding mu.
	state scrubState
	// requested is true if a pass was requested but has not begun.
	requested bool
}

// NewScrubber loads the saved state and registers the metrics. Keep [Scrubber.Run] running.
func NewScrubber(o ScrubberOptions) (*Scrubber, error) {
	s := &Scrubber{opts: o}
	b, err := s.opts.Meta.Load(scrubRecordName)
	if err == nil && b != nil {
		err = json.Unmarshal(b, &s.saved)
	}

	s.restore()
	s.kick = make(chan struct{}, 1)
	s.limiter = throttle.NewLimiter(throttle.Constant, s.rate, s.opts.Pressure)

	factory := promauto.With(o.Metrics)
	s.bytes = factory.NewCounter(prometheus.CounterOpts{
		Name: "starling_scrub_read_bytes_total",
		Help: "Bytes of table files that the scrub has read.",
	})
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_scrub_age_seconds",
		Help: "Time since the last complete scrub began, or since the node first started if none has completed.",
	}, func() float64 { return s.unverifiedFor().Seconds() })

	return s, err
}

// restore sets s.state from s.saved, and converts its times to the monotonic clock.
func (s *Scrubber) restore() {
	now := time.Now()
	st := s.saved.shift(s.opts.Now(), now)
	switch {
	case s.saved.Since.IsZero():
		st = scrubState{Since: now, Began: now}
	case st.Began.Sub(now) > scrubClockSlack:
		// The saved start time is in the future, so the time since the last pass is unknown.
		// Schedule a new pass immediately.
		st.Since = now.Add(s.window() - s.opts.Interval)
		st.Verified = false
		st.Began = st.Since
	}
	s.update(func(state *scrubState) { *state = st })
}

func (s *Scrubber) window() time.Duration { return s.opts.Interval / scrubWindowShare }

func (s *Scrubber) update(change func(*scrubState)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.state)
}

// save persists the scrubber's state. Errors are only logged, because the worst outcome is that
// some files are verified again after a restart.
func (s *Scrubber) save() {
	if len(s.opts.Store.Damaged()) == 0 {
		s.update(func(st *scrubState) { st.Unrepaired = nil })
	}

	b, err := json.Marshal(s.state.shift(time.Now(), s.opts.Now().UTC()))
	if err == nil {
		err = s.opts.Meta.Save(scrubRecordName, b)
	}
	if err != nil {
		s.opts.Logger.Warn("failed to save scrub progress", "err", err)
	}
}

// Run performs scheduled and requested scrub passes until ctx is done. It always returns nil.
func (s *Scrubber) Run(ctx context.Context) error {
	_ = s.opts.AwaitClock(ctx) // If no other member responds, the scrub uses this node's clock.
	s.restore()
	if s.saved.Since.IsZero() {
		s.save()
	}

	for _, number := range s.state.Unrepaired {
		_, err := s.opts.Store.VerifyTable(number, func(n int) error { return s.throttle(ctx, n) })
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			s.opts.Logger.Error("failed to verify a table that was damaged before the restart", "err", err)
		}
	}
	if len(s.state.Unrepaired) > 0 {
		s.save()
	}

	for s.awaitPass(ctx) {
		s.runPass(ctx)
	}

	return nil
}

// awaitPass blocks until a pass should be started or resumed. It returns false if ctx is done
// first.
func (s *Scrubber) awaitPass(ctx context.Context) bool {
	for ctx.Err() == nil {
		wait := max(s.opts.Interval-s.window()-time.Since(s.state.Since), 0)
		if s.state.Error != "" { // Back off after a failed pass.
			wait = max(wait, s.window()/2-time.Since(s.state.Began))
		}

		s.mu.Lock()
		if st := &s.state; s.requested || wait == 0 && !st.Running {
			*st = scrubState{
				Since:      st.Since,
				Verified:   st.Verified,
				Unrepaired: st.Unrepaired,
				Pass:       st.Pass + 1,
				Began:      time.Now(),
				Running:    true,
				Requested:  s.requested,
				Last:       math.MaxUint64,
			}
			s.requested = false
		}
		s.mu.Unlock()

		if s.state.Running {
			return true
		}
		_ = sleep.OrWake(ctx, wait, s.kick) // The loop checks ctx.
	}

	return false
}

// runPass verifies the remaining files of the current pass. It returns early if a new pass is
// requested or ctx is done.
func (s *Scrubber) runPass(ctx context.Context) {
	defer s.save()
	files, err := s.opts.Store.TableFiles()
	files = slices.DeleteFunc(files, func(f store.TableFile) bool {
		return f.Number < s.state.Next || f.Number > s.state.Last
	})

	var remaining int64
	for _, f := range files {
		remaining += f.Bytes
	}

	s.update(func(st *scrubState) {
		st.BytesTotal = max(st.BytesTotal, remaining)
		if len(files) > 0 {
			st.Last = files[len(files)-1].Number
		}
		st.BytesDone = st.BytesTotal - remaining
		if err != nil {
			st.Error = err.Error()
		}
	})

	s.opts.Logger.Info("scrub running",
		"pass", s.state.Pass, "requested", s.state.Requested, "bytes_left", remaining)
	var savedAt time.Time
	for _, f := range files {
		if time.Since(savedAt) >= scrubCheckpoint {
			s.save()
			savedAt = time.Now()
		}
		if !s.verifyFile(ctx, f) {
			return
		}
	}

	s.update(func(st *scrubState) {
		st.Running = false
		if st.Error == "" {
			st.Since, st.Verified = st.Began, true
		}
	})

	s.opts.Logger.Info("scrub finished",
		"pass", s.state.Pass, "complete", s.state.Error == "", "bytes", s.state.BytesTotal,
		"damaged_files", s.state.DamagedFiles, "took", time.Since(s.state.Began).Round(time.Millisecond))
}

// verifyFile verifies one file of the pass and records the result. It returns false if it was
// interrupted.
func (s *Scrubber) verifyFile(ctx context.Context, f store.TableFile) bool {
	done := s.state.BytesDone + f.Bytes
	damaged, err := s.opts.Store.VerifyTable(f.Number, func(n int) error {
		s.mu.Lock()
		s.state.BytesDone = min(s.state.BytesDone+int64(n), done)
		requested := s.requested
		s.mu.Unlock()
		if requested {
			return errScrubRestarts
		}
		return s.throttle(ctx, n)
	})
	if err != nil && ctx.Err() != nil || errors.Is(err, errScrubRestarts) {
		return false
	}

	s.update(func(st *scrubState) {
		st.Next, st.BytesDone = f.Number+1, done
		if err != nil {
			st.Error = cmp.Or(st.Error, err.Error())
		}
		if damaged {
			st.DamagedFiles++
		}
		if damaged && !slices.Contains(st.Unrepaired, f.Number) {
			st.Unrepaired = append(st.Unrepaired, f.Number)
		}
	})
	if err != nil {
		s.opts.Logger.Error("scrub failed to verify a table", "err", err)
	}
	if damaged {
		s.save()
	}
	return true
}

// rate returns the current read rate limit in bytes per second.
func (s *Scrubber) rate() int64 {
	floor := int64(minScrubRate)
	if !s.state.Running || s.state.Requested || time.Since(s.state.Since) > s.opts.Interval {
		floor = int64(scrubClass.Rate(s.opts.Pressure(), maxScrubRate))
	}
	return min(max(int64(float64(s.state.BytesTotal)/(s.window()/2).Seconds()), floor), maxScrubRate)
}

// throttle records a read of n bytes and blocks until the rate limiter allows it.
func (s *Scrubber) throttle(ctx context.Context, n int) error {
	s.bytes.Add(float64(n))
	return s.limiter.Wait(ctx, n)
}

// Request starts a new pass, interrupting a scheduled pass if one is running. It does nothing if
// the running pass was itself requested, because repeated requests could otherwise prevent any pass
// from completing.
func (s *Scrubber) Request() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requested = s.requested || !s.state.Running || !s.state.Requested
	sleep.Wake(s.kick)
}

// unverifiedFor returns an upper bound on the time since any block on disk was last verified or
// written.
func (s *Scrubber) unverifiedFor() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(time.Since(s.state.Since), time.Millisecond)
}

// Age returns the time since the last completed pass started, or 0 if no pass has completed.
func (s *Scrubber) Age() time.Duration { return s.Status().Age }

// Overdue returns how long the scrub is past its due time. It returns 0 until the delay exceeds the
// grace period of one scrub window.
func (s *Scrubber) Overdue() time.Duration {
	if overdue := s.unverifiedFor() - s.opts.Interval; overdue > s.window() {
		return overdue
	}
	return 0
}

// ScrubStatus describes the latest pass of a [Scrubber].
type ScrubStatus struct {
	// Pass is the sequence number of the pass, or 0 if none has started.
	Pass                  uint64
	Running               bool
	BytesDone, BytesTotal int64
	DamagedFiles          int
	// Error is the first error that prevented a file from being verified.
	Error string
	// Age is the time since the last completed pass started, or 0 if no pass has completed.
	Age time.Duration
}

// Status returns the state of the latest pass. A requested pass counts as running before it begins.
func (s *Scrubber) Status() ScrubStatus {
	s.mu.Lock()
	defer s.mu.Unlock()

	st := &s.state
	status := ScrubStatus{
		Pass:         st.Pass,
		Running:      st.Running,
		BytesDone:    st.BytesDone,
		BytesTotal:   st.BytesTotal,
		DamagedFiles: st.DamagedFiles,
		Error:        st.Error,
	}

	if s.requested {
		status = ScrubStatus{Pass: st.Pass + 1, Running: true}
	}
	if st.Verified {
		status.Age = max(time.Since(st.Since), time.Millisecond)
	}
	return status
}
