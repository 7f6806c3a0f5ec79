package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/antientropy/purge"
	"starling/internal/skiptest"
	"starling/internal/throttle"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/object"
	"starling/store/storetest"
)

// differing gives node 0 objects that the others lack, and returns their size.
func (c *exCluster) differing(keys, bytes int) (size int) {
	for k := range keys {
		ref := c.ref(fmt.Sprintf("key-%05d", k))
		o := exPut(c.t, object.Object{}, 1, uint64(k+1), bytes)
		c.nodes[0].store.MustMerge(ref, o)
		size += sizeOf(ref, o)
	}
	return size
}

// An empty peer is repaired at full speed without pressure. Repair slows down as the pressure
// rises, but always finishes.
func TestRepairYieldsToRequests(t *testing.T) {
	took := func(pressure float64) (d time.Duration) {
		opts := ExchangerOptions{Enabled: true, Pressure: func() float64 { return pressure }, BytesPerSecond: 8 << 20}
		inExCluster(t, 2, 16, 2, opts, func(t *testing.T, c *exCluster) {
			size := c.differing(1000, 2000)
			c.start()
			d = c.converge(10 * time.Minute)
			t.Logf("%d bytes under pressure %v took %v", size, pressure, d)
		})
		return d
	}

	idle := took(0)
	some := took(throttle.PressureThreshold)
	much := took(0.9)
	full := took(1)
	if idle > 2*time.Second || some < 2*idle || much < 3*idle || full < 2*much {
		t.Errorf("it took %v on an idle node, %v with delayed clients, %v near saturation, %v at saturation",
			idle, some, much, full)
	}
}

// The rate limit is shared by all exchanges of a node.
func TestRepairKeepsItsRate(t *testing.T) {
	inExCluster(t, 3, 16, 3, ExchangerOptions{Enabled: true, BytesPerSecond: 100_000, PageBytes: MinPageBytes},
		func(t *testing.T, c *exCluster) {
			size := c.differing(500, 2000)
			c.start()
			took := c.converge(5 * time.Minute)

			// The data is copied twice, and each of the three nodes has its own rate limit.
			if least := time.Duration(2 * float64(size) / 300_000 * 0.8 * float64(time.Second)); took < least {
				t.Errorf("%d bytes were copied twice in %v, at least %v expected", size, took, least)
			}

			for ref, times := range c.shippedTo()[c.nodes[1].id] {
				if times != 1 {
					t.Errorf("%s was shipped %d times", ref.Key, times)
				}
			}
		})
}

// Neither a peer with many differences nor a hung peer delays the exchanges with other peers.
func TestPeersDoNotWaitForEachOther(t *testing.T) {
	inExCluster(
		t,
		5,
		256,
		3,
		ExchangerOptions{Enabled: true, BytesPerSecond: 5_000, PageBytes: MinPageBytes, CallTimeout: 2 * time.Second},
		func(t *testing.T, c *exCluster) {
			for k := range 3000 {
				ref := c.ref(fmt.Sprintf("key-%05d", k))
				o := exPut(t, object.Object{}, 1, uint64(k+1), 2000)
				for _, n := range c.owners(ref.Partition) {
					if n != c.nodes[4] {
						n.store.MustMerge(ref, o)
					}
				}
			}

			hung := c.nodes[3]
			c.fault = func(from, to ring.NodeID, _ string) (time.Duration, error, error) {
				if to == hung.id || from == hung.id {
					return time.Hour, nil, nil
				}
				return time.Millisecond, nil, nil
			}

			c.start()
			time.Sleep(30 * time.Second)
			if len(c.shippedTo()[c.nodes[4].id]) == 0 || c.converged() {
				t.Fatal("vacuous test: no exchange is running")
			}

			for _, n := range c.nodes[:3] {
				r, _ := n.x.HandleReport(t.Context())
				for _, p := range r.Pairs {
					if p.Peer != hung.id && p.Peer != c.nodes[4].id && (!p.StillEqual || p.Age > 15*time.Second) {
						t.Errorf("%s: pair %+v waits for others", n.id, p)
					}
				}
			}
		},
	)
}

