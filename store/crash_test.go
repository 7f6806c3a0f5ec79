package store

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/object"
	"starling/store/version"
)

var crashSeeds = flag.Int("store.crashseeds", 4, "random histories of TestCrashes")

const (
	crashPartitions = 3
	crashTargets    = 2
	crashKeys       = 8
	crashWriters    = 4
	crashSteps      = 30 // per writer
)

// attempt is a write that a store accepted, whether or not it was acknowledged.
type attempt struct {
	name    hintName // has no target unless the write is a hint
	value   string
	context version.Vector // the versions that the write superseded
	earlier []purgeAttempt // the purges attempted before the write began
}

// history is the oracle of the crash tests. It records every write attempted on one directory,
// across crashes. The data and each target's hints are tracked independently.
type history struct {
	mu        sync.Mutex
	writes    map[version.Dot]attempt
	byName    map[hintName][]version.Dot
	acked     map[version.Dot]bool
	delivered map[hintName]object.Object  // the objects that the hints' targets hold
	purges    map[hintName][]purgeAttempt // the attempted purges
	remote    uint64                      // the number of writes from other replicas
}

// purgeAttempt records an attempt to purge an object. If the object is missing later, the writes
// that it superseded still count as superseded. If the purge was to delete the row, the object's
// siblings count as dead.
type purgeAttempt struct {
	object.Object
	deleted bool
}

func newHistory() *history {
	return &history{
		writes:    map[version.Dot]attempt{},
		byName:    map[hintName][]version.Dot{},
		acked:     map[version.Dot]bool{},
		delivered: map[hintName]object.Object{},
		purges:    map[hintName][]purgeAttempt{},
	}
}

// past is the state that must survive a crash.
type past struct {
	acked     map[version.Dot]bool
	delivered map[hintName]object.Object
}

// crash simulates a power loss. It records acknowledged writes before the crash and delivered hints
// after it, because a hint may be deleted in between.
func (h *history) crash(cut func() *vfs.MemFS) (*vfs.MemFS, past) {
	p := h.past()
	fs := cut()
	p.delivered = h.past().delivered
	return fs, p
}

// past returns the state that must survive a clean shutdown.
func (h *history) past() past {
	h.mu.Lock()
	defer h.mu.Unlock()
	return past{maps.Clone(h.acked), maps.Clone(h.delivered)}
}

// tried records a write. Its dot must be new, and no previously purged object may cover it. A dot
// issued after the power loss is not on disk, but may have reached another replica.
func (h *history) tried(t testing.TB, d version.Dot, a attempt) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if _, ok := h.writes[d]; ok {
		t.Errorf("dot %v was issued twice", d)
	}

	for _, o := range a.earlier {
		if o.Vector.Covers(d) {
			t.Errorf("dot %v of %v is covered by the purged %v", d, a.name, o.Vector)
		}
	}

	h.writes[d] = a
	h.byName[a.name] = append(h.byName[a.name], d)
}

func (h *history) acknowledge(dots ...version.Dot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, d := range dots {
		h.acked[d] = true
	}
}

// nextRemote returns a blind write from another replica, with a new actor.
func (h *history) nextRemote(t testing.TB, name hintName, value string) object.Object {
	h.mu.Lock()
	h.remote++
	o := foreign(version.Actor(h.remote), 1, value)
	h.mu.Unlock()
	h.tried(t, o.Siblings[0].Dot, attempt{name: name, value: value})
	return o
}

// deliver merges a hint into its target's object.
func (h *history) deliver(name hintName, o object.Object) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.delivered[name] = object.Merge(h.delivered[name], o)
}

