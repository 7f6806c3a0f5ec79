package heal

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/store"
)

const (
	scrubDay  = 24 * time.Hour
	scrubWeek = 7 * scrubDay
)

// scrubRig runs a scrubber with the default interval on a fake store, in virtual time.
type scrubRig struct {
	*Scrubber
	t       *testing.T
	stop    func()
	metrics *prometheus.Registry

	lock     sync.Mutex
	files    []store.TableFile
	record   []byte
	verified map[uint64]int // how often each file was verified to its end
	failing  map[uint64]error
	rotten   map[uint64]bool
	found    [][]uint32
	offset   time.Duration // of the clock
	busy     float64
}

// withScrubber runs a test with files that are numbered from 1 and have 64 MiB each.
func withScrubber(t *testing.T, files int, test func(*testing.T, *scrubRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &scrubRig{t: t, stop: func() {}, verified: map[uint64]int{}}
		for i := range files {
			r.files = append(r.files, store.TableFile{Number: uint64(i + 1), Bytes: 64 << 20})
		}
		r.restart()
		defer func() { r.stop() }()
		test(t, r)
	})
}

func (r *scrubRig) with(f func()) {
	r.lock.Lock()
	defer r.lock.Unlock()
	f()
}

func (r *scrubRig) restart() {
	r.stop()
	r.found = nil
	r.metrics = prometheus.NewRegistry()
	var err error

	r.Scrubber, err = NewScrubber(ScrubberOptions{
		Store:      r,
		Meta:       r,
		Interval:   scrubWeek,
		Now:        func() (now time.Time) { r.with(func() { now = time.Now().Add(r.offset) }); return now },
		AwaitClock: func(context.Context) error { return nil },
		Pressure:   func() (p float64) { r.with(func() { p = r.busy }); return p },
		Logger:     slog.New(slog.DiscardHandler),
		Metrics:    r.metrics,
	})
	if err != nil {
		r.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = r.Run(ctx) })
	r.stop = func() { cancel(); running.Wait() }
	synctest.Wait()
}

func (r *scrubRig) TableFiles() (files []store.TableFile, _ error) {
	r.with(func() { files = slices.Clone(r.files) })
	return files, nil
}

func (r *scrubRig) VerifyTable(number uint64, throttle func(int) error) (damaged bool, err error) {
	for range 64 {
		if err := throttle(1 << 20); err != nil {
			return false, err
		}
	}

	r.with(func() {
		r.verified[number]++
		damaged, err = r.rotten[number], r.failing[number]
		if damaged {
			r.found = [][]uint32{{0}}
		}
	})
	return damaged, err
}

func (r *scrubRig) Damaged() (found [][]uint32)   { r.with(func() { found = r.found }); return found }
func (r *scrubRig) Load(string) ([]byte, error)   { return r.record, nil }
func (r *scrubRig) Save(_ string, b []byte) error { r.record = b; return nil }

// finish waits for the end of the current pass, and returns how long that took.
func (r *scrubRig) finish() time.Duration {
	began := time.Now()
	for r.Status().Running {
		time.Sleep(100 * time.Millisecond)
	}
	synctest.Wait()
	return time.Since(began)
}

func TestScrubKeepsItsIntervalAcrossRestarts(t *testing.T) {
	withScrubber(t, 100, func(t *testing.T, r *scrubRig) {
		if s := r.Status(); s != (ScrubStatus{}) {
			t.Errorf("a new node has the status %+v", s)
		}

		// A pass takes 107 minutes, so every pass is interrupted several times.
		for range 3 * scrubWeek / (20 * time.Minute) {
			time.Sleep(20 * time.Minute)
			if r.unverifiedFor() > scrubWeek || r.Overdue() > 0 {
				t.Fatalf("the data has not been verified for %v", r.unverifiedFor())
			}
			r.restart()
		}

		for _, f := range r.files {
			if n := r.verified[f.Number]; n != 3 {
				t.Fatalf("file %d was verified %d times in three weeks", f.Number, n)
			}
		}
	})
}

func TestScrubAgeMetric(t *testing.T) {
	withScrubber(t, 1, func(t *testing.T, r *scrubRig) {
		time.Sleep(scrubWeek + scrubDay)
		families, err := r.metrics.Gather()
		if err != nil || families[0].GetName() != "starling_scrub_age_seconds" {
			t.Fatal(families, err)
		}
		got := time.Duration(families[0].GetMetric()[0].GetGauge().GetValue()) * time.Second
		if got <= 0 || got >= scrubWeek || got != r.unverifiedFor().Truncate(time.Second) {
			t.Errorf("the metric is %v, and the last scrub began %v ago", got, r.unverifiedFor())
		}
	})
}

