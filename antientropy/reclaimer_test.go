package antientropy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/storetest"
	"starling/store/version"
)

// Old replicas are dropped once every owner has their data, despite network failures and placement
// changes. Current replicas are kept.
func TestOldReplicasAreDroppedOnceOwnersHaveTheData(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
				rng := rand.New(rand.NewPCG(seed, 3))
				w.scatter(rng, 400)
				w.nothingIsLost()

				kept := map[int]int{}
				for p := range partitions {
					if !slices.Contains(w.away, p) {
						kept[p] = len(w.old.Entries(uint32(p)))
					}
				}

				if n := w.p.Remaining(); n != len(w.away) {
					t.Errorf("%d copies remain, want %d", n, len(w.away))
				}

				w.Net.SetDelay(time.Millisecond)
				// Inject random events during the reclaimer's requests.
				w.before = func(to ring.NodeID, _ string) {
					w.mu.Lock()
					defer w.mu.Unlock()

					switch rng.IntN(60) {
					case 0:
						w.Net.SetFault(rpctest.Down, to)
					case 1:
						w.epoch++
						w.views[rng.IntN(5)].set(w.restingView(w.epoch))
					default:
						w.Reconnect(to)
					}
				}

				for range 20 { // the others learn of an epoch a while later
					w.run(3 * time.Second)
					w.mu.Lock()
					w.everybody(w.restingView(w.epoch))
					w.mu.Unlock()
				}

				w.before = nil
				w.Reconnect(w.IDs...)
				w.run(time.Minute)
				if parts := w.left(); len(parts) > 0 || w.p.Remaining() != 0 {
					t.Errorf("copies of %v are left, %d remain", parts, w.p.Remaining())
				}

				for p, n := range kept {
					if got := len(w.old.Entries(uint32(p))); got < n {
						t.Errorf("%d of %d keys are left of partition %d, which is to be kept", got, n, p)
					}
				}

				if n := int(testutil.ToFloat64(w.p.metrics.dropped)); n != len(w.away) || len(w.seen.pushed) == 0 {
					t.Errorf("%d of %d copies dropped, %d keys pushed", n, len(w.away), len(w.seen.pushed))
				}
			})
		})
	}
}

// A digest collision must not hide keys that an owner lacks.
func TestDigestCollisionDoesNotHideMissingKeys(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 1)), 100)
		w.nothingIsLost()
		times := map[ring.NodeID]int{}
		w.forgeKeys = func(to ring.NodeID, page *KeysPage) {
			times[to]++
			if times[to]%2 == 1 {
				*page = KeysPage{}
			}
		}

		w.run(time.Minute)
		if parts := w.left(); len(parts) > 0 && w.kept(waitFailed) != len(parts) {
			t.Errorf("copies of %v are left", parts)
		}
	})
}

func TestUnreachableOwnerPreventsDrop(t *testing.T) {
	for name, fail := range map[string]func(w *reclaimWorld, id ring.NodeID){
		"down": func(w *reclaimWorld, id ring.NodeID) { w.Disconnect(id) },
		"hung": func(w *reclaimWorld, id ring.NodeID) { w.Net.SetFault(rpctest.Hung, id) },
	} {
		t.Run(name, func(t *testing.T) {
			shortTimeout := func(o *ReclaimerOptions) { o.CallTimeout = time.Second }
			withFormerOwner(t, shortTimeout, func(t *testing.T, w *reclaimWorld) {
				w.scatter(rand.New(rand.NewPCG(1, 2)), 200)
				w.nothingIsLost()
				away := w.IDs[4]
				var stays []int
				for _, p := range w.away {
					if slices.Contains(w.old.view.View().Placement(p).Owners, away) {
						stays = append(stays, p)
					}
				}

				fail(w, away)
				w.run(30 * time.Second)
				if left := w.left(); !slices.Equal(left, stays) || len(stays) == 0 || len(stays) == len(w.away) {
					t.Errorf("copies of %v are left of %v, want %v", left, w.away, stays)
				}
				if n := w.kept(waitUnreachable); n != len(stays) {
					t.Errorf("%d copies wait for an owner, want %d", n, len(stays))
				}

				// A hung owner costs one call per round, not one per replica.
				if looks := 10; w.seen.calls["keys"] > 100+looks*len(stays) {
					t.Errorf("%d calls", w.seen.calls["keys"])
				}

				w.Reconnect(away)
				w.run(10 * time.Second)
				if left := w.left(); len(left) > 0 {
					t.Errorf("copies of %v are left", left)
				}
			})
		})
	}
}

