package breaker

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// exactLatencies is a reference implementation that keeps every sample and computes the exact
// percentile.
type exactLatencies struct {
	halving time.Duration
	samples []exactSample
}

type exactSample struct {
	at   time.Time
	took time.Duration
}

func (d *exactLatencies) p95(now time.Time) (p time.Duration, total float64) {
	weight := func(s exactSample) float64 {
		return math.Exp2(-now.Sub(s.at).Seconds() / d.halving.Seconds())
	}

	for _, s := range d.samples {
		total += weight(s)
	}

	slices.SortFunc(d.samples, func(a, b exactSample) int { return int(a.took - b.took) })
	sum := 0.0
	for _, s := range d.samples {
		sum += weight(s)
		if sum >= 0.95*total {
			return s.took, total
		}
	}

	return 0, total
}

func TestP95MatchesExactPercentile(t *testing.T) {
	compared := 0
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 3))
		p := New()
		now := epoch
		d := &exactLatencies{halving: sampleHalfLife}
		scale := math.Exp(r.Float64()*12) * 20 * float64(time.Microsecond)
		pause := math.Exp(r.Float64()*9) * float64(time.Millisecond)

		for i := range 400 {
			now = now.Add(time.Duration(r.ExpFloat64() * pause))
			took := time.Duration(scale * math.Exp(r.NormFloat64()))
			took = min(took, 80*time.Second)
			p.Begin(now, 0)
			p.End(now, Write, took, OK)
			d.samples = append(d.samples, exactSample{now, took})
			if i%8 > 0 && i > 20 {
				continue
			}

			got := p.P95(now, Write)
			want, total := d.p95(now)
			if math.Abs(total-minSamples) < 1e-6 {
				continue // Both results are valid.
			}

			if total < minSamples {
				want = 0
			} else {
				compared++
				want = max(want, minLatency)
			}

			if off := math.Abs(float64(got - want)); off > 0.1*float64(want) {
				t.Fatalf("seed %d: %v, want %v", seed, got, want)
			}
		}

		if other := p.P95(now, Read); other != 0 {
			t.Fatalf("write latencies affected the read percentile: %v", other)
		}
	}

	if compared < 1000 {
		t.Errorf("only %d comparisons", compared)
	}
}

// Weights that grow for days must neither overflow nor lose precision.
func TestP95AfterALongTime(t *testing.T) {
	p := New()
	now := epoch
	for range 100_000 {
		now = now.Add(time.Second)
		answer(p, now, Read, time.Millisecond)
	}

	if got := p.P95(now, Read); off(got, time.Millisecond) > 0.1 {
		t.Errorf("%v, want 1ms", got)
	}

	total := p.latency[Read].hist.total(now)
	if off(time.Duration(total*1e6), time.Duration(1e6/(1-math.Exp2(-0.1)))) > 0.01 {
		t.Errorf("%v samples counted", total)
	}

	if got := p.P95(now.Add(time.Minute), Read); got != 0 {
		t.Errorf("%v after a minute of silence", got)
	}

	for i := range 20 {
		answer(p, now.Add(24*time.Hour+time.Duration(i)), Read, time.Second)
	}

	if got := p.P95(now.Add(24*time.Hour), Read); off(got, time.Second) > 0.1 {
		t.Errorf("got %v, want the current latency of 1s", got)
	}
}

func off(got, want time.Duration) float64 { return math.Abs(float64(got-want)) / float64(want) }

func answer(p *Peer, now time.Time, c Class, took time.Duration) {
	p.Begin(now, 0)
	p.End(now, c, took, OK)
}

func TestBucketsCoverEveryLatency(t *testing.T) {
	for took := time.Duration(1); took <= 80*time.Second; took += 1 + took/50 {
		b := bucketOf(took)
		if d := off(bucketMidpoint(b), max(took, minLatency)); d > 0.1 {
			t.Errorf("%v lies in bucket %d, whose middle %v is %.0f %% off", took, b, bucketMidpoint(b), 100*d)
		}
	}

	if b := bucketOf(math.MaxInt64); b != numBuckets-1 {
		t.Errorf("the longest duration is in bucket %d", b)
	}
	if b := bucketOf(0); b != 0 {
		t.Errorf("a zero duration is in bucket %d", b)
	}
}

