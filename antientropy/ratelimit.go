package antientropy

import (
	"context"
	"math"
	"runtime"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/internal/throttle"
)

// A Limit is a rate limit in bytes per second that can be overridden temporarily. It reverts to its
// configured value when the override expires or the process restarts. Create it with [NewLimit]. It
// is safe for concurrent use.
type Limit struct {
	setting int64

	mu    sync.Mutex // guards the fields below
	rate  int64
	until time.Time // end of the override, or zero if the rate is not overridden
}

// NewLimit returns a limit with the given configured rate in bytes per second, which must be
// positive.
func NewLimit(setting int64) *Limit { return &Limit{setting: setting} }

// Setting returns the configured rate in bytes per second.
func (l *Limit) Setting() int64 { return l.setting }

// Change overrides the rate until the given time. A rate of 0 pauses all transfers.
func (l *Limit) Change(bytesPerSecond int64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = max(bytesPerSecond, 0)
	l.until = until
}

// Reset cancels any override.
func (l *Limit) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = 0
	l.until = time.Time{}
}

// Current returns the current rate and the end of the override. until is zero if the configured
// rate applies.
func (l *Limit) Current() (bytesPerSecond int64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until.IsZero() || !time.Now().Before(l.until) {
		return l.setting, time.Time{}
	}
	return l.rate, l.until
}

// Rate returns the current rate in bytes per second. A rate of 0 means that transfers are paused.
func (l *Limit) Rate() int64 {
	rate, _ := l.Current()
	return rate
}

// receiveRate returns the rate limit of a [Bootstrapper]. A full disk does not change the shared
// [Limit], because sending and reclaiming are how a node frees space.
func (o BootstrapperOptions) receiveRate() int64 {
	if o.Disk.IsNearlyFull() {
		return 0
	}
	return o.RateLimit.Rate()
}

// copyRate is like receiveRate, but returns 0 while the node has no room for further partitions.
func (o BootstrapperOptions) copyRate() int64 {
	if lacksSpace(o.Disk) {
		return 0
	}
	return o.receiveRate()
}

// exchangeClass limits the fraction of time that an exchange spends working.
var exchangeClass = throttle.Class{BusyShare: 0.125, Floor: 0.01}

// pageBytes returns the page size to use, which does not exceed limit. It also caps the size at one
// second's worth of l's rate, so that waiting for a single page does not delay the end of a round.
func pageBytes(l *throttle.Limiter, limit int) int {
	return max(min(limit, int(l.Rate())), MinPageBytes)
}

const (
	// fullPressure is the highest load value used to throttle transfers. At this value they run at
	// a tenth of the rate limit. Transfers must keep making progress, because a cluster is often
	// expanded precisely when it is overloaded.
	fullPressure = 0.8418
	// transferShare is the fraction of total CPU time that transfers may use while clients are
	// delayed. It falls to minTransferShare at maximum load.
	transferShare, minTransferShare = 0.12, 0.024
	// reclaimShare and minReclaimShare are the equivalent CPU limits for the [Reclaimer].
	reclaimShare, minReclaimShare = 0.03, 0.006
	// sendShare is the fraction of the rate limit that a node uses to send partitions while clients
	// are delayed. It falls to minSendShare at maximum load.
	sendShare, minSendShare = 0.125, 0.1
	// objectCost is the per-object overhead, in bytes, that is charged against the rate limit. It
	// is divided by the number of CPUs. It accounts for index and log writes, which dominate the
	// cost of transferring small objects.
	objectCost = 24 << 10
	// pagesPerSecond is the minimum number of pages per second that a throttled sender delivers. It
	// sends smaller pages if necessary.
	pagesPerSecond = 16
	// maxSendWait is the longest that a sender delays a page for rate limiting. It is well below
	// the RPC timeout.
	maxSendWait = 2 * time.Second
)

// BusyRate estimates the bytes per second that an owner sends while clients are delayed, given the
// rate limit and the average object size; see [ServerOptions]. A bootstrapping node then receives
// at about the same rate.
func BusyRate(bytesPerSecond int64, objectBytes float64) int64 {
	cost := objectBytes + float64(objectCost)/float64(runtime.GOMAXPROCS(0))
	return int64(float64(bytesPerSecond) * sendShare * objectBytes / cost)
}

// transferPressure wraps pressure so that it is capped at fullPressure. A nil function counts as
// idle.
func transferPressure(pressure func() float64) func() float64 {
	if pressure == nil {
		return func() float64 { return 0 }
	}
	return func() float64 { return min(pressure(), fullPressure) }
}

// streamShare returns the fraction of time that each stream may work if all streams together may
// use the given fraction of the CPUs.
func streamShare(part float64, streams int) float64 {
	return min(part*float64(runtime.GOMAXPROCS(0))/float64(streams), 1)
}

// transferPause returns how long a stream must sleep after working for the given duration. It is
// zero without pressure.
func transferPause(worked time.Duration, pressure float64, streams int) time.Duration {
	return throttle.Class{
		BusyShare: streamShare(transferShare, streams),
		Floor:     streamShare(minTransferShare, streams),
	}.PauseAfter(worked, pressure)
}

// reclaimPause is like transferPause, for the streams that compare old replicas.
func reclaimPause(worked time.Duration, pressure float64, streams int) time.Duration {
	return throttle.Class{
		BusyShare: streamShare(reclaimShare, streams),
		Floor:     streamShare(minReclaimShare, streams),
	}.PauseAfter(worked, pressure)
}

// sendClass throttles a node that sends partitions. The limit is based on the bytes and objects
// sent rather than on the sender's CPU time, because the receiver does several times as much work
// and may share a machine or disks with the sender.
var sendClass = throttle.Class{BusyShare: sendShare, Floor: minSendShare}

// pageCost returns the number of bytes to charge against the sender's rate limit for a page.
func pageCost(bytes, objects int) int { return bytes + objects*objectCost/runtime.GOMAXPROCS(0) }

// maxPageCost returns the maximum pageCost of the next page. There is no limit without pressure.
// While transfers are paused it returns 0, which limits the page to one object.
func (s *Server) maxPageCost() int {
	if !s.limiter.Paused() && s.pressure() <= 0 {
		return math.MaxInt
	}
	return int(s.limiter.Rate() / pagesPerSecond)
}

// delayPage blocks until the rate limiter admits a page of the given cost, or for at most
// maxSendWait. It does not block without pressure, unless transfers are paused. It returns an
// error only if ctx is done.
func (s *Server) delayPage(ctx context.Context, cost int) error {
	if s.limiter.Paused() {
		return sleep.For(ctx, maxSendWait)
	}

	if s.pressure() > 0 {
		bounded, cancel := context.WithTimeout(ctx, maxSendWait)
		defer cancel()
		_ = s.limiter.Wait(bounded, cost) // After maxSendWait the page is sent anyway.
	}
	return ctx.Err()
}
