package antientropy

import (
	"cmp"
	"context"
	"math"
	"math/bits"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/antientropy/purge"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
)

// What nodes ask each other so that copies become equal without traffic.
//
// Push and purge carry many keys. Their errors are about the key that failed: those before
// it may have been done. Both may be repeated.
var (
	// ConfirmMethod asks which claims agree with the other node's own ring. When it
	// has answered, no write placed by an older ring can still reach its copy.
	ConfirmMethod = rpc.NewMethod(6, "confirm", rpc.Interactive, rpc.Message((*rpc.Codec).Claims), rpc.Message((*rpc.Codec).Claims))
	// SizesMethod asks how much some partitions take.
	SizesMethod = rpc.NewMethod(19, "sizes", rpc.Interactive, rpc.Message(codeSizesRequest), rpc.Message(codeSizesReply)).Checked(sized)
	pullMethod  = rpc.NewMethod(7, "pull", rpc.Bulk, rpc.Message(codePullRequest), rpc.Message(codePullPage))

	// The steps of an exchange. All but the first fail with [replica.ErrStaleRing] where that
	// would answer [VerdictRefused].
	compareMethod = rpc.NewMethod(10, "compare", rpc.Interactive, rpc.Message(codeCompareRequest), rpc.Message(codeComparisons)).Checked(compared)
	keysMethod    = rpc.NewMethod(11, "keys", rpc.Bulk, rpc.Message(codeKeysRequest), rpc.Message(codeKeysPage))
	fetchMethod   = rpc.NewMethod(12, "fetch", rpc.Bulk, rpc.Message(codeFetchRequest), rpc.Message(codeFetchPage)).Checked(fetched)
	pushMethod    = rpc.NewMethod(13, "push", rpc.Bulk, rpc.Message(codePushRequest), rpc.Message(codeCount))

	// ReportMethod asks for a node's own [Report].
	ReportMethod = rpc.NewMethod(14, "report", rpc.Interactive, rpc.None, rpc.Message(codeReport))
	// RepairMethod begins the repair that the request describes, or, where that is nil,
	// only asks how far the last one is.
	RepairMethod = rpc.NewMethod(18, "repair", rpc.Interactive, rpc.Message(codeRepairRequest), rpc.Message(codeRepairStatus))

	// The steps of a purge.
	bumpMethod   = rpc.NewMethod(15, "bump", rpc.Interactive, rpc.Message(codeBump), rpc.Message(codeBumped))
	verifyMethod = rpc.NewMethod(16, "verify", rpc.Bulk, rpc.Message(codePurgeRequest), rpc.Message(codeVerification)).Checked(verified)
	purgeMethod  = rpc.NewMethod(17, "purge", rpc.Bulk, rpc.Message(codePurgeRequest), rpc.Message(codeCount))
)

// What goes by the order of the request's list has the same length.

func sized(q SizesRequest, a SizesReply) error {
	return rpc.SameLength("sizes", len(a.Bytes), len(q.Partitions))
}

func compared(q CompareRequest, a []Comparison) error {
	return rpc.SameLength("comparisons", len(a), len(q.Roots))
}

func fetched(q FetchRequest, a FetchPage) error {
	if int(a.Done) > len(q.Refs) || len(a.Entries) > int(a.Done) {
		return rpc.Malformed("%d objects of %d references, asked for %d", len(a.Entries), a.Done, len(q.Refs))
	}
	return nil
}

func verified(q purge.Request, a purge.Verification) error {
	return cmp.Or(rpc.SameLength("holdings", len(a.Holdings), len(q.Partitions)),
		rpc.SameLength("counts of hint writes", len(a.HintWrites), len(q.Partitions)),
		rpc.SameLength("states", len(a.States), len(q.Keys)))
}

// Handlers are what an owner does for nodes that fill their partitions.
func (s *Server) Handlers() []rpc.Handler {
	return []rpc.Handler{ConfirmMethod.Handle(s.HandleConfirm), pullMethod.Handle(s.HandlePull), SizesMethod.Handle(s.HandleSizes)}
}

// Handlers answer the exchanges that other owners begin.
func (s *ReplicaServer) Handlers() []rpc.Handler {
	return []rpc.Handler{compareMethod.Handle(s.HandleCompare), keysMethod.Handle(s.HandleKeys), fetchMethod.Handle(s.HandleFetch), pushMethod.Handle(s.HandlePush)}
}

// Handlers are the member's part of a purge.
func (s *PurgeServer) Handlers() []rpc.Handler {
	return []rpc.Handler{verifyMethod.Handle(s.HandleVerify), purgeMethod.Handle(s.HandlePurge), bumpMethod.Handle(s.HandleBump)}
}

