package gc

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/antientropy/purge"
	"starling/store"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

// asked returns the request for a key that a leader with the same view would send.
func (w *purgeWorld) asked(ref object.Ref, o object.Object, action purge.Action) purge.Request {
	pl := w.nodes[w.IDs[0]].replica.View().Placement(int(ref.Partition))
	return purge.Request{
		Partitions: []purge.Partition{{Number: ref.Partition, Layout: pl.LayoutHash(), Actors: action == purge.Prune}},
		Keys:       []purge.Key{{Ref: ref, Hash: o.Hash(ref.Bucket, ref.Key), Action: action, Vector: o.Vector}},
	}
}

func TestVerifyStates(t *testing.T) {
	ref := purgeRef(0)
	deleted := storetest.Written(t, storetest.Value(1, 1), storetest.Tombstone(1, 2))
	older := storetest.Written(t, storetest.Value(1, 1))
	newer := storetest.Written(t, storetest.Value(1, 1), storetest.Tombstone(1, 2), storetest.Value(1, 3))
	beside := storetest.Written(t, storetest.Value(2, 1))

	young := storetest.Written(t, storetest.Value(1, 1), object.Sibling{
		Dot:        storetest.Value(1, 2).Dot,
		Tombstone:  true,
		ModifiedMS: 1 << 60,
	})

	dropped := storetest.Written(t, object.Sibling{Dot: storetest.Value(1, 1).Dot, ExpiresMS: 1 << 60}).
		DropExpired(1<<60 + 1)
	to := func(o object.Object, action purge.Action) func(*purgeNode, *purge.Request) {
		return func(_ *purgeNode, q *purge.Request) {
			q.Keys[0].Hash = o.Hash(ref.Bucket, ref.Key)
			q.Keys[0].Vector = o.Vector
			q.Keys[0].Action = action
		}
	}

	for _, tc := range []struct {
		name  string
		other bool // The node is not an owner.
		holds object.Object
		spoil func(x *purgeNode, q *purge.Request)
		want  purge.State
	}{
		{name: "an owner that holds the object", holds: deleted, want: purge.Agreed},
		{name: "an owner that holds nothing", want: purge.Differs},
		{name: "an owner that holds something older", holds: older, want: purge.Differs},
		{name: "an owner that holds something newer", holds: newer, want: purge.Differs},
		{name: "an owner that holds something else", holds: beside, want: purge.Differs},
		{name: "a non-owner that holds nothing", other: true, want: purge.Agreed},
		{name: "a non-owner that holds the object", other: true, holds: deleted, want: purge.Agreed},
		{name: "a non-owner that holds something older", other: true, holds: older, want: purge.Agreed},
		{name: "a non-owner that holds something newer", other: true, holds: newer, want: purge.Differs},
		{name: "a non-owner that holds something else", other: true, holds: beside, want: purge.Differs},
		{
			name:  "a hint",
			holds: deleted,
			spoil: func(x *purgeNode, _ *purge.Request) { x.keepHint(ref) },
			want:  purge.Hinted,
		},
		{
			name:  "a hint on a non-owner",
			other: true,
			spoil: func(x *purgeNode, _ *purge.Request) { x.keepHint(ref) },
			want:  purge.Hinted,
		},
		{
			name:  "another placement",
			holds: deleted,
			spoil: func(_ *purgeNode, q *purge.Request) { q.Partitions[0].Layout++ },
			want:  purge.Rejected,
		},
		{
			name:  "an epoch not reached",
			holds: deleted,
			spoil: func(_ *purgeNode, q *purge.Request) { q.Epoch = 1 },
			want:  purge.Rejected,
		},
		{
			name:  "no such partition",
			holds: deleted,
			spoil: func(_ *purgeNode, q *purge.Request) {
				q.Partitions[0].Number = partitions
				q.Keys[0].Ref.Partition = partitions
			},
			want: purge.Rejected,
		},
		{
			name:  "a partition that is not named",
			holds: deleted,
			spoil: func(_ *purgeNode, q *purge.Request) { q.Keys[0].Ref.Partition++ },
			want:  purge.Rejected,
		},
		{
			name:  "a row that cannot be read",
			holds: deleted,
			spoil: func(x *purgeNode, _ *purge.Request) { x.Fail(store.ErrCorrupt, store.CallGet) },
			want:  purge.Rejected,
		},
		{
			name:  "a live object that is to be deleted",
			holds: newer,
			spoil: to(newer, purge.Delete),
			want:  purge.TooRecent,
		},
		{
			name:  "a tombstone that is young by this clock",
			holds: young,
			spoil: to(young, purge.Delete),
			want:  purge.TooRecent,
		},
		{
			name:  "a value that was dropped, and is young by this clock",
			holds: dropped,
			spoil: to(dropped, purge.Delete),
			want:  purge.TooRecent,
		},
		{name: "a live object that is to be pruned", holds: newer, spoil: to(newer, purge.Prune), want: purge.Agreed},
		{name: "a prune candidate with a newer write", holds: newer, spoil: to(older, purge.Prune), want: purge.Agreed},
		{
			name:  "a prune candidate that lacks a write",
			holds: older,
			spoil: to(newer, purge.Prune),
			want:  purge.Differs,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newPurgeWorld(t, 5)
			owners, others := w.owners(ref)
			x := owners[0]
			if tc.other {
				x = others[0]
			}
			if !tc.holds.Absent() {
				x.MustMerge(ref, tc.holds)
			}

			q := w.asked(ref, deleted, purge.Delete)
			if tc.spoil != nil {
				tc.spoil(x, &q)
			}

			reply, err := x.server.HandleVerify(t.Context(), q)
			if err != nil || len(reply.States) != 1 || reply.States[0] != tc.want {
				t.Errorf("answered %+v, %v; want state %d", reply, err, tc.want)
			}
			if x.Count(store.CallSync) == 0 {
				t.Error("the reported state was not synced")
			}
		})
	}
}

