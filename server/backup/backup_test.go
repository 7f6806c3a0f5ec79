package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/gossip/state"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/server/backup/archive"
	"starling/store"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/storetest"
	"starling/store/version"
)

// world has five members and one partition, which the first three own. A separate node runs the
// jobs. Requests are handled one at a time, and an event may occur between any two.
type world struct {
	*clustertest.Cluster
	t       *testing.T
	members []*Service
	runner  *Service
	epoch   uint64
	record  state.Member // holds the history of accepted losses

	mu    sync.Mutex
	fails map[ring.NodeID]error // the error for every request other than an inventory request
	calls int                   // the number of requests before the event
	event func()
	// before, unless nil, is called before every request. delay adds to the time that one takes.
	before func(*rpc.Endpoint)
	delay  func(to ring.NodeID, request any) time.Duration
}

func inWorld(t *testing.T, story func(w *world)) {
	synctest.Test(t, func(t *testing.T) { story(newWorld(t)) })
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, Cluster: clustertest.New(t, clustertest.Options{Nodes: 5, Partitions: 1, Sync: true})}
	w.Net.Intercept(w.intercept)
	o := Options{
		Archive:        archive.Config{Targets: []string{t.TempDir()}},
		BytesPerSecond: 1 << 30,
		Pressure:       func() float64 { return 0 },
		Replica:        replica.New(ring.NodeID{9}, storetest.Open(t).Store),
		Peers:          w.Net.Caller(ring.NodeID{9}),
		Membership:     w,
		Buckets:        w,
		Registers:      noRegisters{},
		Links:          noLinks{},
		OldMembers:     func() []string { return nil },
		Cluster:        func() string { return "c" },
		PeerName:       func(id ring.NodeID) string { return fmt.Sprint("n", id[0]) },
		Now:            time.Now,
		Logger:         slog.New(slog.DiscardHandler),
	}

	w.runner = New(o)
	w.runner.setOpen(true)
	for _, id := range slices.AppendSeq(w.Ring.Targets(0), clustertest.StableView(w.Ring, 0).Fallbacks(0)) {
		node := w.Nodes[slices.Index(w.IDs, id)]
		o.Replica, o.Peers = node.Replica, node.Peers
		member := New(o)
		w.Net.Serve(id, member.handlers...)
		w.members = append(w.members, member)
	}

	w.newEpoch(ring.NodeID{})
	return w
}

func (w *world) must(_ any, err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) id(i int) ring.NodeID     { return w.members[i].opts.Replica.Self() }
func (w *world) store(i int) *store.Store { return w.members[i].opts.Replica.Store }

func (w *world) newEpoch(leaving ring.NodeID) {
	w.epoch++
	r := clustertest.NewRing(w.t, w.Ring.Config(), len(w.IDs), leaving)
	v := ringtest.NewViewAtEpoch(r, w.epoch, func(id ring.NodeID, _ int) bool { return id != w.id(3) && id != w.id(4) })
	for _, s := range append(w.members, w.runner) {
		s.opts.Replica.SetView(v)
	}
}