// Handlers answer a node's own [Report].
func (x *Exchanger) Handlers() []rpc.Handler {
	report := func(ctx context.Context, _ struct{}) (Report, error) { return x.HandleReport(ctx) }
	return []rpc.Handler{ReportMethod.Handle(report)}
}

func init() { rpc.SendAs(rpc.ErrInvalid, ErrTooMuch) }

// Bounds of the messages, several times what a node asks for.
const (
	maxSizes     = 4 * MaxSizes
	maxRoots     = 4 * MaxRoots
	maxSketches  = 4 * MaxSketches
	maxKeys      = 4 * MaxKeysPage
	maxRefs      = 4 * MaxRefs
	maxPurgeKeys = 4 * MaxPurgeKeys
	maxActors    = 8 * MaxActors
	maxBlockers  = 4 * ring.MaxMembers // further ones are left out
	// maxPairs is that of a node that owns every partition.
	maxPairs  = ring.MaxPartitions * (ring.MaxReplicas - 1)
	maxAgeMS  = uint64(math.MaxInt64 / time.Millisecond)
	maxBucket = 255
)

func codePullRequest(c *rpc.Codec, q *PullRequest) {
	c.Claims(&q.Claims)
	rpc.Optional(c, 2, &q.After, (*rpc.Codec).Ref)
	rpc.Number(c, 3, &q.MaxBytes, math.MaxUint32)
}

func codePullPage(c *rpc.Codec, a *PullPage) {
	c.Entries(1, &a.Entries)
	rpc.Number(c, 2, &a.Done, ring.MaxPartitions)
}

func codeSizesRequest(c *rpc.Codec, q *SizesRequest) {
	rpc.Packed(c, 1, &q.Partitions, maxSizes)
	for _, p := range q.Partitions {
		if p > rpc.MaxPartition {
			c.Fail("partition %d, at most %d", p, rpc.MaxPartition)
		}
	}
}

func codeSizesReply(c *rpc.Codec, a *SizesReply) { rpc.Varints(c, 1, &a.Bytes, maxSizes) }

// codeCompareRequest has the root of each partition, some 27 bytes, and its sketch,
// some 66 more, if it has one.
func codeCompareRequest(c *rpc.Codec, q *CompareRequest) {
	c.ID(1, &q.From)
	c.Flag(2, &q.Inner)
	c.Fixed(3, &q.Salt)
	rpc.List(c, 4, &q.Roots, maxRoots, codeRoot)
	for i := 0; rpc.More(c, 5, &q.Sketches, i, maxSketches); i++ {
		rpc.Array(c, 5, q.Sketches[i][:])
	}
	if n := len(q.Sketches); n > 0 && n != len(q.Roots) {
		c.FailMessage("%d sketches of %d trees", n, len(q.Roots))
	}
}

func codeRoot(c *rpc.Codec, x *RootClaim) {
	c.Claim(&x.PartitionVersion)
	c.Fixed(3, &x.Root.Sum)
	rpc.Number(c, 4, &x.Root.Keys, math.MaxUint64)
}

// codeComparisons are a byte for each partition, the digests of those that differ,
// nothing where they were not asked for, and the leaves of those that are listed,
// each like a page of keys. Little becomes much where partitions are equal: 160
// bytes of one, for at most maxRoots.
func codeComparisons(c *rpc.Codec, a *[]Comparison) {
	verdicts := make([]Verdict, len(*a))
	for i := range *a {
		verdicts[i] = (*a)[i].Verdict
	}
	rpc.Codes(c, 1, &verdicts, maxRoots, math.MaxUint8)
	if c.Reading() && len(verdicts) > 0 {
		*a = make([]Comparison, len(verdicts))
		for i, v := range verdicts {
			if (*a)[i].Verdict = v; v > VerdictListed {
				c.Fail("verdict %d, at most %d", v, VerdictListed)
			}
		}
	}
	differ := about(c, 2, *a, VerdictDiffers, func(c *rpc.Codec, x *Comparison) { rpc.ArrayOrNone(c, 2, x.Inner[:]) })
	if c.Reading() && c.At(2) {
		c.Fail("digests of a tree that does not differ")
	}
	listed := about(c, 3, *a, VerdictListed, codeLeaves)
	if c.Reading() && c.At(3) {
		c.Fail("leaves of a tree that is not listed")
	}
	if differ > 0 || listed > 0 {
		c.FailMessage("no digests of the last %d trees that differ, no leaves of the last %d listed", differ, listed)
	}
}