// purge deletes, purges or prunes a key, or merges a purged object back in. The purge needs no
// safety check, because no other replica has the key.
func (h *history) purge(t testing.TB, s *Store, rng *rand.Rand, ref object.Ref) {
	name := hintName{ref: ref}
	earlier := h.purgeAttemptsOf(name)
	old, err := s.Get(ref)
	if err != nil {
		t.Error(err)
		return
	}

	dead := len(modelDueTimes(object.Object{Siblings: old.Siblings})) > 0
	wait := noWait
	switch n := rng.IntN(8); {
	case n == 0:
		if len(earlier) > 0 {
			_, err = s.Merge(ref, earlier[rng.IntN(len(earlier))].Object)
		}
	case n == 1 && !dead: // Prune all actors that the siblings do not need.
		entries := slices.DeleteFunc(slices.Clone(old.Vector), func(d version.Dot) bool {
			return slices.ContainsFunc(old.Siblings, func(sib object.Sibling) bool { return sib.Dot.Actor == d.Actor })
		})
		h.purging(name, purgeAttempt{old, false})
		_, wait, err = s.Prune(ref, entries)
	case n < 6 && dead && !old.Absent():
		h.purging(name, purgeAttempt{old, true})
		_, wait, err = s.Purge(ref, old.Hash(ref.Bucket, ref.Key))
	default:
		sib := object.Sibling{Tombstone: n > 3, ModifiedMS: rng.Int64N(100), ExpiresMS: 1 + rng.Int64N(100)}
		var w object.WriteResult
		if w, err = s.Put(ref, old.Vector, sib); err == nil {
			h.tried(t, w.Dot, attempt{name: name, context: old.Vector, earlier: earlier})
			wait = w.Wait
			defer h.acknowledge(w.Dot)
		}
	}

	if err == nil {
		err = wait()
	}
	if err != nil {
		t.Error(err)
	}
}

// purging records an attempt to purge an object.
func (h *history) purging(name hintName, o purgeAttempt) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.purges[name] = append(h.purges[name], o)
}

// purgeAttemptsOf returns the purges attempted for a key so far.
func (h *history) purgeAttemptsOf(name hintName) []purgeAttempt {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.purges[name]
}

// dead reports whether a purged object held the write as a dead sibling, or superseded it.
func (h *history) dead(d version.Dot) bool {
	return slices.ContainsFunc(h.purges[h.writes[d].name], func(o purgeAttempt) bool {
		return o.deleted && hasDot(o.Object, d) || h.superseded(o.Object, d)
	})
}

// step performs one random write to the data or to a hint. It sometimes skips waiting for the sync.
func (h *history) step(t testing.TB, s *Store, rng *rand.Rand, ref object.Ref) {
	if rng.IntN(4) == 0 {
		h.purge(t, s, rng, ref)
		return
	}

	name := hintName{ref: ref}
	put := s.Put
	merge := s.Merge
	read := s.Get

	if rng.IntN(2) == 0 {
		name.target = testTarget(1 + rng.IntN(crashTargets))
		put = func(ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
			return s.hints.Put(name.target, ref, c, sib)
		}
		merge = func(ref object.Ref, o object.Object) (object.WriteResult, error) {
			return s.hints.Merge(name.target, ref, o)
		}
		read = func(ref object.Ref) (object.Object, error) { return hintOf(t, s, name), nil }
	}

	earlier := h.purgeAttemptsOf(name)
	value := fmt.Sprintf("%d-%s", rng.Uint32(), strings.Repeat("v", rng.IntN(3000)))
	var c version.Vector
	old, err := read(ref)
	if err != nil {
		t.Error(err)
		return
	}

	var w object.WriteResult
	switch n := rng.IntN(8); {
	case n < 2 && name.target != [16]byte{}:
		h.deliver(name, old)
		if _, err := s.hints.Drop(name.target, ref, old.Hash(ref.Bucket, ref.Key)); err != nil {
			t.Error(err)
		}
		return
	case n == 2: // Another replica sends the stored object back.
		w, err = merge(ref, old)
	case n == 3:
		w, err = merge(ref, h.nextRemote(t, name, value))
	default:
		if rng.IntN(3) > 0 || len(old.Siblings) > 5 {
			c = old.Vector
		}
		w, err = put(ref, c, object.Sibling{Value: []byte(value), Op: object.OpID{byte(rng.Uint32())}})
		if err == nil && w.Changed {
			h.tried(t, w.Dot, attempt{name: name, value: value, context: c, earlier: earlier})
		}
	}

	if err == nil && rng.IntN(4) > 0 {
		err = w.Wait()
		var dots []version.Dot
		for _, sib := range w.Object.Siblings {
			dots = append(dots, sib.Dot)
		}
		if err == nil {
			h.acknowledge(dots...) // The acknowledgment covers the whole object.
		}
	}

	if err != nil {
		t.Error(err)
	}
}