func (w *world) intercept(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
	i := slices.IndexFunc(w.members, func(s *Service) bool { return s.opts.Replica.Self() == call.To })
	time.Sleep(time.Duration(1+i) * time.Millisecond) // gives concurrent requests a deterministic order
	if w.delay != nil {
		if err := sleep.For(ctx, w.delay(call.To, call.Request)); err != nil {
			return err
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.before != nil {
		w.before(call.Method)
	}

	w.calls--
	if w.calls == 0 {
		w.event()
	}

	if err := w.fails[call.To]; err != nil && call.Method != inventoryMethod.Endpoint {
		return err
	}
	return next(ctx, call)
}

func (*world) Refresh(context.Context, ring.NodeID) error { return nil }

func (w *world) MarkRewound([]string, string) error { return nil }

func (w *world) LossesAcceptedAfter(epoch uint64) []state.AcceptedLoss {
	return state.Map{Members: []state.Member{w.record}}.LossesAcceptedAfter(epoch)
}

func (*world) ChangeBuckets(
	_ context.Context, change func(bucket.Registry) (bucket.Registry, error),
) (bucket.Registry, []ring.NodeID, error) {
	g, err := change(nil)
	return g, nil, err
}

// noLinks implements [Links] for a cluster that has no linked buckets.
type noLinks struct{ Links }

func (noLinks) MarkRestored([]string) error { return nil }

// noRegisters simulates a cluster that has no linearizable buckets.
type noRegisters struct{ Registers }

func (noRegisters) EpochAbove(uint64) error { return nil }

// Empty reports that every bucket has keys.
func (noRegisters) Empty(context.Context, string) (bool, error) { return false, nil }

func (w *world) run(kind admin.JobKind) admin.BackupJob {
	j, err := w.runner.start(w.t.Context(), admin.BackupRequest{
		Kind:   kind,
		Target: w.runner.opts.Archive.Targets[0],
	}, false)
	w.must(j, err)
	<-j.ended
	return j.report()
}

// valueOf lists the partition and reads a key as a backup would, without writing a part.
func (w *world) valueOf(ref object.Ref) (value string) {
	d := &partitionBackup{backupRun: &backupRun{cluster: newCluster(&job{Service: w.runner})}, totals: totals{}}
	keys, err := d.list(w.t.Context(), 0, allLeaves(), new(listing), nil)
	w.must(keys, err)
	w.must(nil, d.copyChanged(w.t.Context(), keys))

	for text, o := range map[string]object.Object{"old": older, "new": newer} {
		if o.Hash(ref.Bucket, ref.Key) == keys[ref] {
			return text
		}
	}
	return ""
}

func (w *world) hold(ref object.Ref, o object.Object, members ...int) {
	for _, i := range members {
		written, err := w.store(i).Merge(ref, o)
		w.must(nil, errors.Join(err, written.Wait()))
	}
}

func (w *world) drop(i int) { w.must(nil, w.store(i).DropPartition(0)) }

func written(seq uint64, value string) object.Object {
	dot := version.Dot{Actor: 1, Seq: seq}
	return object.Object{
		Vector:   version.Vector{dot},
		Siblings: []object.Sibling{{Dot: dot, Value: []byte(value), Tombstone: value == ""}},
	}
}

var older, newer, tombstone = written(1, "old"), written(2, "new"), written(3, "")

// A write moves, or is purged, between any two requests of a backup.
func TestBackupIncludesWritesThatMove(t *testing.T) {
	inWorld(t, func(w *world) {
		ref := object.Ref{Bucket: "b", Key: "k"}
		hint := func(at int) { w.must(w.store(at).Hints().Merge(w.id(0), ref, newer)) }
		unhint := func(at int) { w.must(w.store(at).Hints().Drop(w.id(0), ref, newer.Hash(ref.Bucket, ref.Key))) }

		purge := func(members ...int) {
			for _, i := range members {
				o, _ := w.store(i).Get(ref)
				_, _, err := w.store(i).Purge(ref, o.Hash(ref.Bucket, ref.Key))
				w.must(nil, err)
			}
		}

		for _, c := range []struct {
			name, want    string
			before, event func()
		}{
			{"a hint is delivered", "new", func() { hint(4) }, func() { w.hold(ref, newer, 0); unhint(4) }},
			{"a leaving member moves a hint", "new", func() { hint(4); w.newEpoch(w.id(4)) }, func() {
				hint(3)
				unhint(4)
			}},
			{"a member begins to leave", "new", func() { hint(4) }, func() { w.newEpoch(w.id(4)); hint(3); unhint(4) }},
			{"a former owner hands over", "new", func() { w.hold(ref, newer, 3) }, func() {
				w.hold(ref, newer, 0, 1, 2)
				w.drop(3)
			}},
			{"an owner fails", "new", func() { w.hold(ref, newer, 1, 2) }, func() {
				w.fails = map[ring.NodeID]error{w.id(1): store.ErrCorrupt}
			}},
			{"a delete is purged", "", func() { w.hold(ref, tombstone, 1, 2) }, func() {
				w.newEpoch(ring.NodeID{})
				purge(0, 1, 2)
			}},
			{
				"a former owner is cleared",
				"",
				func() { w.hold(ref, older, 3); w.hold(ref, tombstone, 0, 1, 2) },
				func() { purge(3, 0, 1, 2) },
			},
		} {
			for n := 1; n == 1 || w.calls <= 0; n++ {
				w.newEpoch(ring.NodeID{})
				w.hold(ref, older, 0, 1, 2)
				c.before()
				w.calls = n
				w.event = c.event
				w.fails = nil
				if got := w.valueOf(ref); got != c.want {
					t.Errorf("%s before request %d: got %q, want %q", c.name, n, got, c.want)
				}

				purge(0, 1, 2, 3)
				unhint(3)
				unhint(4)
			}
		}
	})
}

// A restore does not write a key that already has the saved value. An interrupted restore can have
// left that value only in memory, or on fewer replicas than a moving partition requires.
func TestRestoreSkipsOnlyDurableKeys(t *testing.T) {
	inWorld(t, func(w *world) {
		ref := object.Ref{Bucket: "b", Key: "k"}
		w.hold(ref, older, 0, 1, 2)
		w.run(admin.JobCreate)

		for i := range 3 {
			w.drop(i)
			w.must(w.store(i).Merge(ref, older)) // The write is not synced, because nothing waits for it.
		}

		if job := w.run(admin.JobRestore); job.State != admin.JobDone || job.Equal != 1 {
			t.Fatalf("the restore ended as %+v", job)
		}

		for i := range 3 {
			if !w.store(i).IsDurable(ref) {
				t.Errorf("the restore succeeded before owner %d had synced the key", i)
			}
		}

		// With an outgoing replica, a write needs three acknowledgements.
		w.epoch++
		moving := ringtest.NewViewAtEpoch(w.Ring, w.epoch, func(id ring.NodeID, _ int) bool { return id != w.id(4) })
		for _, s := range append(w.members, w.runner) {
			s.opts.Replica.SetView(moving)
		}

		w.fails = map[ring.NodeID]error{w.id(2): store.ErrCorrupt, w.id(3): store.ErrCorrupt}
		if job := w.run(admin.JobRestore); job.State == admin.JobDone {
			t.Error("the restore succeeded with two of four replicas")
		}
	})
}

// An inventory omits a former owner whose Merkle root is empty, and does not search its tables.
func TestInventoryOmitsFormerOwnersWithoutKeys(t *testing.T) {
	inWorld(t, func(w *world) {
		const formerOwner = 3
		expect := func(state string, member int, want ...uint32) {
			t.Helper()
			h, err := w.members[member].handleInventory(w.t.Context(), inventoryRequest{Epoch: w.epoch})
			if err != nil || !slices.Equal(h.Rows, want) {
				t.Errorf("%s: got partitions %v and error %v, want %v", state, h.Rows, err, want)
			}
		}
		expect("an owner without keys", 0, 0)

		ref := object.Ref{Bucket: "b", Key: "k"}
		w.hold(ref, tombstone, formerOwner)
		expect("a former owner with a tombstone", formerOwner, 0)

		disk := w.Nodes[slices.Index(w.IDs, w.id(formerOwner))].Store
		disk.Fail(store.ErrCorrupt, store.CallRoot)
		expect("a former owner whose root is damaged", formerOwner, 0)

		disk.Before(store.CallRoot, nil)

		disk.Before(store.CallScan, func(object.Ref) error { t.Error("the inventory searched the tables"); return nil })
		_, _, err := w.store(formerOwner).Purge(ref, tombstone.Hash(ref.Bucket, ref.Key))
		w.must(nil, err)
		expect("a former owner after a purge", formerOwner)
	})
}

// Three owners and a former owner hold every combination of an old, a new and a concurrent large
// value.
func TestLargeValuesAreReadOnce(t *testing.T) {
	const size = 2 * bulkThreshold
	concurrent := written(1, strings.Repeat("c", size))
	concurrent.Vector[0].Actor, concurrent.Siblings[0].Dot.Actor = 2, 2
	versions := [...]object.Object{
		written(1, strings.Repeat("o", size)), written(2, strings.Repeat("n", size)), concurrent,
	}

	// A merge now prefers a copy without the value to the original.
	versions[1].Siblings[0].Attempt = object.AttemptFirst
	inWorld(t, func(w *world) {
		const n = len(versions)
		for combination := range n * n * n * n {
			ref := object.Ref{Bucket: "b", Key: fmt.Sprint(combination)}
			held := [...]int{combination % n, combination / n % n, combination / n / n % n, combination / n / n / n}
			var want object.Object
			for member, i := range held {
				w.hold(ref, versions[i], member)
				want = object.Merge(want, versions[i])
			}

			c := newCluster(&job{Service: w.runner})
			var got readResult
			w.must(nil, c.step(w.t.Context(), func(v *inventory) (err error) {
				got, err = c.read(w.t.Context(), v, []object.Ref{ref}, v.locate)
				return err
			}))

			if !reflect.DeepEqual(got.objects[0], want) {
				t.Errorf("versions %v: the result is not the merge of the replicas", held)
			}
			if isFirstComplete := want.Equal(versions[held[0]]); isFirstComplete && c.readBytes.Load() >= 2*size {
				t.Errorf("versions %v: read %d bytes for a value of %d", held, c.readBytes.Load(), size)
			}
		}
	})
}

// The rows of each replica, the hints and the inherited keys each exceed one range of leaves.
func TestLargePartitionIsProcessedInRanges(t *testing.T) {
	withFakeS3(t, "ranges", func(s *site) {
		for _, m := range append(s.members, s.runner) {
			m.pageBytes = 1 << 10
		}

		const n = 100
		each := func(prefix string, do func(object.Ref)) {
			for i := range n {
				do(object.Ref{Bucket: "b", Key: fmt.Sprint(prefix, i)})
			}
		}
		wantBounded := func() {
			keys, err := newCluster(&job{Service: s.runner}).list(s.t.Context(), 0, allLeaves(), new(listing), nil)
			if err != nil || len(keys) == 0 || len(keys) > 2*s.runner.rangeBytes()/keyCost {
				s.t.Fatalf("the first range has %d keys (error: %v)", len(keys), err)
			}
		}
		wantCopied := func(want int64) {
			if job := s.succeeds(incremental); job.Keys != want {
				s.t.Fatalf("got %+v, want %d keys", job, want)
			}
		}

		each("hinted", func(ref object.Ref) { s.must(s.store(4).Hints().Merge(s.id(0), ref, older)) })
		wantBounded()
		each("same", func(ref object.Ref) { s.hold(ref, older, 0, 1, 2) })
		each("changed", func(ref object.Ref) { s.hold(ref, older, 0, 1, 2) })
		wantBounded()
		wantCopied(3 * n)
		wantCopied(0)

		each("changed", func(ref object.Ref) { s.hold(ref, newer, 1) })
		each("added", func(ref object.Ref) { s.hold(ref, older, 2) })
		wantCopied(2 * n)

		each("unsaved", func(ref object.Ref) { s.hold(ref, older, 0, 1, 2) })
		job := s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, Buckets: []string{"b"}, Rewind: true})
		if job.TotalKeys != 4*n || job.Equal != 4*n || job.Keys != 0 || job.Deleted != n {
			s.t.Errorf("rewind: %+v", job)
		}
	})
}