// An old replica is kept while the partition has pending or outgoing nodes, or no owner.
func TestNoDropDuringTransfer(t *testing.T) {
	for name, settled := range map[string]func(targets []ring.NodeID, id ring.NodeID) bool{
		"pending":  func(targets []ring.NodeID, id ring.NodeID) bool { return slices.Contains(targets[:2], id) },
		"outgoing": func(_ []ring.NodeID, id ring.NodeID) bool { return id != nodeID(0) },
		"no owner": func([]ring.NodeID, ring.NodeID) bool { return false },
	} {
		t.Run(name, func(t *testing.T) {
			withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
				w.scatter(rand.New(rand.NewPCG(1, 3)), 200)
				r := w.ringOf(5)
				w.everybody(ringtest.NewView(r, func(id ring.NodeID, p int) bool { return settled(r.Targets(p), id) }))
				w.run(10 * time.Second)
				if left := w.left(); len(left) != len(w.away) || len(w.seen.calls) != 0 {
					t.Errorf("%v left of %v, %v", left, w.away, w.seen.calls)
				}
				if n := w.kept(waitMoving); n != len(w.away) {
					t.Errorf("%d replicas wait for the transfer to finish, want %d", n, len(w.away))
				}
			})
		})
	}
}

// Old replicas are dropped together while a transfer continues, but a stalled transfer does not
// keep them forever.
func TestDropsAreBatchedWhileOtherPartitionsMove(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		defer w.Run(w.p.Run)()
		time.Sleep(3 * time.Second) // The first round finds nothing.
		w.scatter(rand.New(rand.NewPCG(1, 3)), 200)
		r := w.ringOf(5)
		w.everybody(ringtest.NewView(r, func(id ring.NodeID, p int) bool {
			return slices.Contains(r.Targets(p), id) && (slices.Contains(w.away, p) || id == w.old.id)
		}))

		w.wantDelayedDrops(t)
	})
}

// wantDelayedDrops checks that the old replicas are dropped only after transferInterval.
func (w *reclaimWorld) wantDelayedDrops(t *testing.T) {
	t.Helper()

	time.Sleep(transferInterval / 2)
	if len(w.left()) != len(w.away) {
		t.Errorf("only %v of %v are left, want no drops yet", w.left(), w.away)
	}

	time.Sleep(transferInterval)
	if len(w.left()) > 0 {
		t.Errorf("%v are left, want none", w.left())
	}
}

// A new epoch alone makes no replica old, so it does not start a round. The test writes rows
// directly to the store in order to observe the rounds.
func TestRoundsAreRareAtRest(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		defer w.Run(w.p.Run)()
		time.Sleep(3 * time.Second) // The first round finds nothing.
		w.scatter(rand.New(rand.NewPCG(1, 3)), 200)
		w.everybody(w.restingView(1))

		w.wantDelayedDrops(t)
	})
}

// If the placement changes after the last owner was compared, nothing is dropped, even if the
// placement has changed back by then.
func TestPlacementChangePreventsDrop(t *testing.T) {
	for name, change := range map[string]func(w *reclaimWorld){
		"another": func(w *reclaimWorld) { w.old.view.set(w.restingView(1)) },
		"changed and changed back": func(w *reclaimWorld) {
			w.old.view.set(w.restingView(1))
			w.old.view.set(w.restingView(0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
				w.scatter(rand.New(rand.NewPCG(1, 4)), 200)
				p := uint32(w.away[0])
				last := w.old.view.View().Placement(int(p)).Owners[2]
				w.forgeKeys = func(to ring.NodeID, _ *KeysPage) {
					if to == last {
						change(w)
					}
				}

				w.old.beforeDrop(func(uint32) error { t.Error("it was dropped"); return nil })
				if err := w.p.reclaim(t.Context(), p, newReclaimRound(w.p)); !errors.Is(err, replica.ErrStaleRing) {
					t.Errorf("part: %v", err)
				}

				w.forgeKeys = nil
				w.old.Before(store.CallDrop, nil)
				w.everybody(w.restingView(2))
				w.run(10 * time.Second)
				if left := w.left(); len(left) > 0 {
					t.Errorf("copies of %v are left", left)
				}
			})
		})
	}
}

func TestDropUnderStalePlacementIsRejected(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 5)), 200)
		// The placement changed after the last check.
		w.old.beforeDrop(func(uint32) error { return replica.ErrStaleRing })
		w.run(5 * time.Second)
		if left := w.left(); len(left) != len(w.away) || w.kept(waitPlacement) != len(w.away) {
			t.Errorf("%v left of %v, %d wait for the placement", left, w.away, w.kept(waitPlacement))
		}
	})
}

