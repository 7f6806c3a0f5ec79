package server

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

	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/throttle"
	"starling/ring"
	"starling/server/httpapi"
	"starling/store"
)

// A pass of the scrub verifies the table files that exist when it begins, in the order of their
// numbers. A file that a compaction deletes in the meantime is skipped: its rows have been verified
// by the compaction and written again. So after a pass, every block has been verified or written
// since the pass began, and that is the time from which the age of the scrub is counted.

const (
	// scrubRecordName is the name of the scrubState among the store's records.
	scrubRecordName = "scrub"
	// scrubCheckpoint is the minimum time between two saves of the position in a pass.
	scrubCheckpoint = 10 * time.Second
	// scrubWindowShare divides the interval to give the window, which is one day by default. A pass
	// begins one window before the interval ends, is throttled to take half a window, and is overdue
	// one window after the interval has ended.
	scrubWindowShare = 7
	// scrubClockSlack is how far a saved time may lie in the future before it is discarded.
	scrubClockSlack = time.Minute

	// All passes read between minScrubRate and maxScrubRate bytes per second. A pass that was requested
	// or is late reads at maxScrubRate, or at busyScrubRate while the node serves requests.
	minScrubRate  = 1 << 20
	busyScrubRate = 16 << 20
	maxScrubRate  = 64 << 20
)

var errScrubRestarts = errors.New("a new scrub was requested")

// scrubStore is the part of [store.Store] that the scrub uses.
type scrubStore interface {
	TableFiles() ([]store.TableFile, error)
	VerifyTable(number uint64, throttle func(bytes int) error) (damaged bool, err error)
	Damaged() [][]uint32
	LoadMeta(name string) ([]byte, error)
	SaveMeta(name string, b []byte) error
}

// scrubState is the durable state of the scrub.
type scrubState struct {
	// Since is when the last complete pass began if Verified is true, and otherwise when the node first started.
	Since    time.Time
	Verified bool
	// Pass counts the passes. The fields up to Error describe the latest one.
	Pass               uint64
	Began              time.Time
	Running, Requested bool
	// Next and Last are the lowest and highest numbers of the files that remain to be verified.
	Next, Last            uint64
	BytesDone, BytesTotal int64
	DamagedFiles          int
	// Error says why a file could not be verified. A pass with an error is not complete.
	Error string
	// Unrepaired lists the damaged files. The store does not persist damage reports, so these files
	// are verified again after a restart.
	Unrepaired []uint64
}

// shift converts the times from one clock to another, given simultaneous readings of both.
func (st scrubState) shift(from, to time.Time) scrubState {
	st.Since, st.Began = to.Add(st.Since.Sub(from)), to.Add(st.Began.Sub(from))
	return st
}

// scrubber verifies the store's files in the background, and on request.
type scrubber struct {
	store    scrubStore
	interval time.Duration
	// now is the cluster's time, and awaitClock briefly waits until it is known. It is only used to
	// carry ages across a restart. In between they follow the monotonic clock, and ignore jumps.
	now        func() time.Time
	awaitClock func(context.Context) error
	pressure   func() float64
	log        *slog.Logger

	bytes, passes prometheus.Counter
	kick          chan struct{}
	// saved is the state that was found at startup, with the cluster's times.
	saved   scrubState
	limiter *throttle.Limiter

	mu sync.Mutex
	// state has monotonic times. Only the goroutine of Run changes it, and may read it without mu.
	state scrubState
	// wanted is true if a pass was requested but has not begun.
	wanted bool
}

// open loads the saved state, and registers the metrics.
func (s *scrubber) open(r prometheus.Registerer) error {
	b, err := s.store.LoadMeta(scrubRecordName)
	if err == nil && b != nil {
		err = json.Unmarshal(b, &s.saved)
	}
	s.restore()
	s.kick = make(chan struct{}, 1)
	s.limiter = throttle.NewLimiter(throttle.Constant, s.rate, s.pressure)
	s.bytes = prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_scrub_read_bytes_total", Help: "Bytes of table files that the scrub has read."})
	s.passes = prometheus.NewCounter(prometheus.CounterOpts{Name: "starling_scrub_passes_total", Help: "Passes of the scrub that verified all table files."})
	age := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "starling_scrub_age_seconds",
		Help: "Time since the last complete scrub began, or since the node first started if none has completed."},
		func() float64 { return s.unverifiedFor().Seconds() })
	return errors.Join(err, r.Register(s.bytes), r.Register(s.passes), r.Register(age))
}