// One of two owners has every strict write only if no write had a third replica in its quorum.
func TestBackupWithOneOfTwoOwners(t *testing.T) {
	third := clustertest.NodeID(2)
	for name, test := range map[string]struct {
		nodes, replicas                 int
		isLeaving, hasLoss, wantsQuorum bool
	}{
		"the cluster has two members":  {nodes: 2, replicas: 3, wantsQuorum: true},
		"the cluster has two replicas": {nodes: 2, replicas: 2, hasLoss: true, wantsQuorum: true},
		"a third member is leaving":    {nodes: 3, replicas: 3, isLeaving: true},
		"a third member is joining":    {nodes: 3, replicas: 3},
		"a third member has been lost": {nodes: 2, replicas: 3, hasLoss: true},
	} {
		var leaving []ring.NodeID
		if test.isLeaving {
			leaving = append(leaving, third)
		}

		r := clustertest.NewRing(t, ring.Config{Partitions: 1, Replicas: test.replicas}, test.nodes, leaving...)
		isInSync := func(id ring.NodeID, _ int) bool { return id != third || test.isLeaving }
		v := inventory{view: ringtest.NewViewAtEpoch(r, 1, isInSync).WithLostData(test.hasLoss)}
		v.missed = map[ring.NodeID]error{clustertest.NodeID(1): rpc.ErrUnreachable, third: rpc.ErrUnreachable}

		if _, err := v.locate(0); (err == nil) != test.wantsQuorum {
			t.Errorf("%s: got the error %v, want a quorum: %v", name, err, test.wantsQuorum)
		}
	}
}

