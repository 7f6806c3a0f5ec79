package replica

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

const partitions = 64

func nodeID(i int) ring.NodeID { return ring.NodeID{0: byte(i), 15: 1} }

// ringOf returns a ring of n members, some of which are leaving.
func ringOf(t *testing.T, n int, leavers ...int) *ring.Ring {
	t.Helper()
	var members []ring.Member
	for i := range n {
		members = append(members, ring.Member{ID: nodeID(i), Weight: 100, Draining: slices.Contains(leavers, i)})
	}

	r, err := ring.New(ring.Config{Partitions: partitions, Replicas: 3}, members)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// resting returns the view in which exactly the targets are in sync.
func resting(r *ring.Ring) *ring.View {
	return ringtest.NewView(r, func(id ring.NodeID, p int) bool { return slices.Contains(r.Targets(p), id) })
}

// dropping returns a store that calls drop before it drops a partition.
func dropping(t *testing.T, drop func() error) *store.Store {
	s := storetest.Open(t)
	s.Before(store.CallDrop, func(object.Ref) error { return drop() })
	return s.Store
}

func TestDropPartitionRequiresNonOwner(t *testing.T) {
	v := resting(ringOf(t, 5))
	pl := v.Placement(0)
	ran := false
	failure := error(nil)

	for i := range 5 {
		r := New(nodeID(i), dropping(t, func() error { ran = true; return failure }))
		r.SetView(v)
		if slices.Contains(pl.Owners, nodeID(i)) {
			if err := r.DropPartition(0, pl.Hash); !errors.Is(err, ErrStaleRing) || ran {
				t.Fatalf("dropping an owner's replica: %v", err)
			}
			continue
		}
		if err := r.DropPartition(0, pl.Hash+1); !errors.Is(err, ErrStaleRing) || ran {
			t.Fatalf("with another placement hash: %v", err)
		}
		if err := r.DropPartition(partitions, pl.Hash); !errors.Is(err, store.ErrInvalid) || ran {
			t.Fatalf("with an invalid partition: %v", err)
		}

		failure = errors.New("disk on fire")
		if err := r.DropPartition(0, pl.Hash); !errors.Is(err, failure) || !ran {
			t.Fatalf("got %v, ran %v", err, ran)
		}
		ran = false
	}
}

// Pending and outgoing replicas are in use, just like an owner's replica.
func TestDropPartitionRejectsPendingAndOutgoingReplicas(t *testing.T) {
	ringOfFour := ringOf(t, 4)
	for name, v := range map[string]*ring.View{
		"pending": ringtest.NewView(ringOfFour, func(id ring.NodeID, p int) bool {
			return id != ringOfFour.Targets(p)[0]
		}),
		"outgoing": ringtest.NewView(ringOfFour, func(ring.NodeID, int) bool { return true }),
	} {
		pl := v.Placement(0)
		ids := append(slices.Clone(pl.Pending), pl.Outgoing...)
		if len(ids) == 0 {
			t.Fatalf("no node is %s", name)
		}

		for _, id := range ids {
			dropped := false
			r := New(id, dropping(t, func() error { dropped = true; return nil }))
			r.SetView(v)
			if err := r.DropPartition(0, pl.Hash); !errors.Is(err, ErrStaleRing) || dropped {
				t.Errorf("%s: %v, dropped %v", name, err, dropped)
			}
		}
	}
}

// Dropping a partition and changing the view are mutually exclusive.
func TestSetViewWaitsForDrop(t *testing.T) {
	entered := make(chan struct{})
	leave := make(chan struct{})
	set := make(chan struct{})
	r := New(nodeID(3), dropping(t, func() error { close(entered); <-leave; return nil }))
	if err := r.DropPartition(0, 1); !errors.Is(err, ErrNoView) {
		t.Fatalf("without a view: %v", err)
	}

	v := resting(ringOf(t, 4, 3))
	r.SetView(v)
	var others sync.WaitGroup
	others.Go(func() {
		if err := r.DropPartition(0, v.Placement(0).Hash); err != nil {
			t.Error(err)
		}
	})

	<-entered
	others.Go(func() { r.SetView(resting(ringOf(t, 4))); close(set) })
	select {
	case <-set:
		t.Error("SetView returned during a drop")
	case <-time.After(20 * time.Millisecond): // Only a timeout can show that the call is blocked.
	}

	close(leave)
	others.Wait()
}

// A key from another partition is rejected, regardless of the placement hash.
func TestRejectsKeyInWrongPartition(t *testing.T) {
	v := resting(ringOf(t, 3))
	r := New(nodeID(0), nil)
	r.SetView(v)
	p := uint32(ring.Partition("b", "k", partitions))
	if _, err := r.Check(object.Ref{Partition: p, Bucket: "b", Key: "k"}, v.Placement(int(p)).Hash); err != nil {
		t.Fatal(err)
	}

	other := (p + 1) % partitions
	_, err := r.Check(object.Ref{Partition: other, Bucket: "b", Key: "k"}, v.Placement(int(other)).Hash)
	if !errors.Is(err, store.ErrInvalid) {
		t.Fatalf("got %v", err)
	}
}

var errDamaged = errors.New("a row is damaged")

// Anti-entropy and transfers do not see the keys of a dropped bucket.
func TestReadsOmitDroppedBuckets(t *testing.T) {
	s := storetest.Open(t)
	for _, ref := range []object.Ref{
		{Bucket: "a", Key: "k"},
		{Bucket: "gone", Key: "k"},
		{Bucket: "gone", Key: "l"},
		{Bucket: "z", Key: "k"},
	} {
		if _, err := s.Put(ref, nil, object.Sibling{Value: []byte("v")}); err != nil {
			t.Fatal(err)
		}
	}

	r := New(nodeID(0), s.Store)
	r.SetBuckets(bucket.Registry{bucket.Record{Name: "gone"}.Drop([16]byte{1})})
	wantScan := func(want ...string) {
		t.Helper()
		var got []string
		for e, err := range r.Scan(0, object.Ref{}) {
			got = append(got, fmt.Sprint(e.Ref.Bucket, " ", err))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	wantScan("a <nil>", "z <nil>")
	s.Fail(errDamaged, store.CallScan)
	wantScan(" a row is damaged")
	if o, err := r.Get(object.Ref{Bucket: "gone", Key: "k"}); err != nil || !o.Absent() {
		t.Errorf("a key: %+v, %v", o, err)
	}
}

var promise = object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: 1}}}