// restore sets s.state from s.saved, and converts its times to the monotonic clock.
func (s *scrubber) restore() {
	now := time.Now()
	st := s.saved.shift(s.now(), now)
	switch {
	case s.saved.Since.IsZero():
		st = scrubState{Since: now, Began: now}
	case st.Began.Sub(now) > scrubClockSlack:
		// A clock was or is wrong, so the age is unknown. A new pass is due at once.
		st.Since, st.Verified = now.Add(s.window()-s.interval), false
		st.Began = st.Since
	}
	s.update(func(state *scrubState) { *state = st })
}

func (s *scrubber) window() time.Duration { return s.interval / scrubWindowShare }

func (s *scrubber) update(change func(*scrubState)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.state)
}

// save makes the state durable. If that fails, a restart only repeats some work.
func (s *scrubber) save() {
	if len(s.store.Damaged()) == 0 {
		s.update(func(st *scrubState) { st.Unrepaired = nil })
	}
	b, err := json.Marshal(s.state.shift(time.Now(), s.now().UTC()))
	if err == nil {
		err = s.store.SaveMeta(scrubRecordName, b)
	}
	if err != nil {
		s.log.Warn("failed to save scrub progress", "err", err)
	}
}

// Run scrubs until ctx ends. It always returns nil.
func (s *scrubber) Run(ctx context.Context) error {
	_ = s.awaitClock(ctx) // If no other member responds, the scrub uses this node's clock.
	s.restore()
	if s.saved.Since.IsZero() {
		s.save()
	}
	for _, number := range s.state.Unrepaired {
		if _, err := s.store.VerifyTable(number, func(n int) error { return s.throttle(ctx, n) }); ctx.Err() != nil {
			return nil
		} else if err != nil {
			s.log.Error("failed to verify a table that was damaged before the restart", "err", err)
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

// awaitPass returns true when a pass is to be started or resumed, and false when ctx ends.
func (s *scrubber) awaitPass(ctx context.Context) bool {
	for ctx.Err() == nil {
		wait := max(s.interval-s.window()-time.Since(s.state.Since), 0)
		if s.state.Error != "" { // A pass that failed is not retried at once.
			wait = max(wait, s.window()/2-time.Since(s.state.Began))
		}
		s.mu.Lock()
		if st := &s.state; s.wanted || wait == 0 && !st.Running {
			*st = scrubState{Since: st.Since, Verified: st.Verified, Unrepaired: st.Unrepaired,
				Pass: st.Pass + 1, Began: time.Now(), Running: true, Requested: s.wanted, Last: math.MaxUint64}
			s.wanted = false
		}
		s.mu.Unlock()
		if s.state.Running {
			return true
		}
		_ = sleep.OrWake(ctx, wait, s.kick) // The loop checks ctx.
	}
	return false
}

// runPass continues the current pass until it is over, is replaced by a requested one, or ctx ends.
func (s *scrubber) runPass(ctx context.Context) {
	defer s.save()
	files, err := s.store.TableFiles()
	files = slices.DeleteFunc(files, func(f store.TableFile) bool { return f.Number < s.state.Next || f.Number > s.state.Last })
	var left int64
	for _, f := range files {
		left += f.Bytes
	}
	s.update(func(st *scrubState) {
		if st.BytesTotal = max(st.BytesTotal, left); len(files) > 0 {
			st.Last = files[len(files)-1].Number
		}
		st.BytesDone = st.BytesTotal - left
		if err != nil {
			st.Error = err.Error()
		}
	})
	s.log.Info("scrub running", "pass", s.state.Pass, "requested", s.state.Requested, "bytes_left", left)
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
		if st.Running = false; st.Error == "" {
			st.Since, st.Verified = st.Began, true
			s.passes.Inc()
		}
	})
	s.log.Info("scrub finished", "pass", s.state.Pass, "complete", s.state.Error == "", "bytes", s.state.BytesTotal,
		"damaged_files", s.state.DamagedFiles, "took", time.Since(s.state.Began).Round(time.Millisecond))
}

// verifyFile verifies one file of the pass and records the result. It returns false if it was interrupted.
func (s *scrubber) verifyFile(ctx context.Context, f store.TableFile) bool {
	done := s.state.BytesDone + f.Bytes
	damaged, err := s.store.VerifyTable(f.Number, func(n int) error {
		s.mu.Lock()
		s.state.BytesDone = min(s.state.BytesDone+int64(n), done)
		wanted := s.wanted
		s.mu.Unlock()
		if wanted {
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
		s.log.Error("scrub failed to verify a table", "err", err)
	}
	if damaged {
		s.save()
	}
	return true
}

// rate returns how many bytes per second the current pass may read now.
func (s *scrubber) rate() int64 {
	floor := int64(minScrubRate)
	if !s.state.Running || s.state.Requested || time.Since(s.state.Since) > s.interval {
		if floor = maxScrubRate; s.pressure() > 0 {
			floor = busyScrubRate
		}
	}
	return min(max(int64(float64(s.state.BytesTotal)/(s.window()/2).Seconds()), floor), maxScrubRate)
}

// throttle accounts for a read of n bytes, and waits as long as the rate requires.
func (s *scrubber) throttle(ctx context.Context, n int) error {
	s.bytes.Add(float64(n))
	return s.limiter.Wait(ctx, n)
}

// request asks for a new pass, which replaces a scheduled one. It does nothing while a requested
// pass is running, so that repeated requests cannot keep every pass from ending.
func (s *scrubber) request() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted = s.wanted || !s.state.Running || !s.state.Requested
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// unverifiedFor returns the longest time for which a block may have gone unverified.
func (s *scrubber) unverifiedFor() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(time.Since(s.state.Since), time.Millisecond)
}

// age returns the time since the last complete pass began, or 0 if there was none.
func (s *scrubber) age() time.Duration { return s.status().Age }

// overdue returns by how much the interval has been exceeded if that is more than a window, and otherwise 0.
func (s *scrubber) overdue() time.Duration {
	if late := s.unverifiedFor() - s.interval; late > s.window() {
		return late
	}
	return 0
}

func (s *scrubber) status() httpapi.ScrubStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := &s.state
	status := httpapi.ScrubStatus{Pass: st.Pass, Running: st.Running, BytesDone: st.BytesDone, BytesTotal: st.BytesTotal, DamagedFiles: st.DamagedFiles, Error: st.Error}
	if s.wanted {
		status = httpapi.ScrubStatus{Pass: st.Pass + 1, Running: true}
	}
	if st.Verified {
		status.Age = max(time.Since(st.Since), time.Millisecond)
	}
	return status
}

// scrubMethod returns the state of a member's scrub. If the request is true, it first asks for a pass.
var scrubMethod = rpc.NewMethod(83, "scrub", rpc.Interactive, rpc.Message(func(c *rpc.Codec, start *bool) { c.Flag(1, start) }), rpc.Message(codeScrubStatus))

func codeScrubStatus(c *rpc.Codec, s *httpapi.ScrubStatus) {
	rpc.Number(c, 1, &s.Pass, math.MaxUint64)
	c.Flag(2, &s.Running)
	rpc.Count(c, 3, &s.BytesDone, math.MaxInt64)
	rpc.Count(c, 4, &s.BytesTotal, math.MaxInt64)
	rpc.Count(c, 5, &s.DamagedFiles, math.MaxInt32)
	c.Short(6, &s.Error)
	rpc.Count(c, 7, &s.Age, math.MaxInt64)
	c.Flag(8, &s.Repairing)
	c.Flag(9, &s.KeysLost)
}

func (n *Node) handleScrub(_ context.Context, start bool) (httpapi.ScrubStatus, error) {
	if start {
		n.scrubber.request()
	}
	// A pass reports damage before it ends, and a repair reports lost keys before it ends. Reading
	// in the same order ensures that damage shows in at least one of the three.
	status := n.scrubber.status()
	status.Repairing = len(n.store.Damaged()) > 0
	status.KeysLost = len(n.healer.Lost().Partitions()) > 0
	return status, nil
}

// Scrub implements [httpapi.Scrubs].
func (e allMembers) Scrub(ctx context.Context, start bool) map[ring.NodeID]httpapi.ScrubStatus {
	statuses, _ := callAll(ctx, e.n, func(ctx context.Context, id ring.NodeID) (httpapi.ScrubStatus, error) {
		if id == e.n.id {
			return e.n.handleScrub(ctx, start)
		}
		return scrubMethod.Call(ctx, e.n.transport, id, start)
	})
	return statuses
}