// A leave cannot finish while an owner is down. The other owner and the leaving member have every
// strict write between them, so backups must continue.
func TestBackupCountsALeavingMember(t *testing.T) {
	r := clustertest.NewRing(t, ring.Config{Partitions: 1, Replicas: 3}, 3, clustertest.NodeID(2))
	v := inventory{view: ringtest.NewViewAtEpoch(r, 1, func(ring.NodeID, int) bool { return true })}

	for down := range 3 {
		v.missed = map[ring.NodeID]error{clustertest.NodeID(down): rpc.ErrUnreachable}
		if at, err := v.locate(0); err != nil || len(at[replicaRows]) != 2 {
			t.Errorf("without member %d, got the replicas %v and the error %v", down, at[replicaRows], err)
		}
	}
}

// A strict write may have been on only the second member and in the lost log of the third.
func TestBackupAfterALeavingMemberHasLostItsLog(t *testing.T) {
	second, third := clustertest.NodeID(1), clustertest.NodeID(2)
	for _, leaving := range [][]ring.NodeID{{third}, {second, third}} {
		r := clustertest.NewRing(t, ring.Config{Partitions: 1, Replicas: 3}, 3, leaving...)
		v := inventory{view: ringtest.NewViewAfterLogLoss(r, third)}
		if _, err := v.locate(0); err != nil {
			t.Errorf("%d leaving: with all members, got %v", len(leaving), err)
		}

		v.missed = map[ring.NodeID]error{second: rpc.ErrUnreachable}
		if _, err := v.locate(0); err == nil {
			t.Errorf("%d leaving: the backup has a quorum without the second member", len(leaving))
		}
	}
}

