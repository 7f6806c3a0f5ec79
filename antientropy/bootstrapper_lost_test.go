package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// loseOwners creates a world in which no node is in sync for any partition. It returns a
// bootstrapper for the last node that treats the partitions as abandoned.
func (w *world) loseOwners() *Bootstrapper {
	w.unsettled = true
	w.spread()
	return w.bootstrapper(func(o *BootstrapperOptions) { o.HasForcedRemoval = func() bool { return true } })
}

// firsts returns the partitions for which the last node is the first pending node.
func (w *world) firsts() (parts []int) {
	v := w.current()
	for _, p := range v.PendingFor(w.self()) {
		if v.CanMarkInSync(w.self(), p) {
			parts = append(parts, p)
		}
	}
	return parts
}

// keyIn returns the n-th key of a partition.
func keyIn(partition, n int) object.Ref {
	for k := 0; ; k++ {
		key := fmt.Sprintf("key-%d", k)
		if ring.Partition("b", key, partitions) != partition {
			continue
		}
		n--
		if n < 0 {
			return object.Ref{Partition: uint32(partition), Bucket: "b", Key: key}
		}
	}
}

// leftovers gives each node its own key in each partition, and adds a key on which two nodes
// disagree.
func (w *world) leftovers(parts []int) (refs []object.Ref) {
	for _, p := range parts {
		for i, r := range w.stores {
			ref := keyIn(p, i)
			r.MustMerge(ref, written(w.t, 100, version.Dot{Actor: version.Actor(i + 1), Seq: 1}))
			refs = append(refs, ref)
		}

		shared := keyIn(p, len(w.stores))
		for i, r := range w.stores[:min(2, len(w.stores))] {
			r.MustMerge(shared, written(w.t, 100, version.Dot{Actor: version.Actor(i + 1), Seq: 2}))
		}
		refs = append(refs, shared)
	}

	return refs
}

// hasAll fails the test if the last node lacks data that another node holds.
func (w *world) hasAll(refs []object.Ref) {
	w.t.Helper()
	for _, ref := range refs {
		for i, r := range w.stores {
			if !w.newcomer().MustGet(ref).Vector.Descends(r.MustGet(ref).Vector) {
				w.t.Errorf("%v of node %d is hidden", ref, i)
			}
		}
	}
}

// A partition without owners restarts only on its first pending node, with the data that all
// members still have of it.
func TestAbandonedPartitionRestartsEmpty(t *testing.T) {
	inWorld(t, 5, func(t *testing.T, w *world) {
		f := w.loseOwners()
		mine := w.firsts()
		refs := w.leftovers(mine)
		if len(mine) == 0 || len(mine) == len(w.current().PendingFor(w.self())) {
			t.Fatal("vacuous test: the setup produced nothing to check")
		}

		w.onSettle = func(parts []int) {
			w.hasAll(slices.DeleteFunc(slices.Clone(refs), func(r object.Ref) bool {
				return !slices.Contains(parts, int(r.Partition))
			}))
		}

		_, _ = f.round(t.Context())
		if got := w.settledParts(); !slices.Equal(got, mine) {
			t.Errorf("in sync for %v, want %v, where the node is the first pending node", got, mine)
		}

		w.hasAll(refs)
		v := w.current()
		for _, p := range mine {
			if owners := v.Placement(p).Owners; !slices.Equal(owners, []ring.NodeID{w.self()}) {
				t.Errorf("partition %d: owners %v", p, owners)
			}
		}
	})
}

// settledParts returns the partitions that the last node has marked in sync.
func (w *world) settledParts() (parts []int) {
	for p, on := range w.settled {
		if on {
			parts = append(parts, p)
		}
	}
	slices.Sort(parts)
	return parts
}