// about is a field for each comparison with a verdict. It counts those that lack
// theirs.
func about(c *rpc.Codec, num protowire.Number, a []Comparison, v Verdict, detail func(*rpc.Codec, *Comparison)) (lack int) {
	for i := range a {
		switch {
		case a[i].Verdict != v:
		case c.Reading() && !c.At(num):
			lack++
		default:
			if detail(c, &a[i]); c.Reading() {
				c.Next()
			}
		}
	}
	return lack
}

// codeLeaves are those of a comparison, of which there are few.
func codeLeaves(c *rpc.Codec, x *Comparison) {
	page := KeysPage{Leaves: x.Leaves}
	in := c.Open(3)
	codeKeysPage(c, &page)
	c.Close(in)
	if page.More || len(page.Leaves) > merkle.SketchLeaves {
		c.Fail("%d leaves listed, more of them is %v", len(page.Leaves), page.More)
	}
	if c.Reading() {
		x.Leaves = page.Leaves
	}
}

func codeKeysRequest(c *rpc.Codec, q *KeysRequest) {
	c.Claim(&q.PartitionVersion)
	c.Fixed(3, &q.Salt)
	rpc.Number(c, 4, &q.Inner, math.MaxUint32)
	rpc.Packed(c, 5, &q.Leaves, merkle.Leaves)
	rpc.Optional(c, 6, &q.After, codePosition)
	rpc.Number(c, 7, &q.MaxKeys, maxKeys)
	if want := merkle.Fanout * bits.OnesCount32(q.Inner); len(q.Leaves) != want {
		c.FailMessage("digests of %d leaves, want %d", len(q.Leaves), want)
	}
}

func codePosition(c *rpc.Codec, x *KeyPosition) {
	c.Ref(&x.Ref)
	rpc.Number(c, 4, &x.Leaf, merkle.Leaves-1)
}

func codeKeysPage(c *rpc.Codec, a *KeysPage) {
	keys := 0
	for i := 0; rpc.More(c, 1, &a.Leaves, i, merkle.Leaves); i++ {
		in, leaf := c.Open(1), &a.Leaves[i]
		rpc.Number(c, 1, &leaf.Leaf, merkle.Leaves-1)
		rpc.List(c, 2, &leaf.Keys, maxKeys, codeKeyDigest)
		c.Close(in)
		if i > 0 && leaf.Leaf <= a.Leaves[i-1].Leaf {
			c.Fail("leaf %d out of order", leaf.Leaf)
		}
		if keys += len(leaf.Keys); keys > maxKeys {
			c.Fail("field 2 more than %d times in all leaves", maxKeys)
		}
	}
	c.Flag(2, &a.More)
}

// codeKeyDigest names the partition of every key, like any other reference. It
// insists on the vector, which every object has: without one, a few bytes of a
// message would become many in memory.
func codeKeyDigest(c *rpc.Codec, x *object.Digest) {
	c.Ref(&x.Ref)
	c.Fixed(4, &x.Hash)
	if c.Vector(5, &x.Vector); len(x.Vector) == 0 {
		c.FailMessage("key without a vector")
	}
}

func codeFetchRequest(c *rpc.Codec, q *FetchRequest) {
	c.Claim(&q.PartitionVersion)
	rpc.List(c, 3, &q.Refs, maxRefs, codeWanted)
	rpc.Number(c, 4, &q.MaxBytes, math.MaxUint32)
}

// codeWanted insists on a key, see codeKeyDigest.
func codeWanted(c *rpc.Codec, x *object.Ref) {
	if c.Ref(x); x.Key == "" {
		c.FailMessage("reference without a key")
	}
}

func codeFetchPage(c *rpc.Codec, a *FetchPage) { codePullPage(c, (*PullPage)(a)) }

func codePushRequest(c *rpc.Codec, q *PushRequest) {
	c.Claim(&q.PartitionVersion)
	c.Entries(3, &q.Entries)
}

// codeCount is the reply to a push and to a purge.
func codeCount(c *rpc.Codec, n *uint32) { rpc.Number(c, 1, n, math.MaxUint32) }
func codeReport(c *rpc.Codec, a *Report) {
	rpc.List(c, 1, &a.Pairs, maxPairs, codePair)
	rpc.Number(c, 2, &a.Tombstones, math.MaxInt64)
	rpc.Number(c, 3, &a.Hints, math.MaxInt64)
	codeBlockers(c, 4, &a.Blockers)
	rpc.Number(c, 5, &a.Filling, ring.MaxPartitions)
	rpc.Count(c, 6, &a.ScrubAge, math.MaxInt64)
}