func TestRegisterIsDurableBeforeItIsReturned(t *testing.T) {
	ref := object.Ref{Bucket: "b", Key: "k"}
	for name, read := range map[string]func(*Replica) (object.Object, error){
		"Get": func(r *Replica) (object.Object, error) { return r.Get(ref) },
		"Scan": func(r *Replica) (object.Object, error) {
			for e, err := range r.Scan(0, object.Ref{}) {
				return e.Object, err
			}
			return object.Object{}, nil
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := storetest.Open(t)
			release := s.HoldSyncs()
			s.MustMerge(ref, promise)

			done := make(chan struct{})
			go func() {
				defer close(done)
				if o, err := read(New(nodeID(0), s.Store)); err != nil || !o.Equal(promise) {
					t.Errorf("%s returned %v, %v, want the promise %v", name, o, err, promise)
				}
			}()

			synctest.Wait()
			select {
			case <-done:
				t.Errorf("%s returned before the register was synced", name)
			default:
			}

			release()
			<-done
		})
	}
}

// Apply checks each write against the placement, and holds the gate until it has committed them.
func TestApplyChecksEachWriteUnderTheGate(t *testing.T) {
	v := resting(ringOf(t, 3))
	r := New(nodeID(0), storetest.Open(t).Store)
	r.SetView(v)
	update := func(object.Object, version.Dot) (version.Vector, object.Sibling, error) {
		return nil, object.Sibling{Value: []byte("v")}, nil
	}

	r.OnChange(func(object.Ref) {
		if r.gate.TryLock() {
			r.gate.Unlock()
			t.Error("a write was committed outside the gate")
		}
	})

	writes := make([]Write, 3*store.MaxGroupWrites)
	for i := range writes {
		key := strconv.Itoa(i)
		p := ring.Partition("b", key, partitions)
		writes[i].Write = store.Write{Ref: object.Ref{Partition: uint32(p), Bucket: "b", Key: key}, Update: update}
		writes[i].PlacementHash = v.Placement(p).Hash + uint64(i%2)
	}

	r.Apply(writes)
	for i, w := range writes {
		o, err := r.Get(w.Ref)
		if isStale := i%2 == 1; err != nil || errors.Is(w.Err, ErrStaleRing) != isStale || o.Absent() != isStale {
			t.Errorf("write %d returned %v, and the key holds %+v, %v", i, w.Err, o, err)
		}
	}
}