// The hints, keys and bytes each exceed one page. Then too few owners respond.
func TestPagesAndQuorums(t *testing.T) {
	inWorld(t, func(w *world) {
		const pageBytes = 4 << 10
		for _, s := range w.members {
			s.pageBytes = pageBytes
		}

		const hints, large = pageBytes/keyCost + 2, 5
		for i := range hints {
			w.must(w.store(4).Hints().Merge(w.id(min(i, 1)), object.Ref{Bucket: "h", Key: fmt.Sprint(i)}, newer))
		}

		for i := range large {
			w.hold(object.Ref{Bucket: "b", Key: fmt.Sprint(i)}, written(1, strings.Repeat("v", pageBytes/2)), i%2)
		}

		const long = pageBytes/store.MaxKeyBytes + 1
		for i := range long {
			w.hold(object.Ref{Bucket: "l", Key: fmt.Sprintf("%*d", store.MaxKeyBytes, i)}, newer, 0)
		}

		if job := w.run(admin.JobCreate); job.State != admin.JobDone || job.Keys != hints+large+long {
			t.Errorf("backup: %+v", job)
		}

		w.drop(1)
		w.record.RecordAcceptedLoss(state.NewAcceptedLoss(w.epoch+1, nil, []int{0}))
		if job := w.run(admin.JobRestore); job.State != admin.JobDone ||
			job.Keys != large/2 || job.Keys+job.Equal != hints+large+long {
			t.Errorf("restore: %+v", job)
		}
		if root, _ := w.store(2).Root(0); root.Keys < large+long {
			t.Errorf("the restore has left a replica with %d keys", root.Keys)
		}

		w.fails = map[ring.NodeID]error{w.id(0): store.ErrCorrupt, w.id(1): rpc.ErrOverloaded}
		_, err := newCluster(&job{Service: w.runner}).list(w.t.Context(), 0, allLeaves(), new(listing), []string{"b"})
		if err == nil {
			t.Error("one of three owners was accepted as a quorum")
		}
	})
}

