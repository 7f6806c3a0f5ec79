package gc

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc/rpctest"
	"starling/internal/sleep"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

const (
	dedupWindow = datatype.DedupWindowMS * time.Millisecond
	counterTTL  = time.Hour
)

// trimWorld is a cluster whose nodes run trimmers. Nothing replicates unless a test does so.
type trimWorld struct {
	*purgeWorld
	ref object.Ref
	// owners are the owners of ref, starting with its leader. others are the remaining nodes.
	owners, others []*purgeNode
	trimmers       map[*purgeNode]*Trimmer
	diskBytes      atomic.Int64
}

func newTrimWorld(t *testing.T, nodes int, change func(*CollectorOptions)) *trimWorld {
	w := &trimWorld{purgeWorld: newPurgeWorld(t, nodes), ref: purgeRef(0), trimmers: map[*purgeNode]*Trimmer{}}
	w.owners, w.others = w.purgeWorld.owners(w.ref)
	leader := slices.Index(w.owners, w.nodes[w.leads(w.ref)])
	w.owners[0], w.owners[leader] = w.owners[leader], w.owners[0]

	for id, x := range w.nodes {
		w.trimmers[x] = NewTrimmer(TrimmerOptions{
			Collector:    w.collector(id, change),
			DropsGarbage: true,
			DiskBytes:    w.diskBytes.Load,
			Pressure:     func() float64 { return 0 },
		})
		w.Run(w.trimmers[x].Run)
	}
	return w
}

func inTrimWorld(t *testing.T, test func(w *trimWorld)) {
	synctest.Test(t, func(t *testing.T) { test(newTrimWorld(t, 5, nil)) })
}

// afterTrims waits until n more rounds have begun and ended.
func afterTrims(n int) {
	time.Sleep(untilNextMultiple(trimInterval) + time.Duration(n)*trimInterval - trimInterval/2)
	synctest.Wait()
}

// replicate merges o into all owners.
func (w *trimWorld) replicate(o object.Object) {
	for _, x := range w.owners {
		x.MustMerge(w.ref, o)
	}
}

// keepRecords stores records of the given age at all owners of a key.
func (w *trimWorld) keepRecords(ref object.Ref, age time.Duration, tags ...uint64) {
	record := recordAt(time.Now().Add(-age))
	owners, _ := w.purgeWorld.owners(ref)
	for _, x := range owners {
		wait, err := x.Records().Update(ref, tags, func(int, []byte) []byte { return record })
		if err == nil {
			err = wait()
		}
		if err != nil {
			w.t.Error(err)
		}
	}
}

func (w *trimWorld) wantRecords(tags ...uint64) {
	w.t.Helper()
	slices.Sort(tags)
	for i, x := range w.owners {
		var got []uint64
		for _, op := range x.RecordsIn(w.ref.Partition) {
			got = append(got, op.Tag)
		}
		if !slices.Equal(got, tags) {
			w.t.Fatalf("owner %d has the records %v, want %v", i, got, tags)
		}
	}
}

func (w *trimWorld) wantEpochs(want int) {
	w.t.Helper()
	w.locked(func() {
		if w.bumped != want {
			w.t.Fatalf("the epoch was raised %d times, want %d", w.bumped, want)
		}
	})
}

func (w *trimWorld) wantGarbage(want bool) {
	w.t.Helper()
	if got := datatype.HasGarbage(w.owners[0].MustGet(w.ref)); got != want {
		w.t.Fatalf("the leader's replica has garbage: %v, want %v", got, want)
	}
}

// beforeEpoch makes a node receive o after its last response before the next epoch.
func (w *trimWorld) beforeEpoch(x *purgeNode, o object.Object) {
	w.locked(func() { w.onRaise = func() { x.MustMerge(w.ref, o) } })
}

// keepWriting increments the key every second at its second owner. The other owners are always one
// write behind.
func (w *trimWorld) keepWriting() {
	w.Run(func(ctx context.Context) error {
		for x := w.owners[1]; sleep.For(ctx, time.Second) == nil; {
			w.replicate(x.MustGet(w.ref))
			x.MustMerge(w.ref, incremented(w.t, x.MustGet(w.ref), 7, object.OpID{}, time.Now()))
		}
		return nil
	})
}

func recordAt(changed time.Time) []byte {
	return datatype.Record{ChangedMS: changed.UnixMilli()}.Append(nil)
}

// incremented returns the counter o after an increment at the given time. id may be zero.
func incremented(t *testing.T, o object.Object, actor version.Actor, id object.OpID, at time.Time) object.Object {
	m := datatype.Mutation{
		Op:      &datatype.Add{Delta: 1, ExpiresMS: at.Add(counterTTL).UnixMilli()},
		Attempt: datatype.Attempt{ID: id, Kind: object.AttemptFirst},
	}
	dot := version.Dot{Actor: actor, Seq: o.Vector.Max(actor) + 1}

	u, err := datatype.Counter.Type().Apply(m, datatype.Target{Object: o, Dot: dot, NowMS: at.UnixMilli()})
	if err == nil {
		o, err = o.Update(u.Supersedes, u.Sibling, object.Limits{})
	}
	if err != nil {
		t.Error(err)
	}
	return o
}