func TestVerifyReportsPresence(t *testing.T) {
	w := newPurgeWorld(t, 5)
	w.setEpoch(7)
	ref := purgeRef(0)
	o := w.deleted(ref)

	owners, others := w.owners(ref)
	for range 11 {
		owners[0].wroteHint(ref)
	}

	for _, tc := range []struct {
		name    string
		node    *purgeNode
		spoil   func(x *purgeNode, q *purge.Request)
		holding purge.Presence
		writes  uint64
	}{
		{"a row", owners[0], nil, purge.HasData, 11},
		{"nothing", others[0], nil, purge.NoData, 0},
		{"a hint of another key", others[0], func(x *purgeNode, _ *purge.Request) {
			x.keepHint(object.Ref{Partition: ref.Partition, Bucket: "b", Key: "other"})
		}, purge.HasData, 1},
		{"a hint that is written and delivered during the poll", others[1], func(x *purgeNode, _ *purge.Request) {
			x.Before(store.CallRoot, func(object.Ref) error { x.wroteHint(ref); return nil })
		}, purge.HasData, 0},
		{"an epoch not reached", owners[0], func(_ *purgeNode, q *purge.Request) { q.Epoch = 8 }, purge.Unknown, 0},
		{
			"damage",
			others[0],
			func(x *purgeNode, _ *purge.Request) { x.Fail(store.ErrCorrupt, store.CallRoot) },
			purge.Unknown,
			1,
		},
	} {
		q := w.asked(ref, o, purge.Delete)
		q.Epoch, q.Keys = 7, nil
		if tc.spoil != nil {
			tc.spoil(tc.node, &q)
		}

		reply, err := tc.node.server.HandleVerify(t.Context(), q)
		if err != nil || reply.Epoch != 7 || reply.Boot != 1 ||
			reply.Presence[0] != tc.holding || reply.HintWrites[0] != tc.writes {
			t.Errorf("%s: answered %+v, %v", tc.name, reply, err)
		}
	}

	_, err := owners[0].server.HandleVerify(t.Context(), purge.Request{Keys: make([]purge.Key, MaxPurgeKeys+1)})
	if err == nil {
		t.Error("a request with too many keys was accepted")
	}
}