// A purge runs during the handover. It deletes the rows of former owners before the rows of current
// owners, so purged keys are not pushed back.
func TestOldReplicaDoesNotResurrectPurgedKeys(t *testing.T) {
	for _, when := range []string{"before the keys are listed", "after"} {
		t.Run(when, func(t *testing.T) {
			withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
				p := uint32(w.away[0])
				var ref object.Ref
				for k := 0; ref.Key == "" || ref.Partition != p; k++ {
					key := fmt.Sprint("k", k)
					ref = object.Ref{Partition: uint32(ring.Partition("b", key, partitions)), Bucket: "b", Key: key}
				}

				stale := storetest.Written(t, storetest.Value(1, 1))
				w.old.MustMerge(ref, stale)
				for _, owner := range w.ownersNow(p) {
					owner.MustMerge(ref, storetest.Written(t, storetest.Value(1, 1), storetest.Tombstone(1, 2)))
				}

				purge := func() {
					w.old.Remove(ref)
					for _, owner := range w.ownersNow(p) {
						owner.Remove(ref)
					}
				}

				if when == "after" {
					w.forgeKeys = func(ring.NodeID, *KeysPage) { purge() }
				} else {
					w.before = func(_ ring.NodeID, method string) {
						if method == "keys" {
							purge()
						}
					}
				}

				_ = w.p.reclaim(t.Context(), p, newReclaimRound(w.p))
				for _, owner := range w.ownersNow(p) {
					if o := owner.MustGet(ref); !o.Absent() {
						t.Errorf("%v has %v again", owner.id, o.Vector)
					}
				}
			})
		})
	}
}

// The reclaimer pauses between drops, and pauses longer on a busy node.
func TestDropsAreRateLimited(t *testing.T) {
	for pressure, within := range map[float64][2]time.Duration{
		0: {20 * time.Millisecond, 40 * time.Millisecond},
		1: {180 * time.Millisecond, 220 * time.Millisecond},
	} {
		t.Run(fmt.Sprint("pressure ", pressure), func(t *testing.T) {
			withFormerOwner(t, func(o *ReclaimerOptions) { o.Pressure = func() float64 { return pressure } },
				func(t *testing.T, w *reclaimWorld) {
					w.scatter(rand.New(rand.NewPCG(1, 6)), 50)
					var drops []time.Time
					w.old.beforeDrop(func(uint32) error { drops = append(drops, time.Now()); return nil })
					w.run(30 * time.Second)
					if len(drops) != len(w.away) {
						t.Fatalf("%d of %d copies dropped", len(drops), len(w.away))
					}

					for i := range drops[1:] {
						if pause := drops[i+1].Sub(drops[i]); pause < within[0] || pause > within[1] {
							t.Errorf("a pause of %v", pause)
						}
					}
				})
		})
	}
}

// An old replica is kept as long as an owner keeps reporting the pushed objects as new.
func TestOwnerThatLosesPushesPreventsDrop(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 7)), 100)
		for _, r := range w.stores[1:] {
			for p := range uint32(partitions) {
				for _, e := range r.Entries(p) {
					r.Remove(e.Ref)
				}
			}
		}

		// The owners acknowledge pushes without storing them.
		w.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			if q, ok := call.Request.(*PushRequest); ok {
				*call.Reply.(*uint32) = uint32(len(q.Entries))
				return nil
			}
			return next(ctx, call)
		})

		w.run(10 * time.Second)
		if left := w.left(); len(left) != len(w.away) || w.kept(waitFailed) != len(w.away) {
			t.Errorf("%v left of %v, %d failed", left, w.away, w.kept(waitFailed))
		}
	})
}

func TestReclaimerOptions(t *testing.T) {
	if _, err := NewReclaimer(ReclaimerOptions{}); err == nil {
		t.Error("no error without options")
	}

	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		o := w.p.opts
		o.Metrics = nil
		o.DropPause = -1
		if _, err := NewReclaimer(o); err == nil {
			t.Error("no error for a pause below zero")
		}
	})
}

// Old replicas are compared concurrently and dropped sequentially.
func TestOldReplicasAreComparedConcurrently(t *testing.T) {
	withFormerOwner(t, func(o *ReclaimerOptions) { o.Streams = 3 }, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 9)), 300)
		w.nothingIsLost()
		w.run(30 * time.Second)
		if left := w.left(); len(left) > 0 {
			t.Errorf("copies of %v are left", left)
		}
	})
}

// A damaged table can make partitions unreadable whose Merkle roots equal those of their owners.
func TestReadErrorIsNoReasonToDrop(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		for _, p := range w.away {
			if _, err := w.old.Root(uint32(p)); err != nil { // The store keeps the root in memory.
				t.Fatal(err)
			}
		}

		w.old.Fail(store.ErrCorrupt, store.CallScan)
		w.run(10 * time.Second)
		if n := testutil.ToFloat64(w.p.metrics.dropped); n > 0 || w.kept(waitFailed) != len(w.away) {
			t.Errorf("%v replicas were dropped, and %d of %d are kept", n, w.kept(waitFailed), len(w.away))
		}
	})
}