func TestCostOrdersPeers(t *testing.T) {
	p := New()
	cost := func() time.Duration { return p.Cost(epoch, Read) }
	if cost() != 0 {
		t.Errorf("an unknown peer costs %v", cost())
	}

	p.Begin(epoch.Add(-10*time.Millisecond), 0)
	p.End(epoch, Read, 10*time.Millisecond, OK)
	if cost() != 10*time.Millisecond || p.Cost(epoch, Write) != 0 {
		t.Errorf("read %v, want 10ms; write %v, want 0", cost(), p.Cost(epoch, Write))
	}

	p.Begin(epoch.Add(-burstTime), 0)
	p.Begin(epoch.Add(-burstTime), 0)
	if cost() != 30*time.Millisecond {
		t.Errorf("with two calls in flight: got %v, want 30ms", cost())
	}

	p.End(epoch, Read, 20*time.Millisecond, OK)
	if want := 2 * 12 * time.Millisecond; cost() != want {
		t.Errorf("after an answer in 20ms %v, want %v", cost(), want)
	}

	p.End(epoch, Read, 0, Lost)
	if want := 12 * time.Millisecond; cost() != want {
		t.Errorf("after a lost call %v, want %v", cost(), want)
	}
}

func TestOverloadedPeerCostsMoreForAWhile(t *testing.T) {
	p := New()
	answer(p, epoch, Read, 10*time.Millisecond)
	refuse := func(n int) {
		for range n {
			p.Begin(epoch, 0)
			p.End(epoch, Read, time.Microsecond, Busy)
		}
	}

	refuse(1)
	for after, want := range map[time.Duration]time.Duration{
		0:               50 * time.Millisecond,
		time.Second:     30 * time.Millisecond,
		2 * time.Second: 20 * time.Millisecond,
	} {
		if got := p.Cost(epoch.Add(after), Read); off(got, want) > 0.001 {
			t.Errorf("%v after the refusal %v, want %v", after, got, want)
		}
	}

	refuse(1000)
	if got, want := p.Cost(epoch, Read), 650*time.Millisecond; off(got, want) > 0.001 {
		t.Errorf("after very many refusals %v, want %v", got, want)
	}
	if got := p.P95(epoch, Read); got != 0 {
		t.Errorf("refusals make a percentile of %v", got)
	}

	fresh := New()
	fresh.Begin(epoch, 0)
	fresh.End(epoch, Read, time.Millisecond, Busy)
	if got := fresh.Cost(epoch, Read); got != 5*time.Millisecond {
		t.Errorf("the cost of a peer that only rejects calls is %v, want 5ms", got)
	}
}

func TestSlowPeerEstimateDecaysAndRecovers(t *testing.T) {
	p := New()
	for range 20 {
		answer(p, epoch, Read, 500*time.Millisecond)
	}

	for after, want := range map[time.Duration]time.Duration{
		2 * time.Second:  500 * time.Millisecond,
		3 * time.Second:  250 * time.Millisecond,
		11 * time.Second: 976562 * time.Nanosecond,
	} {
		if got := p.Cost(epoch.Add(after), Read); off(got, want) > 0.001 {
			t.Errorf("after %v of silence %v, want %v", after, got, want)
		}
	}

	now := epoch.Add(11 * time.Second)
	answer(p, now, Read, 500*time.Millisecond)
	if got := p.Cost(now, Read); off(got, 500*time.Millisecond) > 0.01 {
		t.Errorf("after one slow reply: %v", got)
	}
}