// notedCounter returns a counter with one note, and the tag of that note.
func notedCounter(t *testing.T) (object.Object, uint64) {
	o := incremented(t, object.Object{}, 1, object.OpID{1}, time.Now())
	return o, uint64(datatype.NotedTags(o)[0])
}

// lapsedCounter returns a counter whose first increment had expired before the second. renewal is a
// concurrent write that closes the gap between them.
func lapsedCounter(t *testing.T) (o, renewal object.Object) {
	start := time.Now().Add(-3 * counterTTL / 2)
	first := incremented(t, object.Object{}, 1, object.OpID{}, start)
	renewal = incremented(t, first, 2, object.OpID{}, start.Add(3*counterTTL/4))
	return incremented(t, first, 1, object.OpID{}, time.Now()), renewal
}

func TestTrimDeletesOldRecordsAndThenThePromise(t *testing.T) {
	for _, nodes := range []int{1, 5} {
		synctest.Test(t, func(t *testing.T) {
			w := newTrimWorld(t, nodes, nil)
			w.keepRecords(w.ref, time.Hour, uint64(datatype.PromiseTag), 1)
			w.keepRecords(w.ref, 0, 2)
			afterTrims(int(dedupWindow / trimInterval))
			w.wantRecords(uint64(datatype.PromiseTag), 2)
			w.wantEpochs(1)

			afterTrims(1)
			w.wantRecords(uint64(datatype.PromiseTag))
			afterTrims(1)
			w.wantRecords()
			w.wantEpochs(3)
		})
	}
}

func TestTrimSendsNothingForRecordsThatMustStay(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		o, tag := notedCounter(w.t)
		w.replicate(o)
		w.keepRecords(w.ref, time.Hour, uint64(datatype.PromiseTag), tag)
		w.keepRecords(w.ref, 0, 1)

		afterTrims(3)
		w.wantRecords(uint64(datatype.PromiseTag), tag, 1)
		if len(w.calls) > 0 {
			w.t.Errorf("the nodes sent %v", w.calls)
		}
	})
}

func TestTrimKeepsARecordThatIsNotedElsewhere(t *testing.T) {
	for name, hide := range map[string]func(w *trimWorld, o object.Object){
		"one owner":    func(w *trimWorld, o object.Object) { w.owners[2].MustMerge(w.ref, o) },
		"former owner": func(w *trimWorld, o object.Object) { w.others[0].MustMerge(w.ref, o) },
		"late message": func(w *trimWorld, o object.Object) { w.beforeEpoch(w.owners[2], o) },
		"member that is down": func(w *trimWorld, _ object.Object) {
			w.Net.SetFault(rpctest.Down, w.idOf(w.others[0]))
		},
		"hint": func(w *trimWorld, o object.Object) {
			if _, err := w.others[0].Hints().Merge(w.leads(w.ref), w.ref, o); err != nil {
				w.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inTrimWorld(t, func(w *trimWorld) {
				o, tag := notedCounter(w.t)
				w.keepRecords(w.ref, time.Hour, tag)
				hide(w, o)
				afterTrims(3)
				w.wantRecords(tag)
			})
		})
	}
}

func TestTrimRejectsANoteThatWasInFlight(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		o, tag := notedCounter(w.t)
		hash := w.owners[0].replica.PlacementHash(w.ref.Partition)
		w.keepRecords(w.ref, time.Hour, tag)
		afterTrims(2)
		w.wantRecords()

		if _, err := w.owners[0].replica.Merge(w.ref, hash, o); !errors.Is(err, replica.ErrStaleRing) {
			w.t.Errorf("merging the delayed note returned %v, want ErrStaleRing", err)
		}
	})
}

// The write that a replica lacks may be a fold, which could later erase a note that the replica has
// already passed on.
func TestTrimRaisesNoEpochWhileAReplicaLags(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		w.owners[1].put(w.ref)
		w.keepRecords(w.ref, time.Hour, 1)
		afterTrims(2)
		w.wantRecords(1)
		w.wantEpochs(0)
	})
}

func TestTrimNeedsNoEqualReplicas(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		lapsed, _ := lapsedCounter(w.t)
		w.replicate(lapsed)
		w.wantGarbage(true)
		w.keepRecords(w.ref, time.Hour, 1, 2, 3)
		w.keepWriting()

		afterTrims(1)
		w.wantGarbage(false)
		w.replicate(w.owners[0].MustGet(w.ref))
		afterTrims(1)
		w.wantRecords()
		w.wantEpochs(2)
	})
}

