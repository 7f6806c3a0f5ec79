package gossip

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
)

// declare and drop change a bucket as a client would.
func (d *node) declare(name string, m datatype.Mode) error {
	_, err := d.g.UpdateBuckets(func(g bucket.Registry) (bucket.Registry, error) {
		return g.With(g.Find(name).Declare(bucket.Properties{Mode: m}, d.self.ID))
	})
	return err
}

func (d *node) drop(name string) error {
	_, err := d.g.UpdateBuckets(func(g bucket.Registry) (bucket.Registry, error) {
		return g.With(g.Find(name).Drop(d.self.ID))
	})
	return err
}

func TestUpdateBucketsRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newNode(t, newNetwork(t), 1)
		d.found()
		if err := d.declare("b", datatype.LWW); err != nil {
			t.Fatal(err)
		}

		had := d.g.Map().Buckets
		hash := d.g.MapHash()
		saves := d.saves
		errMine := errors.New("mine")

		for _, tc := range []struct {
			what   string
			change func(bucket.Registry) (bucket.Registry, error)
			want   error
		}{
			{"the change returns an error", func(g bucket.Registry) (bucket.Registry, error) {
				return g, errMine
			}, errMine},
			{"out of bounds", func(g bucket.Registry) (bucket.Registry, error) {
				return g.With(g.Find("c").Declare(bucket.Properties{TTL: 1}, d.self.ID))
			}, bucket.ErrInvalid},
			{"all records lost", func(bucket.Registry) (bucket.Registry, error) { return nil, nil }, bucket.ErrInvalid},
			{"other content under one version", func(g bucket.Registry) (bucket.Registry, error) {
				return bucket.Registry{
					bucket.Record{Name: "b"}.Declare(bucket.Properties{Mode: datatype.Map}, d.self.ID),
				}, nil
			}, bucket.ErrInvalid},
			{"nothing", func(g bucket.Registry) (bucket.Registry, error) { return g, nil }, nil},
		} {
			got, err := d.g.UpdateBuckets(tc.change)
			if !errors.Is(err, tc.want) || err == nil && !reflect.DeepEqual(got, had) {
				t.Errorf("%s: UpdateBuckets returned %+v, %v, want no change and the error %v",
					tc.what, got, err, tc.want)
			}
			if d.g.MapHash() != hash || d.saves != saves {
				t.Errorf("%s: the map was changed or saved", tc.what)
			}
		}

		got, err := d.g.UpdateBuckets(func(g bucket.Registry) (bucket.Registry, error) {
			return g.With(g.Find("b").Drop(d.self.ID))
		})
		if err != nil || got.Find("b").Incarnation != 1 ||
			!reflect.DeepEqual(got, d.g.Map().Buckets) || d.g.MapHash() == hash {
			t.Errorf("a drop: %+v, %v", got, err)
		}
		if had.Find("b").Incarnation != 0 {
			t.Error("the previous registry was modified")
		}
	})
}

// A change is on disk when UpdateBuckets returns, and is invisible until then. A change that cannot
// be saved has no effect.
func TestBucketsAreSavedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newNode(t, newNetwork(t), 1)
		d.found()
		before := d.g.MapHash()
		d.breakDisk(errDisk)
		if err := d.declare("b", datatype.LWW); !errors.Is(err, errDisk) || d.g.MapHash() != before {
			t.Errorf("not saved: %v, the map changed: %v", err, d.g.MapHash() != before)
		}

		d.breakDisk(nil)
		save := d.g.opt.Save
		d.g.opt.Save = func(m state.Map) error {
			if d.g.MapHash() != before || m.Hash() == before {
				t.Error("published before it was saved, or saved without the change")
			}
			return save(m)
		}

		if err := d.declare("b", datatype.LWW); err != nil {
			t.Fatal(err)
		}
		if disk := d.saved(); disk.Buckets.Find("b").Properties.Mode != datatype.LWW || disk.Hash() != d.g.MapHash() {
			t.Errorf("the disk has %+v", disk.Buckets)
		}
	})
}

func TestBucketChangesArePersistedOnAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 5)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 5)() && alive(nodes)() }, waittest.Within(2*time.Second))

		time.Sleep(time.Second) // Let the messages in flight arrive.
		for _, d := range nodes {
			drain(d.g.Changes())
		}

		if err := nodes[3].declare("b", datatype.Counter); err != nil {
			t.Fatal(err)
		}

		// The change is pushed to the peers before any announcement could make them pull it.
		waittest.Eventually(t, "the bucket is known everywhere", func() bool {
			for _, d := range nodes {
				if d.saved().Buckets.Find("b").Properties.Mode != datatype.Counter {
					return false
				}
			}
			return agree(nodes, 5)()
		}, waittest.Within(20*time.Millisecond))

		for _, d := range nodes {
			select {
			case <-d.g.Changes():
			default:
				t.Errorf("%s: no token in Changes", d.self.Name)
			}
		}

		leaveAll(nodes)
		_ = nodes[0].g.fail(ErrStaleDataDir)
		if err := nodes[0].declare("b", datatype.Map); !errors.Is(err, ErrStopped) || !errors.Is(err, ErrStaleDataDir) {
			t.Errorf("a node that must stop: %v", err)
		}
	})
}