func TestConditionsForRestartingAnAbandonedPartition(t *testing.T) {
	inPlan := func(w *world, p int, i int) bool { return slices.Contains(w.current().Placement(p).Pending, w.IDs[i]) }
	old := func(w *world, i int) {
		w.views[i].set(ringtest.NewView(w.ringOf(5), settledEverywhere))
		w.keepsView = w.IDs[i]
	}

	for name, tc := range map[string]struct {
		hinder func(w *world, f *Bootstrapper)
		// settles reports whether partition p should become in sync.
		settles func(w *world, p int) bool
	}{
		"not abandoned": {func(_ *world, f *Bootstrapper) { f.opts.HasForcedRemoval = func() bool { return false } },
			func(*world, int) bool { return false }},
		"cannot be abandoned": {func(_ *world, f *Bootstrapper) { f.opts.HasForcedRemoval = nil },
			func(*world, int) bool { return false }},
		"a node that is down": {func(w *world, _ *Bootstrapper) { w.Disconnect(w.IDs[1]) },
			func(w *world, p int) bool { return !inPlan(w, p, 1) }},
		"a node that does not answer": {func(w *world, _ *Bootstrapper) { w.Net.SetFault(rpctest.Down, w.IDs[1]) },
			func(*world, int) bool { return false }},
		"a node with an older ring": {func(w *world, _ *Bootstrapper) { old(w, 1) },
			func(*world, int) bool { return false }},
		"a node that fails to send its keys": {func(w *world, _ *Bootstrapper) {
			w.fail = func(to ring.NodeID, method string) error {
				if to == w.IDs[1] && method == "keys" {
					return errors.New("a damaged file")
				}
				return nil
			}
		}, func(*world, int) bool { return false }},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 5, func(t *testing.T, w *world) {
				f := w.loseOwners()
				mine := w.firsts()
				refs := w.leftovers(mine)
				var want []int
				tc.hinder(w, f)

				for _, p := range mine {
					if tc.settles(w, p) {
						want = append(want, p)
					}
				}

				_, _ = f.round(t.Context())
				if got := w.settledParts(); !slices.Equal(got, want) {
					t.Errorf("settled %v, want %v of %v", got, want, mine)
				}

				w.Reconnect(w.IDs...)
				w.fail, w.keepsView = nil, ring.NodeID{}
				f.opts.HasForcedRemoval = func() bool { return true }

				for range 2 {
					_, _ = f.round(t.Context())
				}

				if got := w.settledParts(); !slices.Equal(got, mine) {
					t.Errorf("finally in sync for %v, want %v", got, mine)
				}
				if name != "a node that is down" {
					w.hasAll(refs)
				}
			})
		})
	}
}

// The only remaining member has no peers to query.
func TestLastMemberRestartsPartitionsAlone(t *testing.T) {
	inWorld(t, 1, func(t *testing.T, w *world) {
		f := w.loseOwners()
		refs := w.leftovers([]int{3})
		_, _ = f.round(t.Context())
		if n := w.pending(); n != 0 || len(w.seen.calls) > 0 {
			t.Errorf("%d partitions are pending after %v", n, w.seen.calls)
		}
		w.hasAll(refs)
	})
}

// While a partition has no owners, non-owners serve their remaining data under the current
// placement hash, but accept no writes.
func TestAnyMemberServesAPartitionWithoutOwners(t *testing.T) {
	inWorld(t, 5, func(t *testing.T, w *world) {
		w.loseOwners()
		v := w.current()
		idle := 0
		for slices.Contains(v.Placement(0).Pending, w.IDs[idle]) {
			idle++
		}

		w.leftovers([]int{0})
		claim := ring.PartitionVersion{Partition: 0, PlacementHash: v.Placement(0).Hash}
		ctx := t.Context()
		ref := keyIn(0, idle)
		ask := func(c ring.PartitionVersion) map[string]error {
			s := w.server(w.IDs[idle])
			r := w.replicaServer(w.IDs[idle])
			errs := map[string]error{}
			agreed, _ := s.HandleConfirm(ctx, []ring.PartitionVersion{c})
			if len(agreed) == 0 {
				errs["confirm"] = replica.ErrStaleRing
			}

			page, err := s.HandlePull(ctx, PullRequest{Partitions: []ring.PartitionVersion{c}})
			errs["pull"] = err
			if err == nil && len(page.Entries) == 0 {
				t.Error("a pull gave nothing")
			}

			_, errs["keys"] = r.HandleKeys(ctx, KeysRequest{PartitionVersion: c})
			fetched, err := r.HandleFetch(ctx, FetchRequest{PartitionVersion: c, Refs: []object.Ref{ref}})
			errs["fetch"] = err
			if err == nil && len(fetched.Entries) != 1 {
				t.Error("a fetch gave nothing")
			}

			_, errs["push"] = r.HandlePush(ctx, PushRequest{PartitionVersion: c})
			return errs
		}

		for method, err := range ask(claim) {
			if (method == "push") != errors.Is(err, replica.ErrStaleRing) || method != "push" && err != nil {
				t.Errorf("the %s request returned %v, want ErrStaleRing for a push and no error otherwise", method, err)
			}
		}

		for method, err := range ask(ring.PartitionVersion{Partition: 0, PlacementHash: claim.PlacementHash + 1}) {
			if !errors.Is(err, replica.ErrStaleRing) {
				t.Errorf("%s with another placement hash: %v", method, err)
			}
		}

		w.unsettled = false
		w.spread()
		for method, err := range ask(ring.PartitionVersion{
			Partition:     0,
			PlacementHash: w.current().Placement(0).Hash,
		}) {
			if !slices.Contains(w.current().Placement(0).Owners, w.IDs[idle]) && !errors.Is(err, replica.ErrStaleRing) {
				t.Errorf("%s with owners: %v", method, err)
			}
		}
	})
}