// Partitions with many differences do not delay other exchanges either.
func TestLongExchangeRunsInTimeSlices(t *testing.T) {
	skiptest.Slow(t)

	for _, parts := range []int{8, 128} {
		t.Run(fmt.Sprint(parts, " partitions"), func(t *testing.T) { longExchange(t, parts) })
	}
}

func longExchange(t *testing.T, parts int) {
	inExCluster(t, 5, parts, 5, ExchangerOptions{Enabled: true, BytesPerSecond: 15_000, PageBytes: MinPageBytes},
		func(t *testing.T, c *exCluster) {
			for k := range 1500 {
				ref := c.ref(fmt.Sprintf("key-%05d", k))
				o := exPut(t, object.Object{}, 1, uint64(k+1), 2000)
				for _, n := range c.nodes[:3] {
					n.store.MustMerge(ref, o)
				}
			}

			c.start()
			for range 5 {
				time.Sleep(5 * time.Second)
				for _, n := range c.nodes[:3] {
					r, _ := n.x.HandleReport(t.Context())
					for _, p := range r.Pairs {
						full := slices.Contains([]ring.NodeID{c.nodes[0].id, c.nodes[1].id, c.nodes[2].id}, p.Peer)
						if full && p.Age > 15*time.Second {
							t.Fatalf("%s: pair %+v waits for others", n.id, p)
						}
					}
				}
			}

			if c.converged() {
				t.Fatal("vacuous test: no exchange is running")
			}
		})
}

// Each time slice makes progress, even if a single reply takes longer than the slice.
func TestSlowPeerIsRepaired(t *testing.T) {
	inExCluster(t, 2, 32, 2, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
		c.differing(30, 100)
		c.fault = func(ring.NodeID, ring.NodeID, string) (time.Duration, error, error) { return timeSlice, nil, nil }
		c.start()
		c.converge(5 * time.Minute)
	})
}

// However long an exchange takes, no other owner sends the same objects during it.
func TestLongExchangeExcludesOtherPeers(t *testing.T) {
	inExCluster(t, 3, 1, 3, ExchangerOptions{Enabled: true, BytesPerSecond: 50_000, PageBytes: MinPageBytes},
		func(t *testing.T, c *exCluster) {
			for k := range 500 { // This takes 20 s, several times as long as a reservation lasts.
				o := exPut(t, object.Object{}, 1, uint64(k+1), 2000)
				c.nodes[0].store.MustMerge(c.ref(fmt.Sprint("key-", k)), o)
				c.nodes[1].store.MustMerge(c.ref(fmt.Sprint("key-", k)), o)
			}

			c.start()
			c.converge(2 * time.Minute)
			if l := c.log(); len(l.shipped) != 500 {
				t.Errorf("%d objects shipped, want 500", len(l.shipped))
			}
		})
}

// A repair that races with a write does not prove equality, and the new write is repaired
// immediately.
func TestRepairProvesEqualityOnlyIfRootsMatch(t *testing.T) {
	inExCluster(t, 2, 1, 2, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
		o := exPut(t, object.Object{}, 1, 1, 10)
		c.nodes[0].store.MustMerge(c.ref("a"), o)
		var proven, pushed atomic.Bool
		c.before = func(from, to ring.NodeID, method string) {
			if method == "push" && pushed.CompareAndSwap(false, true) {
				c.node(to).store.MustMerge(c.ref("b"), o)
			}
			r, err := c.node(from).x.HandleReport(t.Context())
			if err != nil || r.Pairs[0].StillEqual || r.Pairs[0].Proven {
				proven.Store(true)
			}
		}

		c.start()
		time.Sleep(100 * time.Millisecond)
		n := c.nodes[0].metric("starling_antientropy_exchanges_total", "repaired")
		if n != 2 || proven.Load() || !pushed.Load() {
			t.Errorf("%d repairs, proven before they were over: %v", n, proven.Load())
		}
		c.converge(5 * time.Second)
	})
}