func TestVerifyReturnsLiveActors(t *testing.T) {
	w := newPurgeWorld(t, 5)
	ref, other := purgeRef(0), purgeRef(1)
	o := storetest.Written(t, storetest.Value(3, 1), storetest.Value(4, 2))
	owners, others := w.owners(ref)

	// Each node has two actors in use: one for the partition, and one for a hint.
	inUse := map[*purgeNode][]version.Actor{}
	for _, x := range []*purgeNode{owners[0], others[0]} {
		beside := object.Ref{Partition: ref.Partition, Bucket: "b", Key: "beside"}
		hint, err := x.Hints().Put(nodeID(99), purgeRef(2), nil, object.Sibling{})
		if err != nil {
			t.Fatal(err)
		}
		inUse[x] = []version.Actor{x.put(beside).Dot.Actor, hint.Dot.Actor}
		x.MustMerge(ref, o)
	}

	for _, tc := range []struct {
		name string
		node *purgeNode
		req  purge.Request
		want []version.Actor
	}{
		{"an owner", owners[0], w.asked(ref, o, purge.Prune), append(inUse[owners[0]], 4)},
		{"another", others[0], w.asked(ref, o, purge.Prune), inUse[others[0]]},
		{"nothing to prune", owners[0], w.asked(other, o, purge.Delete), nil},
	} {
		reply, err := tc.node.server.HandleVerify(t.Context(), tc.req)
		slices.Sort(reply.Actors)
		slices.Sort(tc.want)
		if err != nil || !slices.Equal(reply.Actors, tc.want) {
			t.Errorf("%s names %v, %v; want %v", tc.name, reply.Actors, err, tc.want)
		}
	}

	// Neither a store nor an object can have MaxActors actors, so they come from the siblings of
	// four keys.
	req := w.asked(ref, o, purge.Prune)
	for k := range 4 {
		var many object.Object
		for i := range MaxActors / 4 {
			dot := version.Dot{Actor: version.Actor(10 + k*MaxActors/4 + i), Seq: 1}
			many.Vector = append(many.Vector, dot)
			many.Siblings = append(many.Siblings, object.Sibling{Dot: dot})
		}
		key := keyIn(int(ref.Partition), k)
		owners[0].MustMerge(key, many)
		req.Keys = append(req.Keys, purge.Key{Ref: key, Action: purge.Prune})
	}

	reply, err := owners[0].server.HandleVerify(t.Context(), req)
	if err != nil || len(reply.Actors) > 0 || reply.Presence[0] != purge.Unknown {
		t.Errorf("with too many actors: holding %d, %d actors, %v", reply.Presence[0], len(reply.Actors), err)
	}
}