func TestAbandonedCallIsLowerBound(t *testing.T) {
	p := New()
	giveUp := func(took time.Duration) time.Duration {
		p.Begin(epoch, 0)
		p.End(epoch, Read, took, Expired)
		return p.Cost(epoch, Read)
	}

	if got := giveUp(time.Second); got != time.Second {
		t.Errorf("the cost of an unknown peer is %v, want the wait of 1s", got)
	}
	if got := giveUp(time.Millisecond); got != time.Second {
		t.Errorf("a short wait lowered the cost to %v", got)
	}
	if got := giveUp(2 * time.Second); got != 1200*time.Millisecond {
		t.Errorf("a longer wait made the cost %v, want 1.2s", got)
	}
}

// A hedge after the 95th percentile cancels the slowest reads. If those did not count, the
// percentile would keep falling.
func TestHedgingDoesNotLowerPercentile(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 4))
	p := New()
	now := epoch
	hedges := 0
	const reads = 20_000

	for range reads {
		now = now.Add(10 * time.Millisecond)
		took := time.Duration(r.ExpFloat64() * float64(10*time.Millisecond))
		o := OK
		if limit := p.P95(now, Read); limit > 0 && took > limit {
			hedges++
			took, o = limit, Expired
		}
		p.Begin(now, 0)
		p.End(now, Read, took, o)
	}

	if share := float64(hedges) / reads; share > 0.08 || share < 0.03 {
		t.Errorf("%.1f %% of the reads were hedged", 100*share)
	}
}

func TestNonMonotonicTimes(t *testing.T) {
	p := New()
	answer(p, epoch, Read, time.Millisecond)
	answer(p, epoch.Add(-time.Millisecond), Read, time.Millisecond)
	p.Begin(epoch, 0)
	p.End(epoch.Add(-time.Second), Read, -time.Second, OK)
	if got := p.Cost(epoch, Read); got <= 0 || got > time.Millisecond {
		t.Errorf("cost %v", got)
	}
	if got := p.latency[Read].hist.total(epoch); got != 3 {
		t.Errorf("%v samples, want 3", got)
	}

	p.End(epoch, Read, 0, OK)
	if n := p.Snapshot(epoch).InFlight; n != 0 {
		t.Errorf("%d calls in flight", n)
	}
}

func BenchmarkCall(b *testing.B) {
	p := New()
	now := epoch
	b.ReportAllocs()

	for b.Loop() {
		now = now.Add(time.Microsecond)
		p.Begin(now, 0)
		p.End(now, Read, time.Millisecond, OK)
	}
}

func BenchmarkP95(b *testing.B) {
	p := New()
	for i := range 100 {
		answer(p, epoch, Read, time.Duration(i)*time.Millisecond)
	}

	b.ReportAllocs()
	for b.Loop() {
		p.P95(epoch, Read)
	}
}

func TestBurstDoesNotRaiseCostImmediately(t *testing.T) {
	p := New()
	answer(p, epoch, Read, 10*time.Millisecond)
	now := epoch.Add(time.Second)
	alone := p.Cost(now, Read)
	later := now.Add(burstTime)

	for calls := 1; calls <= maxBurst+1; calls++ {
		p.Begin(now, 0)
		if got := p.Cost(now, Read); (got > alone) != (calls > maxBurst) {
			t.Errorf("with %d calls at once the cost is %v, and %v without", calls, got, alone)
		}
	}

	p.Begin(later, 0)
	if p.Cost(later, Read) < maxBurst*alone {
		t.Errorf("calls without a reply left the cost at %v", p.Cost(later, Read))
	}
}

func TestCompletedCallsDoNotHideOlderOnes(t *testing.T) {
	p := New()
	p.Begin(epoch.Add(-time.Second), 0)
	p.Begin(epoch.Add(-burstTime/10), 0)
	p.End(epoch, Read, burstTime/10, OK)
	p.Begin(epoch, 0)
	p.End(epoch, Read, 0, Lost)
	if got, want := p.Cost(epoch, Read), 2*burstTime/10; got != want {
		t.Errorf("with an old call in flight the cost is %v, want %v", got, want)
	}
}
