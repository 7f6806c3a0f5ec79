package antientropy

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/object"
	"starling/store/version"
)

// simW and simR are the simulation's quorums for three replicas.
const simW, simR = 2, 2

// sim writes at random during a bootstrap, and records the acknowledged writes.
type sim struct {
	w   *world
	mu  sync.Mutex
	rng *rand.Rand
	seq uint64
	// acked holds the acknowledged objects. before counts those acknowledged before any node knew
	// of the new node.
	acked  []object.Entry
	before int
	// refused counts the writes rejected for a stale placement hash.
	refused int
	settled map[int]bool
	// minting takes the place of the key's lock, so that an actor's dots are applied in order.
	minting sync.Mutex
}

func (s *sim) intN(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rng.IntN(n)
}

func (s *sim) short() time.Duration { return time.Duration(s.intN(30)) * time.Millisecond }

// put performs a write like a coordinator. Using a random node's view, it applies the write at one
// owner and sends it to the other replicas, any of which may miss it.
func (s *sim) put(key int) {
	name := fmt.Sprintf("key-%03d", key)
	ref := object.Ref{Partition: uint32(ring.Partition("b", name, partitions)), Bucket: "b", Key: name}
	pl := s.w.views[s.intN(len(s.w.views))].View().Placement(int(ref.Partition))
	coordinator := s.w.stores[s.w.index(pl.Owners[s.intN(len(pl.Owners))])]

	o, ok := s.mint(coordinator, ref, pl.Hash)
	if !ok {
		return
	}

	acks := 1
	var sends sync.WaitGroup
	for _, id := range pl.Writers() {
		if id == coordinator.id || s.intN(4) == 0 { // The message is lost.
			continue
		}

		sends.Go(func() {
			time.Sleep(s.short())
			_, err := s.w.stores[s.w.index(id)].apply(ref, pl.Hash, o)
			s.mu.Lock()
			defer s.mu.Unlock()
			if err == nil {
				acks++
			} else {
				s.refused++
			}
		})
	}

	sends.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()

	if acks >= pl.WriteQuorum(ring.Demand{Size: simW}).Needed {
		s.acked = append(s.acked, object.Entry{Ref: ref, Object: o})
	}
}

// mint creates a version at the coordinator, which either supersedes the stored versions or is
// concurrent with them.
func (s *sim) mint(r *member, ref object.Ref, stamp uint64) (object.Object, bool) {
	s.minting.Lock()
	defer s.minting.Unlock()

	s.mu.Lock()
	s.seq++
	dot := version.Dot{Actor: version.Actor(r.id[0]) + 1, Seq: s.seq}
	replaces := s.rng.IntN(3) > 0
	s.mu.Unlock()

	old := r.MustGet(ref)
	var c version.Vector
	if replaces || len(old.Siblings) > 3 {
		c = old.Vector
	}

	o, err := old.Update(c, object.Sibling{Dot: dot, Value: make([]byte, 50)}, object.Limits{})
	if err != nil {
		s.w.t.Error(err)
		return o, false
	}

	written, err := r.apply(ref, stamp, o)
	return written.Object, err == nil
}

// write writes continuously.
func (s *sim) write(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		default:
			s.put(s.intN(200))
			time.Sleep(s.short() / 4)
		}
	}
}

// check verifies a partition that is in sync or about to be. The new node must have every write
// acknowledged before it joined, and every read quorum of the new owners must see every
// acknowledged write.
func (s *sim) check(p int) {
	view := ringtest.NewViewAtEpoch(s.w.ringOf(4), 0, func(id ring.NodeID, part int) bool {
		s.w.mu.Lock()
		defer s.w.mu.Unlock()
		return id != s.w.self() || part == p || s.w.settled[part]
	})

	s.mu.Lock()
	defer s.mu.Unlock()

	s.settled[p] = true
	owners := view.Placement(p).Owners
	for i, e := range s.acked {
		if int(e.Ref.Partition) != p {
			continue
		}
		if i < s.before && !s.w.newcomer().MustGet(e.Ref).Vector.Descends(e.Object.Vector) {
			s.w.t.Errorf("partition %d is in sync without %v at %v, which was acknowledged earlier",
				p, e.Object.Vector, e.Ref)
		}

		lack := 0
		for _, id := range owners {
			if !s.w.stores[s.w.index(id)].MustGet(e.Ref).Vector.Descends(e.Object.Vector) {
				lack++
			}
		}

		if lack >= simR {
			s.w.t.Errorf("partition %d: %d of %d owners lack %v at %v, which was acknowledged",
				p, lack, len(owners), e.Object.Vector, e.Ref)
		}
	}
}

// Writes continue throughout a bootstrap, with lagging views and all kinds of faults. Every quorum
// must see every acknowledged write, before and after a partition is marked in sync. The writes
// must not prevent any partition from finishing.
func TestNoWriteIsLostDuringBootstrap(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 4)
				s := &sim{w: w, rng: rand.New(rand.NewPCG(seed, 5)), settled: map[int]bool{}}
				old := ringtest.NewView(w.ringOf(3), settledEverywhere)
				for _, v := range w.views {
					v.set(old)
				}

				for key := range 200 {
					s.put(key)
				}

				s.before = len(s.acked)
				w.lag = s.short
				w.Net.SetDelay(3 * time.Millisecond)

				w.onSettle = func(parts []int) {
					for _, p := range parts {
						s.check(p)
					}
				}

				s.simulate()
				w.late.Wait()
				for p := range s.settled {
					s.check(p)
				}

				t.Logf("%d of %d acknowledged writes before, %d refused, %v",
					s.before, len(s.acked), s.refused, w.seen.calls)
				if len(s.acked) < s.before*3/2 || s.before < 100 || s.refused == 0 ||
					len(s.settled) < partitions/2 || w.seen.calls["fetch"] == 0 {
					t.Errorf("vacuous simulation: %d partitions are in sync", len(s.settled))
				}
			})
		})
	}
}

// simulate writes, injects faults for a while, and waits until all partitions are in sync.
func (s *sim) simulate() {
	w := s.w
	end := make(chan struct{})
	var writers sync.WaitGroup
	for range 8 {
		writers.Go(func() { s.write(end) })
	}

	w.spreadLate() // the nodes learn of the newcomer
	slow := func(o *BootstrapperOptions) { o.RateLimit = NewLimit(20_000) }
	stop := w.run(w.bootstrapper(slow))
	for range 6 {
		time.Sleep(10 * s.short())
		switch victim := w.IDs[s.intN(3)]; s.intN(4) {
		case 0:
			stop()
			time.Sleep(s.short())
			stop = w.run(w.bootstrapper(slow))
		case 1:
			w.count(func(*worldSeen) { w.epoch++ })
			w.spreadLate()
		case 2:
			w.Net.SetFault(rpctest.Down, victim)
			time.Sleep(10 * s.short())
			w.Reconnect(victim)
		default: // The node is wrongly seen as dead, and still accepts writes.
			w.Disconnect(victim)
			time.Sleep(10 * s.short())
			w.Reconnect(victim)
		}
	}

	w.await(time.Minute) // while the writes continue
	stop()
	close(end)
	writers.Wait()
}