func TestTrimKeepsGarbageThatALateWriteRenews(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		lapsed, renewal := lapsedCounter(w.t)
		w.replicate(lapsed)
		w.beforeEpoch(w.owners[2], renewal)
		afterTrims(2)
		w.wantEpochs(1)
		w.wantGarbage(true)

		if got := w.trimmers[w.owners[0]].LargestGarbage(); got != int64(lapsed.Size()) {
			w.t.Errorf("the largest key with garbage has %d bytes, want %d", got, lapsed.Size())
		}
	})
}

func TestTrimContinuesAfterABlockedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTrimWorld(t, 3, func(o *CollectorOptions) { o.Keys = 2 })
		refs := []object.Ref{keyIn(int(w.ref.Partition), 0), keyIn(int(w.ref.Partition), 1)}
		slices.SortFunc(refs, object.Ref.Compare)
		w.owners[0].keepHint(refs[0])

		lapsed, _ := lapsedCounter(t)
		for i, ref := range refs {
			w.ref = ref
			w.replicate(lapsed)
			w.keepRecords(ref, time.Hour, uint64(i+1))
		}

		afterTrims(2)
		w.wantGarbage(false)
		w.replicate(w.owners[0].MustGet(w.ref))
		afterTrims(1)
		w.wantRecords(1)
	})
}

func TestTrimDeletesTheRecordsOfADroppedBucket(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		w.keepRecords(w.ref, 0, uint64(datatype.PromiseTag), 1)
		w.setBuckets(bucket.Registry{{Name: w.ref.Bucket, Incarnation: 1}})
		afterTrims(1)
		w.wantRecords()
		w.wantEpochs(0)
	})
}

func TestTrimDropsTheNewestOverdueRecordsAtTheLimit(t *testing.T) {
	inTrimWorld(t, func(w *trimWorld) {
		size := int64(len(recordAt(time.Now())) + recordOverhead)
		w.diskBytes.Store(2 * size * recordDiskShare)
		w.Net.SetFault(rpctest.Down, w.idOf(w.others[0]))

		o, noted := notedCounter(w.t)
		w.replicate(o)
		w.keepRecords(w.ref, 3*time.Hour, 4)
		w.keepRecords(w.ref, 2*time.Hour, 1)
		w.keepRecords(w.ref, time.Hour, uint64(datatype.PromiseTag), 2, noted)
		w.keepRecords(w.ref, 0, 3)

		afterTrims(1)
		if bytes, limit := w.trimmers[w.owners[0]].OverdueRecords(); bytes != 3*size || limit != 2*size {
			w.t.Errorf("%d of %d bytes are overdue, want %d of %d", bytes, limit, 3*size, 2*size)
		}
		afterTrims(3)
		w.wantRecords(uint64(datatype.PromiseTag), 1, 3, 4, noted)

		w.Net.SetFault(rpctest.Healthy, w.idOf(w.others[0]))
		afterTrims(1)
		w.wantRecords(uint64(datatype.PromiseTag), 3, noted)
		if bytes, _ := w.trimmers[w.owners[0]].OverdueRecords(); bytes != 0 {
			w.t.Errorf("%d bytes are overdue after the outage", bytes)
		}
	})
}

// directSites implements Sites with a collector of each other site.
type directSites map[string]*Collector

func (directSites) CheckConnected(bucket.Record, bucket.Site) error { return nil }

func (s directSites) CheckPurge(ctx context.Context, b bucket.Record, to bucket.Site, p Proposal) (Consent, error) {
	return s[to.Name].HandleCheck(ctx, b, p)
}

func (s directSites) FinishPurge(
	ctx context.Context, b bucket.Record, to bucket.Site, p Proposal,
) ([]Observation, error) {
	return s[to.Name].HandleFinish(ctx, b, p)
}

func TestTrimKeepsARecordThatOneOtherSiteNotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		north, other := newTrimWorld(t, 3, nil), newTrimWorld(t, 3, nil)
		sites := directSites{"north": north.collectors[north.IDs[0]], "west": other.collectors[other.IDs[0]]}
		w := newTrimWorld(t, 3, func(o *CollectorOptions) { o.Sites = sites })
		north.setBuckets(linkedRegistry())
		other.setBuckets(linkedRegistry())
		w.setBuckets(linkedRegistry())

		o, noted := notedCounter(t)
		other.beforeEpoch(other.owners[2], o)
		w.keepRecords(w.ref, time.Hour, noted, 1)
		afterTrims(2)
		w.wantRecords(noted, 1)

		north.replicate(o)
		other.replicate(o)
		w.replicate(o)
		afterTrims(1)
		w.wantRecords(noted)
		other.wantEpochs(2)
	})
}