func TestManyDifferencesTakeManyPages(t *testing.T) {
	inExCluster(t, 2, 1, 2, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
		o := exPut(t, object.Object{}, 1, 1, 1)
		const keys = 3*MaxKeysPage + 100
		for k := range keys {
			c.nodes[k%2].store.MustMerge(c.ref(fmt.Sprint("key-", k)), o)
		}

		c.start()
		c.converge(20 * time.Second)
		l := c.log()
		if len(l.shipped) != keys || l.calls["keys"] < 2 || l.calls["keys"] > 6 {
			t.Errorf("%d objects shipped, want %d; %v", len(l.shipped), keys, l.calls)
		}
	})
}

// A returning peer may start a comparison before this node has noticed its return. The result still
// counts.
func TestReturningPeerIsComparedImmediately(t *testing.T) {
	inExCluster(t, 2, 16, 2, ExchangerOptions{Enabled: true, Interval: time.Hour}, func(t *testing.T, c *exCluster) {
		c.start()
		c.converge(5 * time.Second)
		back := c.nodes[1]
		c.kill(back)
		time.Sleep(10 * time.Second)
		c.RaiseBoot(back.id)
		c.Reconnect(back.id)
		back.start()                // The other node is not kicked.
		time.Sleep(3 * time.Second) // It polls once per second.
		if !c.converged() {
			t.Error("a proof was forgotten")
		}
	})
}

// Data is sent with the placement hash that was current before it was read. If the placement has
// changed in between, the receiver rejects the data.
func TestDataReadUnderAStalePlacementIsRejected(t *testing.T) {
	for _, reader := range []int{0, 1} { // Node 0 initiates and pushes, and node 1 serves a fetch.
		t.Run(fmt.Sprint("read by node ", reader), func(t *testing.T) {
			inExCluster(t, 2, 1, 2, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
				ref := c.ref("a")
				reading, other := c.nodes[reader], c.nodes[1-reader]
				reading.store.MustMerge(ref, exPut(t, object.Object{}, 1, 1, 10))

				var raised, taken atomic.Int64
				reading.store.Before(store.CallGet, func(object.Ref) error {
					if len(other.all()) > 0 {
						taken.Add(1)
					}
					if raised.Add(1) <= 3 {
						v := c.epoch() // both learn of it at once
						reading.setView(v)
						other.setView(v)
					}
					return nil
				})

				c.start()
				c.converge(time.Minute)
				if raised.Load() != 4 || taken.Load() != 0 {
					t.Fatalf("read %d times, accepted %d times with an old placement hash", raised.Load(), taken.Load())
				}
			})
		})
	}
}

// Neither side exchanges a held partition until it is released.
func TestHeldPartitionIsNotExchanged(t *testing.T) {
	for holder := range 2 {
		inExCluster(t, 2, 2, 2, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
			c.start()
			c.converge(5 * time.Second)
			held := c.ref("a").Partition
			c.nodes[holder].x.Hold([]uint32{held}, 30*time.Second)
			c.nodes[0].store.MustMerge(c.ref("a"), exPut(t, object.Object{}, 1, 1, 10))
			time.Sleep(29 * time.Second)
			if len(c.log().shipped) != 0 {
				t.Fatalf("%v shipped while held by node %d", c.log().shipped, holder)
			}
			if r, _ := c.nodes[0].x.HandleReport(t.Context()); r.Pairs[1-held].Age > 12*time.Second {
				t.Errorf("the other partition was last proven %v ago", r.Pairs[1-held].Age)
			}

			time.Sleep(2 * time.Second)
			c.converge(15 * time.Second)
		})
	}
}

