package clock

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
)

const day = 24 * time.Hour

// A member is one node of a test cluster. The bubble's clock is the true time.
type member struct {
	cluster  *cluster
	clock    atomic.Pointer[Clock] // nil while the node is down
	wrongBy  atomic.Int64
	isolated atomic.Bool
	stop     func()
}

type cluster struct {
	t       *testing.T
	members []*member
}

// newCluster returns one stopped member for each clock error.
func newCluster(t *testing.T, wrongBy ...time.Duration) *cluster {
	c := &cluster{t: t}
	for _, d := range wrongBy {
		m := &member{cluster: c, stop: func() {}}
		m.wrongBy.Store(int64(d))
		c.members = append(c.members, m)
		t.Cleanup(func() { m.stop() })
	}
	return c
}

// Call implements rpc.Caller. A member that cannot be reached does not respond at all.
func (m *member) Call(ctx context.Context, to ring.NodeID, method *rpc.Endpoint, request, reply any) error {
	peer := m.cluster.members[to[0]]
	target := peer.clock.Load()
	if target == nil || m.isolated.Load() || peer.isolated.Load() {
		<-ctx.Done()
		return ctx.Err()
	}

	time.Sleep(time.Millisecond)
	defer time.Sleep(3 * time.Millisecond)
	return rpc.Dispatch(ctx, []rpc.Handler{target.Handler()}, method, request, reply)
}

// start starts or restarts the given members, and lets them poll.
func (c *cluster) start(indexes ...int) {
	for _, i := range indexes {
		c.members[i].stop()
	}

	for _, i := range indexes {
		m := c.members[i]
		var peers []ring.NodeID
		for j := range c.members {
			if j != i {
				peers = append(peers, ring.NodeID{byte(j)})
			}
		}

		clock := New(Options{
			Wall:   func() time.Time { return time.Now().Add(time.Duration(m.wrongBy.Load())) },
			Peers:  func() []ring.NodeID { return slices.Clone(peers) },
			Caller: m,
			Logger: slog.New(slog.DiscardHandler),
		})

		m.clock.Store(clock)
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { _ = clock.Run(ctx) })
		m.stop = func() { m.clock.Store(nil); cancel(); running.Wait() }
	}
	time.Sleep(time.Minute)
}

// expect checks by how much Now and TTLStart of the given members differ from the true time.
func (c *cluster) expect(now, ttlStart time.Duration, indexes ...int) {
	c.t.Helper()
	for _, i := range indexes {
		clock := c.members[i].clock.Load()
		start, err := clock.TTLStart(c.t.Context())
		if err != nil {
			c.t.Fatalf("member %d: %v", i, err)
		}

		gotNow, gotStart := time.Until(clock.VerifiedNow()), time.Until(start)
		if (gotNow-now).Abs() > 5*time.Millisecond || (gotStart-ttlStart).Abs() > 5*time.Millisecond {
			c.t.Errorf("member %d: Now is off by %v and TTLStart by %v, want %v and %v",
				i, gotNow, gotStart, now, ttlStart)
		}
	}
}

func (c *cluster) expectUnknown(indexes ...int) {
	c.t.Helper()
	for _, i := range indexes {
		clock := c.members[i].clock.Load()
		_, err := clock.TTLStart(c.t.Context())
		if !errors.Is(err, rpc.ErrNotReady) || clock.VerifiedNow().Unix() != 0 {
			c.t.Errorf("member %d: got error %v and time %v, want an unknown time", i, err, clock.VerifiedNow())
		}
	}
}

func TestClock(t *testing.T) {
	for name, test := range map[string]func(t *testing.T, wrong time.Duration){
		"wrong from startup": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, wrong)
			c.start(0, 1, 2)
			c.expect(0, 0, 0, 1, 2)
		},
		"a jump has no effect, not even before the next poll": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, 0)
			c.start(0, 1, 2)
			c.members[2].wrongBy.Store(int64(wrong))
			c.expect(0, 0, 0, 1, 2)
			time.Sleep(time.Hour)
			c.expect(0, 0, 0, 1, 2)
		},
		"a jump at an isolated member": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, 0)
			c.start(0, 1, 2)
			c.members[2].isolated.Store(true)
			c.members[2].wrongBy.Store(int64(wrong))
			time.Sleep(time.Hour)
			c.expect(0, 0, 0, 1, 2)
		},
		"a clock that drifts in small steps": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, 0)
			c.start(0, 1, 2)
			for range 100 {
				c.members[2].wrongBy.Add(int64(wrong/wrong.Abs()) * int64(300*time.Millisecond))
				time.Sleep(time.Minute)
			}
			c.expect(0, 0, 0, 1, 2)
		},
		"a restarted member adopts the agreed time of its only peer": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, wrong)
			c.start(0, 1, 2)
			c.members[1].stop()
			c.start(2)
			c.expect(0, 0, 0, 2)
		},
		"the minority of a partition does not outvote the agreed time": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, 0, 0, 0)
			c.start(0, 1, 2, 3, 4)
			for i := range 3 {
				c.members[i].stop()
			}
			c.members[3].wrongBy.Store(int64(wrong))
			c.members[4].wrongBy.Store(int64(wrong))
			time.Sleep(time.Minute)
			c.expect(0, 0, 3, 4)
		},
		"two of five members agree after a restart": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0, 0, wrong, 0, 0)
			c.start(0, 1, 2)
			c.expect(0, 0, 0, 1, 2)
		},
		"no majority": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, wrong, 2*wrong, 0, 0, 0)
			c.start(0)
			c.expectUnknown(0)
			c.start(1, 2)
			c.expectUnknown(0, 1, 2)
			c.start(3, 4)
			c.expect(0, 0, 0, 1, 2, 3, 4)
		},
		"all clocks are corrected together": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, wrong, wrong, wrong)
			c.start(0, 1, 2)
			for _, m := range c.members {
				m.wrongBy.Store(0)
			}

			for _, m := range c.members {
				m.clock.Load().Now() // notices the jump
			}

			time.Sleep(2 * minInterval)
			c.expect(0, 0, 0, 1, 2)
		},
		"a single member follows its wall clock": func(t *testing.T, wrong time.Duration) {
			c := newCluster(t, 0)
			c.start(0)
			c.members[0].wrongBy.Store(int64(wrong))
			c.expect(wrong, wrong, 0)
		},
	} {
		for direction, wrong := range map[string]time.Duration{"ahead": 40 * day, "behind": -40 * day} {
			t.Run(name+"/"+direction, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { test(t, wrong) })
			})
		}
	}
}

// A small disagreement without a majority makes values live longer, and rejects nothing.
func TestSmallClockDisagreementRejectsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, -5*time.Second, 10*time.Second, 0)
		c.start(0, 1, 2)
		c.expect(-5*time.Second, 10*time.Second, 0, 1, 2)
		c.members[0].stop()
		time.Sleep(time.Minute)
		c.expect(-5*time.Second, 10*time.Second, 1, 2)
	})
}

func TestWallClockIsUsedWithinTheTolerance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 0, 0, 300*time.Millisecond)
		c.start(0, 1, 2)
		c.expect(300*time.Millisecond, 300*time.Millisecond, 2)
	})
}

func TestMessages(t *testing.T) {
	rpctest.Check(t, []rpctest.Message{rpctest.Of("reading", reading{Wall: 1, Agreed: 2}, timeMethod.Reply)})
}