func TestPurgeAtOneNode(t *testing.T) {
	ref := purgeRef(0)
	deleted := storetest.Written(t, storetest.Value(1, 1), storetest.Tombstone(2, 2))
	older := storetest.Written(t, storetest.Value(1, 1))
	beside := storetest.Written(t, storetest.Value(3, 1))
	live := storetest.Written(t, storetest.Value(1, 1), storetest.Value(2, 2))
	pruned := object.Object{Vector: version.Vector{{Actor: 2, Seq: 2}}, Siblings: live.Siblings}
	entries := func(_ *purgeNode, q *purge.Request) { q.Keys[0].Vector = version.Vector{{Actor: 1, Seq: 1}} }

	for _, tc := range []struct {
		name        string
		other       bool
		holds, left object.Object
		of          object.Object // the object that the request refers to
		action      purge.Action
		spoil       func(x *purgeNode, q *purge.Request)
		done        uint32
	}{
		{name: "an owner deletes it", holds: deleted, of: deleted, action: purge.Delete, done: 1},
		{name: "an owner has already deleted it", of: deleted, action: purge.Delete, done: 1},
		{name: "an owner keeps a newer write", holds: beside, left: beside, of: deleted, action: purge.Delete},
		{name: "an owner keeps a live value", holds: live, left: live, of: live, action: purge.Delete},
		{
			name:   "a non-owner deletes an older object",
			other:  true,
			holds:  older,
			of:     deleted,
			action: purge.Delete,
			done:   1,
		},
		{name: "a non-owner has nothing", other: true, of: deleted, action: purge.Delete, done: 1},
		{
			name:   "a non-owner keeps an object that is not superseded",
			other:  true,
			holds:  beside,
			left:   beside,
			of:     deleted,
			action: purge.Delete,
		},
		{
			name:   "a non-owner deletes an object that owners prune",
			other:  true,
			holds:  older,
			of:     live,
			action: purge.Prune,
			done:   1,
		},
		{name: "an owner prunes it", holds: live, left: pruned, of: live, action: purge.Prune, done: 1, spoil: entries},
		{
			name:   "an owner has pruned it before",
			holds:  pruned,
			left:   pruned,
			of:     live,
			action: purge.Prune,
			done:   1,
			spoil:  entries,
		},
		{
			name:   "another placement",
			holds:  deleted,
			left:   deleted,
			of:     deleted,
			action: purge.Delete,
			spoil:  func(_ *purgeNode, q *purge.Request) { q.Partitions[0].Layout++ },
		},
		{
			name:   "an epoch not reached",
			holds:  deleted,
			left:   deleted,
			of:     deleted,
			action: purge.Delete,
			spoil:  func(_ *purgeNode, q *purge.Request) { q.Epoch = 1 },
		},
		{
			name:   "a gate that is closed",
			holds:  deleted,
			left:   deleted,
			of:     deleted,
			action: purge.Delete,
			spoil: func(x *purgeNode, q *purge.Request) {
				x.replica.SetBuckets(bucket.Registry{bucket.Record{Name: q.Keys[0].Ref.Bucket}.Drop([16]byte{1})}.Close(
					map[string]bool{q.Keys[0].Ref.Bucket: true}, [16]byte{1},
				))
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newPurgeWorld(t, 5)
			owners, others := w.owners(ref)
			x := owners[0]
			if tc.other {
				x = others[0]
			}
			if !tc.holds.Absent() {
				x.MustMerge(ref, tc.holds)
			}

			q := w.asked(ref, tc.of, tc.action)
			if tc.spoil != nil {
				tc.spoil(x, &q)
			}

			for range 2 { // a repetition changes nothing
				done, err := x.server.HandlePurge(t.Context(), q)
				if err != nil || done != tc.done || !x.MustGet(ref).Equal(tc.left) {
					t.Errorf("done with %d keys, %v; left %v", done, err, x.MustGet(ref))
				}
			}

			if tc.done > 0 && x.Count(store.CallSync) != 2 {
				t.Errorf("%d waits for durability", x.Count(store.CallSync))
			}
			if len(w.held) == 0 {
				t.Error("exchanges were not held")
			}
		})
	}
}

// A purge succeeds even if another leader bumps the epoch during it.
func TestPurgeWhileTheEpochIsBumped(t *testing.T) {
	w := newPurgeWorld(t, 4)
	ref := purgeRef(0)
	q := w.asked(ref, w.deleted(ref), purge.Delete)
	owners, _ := w.owners(ref)
	once := sync.OnceFunc(func() { w.setEpoch(5) })

	done, err := owners[0].server.HandlePurge(hookedContext{t.Context(), once}, q)
	if done != 1 || err != nil || !owners[0].MustGet(ref).Absent() {
		t.Errorf("purged %d keys, %v", done, err)
	}
}

func TestCandidatesArePaginated(t *testing.T) {
	w := newPurgeWorld(t, 5)
	x := w.nodes[w.IDs[2]]
	odd := []uint32{}
	for p := uint32(1); p < partitions; p += 2 {
		odd = append(odd, p)
	}

	want := 0
	for n := range 100 {
		ref := purgeRef(n)
		x.MustMerge(ref, storetest.Written(t, storetest.Tombstone(1, 1)))
		want += int(ref.Partition % 2)
	}

	var got, after object.Ref
	count := 0
	for {
		keys, next, err := x.server.candidates(t.Context(), odd, after, 7, 1<<20, unitWeight)
		if err != nil || len(keys) > 7 || count > want {
			t.Fatalf("%d candidates after %d, %v", len(keys), count, err)
		}

		for _, c := range keys {
			if got.Compare(c.Ref) >= 0 || c.Ref.Partition%2 == 0 {
				t.Fatalf("%v follows %v", c.Ref, got)
			}
			got = c.Ref
			count++
		}

		after = next
		if next == (object.Ref{}) {
			break
		}
	}

	if count != want || want < 20 {
		t.Errorf("%d candidates, want %d", count, want)
	}

	x.Fail(store.ErrCorrupt, store.CallScan)
	if _, _, err := x.server.candidates(t.Context(), odd, object.Ref{}, 7, 1<<20, unitWeight); err == nil {
		t.Error("an unreadable row was skipped")
	}
}