func TestKeysInDoubtAreMarked(t *testing.T) {
	inWorld(t, func(w *world) {
		ref := func(key string) object.Ref { return object.Ref{Bucket: "b", Key: key} }
		latest := func() admin.Backup {
			b, err := w.runner.Show(w.t.Context(), w.runner.opts.Archive.Targets[0], w.run(admin.JobCreate).Backup)
			w.must(b, err)
			return b
		}

		w.hold(ref("stale"), older, 0, 1, 2)
		w.hold(ref("intact"), older, 0, 1, 2)
		w.must(nil, w.store(0).LostKeys().Add([]object.Ref{ref("stale"), ref("missing")}, nil))
		if b := latest(); b.KeysInDoubt != 2 || b.PartitionsInDoubt != 0 {
			t.Errorf("with two lost keys: %+v", b)
		}

		w.must(nil, w.store(0).LostKeys().Accept())

		for i := range 3 {
			w.drop(i)
		}

		w.hold(ref("missing"), newer, 0, 1, 2)
		w.hold(ref("later"), newer, 0, 1, 2)
		j, err := w.runner.start(w.t.Context(), admin.BackupRequest{
			Kind:   admin.JobRestore,
			Target: w.runner.opts.Archive.Targets[0],
			Rewind: true,
		}, false)
		w.must(j, err)
		<-j.ended

		job := j.report()
		if job.Keys != 2 || job.InDoubt != 1 || job.Deleted != 1 || w.valueOf(ref("missing")) != "new" {
			t.Errorf("want a rewind that reports one key in doubt and does not delete the other: %+v", job)
		}

		if b := latest(); b.KeysInDoubt+b.PartitionsInDoubt != 0 {
			t.Errorf("after the loss was accepted: %+v", b)
		}

		w.must(nil, w.store(1).LostKeys().Add(nil, []uint32{0}))
		if b := latest(); b.PartitionsInDoubt != 1 {
			t.Errorf("with lost keys whose names are unknown: %+v", b)
		}

		w.must(nil, w.store(1).LostKeys().Accept())
		local := w.runner.opts.Replica
		local.SetView(local.View().WithLogLosses(map[int]ring.LogLoss{0: ring.MajorityLost}))
		if b := latest(); b.PartitionsInDoubt != 1 {
			t.Errorf("after most owners lost their log: %+v", b)
		}

		// Source: docs/operate/backup.md. The bucket is not linearizable.
		local.SetView(local.View().WithLogLosses(map[int]ring.LogLoss{0: ring.QuorumIntact}).
			WithPartitionsInDoubt([]int{0}))
		if b := latest(); b.PartitionsInDoubt != 1 {
			t.Errorf("after two owners were removed: %+v", b)
		}
	})
}

func TestSelectReusable(t *testing.T) {
	parts := []oldPart{
		{bytes: archive.PartBytes, used: archive.PartBytes / 2},
		{bytes: archive.PartBytes, used: archive.PartBytes/2 - 1},
	}

	for i := range maxSmallParts {
		parts = append(parts, oldPart{bytes: 10 + i, used: 10 + i})
	}

	parts = selectReusable(parts)
	if len(parts) != 1+maxSmallParts {
		t.Errorf("%d parts are kept, want all but the one that is mostly dead", len(parts))
	}

	parts = selectReusable(append(parts, oldPart{bytes: 99, used: 99}))
	if len(parts) != 1+keptSmallParts || parts[1].bytes != 99 {
		t.Errorf("got %v, want the largest", parts)
	}
}