// check verifies a recovered store against the writes acknowledged before the crash. Each write
// must be present, superseded, or purged as dead. A hint may instead have been delivered.
func (h *history) check(t testing.TB, s *Store, p past) {
	t.Helper()
	if loss := s.LogLoss(); loss != "" {
		t.Errorf("a power failure was reported as data loss: %s", loss)
	}

	objects := checkHints(t, s)
	tombstones := int64(0)
	for p := range uint32(crashPartitions) {
		for ref, o := range checkPartition(t, s, p) {
			objects[hintName{ref: ref}] = o
			if onlyTombstones(o) {
				tombstones++
			}
		}
	}
	wantTombstones(t, s, tombstones)

	h.mu.Lock()
	defer h.mu.Unlock()

	for name, o := range objects {
		for _, sib := range o.Siblings {
			if a, ok := h.writes[sib.Dot]; !ok || a.name != name || a.value != string(sib.Value) {
				t.Errorf("%v holds %v with %.20q, which was never written", name, sib.Dot, sib.Value)
			}
		}
	}

	for name, o := range p.delivered {
		objects[name] = object.Merge(o, objects[name])
	}

	for d := range p.acked {
		a := h.writes[d]
		if o := objects[a.name]; !hasDot(o, d) && !h.superseded(o, d) && !h.dead(d) {
			t.Errorf("acknowledged write %v to %v is lost", d, a.name)
		}
	}
}

// superseded reports whether the object covers d because of a put that had seen it, directly or
// through puts that were superseded themselves.
func (h *history) superseded(o object.Object, d version.Dot) bool {
	if !o.Vector.Covers(d) {
		return false
	}

	for _, e := range h.byName[h.writes[d].name] {
		if e != d && h.writes[e].context.Covers(d) && (hasDot(o, e) || h.superseded(o, e)) {
			return true
		}
	}
	return false
}

func randomRef(rng *rand.Rand) object.Ref {
	return testRef(uint32(rng.IntN(crashPartitions)), key(rng.IntN(crashKeys)))
}

// run writes from several goroutines, and simulates a power loss while they run.
func (h *history) run(t testing.TB, s *Store, fs *vfs.MemFS, seed uint64) (after *vfs.MemFS, p past) {
	rng := rand.New(rand.NewPCG(seed, 0))
	cut := rng.IntN(crashWriters * crashSteps)
	kept := [...]int{0, 30, 70, 100}[rng.IntN(4)]
	power := func() *vfs.MemFS { return crash(fs, kept, seed) }
	var mu sync.Mutex
	done := 0

	for p := range uint32(crashPartitions) {
		mustRoot(t, s, p)
	}

	var wg sync.WaitGroup
	for g := range crashWriters {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(g+1)))
			for range crashSteps {
				h.step(t, s, rng, randomRef(rng))
				mu.Lock()
				done++
				if done == cut {
					after, p = h.crash(power)
				}
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	for p := range uint32(crashPartitions) {
		mustRoot(t, s, p)
	}

	if after == nil {
		after, p = h.crash(power)
	}
	return after, p
}