func TestCandidatePagesAreBoundedInBytes(t *testing.T) {
	w := newPurgeWorld(t, 1)
	x := w.nodes[w.IDs[0]]
	o := storetest.Written(t, storetest.Tombstone(1, 1))
	for n := range 150 {
		x.MustMerge(object.Ref{Bucket: "b", Key: fmt.Sprintf("%01000d", n)}, o)
	}

	keys, next, err := x.server.candidates(t.Context(), []uint32{0}, object.Ref{}, 1000, 100_000, unitWeight)
	if n := len(keys); err != nil || next != keys[n-1].Ref || n*1000 > 100_000 || n < 90 {
		t.Errorf("%d candidates, cursor %v, %v", n, next, err)
	}
}

func TestCandidatesThatAreDue(t *testing.T) {
	w := newPurgeWorld(t, 1)
	x := w.nodes[w.IDs[0]]
	ref := purgeRef(0)
	w.deleted(ref)

	now := time.UnixMilli(1).Add(time.Minute)
	for _, tc := range []struct {
		name string
		now  time.Time
		want int
	}{
		{"not yet", now, 0},
		{"old enough", now.Add(time.Millisecond), 1},
		{"an hour late by its clock", now.Add(-time.Hour), 0},
	} {
		x.server.opts.SteadyNow = func(time.Duration) time.Time { return tc.now }
		keys, _, err := x.server.candidates(t.Context(), []uint32{ref.Partition}, object.Ref{}, 7, 1000, unitWeight)
		if err != nil || len(keys) != tc.want {
			t.Errorf("%s: %d candidates, %v", tc.name, len(keys), err)
		}
	}
}

func TestPurgeServerOptions(t *testing.T) {
	w := newPurgeWorld(t, 1)
	x := w.nodes[w.IDs[0]]
	good := x.server.opts
	for name, spoil := range map[string]func(*PurgeServerOptions){
		"no copies":    func(o *PurgeServerOptions) { o.Replica = nil },
		"negative age": func(o *PurgeServerOptions) { o.MinAge = -1 },
	} {
		o := good
		spoil(&o)
		if _, err := NewPurgeServer(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func unitWeight(string) int { return 1 }

// The hint returns when the read error passes, and would then undo a purged delete.
func TestUnreadableHintBlocksThePurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPurgeWorld(t, 5)
		ref := purgeRef(0)
		q := w.asked(ref, w.deleted(ref), purge.Delete)
		_, others := w.owners(ref)
		x := others[0]

		value := storetest.Value(1, 1)
		value.Value = []byte("abcdefghijklmnopqrstuvwxyz") // has no repetition for compression to remove
		x.FailReadsOf(value.Value[4:22])
		_, err := x.Hints().Merge(w.IDs[0], ref, storetest.Written(t, value))

		// Persist flushes the hint only if there has been a removal.
		if err := errors.Join(err, x.DropPartition(ref.Partition), x.Persist(t.Context(), nil)); err != nil {
			t.Fatal(err)
		}
		if _, err := x.Hints().ForKey(ref); !errors.Is(err, store.ErrCorrupt) {
			t.Fatalf("reading the hint returns %v", err)
		}

		time.Sleep(time.Minute)
		if err := x.Repairer().Repair(t.Context(), x.Repairer().Damaged()[0], nil); err != nil {
			t.Fatal(err)
		}

		reply, err := x.server.HandleVerify(t.Context(), q)
		if err != nil || reply.Presence[0] != purge.HasData || reply.States[0] != purge.Rejected {
			t.Errorf("the reply is %+v, %v", reply, err)
		}
	})
}
