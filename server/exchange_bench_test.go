package server

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/antientropy"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// benchReplica is one of two owners of all partitions, on a store in memory.
type benchReplica struct {
	id     ring.NodeID
	view   *ring.View
	store  *store.Store
	server *antientropy.ReplicaServer
}

func (r *benchReplica) RecordComparison(ring.NodeID, uint32, bool) {}

func (r *benchReplica) Admits(ring.NodeID, uint32, bool) bool { return true }

const benchPartitions = 64

// benchReplicas creates two equal replicas, with as many keys per partition as a cluster with 1024
// partitions and 200,000 keys.
func benchReplicas(b *testing.B) (mine, theirs *benchReplica) {
	b.Helper()
	ids := []ring.NodeID{{1}, {2}}
	r, err := ring.New(
		ring.Config{Partitions: benchPartitions, Replicas: 2},
		[]ring.Member{{ID: ids[0], Weight: 100}, {ID: ids[1], Weight: 100}},
	)
	if err != nil {
		b.Fatal(err)
	}

	view := ringtest.NewView(r, func(ring.NodeID, int) bool { return true })
	replicas := make([]*benchReplica, len(ids))
	for i, id := range ids {
		s, err := store.Open(store.Options{Dir: "data", FS: vfs.NewMem(), Durability: store.None, FreeFloorBytes: -1})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = s.Close() })

		copies := replica.New(id, s)
		copies.SetView(view)
		rep := &benchReplica{id: id, view: view, store: s}
		rep.server, err = antientropy.NewReplicaServer(antientropy.ReplicaServerOptions{
			Replica:           copies,
			ComparisonTracker: rep,
		})
		if err != nil {
			b.Fatal(err)
		}
		replicas[i] = rep
	}

	for k := range 200 * benchPartitions {
		write(b, 1, k, replicas...)
	}

	return replicas[0], replicas[1]
}

// write writes a key at some replicas.
func write(b *testing.B, seq uint64, k int, at ...*benchReplica) {
	b.Helper()
	key := fmt.Sprintf("key-%06d", k)
	ref := object.Ref{Partition: uint32(k % benchPartitions), Bucket: "default", Key: key}
	s := object.Sibling{Dot: version.Dot{Actor: 7, Seq: seq}, Value: make([]byte, 100)}

	o, err := object.Object{}.Update(nil, s, object.Limits{})
	if err != nil {
		b.Fatal(err)
	}

	for _, r := range at {
		if _, err := r.store.Merge(ref, o); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkCompare measures both sides of a comparison per partition, without the network. It
// covers equal roots, which is the whole cost of a round without repairs, and a difference of one
// key.
func BenchmarkCompare(b *testing.B) {
	b.Run("equal", func(b *testing.B) { benchCompare(b, 0) })
	b.Run("differs", func(b *testing.B) { benchCompare(b, 1) })
}

func benchCompare(b *testing.B, differing int) {
	mine, theirs := benchReplicas(b)
	for k := range differing * benchPartitions {
		write(b, 2, k, theirs)
	}

	want := []antientropy.CompareResult{antientropy.CompareEqual, antientropy.CompareListed}[differing]
	b.ReportAllocs()
	for p := uint32(0); b.Loop(); p = (p + antientropy.MaxSketches) % benchPartitions {
		req := antientropy.CompareRequest{From: mine.id, Inner: true, Salt: uint64(p)}
		for i := range uint32(antientropy.MaxSketches) {
			claim := ring.PartitionVersion{Partition: p + i, PlacementHash: mine.view.Placement(int(p + i)).Hash}
			root, err := mine.store.Root(p + i)
			if err != nil {
				b.Fatal(err)
			}

			req.Roots = append(req.Roots, antientropy.PartitionRoot{PartitionVersion: claim, Root: root})
			if differing == 0 {
				continue
			}

			nodes, err := mine.store.Leaves(p + i)
			if err != nil {
				b.Fatal(err)
			}

			tree, err := merkle.Build(nodes)
			if err != nil {
				b.Fatal(err)
			}
			req.Sketches = append(req.Sketches, tree.Sketch(req.Salt))
		}

		answers, err := theirs.server.HandleCompare(b.Context(), req)
		if err != nil {
			b.Fatal(err)
		}

		for _, a := range answers {
			if a.Result != want {
				b.Fatalf("verdict %d, want %d", a.Result, want)
			}
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/antientropy.MaxSketches, "ns/partition")
}
