package antientropy

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/rpc/rpctest"
	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/version"
)

// settlesWithEverything fails the test if a partition is marked in sync while an owner has data
// that the new node lacks.
func (w *world) settlesWithEverything() {
	w.onSettle = func(parts []int) {
		for _, p := range parts {
			if refs := w.lacks(uint32(p)); len(refs) > 0 {
				w.t.Errorf("partition %d is in sync without %d keys, such as %v", p, len(refs), refs[0])
			}
		}
	}
}

// load writes the given number of keys to the owners of all partitions, and totals the keys that
// the new node must receive.
func (w *world) load(keys, bytes int) (refs []object.Ref, sum int) {
	pending := w.current().PendingFor(w.self())
	for k := range keys {
		ref := w.everywhere(fmt.Sprintf("key-%05d", k), bytes, version.Dot{Actor: 1, Seq: uint64(k + 1)})
		if slices.Contains(pending, int(ref.Partition)) {
			refs = append(refs, ref)
			sum += sizeOf(ref, w.owners(ref.Partition)[0].MustGet(ref))
		}
	}

	return refs, sum
}

// If the owners are equal, each object is sent once, in a snapshot from one owner, and the owners
// share the load about evenly. Comparing roots shows that the other owners have nothing more.
func TestSnapshotComesFromOneOwner(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		refs, _ := w.load(400, 500)
		w.settlesWithEverything()
		w.runBootstrap(1)
		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are pending", n)
		}

		for _, ref := range refs {
			if w.seen.streamed[ref] != 1 {
				t.Fatalf("%v was streamed %d times", ref, w.seen.streamed[ref])
			}
		}

		if c := w.seen.calls; c["keys"]+c["fetch"]+c["push"] > 0 {
			t.Errorf("%v though the owners were equal", c)
		}

		for _, id := range w.IDs[:3] {
			if pages := w.seen.from[id]; pages < w.seen.calls["pull"]/4 {
				t.Errorf("%d of %d pages came from %v", pages, w.seen.calls["pull"], id)
			}
		}
	})
}

// Joining an empty cluster of two nodes takes few messages.
func TestEmptyPartitionsShareMessages(t *testing.T) {
	inWorld(t, 3, func(t *testing.T, w *world) {
		w.runBootstrap(1)
		c := w.seen.calls
		if w.pending() != 0 || c["pull"] > 2*3 || c["compare"] > 4*3 || c["keys"] > 0 || len(w.seen.settles) > 2 {
			t.Errorf("%d partitions are pending after %v, %d settles", w.pending(), c, len(w.seen.settles))
		}
	})
}

