package antientropy

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
	"starling/store/version"
)

// A transfer that is paused halfway makes no progress, and resumes by itself when the pause
// expires.
func TestPausedTransferResumes(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		_, sum := w.load(1000, 1000)
		parts := w.current().PendingFor(w.self())
		limit := NewLimit(100_000)
		f := w.bootstrapper(func(o *BootstrapperOptions) { o.RateLimit = limit })
		stop := w.run(f)
		time.Sleep(time.Duration(float64(sum) / 100_000 / 2 * float64(time.Second)))

		hold := time.Hour
		limit.Change(0, time.Now().Add(hold))
		time.Sleep(5 * time.Second) // Let in-flight pages finish.
		pending := w.pending()

		calls := w.seen.calls["pull"]
		if pending == 0 || calls == 0 {
			t.Fatalf("vacuous test: %d partitions are pending after %d pages", pending, calls)
		}

		time.Sleep(hold - 10*time.Second)
		if w.pending() != pending || w.seen.calls["pull"] != calls {
			t.Errorf("%d partitions are pending after %d pages, which were %d and %d when it was held",
				w.pending(), w.seen.calls["pull"], pending, calls)
		}

		w.await(time.Minute)
		stop()
		if pages := w.seen.calls["pull"]; pages > 2*calls+pending {
			t.Errorf("the transfer restarted: %d pages in total, %d of them before the pause", pages, calls)
		}

		for _, p := range parts {
			if lacks := w.lacks(uint32(p)); len(lacks) > 0 {
				t.Errorf("the newcomer lacks %d keys of partition %d, %v the first", len(lacks), p, lacks[0])
			}
		}
	})
}

func TestNoTransferStartsWhilePaused(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(100, 100)
		limit := NewLimit(100_000)
		limit.Change(0, time.Now().Add(time.Hour))
		stop := w.run(w.bootstrapper(func(o *BootstrapperOptions) { o.RateLimit = limit }))
		time.Sleep(time.Minute)
		if len(w.seen.calls) > 0 {
			t.Errorf("calls: %v", w.seen.calls)
		}

		limit.Reset()
		w.await(time.Minute)
		stop()
	})
}

// A paused owner sends almost nothing, with or without client load.
func TestPausedOwnerSendsOneObjectPerPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4)
		byPartition := map[uint32]int{}
		for i := range uint64(40) {
			ref := w.stores[0].add(t, string(rune('a'+i)), 300, version.Dot{Actor: 1, Seq: i + 1})
			byPartition[ref.Partition]++
		}

		tried := false
		for p, n := range byPartition {
			pl := w.views[0].View().Placement(int(p))
			if n < 2 || !slices.Contains(pl.Owners, w.IDs[0]) {
				continue
			}

			tried = true
			for _, pressure := range []float64{0, 1} {
				limit := NewLimit(1 << 30)
				limit.Change(0, time.Now().Add(time.Hour))
				s, err := NewServer(ServerOptions{
					Replica:   w.views[0].Replica,
					Pressure:  func() float64 { return pressure },
					RateLimit: limit,
				})
				if err != nil {
					t.Fatal(err)
				}

				start := time.Now()
				page, err := s.HandlePull(t.Context(), PullRequest{
					Partitions: []ring.PartitionVersion{pl.PartitionVersion()},
					MaxBytes:   MaxPageBytes,
				})

				if took := time.Since(start); err != nil || len(page.Entries) != 1 || took != maxSendWait {
					t.Errorf("pressure %v: %d objects after %v, %v; want one after %v",
						pressure, len(page.Entries), took, err, maxSendWait)
				}
			}
		}

		if !tried {
			t.Fatal("no partition has two keys at the owner")
		}
	})
}

func TestOldReplicasStayWhilePaused(t *testing.T) {
	limit := NewLimit(1 << 20)
	withFormerOwner(t, func(o *ReclaimerOptions) { o.RateLimit = limit }, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 2)), 200)
		w.nothingIsLost()
		all := len(w.left())
		limit.Change(0, time.Now().Add(time.Minute+time.Second))
		w.run(time.Minute)
		if n := len(w.left()); n != all || w.kept(waitHeld) != all || w.seen.calls["keys"] > 0 {
			t.Errorf("%d of %d copies are left, of which %d are held, after %d comparisons",
				n, all, w.kept(waitHeld), w.seen.calls["keys"])
		}

		w.run(time.Minute)
		if parts := w.left(); len(parts) > 0 {
			t.Errorf("copies of %v are left", parts)
		}
	})
}