func TestScrubRates(t *testing.T) {
	withScrubber(t, 16, func(t *testing.T, r *scrubRig) {
		want := func(what string, d time.Duration) {
			t.Helper()
			if took := r.finish(); (took - d).Abs() > d/20 {
				t.Errorf("%s pass over 1 GiB took %v, want %v", what, took, d)
			}
		}

		time.Sleep(6*scrubDay + time.Second)
		want("a scheduled", 1024*time.Second)
		r.Request()
		want("a requested", 16*time.Second)

		r.with(func() { r.busy = 1 })
		r.Request()
		want("under load a requested", 64*time.Second)
	})

	large := Scrubber{
		opts:  ScrubberOptions{Interval: scrubWeek},
		state: scrubState{Running: true, Since: time.Now(), BytesTotal: 1 << 40},
	}

	if took := (1 << 40) / large.rate(); took != 12*3600 {
		t.Errorf("a scheduled pass over 1 TiB takes %d s, want 12 hours", took)
	}
}

func TestRequestedScrub(t *testing.T) {
	withScrubber(t, 16, func(t *testing.T, r *scrubRig) {
		time.Sleep(6*scrubDay + 5*time.Minute)
		r.Request() // replaces the scheduled pass, which has verified the first files
		time.Sleep(5 * time.Second)
		r.Request() // joins the requested pass
		r.with(func() { r.files = append(r.files[:15], store.TableFile{Number: 17, Bytes: 1}) })
		r.restart()

		took := r.finish()
		s := r.Status()
		if s.Pass != 2 || s.BytesDone != 1<<30 || s.BytesTotal != 1<<30 ||
			s.Age > 20*time.Second || took > 12*time.Second {
			t.Errorf("after %v the status is %+v", took, s)
		}
		if r.verified[1] != 2 || r.verified[15] != 1 || r.verified[17] != 0 {
			t.Errorf("verified %v", r.verified)
		}
	})
}

func TestScrubWithAnErrorIsNotComplete(t *testing.T) {
	withScrubber(t, 3, func(t *testing.T, r *scrubRig) {
		r.with(func() { r.failing = map[uint64]error{1: errors.New("permission denied")} })
		r.Request()
		r.finish()
		var last int
		r.with(func() { last = r.verified[3] })
		if s := r.Status(); s.Error == "" || s.Age != 0 || last != 1 {
			t.Errorf("status %+v, and the last file was verified %d times", s, last)
		}

		time.Sleep(9*scrubDay + time.Hour)
		if s := r.Status(); r.Overdue() < 49*time.Hour || s.Pass > 10 {
			t.Errorf("overdue by %v after %d passes", r.Overdue(), s.Pass)
		}

		r.with(func() { r.failing = nil })
		time.Sleep(12 * time.Hour)
		if r.Overdue() > 0 || r.Age() == 0 {
			t.Errorf("overdue by %v with the status %+v", r.Overdue(), r.Status())
		}
	})
}

func TestScrubRemembersUnrepairedDamage(t *testing.T) {
	withScrubber(t, 3, func(t *testing.T, r *scrubRig) {
		r.with(func() { r.rotten = map[uint64]bool{2: true} })
		r.Request()
		r.finish()

		for range 2 {
			r.restart()
			time.Sleep(time.Minute)
			if len(r.Damaged()) == 0 {
				t.Fatal("the damage was not found again after a restart")
			}
		}
	})
}

func TestScrubWithAWrongClock(t *testing.T) {
	for _, offset := range []time.Duration{40 * scrubDay, -40 * scrubDay} {
		withScrubber(t, 3, func(t *testing.T, r *scrubRig) {
			r.Request()
			r.finish()
			r.with(func() { r.offset = offset })
			time.Sleep(time.Hour)
			if r.Age().Round(time.Minute) != time.Hour || r.Status().Pass != 1 {
				t.Errorf("after a jump by %v the status is %+v", offset, r.Status())
			}

			// Across a restart the age depends on the clock. A wrong one only causes an early pass.
			r.restart()
			r.finish()
			if r.Status().Pass != 2 || r.Age() == 0 || r.Age() > 5*time.Minute || r.Overdue() > 0 {
				t.Errorf("after a restart with the clock off by %v the status is %+v", offset, r.Status())
			}
		})
	}
}