// After any interruption, a transfer resumes without resending data, and no incomplete partition is
// marked in sync.
func TestInterruptedTransferResumes(t *testing.T) {
	skiptest.Slow(t)

	type run struct {
		w    *world
		f    *Bootstrapper
		stop func()
	}

	for name, interrupt := range map[string]func(r *run){
		"the bootstrapping node is killed": func(r *run) {
			r.stop()
			r.f = r.w.bootstrapper()
			r.stop = r.w.run(r.f)
		},
		"an owner dies": func(r *run) {
			r.w.Disconnect(r.w.IDs[1])
			waittest.Eventually(r.w.t, "the other owners have sent every partition",
				func() bool { return len(r.f.tracker.copiedPartitions()) == r.w.pending() })
			r.w.Reconnect(r.w.IDs[1]) // The owner must hand over the partitions that it loses.
		},
		"an owner fails and comes back": func(r *run) {
			r.w.Net.SetFault(rpctest.Down, r.w.IDs[1])
			time.Sleep(time.Second)
			r.w.Reconnect(r.w.IDs[1])
		},
		"the epoch is bumped": func(r *run) { r.w.bump() },
		"the epoch is bumped at an owner": func(r *run) {
			r.w.count(func(*worldSeen) { r.w.epoch++ })
			r.w.views[1].set(r.w.current()) // The others learn of the view when their requests are rejected.
		},
		"a disk is full for a while": func(r *run) {
			// The transfer would be over before the store had measured its free space.
			r.w.newcomer().Fail(store.ErrDiskFull, store.CallWrite)
			time.Sleep(time.Second)
			r.w.newcomer().Fail(nil, store.CallWrite)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 4, func(t *testing.T, w *world) {
				refs, _ := w.load(700, 1000)
				w.Net.SetDelay(20 * time.Millisecond)
				w.settlesWithEverything()
				r := &run{w: w, f: w.bootstrapper()}
				r.stop = w.run(r.f)
				streamed := func() (n int) {
					w.count(func(s *worldSeen) { n = len(s.streamed) })
					return n
				}

				for streamed() < len(refs)/2 { // half-way
					time.Sleep(10 * time.Millisecond)
				}

				if w.pending() == 0 {
					t.Fatal("the transfer finished before it was interrupted")
				}

				interrupt(r)
				w.await(time.Minute)
				r.stop()

				again := 0
				for _, ref := range refs {
					if n := w.seen.streamed[ref] + w.seen.fetched[ref]; n == 0 {
						t.Fatalf("%v was never sent", ref)
					} else {
						again += n - 1
					}
				}

				// Allow one page in flight per stream, plus amounts below the streaming threshold.
				if most := DefaultStreams*(MinPageBytes/1000+1) + len(refs)/streamThreshold; again > most {
					t.Errorf("%d of %d objects were sent again, at most %d expected", again, len(refs), most)
				}
				t.Logf("%d of %d objects were sent again", again, len(refs))
			})
		})
	}
}

// A restarted node that already has half of a partition does not request a snapshot of it.
func TestExistingDataIsNotStreamedAgain(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		refs, _ := w.load(500, 300)
		lacking := map[object.Ref]bool{}
		for i, ref := range refs {
			if i%2 == 0 {
				w.newcomer().MustMerge(ref, w.owners(ref.Partition)[0].MustGet(ref))
			} else {
				lacking[ref] = true
			}
		}

		w.settlesWithEverything()
		w.runBootstrap(2)
		if w.pending() != 0 || w.seen.calls["pull"] != 0 || len(w.seen.fetched) != len(lacking) {
			t.Fatalf("%d pending, %d pulls, %d of %d objects fetched",
				w.pending(), w.seen.calls["pull"], len(w.seen.fetched), len(lacking))
		}

		for ref, n := range w.seen.fetched {
			if !lacking[ref] || n != 1 {
				t.Errorf("%v was fetched %d times; it was lacking: %v", ref, n, lacking[ref])
			}
		}
	})
}

// After a placement change the catch-up is repeated, because writes may have bypassed the new node
// in between.
func TestPlacementChangeInvalidatesCatchUp(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(100, 100)
		owners := w.stores[:3]
		w.settlesWithEverything()

		w.fail = func(to ring.NodeID, method string) error {
			if to == owners[2].id && method != "confirm" && method != "pull" {
				return errLost
			}
			return nil
		}

		f := w.bootstrapper()
		_, _ = f.round(t.Context())
		p := uint32(w.inHandover()[0])
		got := f.tracker.get(p)
		if w.settled[int(p)] || got.caughtUp[owners[2].id] ||
			!got.caughtUp[owners[0].id] || !got.caughtUp[owners[1].id] {
			t.Fatalf("settled %v, caught up with %v", w.settled[int(p)], got.caughtUp)
		}

		changed := owners[0].Entries(p)[0]
		for _, r := range owners[:2] {
			r.MustMerge(changed.Ref, written(t, 5, version.Dot{Actor: 2, Seq: 1}))
		}

		w.bump()
		w.fail = nil
		_, _ = f.round(t.Context())
		if got := w.newcomer().MustGet(changed.Ref); w.pending() != 0 || len(got.Siblings) != 2 {
			t.Errorf("%d pending, %d siblings", w.pending(), len(got.Siblings))
		}
	})
}