// When all nodes change buckets concurrently, a declaration is lost only to another declaration or
// a drop of the same bucket.
func TestConcurrentBucketsConverge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(2*time.Second))

		net.split(nodes[2].ip)
		var wg sync.WaitGroup
		for n, d := range nodes {
			wg.Go(func() {
				for i := range 10 {
					err := errors.Join(
						d.declare(fmt.Sprintf("own-%d-%d", n, i), datatype.LWW),
						d.declare("shared", datatype.Map),
						d.declare("dropped", datatype.Map),
					)
					if err != nil {
						t.Error(err)
					}
					time.Sleep(3 * time.Millisecond)
				}
			})
		}

		wg.Wait()
		if err := nodes[2].drop("dropped"); err != nil {
			t.Fatal(err)
		}

		net.split()
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(30*time.Second))
		g := nodes[0].g.Map().Buckets
		if len(g) != 32 || !g.Find("shared").Declared {
			t.Errorf("%d buckets: %+v", len(g), g)
		}
		if r := g.Find("dropped"); r.Incarnation != 1 || r.Declared || !g.IsDropped("dropped") {
			t.Errorf("the dropped one is %+v", r)
		}
		leaveAll(nodes)
	})
}

// A returning node receives and saves the buckets in its first exchange of maps.
func TestReturningNodeLearnsOfBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(2*time.Second))
		if err := nodes[0].declare("b", datatype.LWW); err != nil {
			t.Fatal(err)
		}
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(time.Second))

		back := nodes[2]
		back.crash()
		if err := errors.Join(nodes[1].drop("b"), nodes[1].declare("new", datatype.Map)); err != nil {
			t.Fatal(err)
		}

		waittest.Eventually(t, "the others to agree and see the node as dead", func() bool {
			return agree(nodes[:2], 3)() && !nodes[0].g.Alive(back.self.ID) && !nodes[1].g.Alive(back.self.ID)
		}, waittest.Within(30*time.Second))

		net.setMute(true) // Without announcements, the node learns only from its own exchanges.
		begin := make(chan struct{})

		net.mu.Lock()
		net.hold = map[string]func(){back.ip: func() { <-begin }}
		net.mu.Unlock()

		back.start()
		synctest.Wait() // Let its Run start.
		if g := back.g.Map().Buckets; !g.Find("b").Declared || g.IsDropped("b") {
			t.Fatalf("the node starts with %+v, want the saved buckets", g)
		}

		close(begin)
		if err := back.g.Refresh(context.Background(), nodes[1].self.ID); err != nil {
			t.Fatal(err)
		}

		net.mu.Lock()
		net.hold = nil
		net.mu.Unlock()

		for what, g := range map[string]bucket.Registry{"map": back.g.Map().Buckets, "disk": back.saved().Buckets} {
			if !g.IsDropped("b") || g.Find("new").Properties.Mode != datatype.Map {
				t.Errorf("its %s has %+v", what, g)
			}
		}

		net.setMute(false)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(30*time.Second))
		if g := nodes[0].g.Map().Buckets; !g.IsDropped("b") {
			t.Errorf("the node's saved map undid the drop: %+v", g)
		}
		leaveAll(nodes)
	})
}

// Joins, restarts and member changes do not lose buckets.
func TestMembershipChangesPreserveBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 2)
		a, b := nodes[0], nodes[1]
		if err := a.drop("b"); err != nil {
			t.Fatal(err)
		}

		want := a.g.Map().Buckets
		check := func(what string, m state.Map) {
			t.Helper()
			if !reflect.DeepEqual(m.Buckets, want) {
				t.Errorf("%s: the buckets are %+v", what, m.Buckets)
			}
		}

		c := newNode(t, net, 3)
		m, err := Join(t.Context(), c.joinOptions(a.self.RPC))
		if err != nil {
			t.Fatal(err)
		}
		check("Join", m)

		c.disk = m
		c.start()
		check("New", c.g.Map())
		check("a newcomer's disk", c.saved())
		if err := a.g.Update(func(m *state.Member) { m.Zone = "z" }); err != nil {
			t.Fatal(err)
		}
		check("Update", a.g.Map())
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(2*time.Second))

		b.crash()
		if err := a.g.Replace(b.self.ID, c.self.ID, false); err != nil {
			t.Fatal(err)
		}
		check("Replace", a.g.Map())
		waittest.Eventually(t, "one map", agree([]*node{a, c}, 3), waittest.Within(5*time.Second))
		if err := a.g.AdvanceState(c.self.ID, state.Leaving); err != nil {
			t.Fatal(err)
		}
		check("Advance", a.g.Map())
		if err := a.leave(); err != nil {
			t.Fatal(err)
		}

		a.start()
		check("a restart", a.g.Map())
		check("the disk after a restart", a.saved())
	})
}

// Only an administrator may accept a loss, because it affects the buckets of every mode.
// Source: docs/runbooks/KeysInDoubt.md.
func TestFirstLinearizableBucketAcceptsNoLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 2)
		d, lost := nodes[0], nodes[1]
		waittest.Eventually(t, "the members agree", agree(nodes, 2))
		lost.crash()
		defer d.crash()

		dead := []ring.NodeID{lost.self.ID}
		if err := errors.Join(d.g.Remove(dead, true), d.declare("locks", datatype.Linearizable)); err != nil {
			t.Fatal(err)
		}
		if !d.g.Map().HasUnacceptedLoss() {
			t.Error("declaring a bucket has accepted the loss")
		}
	})
}