// codePair takes some 30 bytes. It insists on the peer: without one, a few bytes of a
// message would become many in memory.
func codePair(c *rpc.Codec, x *Pair) {
	rpc.Number(c, 1, &x.Partition, rpc.MaxPartition)
	c.ID(2, &x.Peer)
	c.Flag(3, &x.Proven)
	age := x.Age.Milliseconds()
	if rpc.Count(c, 4, &age, maxAgeMS); c.Reading() {
		x.Age = time.Duration(age) * time.Millisecond
	}
	if c.Flag(5, &x.Holds); x.Peer == (ring.NodeID{}) {
		c.FailMessage("pair without a peer")
	}
}

// codeBlockers leaves out those that the reader would not take.
func codeBlockers(c *rpc.Codec, num protowire.Number, x *[]purge.Blocker) {
	some := *x
	if !c.Reading() {
		some = some[:min(len(some), maxBlockers)]
	}
	if rpc.List(c, num, &some, maxBlockers, codeBlocker); c.Reading() {
		*x = some
	}
}

func codeBlocker(c *rpc.Codec, x *purge.Blocker) {
	c.ID(1, &x.Node)
	c.Short(2, &x.Reason)
}

// codePurgeRequest asks to verify, or to purge.
func codePurgeRequest(c *rpc.Codec, q *purge.Request) {
	rpc.Number(c, 1, &q.Epoch, math.MaxUint64)
	rpc.List(c, 2, &q.Partitions, maxPurgeKeys, codePurgePartition)
	rpc.List(c, 3, &q.Keys, maxPurgeKeys, codePurgeKey)
}

func codePurgePartition(c *rpc.Codec, x *purge.Partition) {
	rpc.Number(c, 1, &x.Number, rpc.MaxPartition)
	c.Fixed(2, &x.Layout)
	c.Flag(3, &x.Actors)
}

// codePurgeKey insists on what is to be done, and on the vector, which every object
// has: a key that lacks them must not be taken for one of few.
func codePurgeKey(c *rpc.Codec, x *purge.Key) {
	c.Ref(&x.Ref)
	c.Fixed(4, &x.Hash)
	rpc.Number(c, 5, &x.Action, uint64(purge.Prune))
	if c.Vector(6, &x.Vector); x.Action == 0 || len(x.Vector) == 0 {
		c.FailMessage("key to action without a vector, or what to do")
	}
}

func codeVerification(c *rpc.Codec, a *purge.Verification) {
	rpc.Number(c, 1, &a.Epoch, math.MaxUint64)
	rpc.Number(c, 2, &a.Boot, math.MaxUint64)
	rpc.Codes(c, 3, &a.Holdings, maxPurgeKeys, purge.Nothing)
	rpc.Varints(c, 4, &a.HintWrites, maxPurgeKeys)
	rpc.Codes(c, 5, &a.States, maxPurgeKeys, purge.Agreed)
	rpc.Packed(c, 6, &a.Actors, maxActors)
}

// codeBump is the epoch above which another is wanted.
func codeBump(c *rpc.Codec, above *uint64) { rpc.Number(c, 1, above, math.MaxUint64) }

func codeBumped(c *rpc.Codec, a *Bumped) {
	rpc.Number(c, 1, &a.Epoch, math.MaxUint64)
	codeBlockers(c, 2, &a.Blockers)
}

// codeRepairRequest asks for the status alone when it is nil.
func codeRepairRequest(c *rpc.Codec, q **RepairRequest) { rpc.Pointer(c, 1, q, codeRepairStart) }

func codeRepairStart(c *rpc.Codec, x *RepairRequest) {
	var after uint64 // the partition's number plus 1; 0: all of them
	if x.Partition != nil {
		after = uint64(*x.Partition) + 1
	}
	if rpc.Number(c, 1, &after, rpc.MaxPartition+1); c.Reading() && after > 0 {
		p := uint32(after - 1)
		x.Partition = &p
	}
	c.Text(2, &x.Bucket, maxBucket)
	c.ID(3, &x.Node)
}

func codeRepairStatus(c *rpc.Codec, a *RepairStatus) {
	rpc.Number(c, 1, &a.ID, math.MaxUint64)
	c.Flag(2, &a.Running)
	started := a.Started.UnixMilli() // below 0: never
	if rpc.Count(c, 3, &started, maxAgeMS); c.Reading() && started > 0 {
		a.Started = time.UnixMilli(started)
	}
	rpc.Count(c, 4, &a.PairsDone, maxPairs)
	rpc.Count(c, 5, &a.PairsTotal, maxPairs)
	rpc.Number(c, 6, &a.KeysShipped, math.MaxUint64)
	rpc.Number(c, 7, &a.BytesShipped, math.MaxUint64)
	rpc.List(c, 8, &a.Unreachable, ring.MaxMembers, func(c *rpc.Codec, id *ring.NodeID) { c.ID(1, id) })
}