// A few writes that come before the snapshot do not turn it into an exchange.
func TestEarlyWritesDoNotPreventSnapshot(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		refs, _ := w.load(800, 300)
		for i := 0; i < len(refs); i += 40 {
			w.newcomer().MustMerge(refs[i], written(t, 10, version.Dot{Actor: 9, Seq: uint64(i + 1)}))
		}
		w.runBootstrap(1)
		if w.pending() != 0 || len(w.seen.streamed) < len(refs)*9/10 {
			t.Errorf("%d pending, %d of %d objects streamed", w.pending(), len(w.seen.streamed), len(refs))
		}
	})
}

// A key that only one owner has is found on any owner, even if the digests collide.
func TestBootstrapFindsKeysOnSingleOwner(t *testing.T) {
	for owner := range 3 {
		t.Run(fmt.Sprint("owner ", owner), func(t *testing.T) {
			inWorld(t, 4, func(t *testing.T, w *world) {
				w.load(100, 100)
				p := uint32(w.current().PendingFor(w.self())[0])
				holder := w.owners(p)[owner]
				changed := holder.Entries(p)[0]

				// a sibling
				if _, err := holder.Merge(changed.Ref, written(t, 5, version.Dot{Actor: 2, Seq: 1})); err != nil {
					t.Fatal(err)
				}

				chance := true
				w.forgeKeys = func(_ ring.NodeID, page *KeysPage) {
					if chance {
						*page = KeysPage{}
					}
					chance = !chance
				}

				w.settlesWithEverything()
				f := w.bootstrapper(func(o *BootstrapperOptions) { o.Streams = 1 })
				if _, err := f.round(t.Context()); err != nil {
					t.Fatal(err)
				}
				if got := w.newcomer().MustGet(changed.Ref); len(got.Siblings) != 2 || w.pending() != 0 {
					t.Errorf("%d siblings, %d pending", len(got.Siblings), w.pending())
				}
			})
		})
	}
}

// The receiver holds at most one page per stream.
func TestReceiverMemoryIsBounded(t *testing.T) {
	inWorld(t, 5, func(t *testing.T, w *world) {
		const streams, size = 3, 1000
		w.load(700, size)
		w.Net.SetDelay(5 * time.Millisecond)

		w.newcomer().Before(store.CallWrite, func(ref object.Ref) error {
			bytes := sizeOf(ref, w.owners(ref.Partition)[0].MustGet(ref))
			w.count(func(s *worldSeen) { s.held -= bytes })
			return nil
		})

		f := w.bootstrapper(func(o *BootstrapperOptions) { o.Streams = streams })
		stop := w.run(f)
		w.await(time.Minute)
		stop()
		s := w.seen

		most := MinPageBytes + 2*size
		if s.mostPulling != streams || s.largest > most || s.largest < size || s.mostHeld > streams*most {
			t.Errorf("%d pages in flight at once, the largest of %d bytes; %d bytes were held",
				s.mostPulling, s.largest, s.mostHeld)
		}
	})
}

// Transfers respect the rate limit, and use a tenth of it under maximum pressure.
func TestTransfersRespectRateLimit(t *testing.T) {
	for _, c := range []struct{ rate, pressure, least, most float64 }{
		{50_000, 0, 0.8, 1.05},
		{1_000_000, 1, 0.06, 0.105},
	} {
		t.Run(fmt.Sprint("pressure ", c.pressure), func(t *testing.T) {
			inWorld(t, 4, func(t *testing.T, w *world) {
				_, sum := w.load(500, 1000)
				f := w.bootstrapper(func(o *BootstrapperOptions) {
					o.RateLimit = NewLimit(int64(c.rate))
					o.Pressure = func() float64 { return c.pressure }
				})

				stop := w.run(f)
				took := w.await(5 * time.Minute)
				stop()
				slack := float64(DefaultStreams+1) * 2 * MinPageBytes

				share := float64(sum) / took.Seconds() / c.rate
				if share < c.least || share > c.most+slack/took.Seconds()/c.rate {
					t.Errorf("%d bytes in %v: %.3f of the rate", sum, took, share)
				}
			})
		})
	}
}

