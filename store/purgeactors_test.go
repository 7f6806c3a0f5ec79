package store

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

// restartableStore is a store that can be restarted. It records every object that its key has held.
type restartableStore struct {
	t     *testing.T
	fs    *vfs.MemFS
	o     Options
	s     *Store
	ref   object.Ref
	dots  ledger
	dead  []object.Object
	actor version.Actor
}

func newRestartableStore(t *testing.T) *restartableStore {
	r := &restartableStore{t: t, fs: vfs.NewCrashableMem(), ref: testRef(1, "k"), dots: ledger{}}
	r.o = small(r.fs)
	r.o.Rand = newRand(1)
	r.s = mustOpen(t, r.o)
	t.Cleanup(func() { mustClose(t, r.s) })
	return r
}

// restart stops and reopens the store.
func (r *restartableStore) restart(clean, confirmIdentity bool) {
	r.t.Helper()
	after := r.fs
	if !clean {
		after = copyFS(r.fs)
	}

	mustClose(r.t, r.s)
	r.fs, r.o.FS = after, after
	r.s = mustOpen(r.t, r.o)
	if confirmIdentity {
		r.s.ConfirmIdentity()
	}
}

// put writes a value that must survive a merge with the purged objects in any order. It reports
// whether the write used the same actor as the previous put.
func (r *restartableStore) put(c version.Vector) (sameActor bool) {
	r.t.Helper()
	w := r.dots.put(r.t, r.s, r.ref, c)
	for _, dead := range r.dead {
		if dead.Vector.Covers(w.Dot) {
			r.t.Errorf("the dot %v is covered by %v", w.Dot, dead.Vector)
		}
		for _, o := range []object.Object{object.Merge(dead, w.Object), object.Merge(w.Object, dead)} {
			if !hasDot(o, w.Dot) {
				r.t.Errorf("merged with %v the new value is lost", dead.Vector)
			}
		}
	}

	sameActor = r.actor == w.Dot.Actor
	r.actor = w.Dot.Actor
	return sameActor
}

// purge deletes the key twice, as may happen to a busy key, and then purges it.
func (r *restartableStore) purge() {
	r.t.Helper()
	o := mustDelete(r.t, r.s, r.ref, 1).Object
	r.actor = o.Siblings[0].Dot.Actor
	mustPurge(r.t, r.s, r.ref, o)
	r.dead = append(r.dead, o)
}

func (r *restartableStore) lastDead() object.Object { return r.dead[len(r.dead)-1] }

// A key is purged and written again, with various events in between. A new dot must never be
// mistaken for an old dot. If the store remembers the purge, it also keeps the actor.
func TestActorsAfterPurge(t *testing.T) {
	between := map[string]func(r *restartableStore){
		"nothing":                             func(*restartableStore) {},
		"clean restart":                       func(r *restartableStore) { r.restart(true, true) },
		"clean restart, identity unconfirmed": func(r *restartableStore) { r.restart(true, false) },
		"unclean restart":                     func(r *restartableStore) { r.restart(false, true) },
		"clean, then unclean restart": func(r *restartableStore) {
			r.restart(true, true)
			r.restart(false, true)
		},
		"another key written": func(r *restartableStore) {
			r.dots.put(r.t, r.s, testRef(1, "other"), nil)
		},
		"partition dropped and bootstrapped": func(r *restartableStore) { r.drop() },
	}

	keeps := map[string]bool{"nothing": true, "another key written": true}
	again := map[string]func(r *restartableStore) bool{
		"put":            func(r *restartableStore) bool { return r.put(nil) },
		"put as deleted": func(r *restartableStore) bool { return r.put(r.lastDead().Vector) },
		"tombstone back, put": func(r *restartableStore) bool {
			mustMerge(r.t, r.s, r.ref, r.lastDead())
			return r.put(nil)
		},
		"put, tombstone back, put": func(r *restartableStore) bool {
			same := r.put(nil)
			mustMerge(r.t, r.s, r.ref, r.lastDead())
			return r.put(nil) && same
		},
		"tombstone back, purged again, put": func(r *restartableStore) bool {
			mustMerge(r.t, r.s, r.ref, r.lastDead())
			mustPurge(r.t, r.s, r.ref, r.lastDead())
			return r.put(nil)
		},
		"first tombstone back, put as deleted": func(r *restartableStore) bool {
			mustMerge(r.t, r.s, r.ref, r.dead[0])
			mustPurge(r.t, r.s, r.ref, r.dead[0])
			return r.put(r.lastDead().Vector)
		},
	}

	for name, between := range between {
		for what, again := range again {
			t.Run(name+"/"+what, func(t *testing.T) {
				r := newRestartableStore(t)
				r.put(nil)
				r.purge()
				r.put(nil)
				r.purge()
				between(r)
				if same := again(r); keeps[name] && !same {
					t.Error("the actor was retired although no write was lost")
				}
				checkPartition(t, r.s, 1)
			})
		}
	}
}

// drop drops the partition, as if another node had received a current copy of it.
func (r *restartableStore) drop() {
	if err := r.s.DropPartition(1); err != nil {
		r.t.Fatal(err)
	}
	mustMerge(r.t, r.s, testRef(1, "other"), foreign(9, 1, "v"))
}

// The store receives one of its own writes that is newer than the writes it purged.
func TestLostWriteAfterPurge(t *testing.T) {
	other := testRef(1, "other")
	for name, show := range map[string]func(r *restartableStore, d version.Dot){
		"of the key": func(r *restartableStore, d version.Dot) {
			mustMerge(r.t, r.s, r.ref, foreign(d.Actor, d.Seq+1, "lost"))
		},
		"of the key, far ahead": func(r *restartableStore, d version.Dot) {
			mustMerge(r.t, r.s, r.ref, foreign(d.Actor, d.Seq+1<<40, "lost"))
		},
		"of another key": func(r *restartableStore, d version.Dot) {
			mustMerge(r.t, r.s, other, foreign(d.Actor, d.Seq, "lost"))
		},
		"in a context": func(r *restartableStore, d version.Dot) {
			mustPut(r.t, r.s, other, r.lastDead().Vector, "v")
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRestartableStore(t)
			r.put(nil)
			r.purge()
			show(r, r.lastDead().Siblings[0].Dot)
			if r.put(nil) {
				t.Error("an actor that lost a write is still in use")
			}
		})
	}
}

// The store's own actor is pruned from an object that the store then writes again.
func TestPruneOwnActor(t *testing.T) {
	r := newRestartableStore(t)
	r.put(nil)
	o := mustMerge(t, r.s, r.ref, object.Object{
		Vector:   mustGet(t, r.s, r.ref).Vector.With(version.Dot{Actor: 9, Seq: 1}),
		Siblings: []object.Sibling{{Dot: version.Dot{Actor: 9, Seq: 1}, Value: []byte("over it")}},
	}).Object

	pruned, _, err := r.s.Prune(r.ref, o.Vector[slices.IndexFunc(o.Vector, func(d version.Dot) bool {
		return d.Actor != 9
	}):][:1])
	if !pruned || err != nil {
		t.Fatal(pruned, err)
	}

	r.dead = append(r.dead, o)
	if !r.put(nil) {
		t.Error("the actor was retired")
	}

	mustMerge(t, r.s, r.ref, o)
	r.put(nil)
	wantValues(t, mustGet(t, r.s, r.ref), "over it", "v", "v")
}
