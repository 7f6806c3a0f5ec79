package backup

import (
	"testing"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

func messages() []rpctest.Message {
	claim := ring.PartitionVersion{Partition: 7, PlacementHash: 1 << 60}
	ref := object.Ref{Partition: 7, Bucket: "b", Key: "k"}
	dot := version.Dot{Actor: 1, Seq: 2}

	o := object.Object{Vector: version.Vector{dot}, Siblings: []object.Sibling{{Dot: dot, Value: []byte("v")}}}
	return []rpctest.Message{
		rpctest.Of("inventory-request", inventoryRequest{Epoch: 3, Snapshot: 1}, inventoryMethod.Request),
		rpctest.Of(
			"inventory-reply",
			holdings{
				Hints:          []uint32{1},
				Rows:           []uint32{0, 2},
				LostKeys:       []object.Ref{ref},
				LostPartitions: []uint32{3},
			},
			inventoryMethod.Reply,
		),
		rpctest.Of("root-request", rootRequest{Layout: claim, Snapshot: 1}, rootMethod.Request),
		rpctest.Of(
			"keys-request",
			keysRequest{
				Layout: claim, Known: [merkle.Leaves]uint64{5}, FirstLeaf: 9, Buckets: []string{"b"}, Snapshot: 1,
			},
			keysMethod.Request,
		),
		rpctest.Of(
			"keys-reply",
			keysPage{
				Leaves:    []store.LeafHashes{{Leaf: 9, Keys: []store.KeyHash{{Ref: ref, Hash: 5}}}},
				Next:      10,
				ReadBytes: 99,
			},
			keysMethod.Reply,
		),
		rpctest.Of("hints-request",
			hintsRequest{Partition: claim, Target: ring.NodeID{1}, After: ref, Snapshot: 1}, hintsMethod.Request),
		rpctest.Of("hints-reply", hintsPage{Target: ring.NodeID{1}, Refs: []object.Ref{ref}}, hintsMethod.Reply),
		rpctest.Of(
			"read-request",
			readRequest{
				Partitions: []ring.PartitionVersion{claim},
				Refs:       []object.Ref{ref},
				Hints:      true,
				Known:      []knownVersions{{Index: 1, Vector: o.Vector}},
				Snapshot:   1,
			},
			readMethod.Request,
		),
		rpctest.Of("read-reply",
			readPage{Objects: []object.Object{o, {}}, Pressure: 4, Unsynced: []uint32{1}, Refused: []uint32{1}},
			readMethod.Reply),
		rpctest.Of(
			"write-request",
			writeRequest{Partitions: []ring.PartitionVersion{claim}, Entries: []object.Entry{{Ref: ref, Object: o}}},
			writeMethod.Request,
		),
		rpctest.Of("hold-request", holdRequest{Snapshot: 1, Map: 2, LimitMS: 150}, holdMethod.Request),
		rpctest.Of("release-request", 1, releaseMethod.Request),
		rpctest.Of("renew-request", renewRequest{Snapshot: 1, IsDone: true}, renewMethod.Request),
		rpctest.Of("jobs", "[]", jobsMethod.Reply),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