// A running exchange stops before its next step when its partition is held.
func TestHoldInterruptsAnExchange(t *testing.T) {
	for _, method := range []string{"keys", "fetch", "push"} {
		inExCluster(t, 2, 1, 2, ExchangerOptions{Enabled: true, PageBytes: MinPageBytes},
			func(t *testing.T, c *exCluster) {
				for k := range 20 {
					c.nodes[k%2].store.MustMerge(c.ref(fmt.Sprint("key-", k)), exPut(t, object.Object{}, 1, 1, 3000))
				}

				var at atomic.Int64
				c.before = func(_, _ ring.NodeID, m string) {
					if m == method && at.CompareAndSwap(0, 1) {
						c.nodes[0].x.Hold([]uint32{0}, 20*time.Second)
					}
				}

				c.start()
				time.Sleep(15 * time.Second)

				// Requests that were in flight when the hold began still complete.
				n := len(c.log().shipped)
				most := map[string]int{"keys": 0, "fetch": 2, "push": 12}[method]
				if at.Load() == 0 || n > most {
					t.Errorf("held at a %s: %d objects shipped", method, n)
				}

				time.Sleep(10 * time.Second)
				c.converge(10 * time.Second)
			})
	}
}

// Run returns promptly during any step. It leaks no goroutines, which synctest would detect.
func TestRunStopsDuringAnExchange(t *testing.T) {
	for _, method := range []string{"compare", "keys", "fetch", "push"} {
		inExCluster(t, 3, 4, 3, ExchangerOptions{Enabled: true}, func(t *testing.T, c *exCluster) {
			for k := range 200 {
				c.nodes[k%3].store.MustMerge(c.ref(fmt.Sprint("key-", k)), exPut(t, object.Object{}, 1, 1, 10))
			}

			var hanging atomic.Int64
			c.fault = func(_, _ ring.NodeID, m string) (time.Duration, error, error) {
				if m == method {
					hanging.Add(1)
					return time.Hour, nil, nil
				}
				return time.Millisecond, nil, nil
			}

			c.start()
			time.Sleep(time.Second)
			synctest.Wait()
			start := time.Now()
			c.stop()
			if hanging.Load() == 0 || time.Since(start) > 0 {
				t.Errorf("%d requests of %s hung, and stopping took %v", hanging.Load(), method, time.Since(start))
			}
		})
	}
}

// The report includes all of its inputs, and fails instead of omitting any.
func TestReport(t *testing.T) {
	opts := ExchangerOptions{Blockers: func() []purge.Blocker { return []purge.Blocker{{Reason: "down"}} }}
	inExCluster(t, 4, 8, 3, opts, func(t *testing.T, c *exCluster) {
		c.start()
		n := c.nodes[0]
		for k := range 7 {
			n.store.MustMerge(c.ref(fmt.Sprint("key-", k)), storetest.Written(t, storetest.Tombstone(1, 1)))
		}

		for k := range 8 {
			_, err := n.store.Hints().Merge(c.IDs[1], c.ref(fmt.Sprint("key-", k)),
				storetest.Written(t, storetest.Value(1, 1)))
			if err != nil {
				t.Fatal(err)
			}
		}

		r, err := n.x.HandleReport(t.Context())
		if err != nil || r.Tombstones != 7 || r.Hints != 8 || len(r.Blockers) != 1 || r.Bootstrapping != 0 {
			t.Errorf("report %+v, %v", r, err)
		}

		want := 0
		for p := range 8 {
			if slices.Contains(c.newest().Placement(p).Owners, n.id) {
				want += 2
			}
		}

		if len(r.Pairs) != want || want == 0 {
			t.Errorf("%d pairs, want %d", len(r.Pairs), want)
		}

		v := ringtest.NewView(c.Ring, func(id ring.NodeID, _ int) bool { return id != n.id })
		n.setView(v)
		r, _ = n.x.HandleReport(t.Context())
		if len(r.Pairs) != 0 || r.Bootstrapping != want/2 {
			t.Errorf("%d pairs and %d partitions to bootstrap, want 0 and %d", len(r.Pairs), r.Bootstrapping, want/2)
		}

		_ = n.store.Close() // The cleanup reports its error.
		if _, err = n.x.HandleReport(t.Context()); !errors.Is(err, store.ErrClosed) {
			t.Errorf("tombstones cannot be counted: %v", err)
		}
	})
}
