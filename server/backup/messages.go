package backup

import (
	"math"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/codec"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

var (
	inventoryMethod = rpc.NewMethod(55, "backup_inventory", rpc.Bulk,
		rpc.Message(codeInventoryRequest), rpc.Message(codeHoldings))
	rootMethod = rpc.NewMethod(56, "backup_root", rpc.Bulk,
		rpc.Message(codeRootRequest), rpc.Message(codeNumber))
	keysMethod = rpc.NewMethod(
		57, "backup_keys", rpc.Bulk, rpc.Message(codeKeysRequest), rpc.Message(codeKeysPage),
	).WithReplyCheck(checkKeys)
	hintsMethod = rpc.NewMethod(58, "backup_hints", rpc.Bulk,
		rpc.Message(codeHintsRequest), rpc.Message(codeHintsPage))
	readMethod = rpc.NewMethod(
		59, "backup_read", rpc.Bulk, rpc.Message(codeReadRequest), rpc.Message(codeReadPage),
	).WithReplyCheck(checkRead)
	writeMethod = rpc.NewMethod(60, "backup_write", rpc.Bulk, rpc.Message(codeWriteRequest), rpc.None)
	// The request is the ID of a job to cancel, or empty. The response is the node's jobs in JSON.
	jobsMethod = rpc.NewMethod(61, "backup_jobs", rpc.Interactive, rpc.Message(codeText), rpc.Message(codeText))
	holdMethod = rpc.NewMethod(62, "backup_hold", rpc.Interactive, rpc.Message(codeHoldRequest), rpc.None)
	// The request is the ID of the snapshot.
	releaseMethod = rpc.NewMethod(63, "backup_release", rpc.Interactive, rpc.Message(codeNumber), rpc.None)
	renewMethod   = rpc.NewMethod(64, "backup_renew", rpc.Interactive, rpc.Message(codeRenewRequest), rpc.None)
)

const (
	// pageBytes is the target size of a page of keys or objects. A page always has at least one
	// leaf or object.
	pageBytes = 1 << 20
	// batchKeys limits the number of keys in one read or write request, and in one page of hints.
	batchKeys = 1024
	// maxBuckets limits the number of buckets in a request.
	maxBuckets = 1024
	// fullPressure is the fixed-point encoding of a pressure of 1.
	fullPressure = 1024
)

// holdRequest makes a member hold its writes for up to LimitMS milliseconds, and take a snapshot
// with the given ID. Map is the [mapDigest] that the member must have. Without an ID, the request
// is a probe: the member resumes its writes at once.
//
// A request to read names a snapshot in its field Snapshot, or is for the current rows if that is
// 0. With a snapshot, its epoch and placement hashes are 0. A member that has been downgraded since
// the hold ignores the new field, and thus rejects the request.
type holdRequest struct {
	Snapshot, Map uint64
	LimitMS       int
}

// renewRequest renews the lease of a snapshot, or closes the snapshot if IsDone is true.
type renewRequest struct {
	Snapshot uint64
	IsDone   bool
}

type inventoryRequest struct{ Epoch, Snapshot uint64 }

// rootRequest requests the sum of a partition's Merkle root. See keysRequest for Layout.
type rootRequest struct {
	Layout   ring.PartitionVersion
	Snapshot uint64
}

// holdings is the response to an inventory request. Partitions are listed in ascending order.
type holdings struct {
	// Hints lists the partitions for which the member stores hints. Rows lists the partitions that
	// it replicates or may still store keys of.
	Hints, Rows []uint32
	// LostKeys lists keys that the member has lost to disk damage. LostPartitions lists the
	// partitions in which it may have lost other keys.
	LostKeys       []object.Ref
	LostPartitions []uint32
}

// keysRequest requests the keys of the Merkle leaves, starting at FirstLeaf, whose sums differ from
// Known.
type keysRequest struct {
	// Layout carries [ring.Placement.LayoutHash] instead of the placement hash, as the request for
	// a root does. That is safe because no objects are transferred, and it lets a long listing
	// survive the epoch changes caused by purges.
	Layout    ring.PartitionVersion
	Known     [merkle.Leaves]uint64
	FirstLeaf uint16
	// Buckets holds the stored names of the buckets to list, or is empty for all buckets.
	Buckets  []string
	Snapshot uint64
}

type keysPage struct {
	Leaves []store.LeafHashes
	// Next is the first leaf of the next page, or [merkle.Leaves] after the last page.
	Next      uint16
	ReadBytes int
}

// hintsRequest requests the keys of a partition's hints, ordered by target node. The listing
// resumes after the key After of the node Target.
type hintsRequest struct {
	Partition ring.PartitionVersion
	Target    ring.NodeID
	After     object.Ref
	Snapshot  uint64
}

// hintsPage holds hinted keys for a single target node. An empty page ends the listing.
type hintsPage struct {
	Target ring.NodeID
	Refs   []object.Ref
}

// readRequest requests the rows or the hints of some keys. Partitions holds the versions of their
// partitions.
type readRequest struct {
	Partitions []ring.PartitionVersion
	Refs       []object.Ref
	Hints      bool
	// Known lists the versions of some keys that the sender has already read. The response may
	// omit their values.
	Known    []knownVersions
	Snapshot uint64
}

// knownVersions holds the version vector of the key at Index in a request's Refs.
type knownVersions struct {
	Index  int
	Vector version.Vector
}

// readPage holds the objects for a prefix of the requested keys.
type readPage struct {
	Objects  []object.Object
	Pressure int
	// Unsynced holds the indexes of the objects that may not be on disk yet, in ascending order.
	Unsynced []uint32
	// Refused holds the indexes of the lost keys that the member cannot write until their loss is
	// accepted, in ascending order. The previous release leaves it empty.
	Refused []uint32
}

// writeRequest makes a member durably merge objects into its store.
type writeRequest struct {
	Partitions []ring.PartitionVersion
	Entries    []object.Entry
}

func codeNumber(c *codec.Codec, n *uint64) { c.Fixed(1, n) }
func codeText(c *codec.Codec, s *string)   { c.Text(1, s, 4<<20) }

func codeHoldRequest(c *codec.Codec, q *holdRequest) {
	c.Fixed(1, &q.Snapshot)
	c.Fixed(2, &q.Map)
	codec.Count(c, 3, &q.LimitMS, uint64(maxHold.Milliseconds()))
}

func codeRenewRequest(c *codec.Codec, q *renewRequest) {
	c.Fixed(1, &q.Snapshot)
	c.Flag(2, &q.IsDone)
}

func codeInventoryRequest(c *codec.Codec, q *inventoryRequest) {
	c.Fixed(1, &q.Epoch)
	c.Fixed(2, &q.Snapshot)
}

func codeRootRequest(c *codec.Codec, q *rootRequest) {
	c.PartitionVersion(&q.Layout)
	c.Fixed(3, &q.Snapshot)
}

func codeHoldings(c *codec.Codec, h *holdings) {
	codec.Packed(c, 1, &h.Hints, ring.MaxPartitions)
	codec.Packed(c, 2, &h.Rows, ring.MaxPartitions)
	codec.List(c, 3, &h.LostKeys, batchKeys, (*codec.Codec).Ref)
	codec.Packed(c, 4, &h.LostPartitions, ring.MaxPartitions)
}

func codeKeysRequest(c *codec.Codec, q *keysRequest) {
	c.PartitionVersion(&q.Layout)
	if c.NonEmpty(3, q.Known != [merkle.Leaves]uint64{}) {
		codec.ArrayOrNone(c, 3, q.Known[:])
	}
	codec.Number(c, 4, &q.FirstLeaf, merkle.Leaves-1)
	c.Texts(5, &q.Buckets, maxBuckets)
	c.Fixed(6, &q.Snapshot)
}

func codeKeysPage(c *codec.Codec, p *keysPage) {
	codec.List(c, 1, &p.Leaves, merkle.Leaves, func(c *codec.Codec, l *store.LeafHashes) {
		codec.Number(c, 1, &l.Leaf, merkle.Leaves-1)
		codec.List(c, 2, &l.Keys, math.MaxInt32, func(c *codec.Codec, d *store.KeyHash) {
			c.Ref(&d.Ref)
			c.Fixed(4, &d.Hash)
			if d.Hash == 0 {
				c.FailMessage("key has no hash")
			}
		})
	})

	codec.Number(c, 2, &p.Next, merkle.Leaves)
	codec.Count(c, 3, &p.ReadBytes, math.MaxInt)
}

func checkKeys(q keysRequest, p keysPage) error {
	if p.Next <= q.FirstLeaf {
		return rpc.Malformed("keys cursor did not advance: first=%d, next=%d", q.FirstLeaf, p.Next)
	}
	return nil
}

func codeHintsRequest(c *codec.Codec, q *hintsRequest) {
	c.PartitionVersion(&q.Partition)
	c.ID(3, &q.Target)
	codec.One(c, 4, &q.After, (*codec.Codec).Ref)
	c.Fixed(5, &q.Snapshot)
}

func codeHintsPage(c *codec.Codec, p *hintsPage) {
	c.ID(1, &p.Target)
	codec.List(c, 2, &p.Refs, batchKeys, (*codec.Codec).Ref)
}

func codeReadRequest(c *codec.Codec, q *readRequest) {
	c.PartitionVersions(&q.Partitions)
	codec.List(c, 2, &q.Refs, batchKeys, (*codec.Codec).Ref)
	c.Flag(3, &q.Hints)
	codec.List(c, 4, &q.Known, batchKeys, func(c *codec.Codec, k *knownVersions) {
		codec.Count(c, 1, &k.Index, batchKeys-1)
		c.Vector(2, &k.Vector)
	})
	c.Fixed(5, &q.Snapshot)
}

func codeReadPage(c *codec.Codec, p *readPage) {
	codec.Reserve(c, p.Objects, (*object.Object).Size)
	codec.List(c, 1, &p.Objects, batchKeys, func(c *codec.Codec, o *object.Object) { c.Object(1, o) })
	codec.Count(c, 2, &p.Pressure, fullPressure)
	codec.Packed(c, 3, &p.Unsynced, batchKeys)
	codec.Packed(c, 4, &p.Refused, batchKeys)
}

func checkRead(q readRequest, p readPage) error {
	if n := len(p.Objects); n == 0 || n > len(q.Refs) {
		return rpc.Malformed("received %d objects for %d keys", n, len(q.Refs))
	}
	return nil
}

func codeWriteRequest(c *codec.Codec, q *writeRequest) {
	c.PartitionVersions(&q.Partitions)
	c.Entries(2, &q.Entries)
}