func TestRateLimit(t *testing.T) {
	for _, c := range []struct{ cores, own, heard, seconds float64 }{
		{2, 0, 0, 10}, {2, 0.5, 0, 166}, {64, 0.5, 0, 50}, {4, 0, 0.5, 83}, {4, 0.1, 1, 200},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newRateLimiter(1000, int(c.cores), func() float64 { return c.own })
			began := time.Now()
			for range 1000 {
				p.reported.Observe(c.heard)
				_ = p.wait(t.Context(), 10)
			}
			if got := time.Since(began).Round(time.Second).Seconds(); got != c.seconds {
				t.Errorf("%+v: took %v s", c, got)
			}
		})
	}
}

func TestBackupSelectionForRestore(t *testing.T) {
	at := func(s int64) client.Time { return client.Time{Time: time.Unix(s, 0)} }
	backup := func(id string, state admin.BackupState, finished int64, only ...string) admin.Backup {
		return admin.Backup{
			ID:              id,
			State:           state,
			Cluster:         "c",
			Updated:         at(finished),
			SelectedBuckets: only,
			Buckets:         []admin.BackupBucket{{Name: "a"}, {Name: "b"}},
		}
	}

	all := []admin.Backup{
		backup("running", admin.BackupUnfinished, 40),
		backup("of a", admin.BackupComplete, 30, "a"),
		backup("second", admin.BackupComplete, 20),
		backup("first", admin.BackupComplete, 10),
	}

	all[1].Instant, all[2].Instant, all[3].Instant = at(25), at(15), at(10)
	for _, c := range []struct {
		request admin.BackupRequest
		want    string
	}{
		{admin.BackupRequest{}, "second"},
		{admin.BackupRequest{Buckets: []string{"a=x"}}, "of a"},
		{admin.BackupRequest{Buckets: []string{"a", "b"}}, "second"},
		{admin.BackupRequest{At: at(15)}, "second"},
		{admin.BackupRequest{At: at(14)}, "first"},
		{admin.BackupRequest{At: at(9)}, ""},
		{admin.BackupRequest{Backup: "running"}, ""},
	} {
		got, err := selectForRestore(all, c.request)
		if (err != nil) != (c.want == "") || err == nil && got.ID != c.want {
			t.Errorf("%+v: got %q, %v; want %q", c.request, got.ID, err, c.want)
		}
	}

	// Bucket b was dropped after the first backup.
	all[1].Buckets, all[2].Buckets = all[1].Buckets[:1], all[2].Buckets[:1]
	_, err := selectForRestore(all, admin.BackupRequest{Buckets: []string{"b"}})
	if err == nil || !strings.Contains(err.Error(), "--backup first") {
		t.Errorf("got %v, want an error that names the last backup of the dropped bucket", err)
	}

	for _, c := range []struct{ damage, want string }{{"second", "first"}, {"first", "second"}} {
		all[indexOf(all, c.damage)].State = admin.BackupDamaged
		if got, err := selectForRestore(all, admin.BackupRequest{}); err != nil || got.ID != c.want {
			t.Errorf("after damage to the %s backup: got %q, %v; want %q", c.damage, got.ID, err, c.want)
		}
	}

	all[0] = admin.Backup{State: admin.BackupUnreadable}
	if got, err := selectForRestore(all, admin.BackupRequest{}); err == nil {
		t.Errorf("%q was taken in place of a later one that is damaged", got.ID)
	}
}

func TestInvalidRequests(t *testing.T) {
	for _, r := range []admin.BackupRequest{
		{}, {Kind: admin.JobCreate, DryRun: true},
		{Kind: admin.JobCreate, Buckets: []string{"a=b"}}, {Kind: admin.JobVerify, Rewind: true},
		{Kind: admin.JobPrune, Buckets: []string{"a"}}, {Kind: admin.JobRestore, Buckets: []string{"a=b", "b"}},
		{Kind: admin.JobRestore, Buckets: []string{"a=b~1"}},
	} {
		r.Target = "/backups"
		if err := validateRequest(r); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: got %v", r, err)
		}
	}
}