// Only the old replica knows that the put was replaced, and only the owners hold its other attempt.
func TestHandOverDropsLateAttempts(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		ref := object.Ref{Bucket: "b"}
		for ref.Key == "" || int(ref.Partition) != w.away[0] {
			ref.Key += "k"
			ref.Partition = uint32(ring.Partition(ref.Bucket, ref.Key, partitions))
		}

		overwrite := func(m *member, op byte) {
			_, err := m.view.Store.Update(ref, object.OpID{op},
				func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
					return o.Vector, object.Sibling{Attempt: object.AttemptFirst, ModifiedMS: int64(op)}, nil
				})
			if err != nil {
				t.Fatal(err)
			}
		}

		owner := w.ownersNow(ref.Partition)[0]
		overwrite(owner, 1)
		for op := range byte(10) {
			overwrite(w.old, op+1)
		}

		w.run(time.Minute)
		if got := owner.MustGet(ref).Siblings; len(got) != 1 || got[0].Op != (object.OpID{10}) {
			t.Errorf("the owner has the siblings %+v, want only the last put", got)
		}
	})
}

// The keys that the owners list for a drop depend on the leaves in which the old replica differs,
// and not on what the old replica stores or on what the owners have gained elsewhere.
func TestDropListsOnlyTheLeavesThatMayLackData(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		const oldKeys, overwritten, newKeys = 100, 5, 400

		partition := uint32(w.away[0])
		refs := refsIn(w.away[0], partitions, oldKeys+newKeys)
		write := func(key int, seq uint64, nodes ...*member) (leaf int) {
			ref := refs[key]
			for _, n := range nodes {
				n.MustMerge(ref, written(t, 10, version.Dot{Actor: 1, Seq: seq}))
			}

			leaf, _, err := nodes[0].LeafOf(ref)
			if err != nil {
				t.Fatal(err)
			}
			return leaf
		}

		owners := w.ownersNow(partition)
		oldKeysIn, newKeysIn, isChanged := map[int]int{}, map[int]int{}, map[int]bool{}
		for key := range oldKeys {
			oldKeysIn[write(key, 1, append(owners, w.old)...)]++
		}
		for key := range overwritten {
			isChanged[write(key, 2, owners...)] = true
		}
		for key := range newKeys {
			leaf := write(oldKeys+key, 1, owners...)
			newKeysIn[leaf]++
			isChanged[leaf] = oldKeysIn[leaf] > 0
		}

		want := 0
		for leaf := range oldKeysIn {
			if isChanged[leaf] {
				want += len(owners) * (oldKeysIn[leaf] + newKeysIn[leaf])
			}
		}

		listed := 0
		w.forgeKeys = func(_ ring.NodeID, page *KeysPage) {
			for _, leaf := range page.Leaves {
				listed += len(leaf.Keys)
			}
		}

		w.nothingIsLost()
		w.run(time.Minute)
		if parts := w.left(); len(parts) > 0 || listed != want || listed > len(owners)*oldKeys {
			t.Errorf("copies of %v are left after %d keys were listed, want none after %d", parts, listed, want)
		}
	})
}

// The owners may have lost the writes that superseded an old replica's values. The old replica must
// not make such a key readable again, but the owner's other partitions must not wait.
func TestOldReplicaIsKeptUntilLossIsAccepted(t *testing.T) {
	withFormerOwner(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 2)), 400)
		w.nothingIsLost()

		damaged := uint32(w.away[0])
		owner := w.ownersNow(damaged)[0]
		entries := w.old.Entries(damaged)
		i := slices.IndexFunc(entries, func(e object.Entry) bool { return owner.MustGet(e.Ref).Absent() })
		lost := entries[i].Ref
		if err := owner.LostKeys().Add([]object.Ref{lost}, nil, damaged); err != nil {
			t.Fatal(err)
		}

		w.run(2 * transferInterval)
		if o, err := owner.Get(lost); !errors.Is(err, store.ErrCorrupt) {
			t.Errorf("the lost key reads %v with the error %v, want ErrCorrupt", o, err)
		}
		if left := w.left(); !slices.Equal(left, w.away[:1]) || w.kept(waitFailed) != 1 {
			t.Errorf("partitions %v are left and %d have failed, want only %d", left, w.kept(waitFailed), damaged)
		}

		if err := owner.LostKeys().Accept(); err != nil {
			t.Fatal(err)
		}

		w.run(2 * transferInterval)
		if left := w.left(); len(left) > 0 {
			t.Errorf("partitions %v are left after the loss was accepted", left)
		}
	})
}