// In-sync bits are published during the transfer.
func TestPartitionsAreMarkedInSyncIncrementally(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		_, sum := w.load(1000, 1000)
		var estimate int64 // A store estimates the size of a partition from a sample.
		for _, p := range w.current().PendingFor(w.self()) {
			bytes, err := w.owners(uint32(p))[0].PartitionBytes(uint32(p))
			if err != nil {
				t.Fatal(err)
			}
			estimate += bytes
		}

		f := w.bootstrapper(func(o *BootstrapperOptions) { o.RateLimit = NewLimit(100_000) })
		if p := f.Progress(); p != (Progress{}) {
			t.Errorf("progress before the start: %+v", p)
		}

		stop := w.run(f)
		start := time.Now()
		targets := w.pending()
		var last Progress
		for w.pending() > 0 {
			time.Sleep(100 * time.Millisecond)
			p := f.Progress()
			if w.pending() == 0 {
				break
			}
			if p.BytesDone < last.BytesDone || p.InSync < last.InSync {
				t.Fatalf("progress %+v after %+v", p, last)
			}
			last = p
		}

		took := time.Since(start)
		stop()
		if last.BytesTotal != estimate || last.BytesDone < int64(sum)*8/10 || last.InSync < targets/2 {
			t.Errorf("the last progress was %+v, of %d bytes (estimated %d) and %d partitions",
				last, sum, estimate, targets)
		}
		if p := f.Progress(); p != (Progress{}) {
			t.Errorf("progress after the end: %+v", p)
		}

		settles := w.seen.settles
		if len(settles) < 4 || settles[0].Sub(start) > took/2 {
			t.Errorf("in-sync bits were published %d times, first after %v of %v",
				len(settles), settles[0].Sub(start), took)
		}
	})
}

// A hung owner delays only its own partitions, and does not delay stopping the bootstrapper.
func TestBootstrapperStopsWhileAnOwnerHangs(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(100, 100)
		w.Net.SetFault(rpctest.Hung, w.IDs[0])
		var settled atomic.Bool
		f := w.bootstrapper(func(o *BootstrapperOptions) { o.OnInSync = func() { settled.Store(true) } })
		stop := w.run(f)
		time.Sleep(time.Second)

		start := time.Now()
		stop()
		if took := time.Since(start); took > time.Second || settled.Load() {
			t.Errorf("it took %v to stop; settled %v", took, settled.Load())
		}
	})
}

// A partition is in sync only once its metadata has also arrived from every owner.
func TestInSyncWaitsForMetadata(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(100, 100)
		learned := map[ring.PartitionVersion]map[ring.NodeID]bool{}
		refuse := true
		f := w.bootstrapper(func(o *BootstrapperOptions) {
			o.Streams = 1
			o.FetchMetadata = func(
				_ context.Context, owner ring.NodeID, claims []ring.PartitionVersion,
			) ([]ring.PartitionVersion, error) {
				if refuse {
					return claims[:len(claims)-1], nil // The owner has a different placement for the last partition.
				}

				for _, c := range claims {
					if learned[c] == nil {
						learned[c] = map[ring.NodeID]bool{}
					}
					learned[c][owner] = true
				}
				return claims, nil
			}
		})

		_, _ = f.round(t.Context())
		if w.pending() == 0 {
			t.Fatal("marked in sync without the owners' metadata")
		}

		refuse = false
		pending := w.current().PendingFor(w.self())
		for range 3 {
			_, _ = f.round(t.Context())
		}

		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are pending", n)
		}
		if len(learned) < len(pending) {
			t.Errorf("learned of %d partitions, want %d", len(learned), len(pending))
		}
	})
}