// TestCrashes runs random histories of writes, power losses and clean stops. Use -store.crashseeds
// to try more seeds.
func TestCrashes(t *testing.T) {
	for seed := range uint64(*crashSeeds) {
		h := newHistory()
		source := newRand(seed)
		fs := vfs.NewCrashableMem()
		rng := rand.New(rand.NewPCG(seed, 99))

		for boot := range uint64(4) {
			o := hinting(fs)
			o.Rand = source
			o.MemtableBytes = MinMemtableBytes
			o.Limits.Siblings = -1
			o.Durability = [...]Durability{Sync, Sync, Interval, None}[seed%4]
			s := mustOpen(t, o)
			if got := s.meta.Identity().Boot; got != boot+1 {
				t.Errorf("boot %d, want %d", got, boot+1)
			}
			if rng.IntN(2) == 0 {
				s.ConfirmIdentity()
			}

			after, p := h.run(t, s, fs, seed*100+boot)
			mustClose(t, s)
			if rng.IntN(4) == 0 {
				after, p = fs, h.past() // Use a clean shutdown instead.
			} else if o.Durability != Sync {
				p.acked = nil // Writes may be lost, but the remaining rows must be consistent.
			}

			fs = after
			o.FS = copyFS(after)
			s = mustOpen(t, o)
			h.check(t, s, p)

			mustClose(t, s)
			h.acked = make(map[version.Dot]bool)
			h.delivered = p.delivered
			h.acknowledge(slices.Collect(maps.Keys(p.acked))...)
		}

		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

// TestCrashAtEveryWrite runs one script and cuts the power before each of its
// writes to the file system: from creating the directory to the last close.
func TestCrashAtEveryWrite(t *testing.T) {
	h := newHistory()
	mem := vfs.NewCrashableMem()
	type moment struct {
		fs   *vfs.MemFS
		past past
		what string
		boot uint64 // the last boot number that Open returned
	}

	var mu sync.Mutex
	var moments []moment
	boot := uint64(0)
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose {
			mu.Lock()
			defer mu.Unlock()
			n := uint64(len(moments))
			after, p := h.crash(func() *vfs.MemFS { return crash(mem, [...]int{0, 50, 100}[n%3], n) })
			moments = append(moments, moment{after, p, fmt.Sprintf("op %d on %s", op.Kind, op.Path), boot})
		}
		return nil
	}))

	source := newRand(1)
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2 {
		o := hinting(fs)
		o.Rand = source
		s := mustOpen(t, o)

		mu.Lock()
		boot = s.meta.Identity().Boot
		mu.Unlock()

		for i := range 8 {
			h.step(t, s, rng, testRef(uint32(i%2), key(i%3)))
		}

		if err := s.meta.Save("m", []byte("saved")); err != nil {
			t.Fatal(err)
		}
		mustClose(t, s)
	}

	t.Logf("%d moments", len(moments))
	for i, m := range moments {
		o := small(m.fs)
		o.Rand = source
		s, err := Open(o)
		if err != nil {
			t.Fatalf("moment %d, before %s: %v", i, m.what, err)
		}
		if id := s.meta.Identity(); id.Boot <= m.boot {
			t.Errorf("boot %d after boot %d was served", id.Boot, m.boot)
		}
		h.check(t, s, m.past)

		w := mustPut(t, s, testRef(0, "after"), nil, "v")
		h.tried(t, w.Dot, attempt{name: hintName{ref: testRef(0, "after")}, value: "v"})
		mustClose(t, s)
		if t.Failed() {
			t.Fatalf("moment %d, before %s", i, m.what)
		}
	}
}

// markerWatch captures the possible crash states each time Pebble creates a marker file.
type markerWatch struct {
	*vfs.MemFS
	left []*vfs.MemFS
}

func (w *markerWatch) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.MemFS.Create(name, c)
	for seed := uint64(0); seed < 40 && strings.Contains(name, "marker.manifest"); seed++ {
		w.left = append(w.left, crash(w.MemFS, 50, seed))
	}
	return f, err
}

func TestPowerLossWhileTheManifestIsReplaced(t *testing.T) {
	fs := &markerWatch{MemFS: vfs.NewCrashableMem()}
	ref := testRef(0, "k")
	s := mustOpen(t, small(fs.MemFS))
	mustPut(t, s, ref, nil, "v")
	mustClose(t, s)
	mustClose(t, mustOpen(t, small(fs)))
	if len(fs.left) == 0 {
		t.Fatal("the manifest was not replaced")
	}

	for _, after := range fs.left {
		s := mustOpen(t, small(after))
		wantValues(t, mustGet(t, s, ref), "v")
		mustClose(t, s)
	}
}
