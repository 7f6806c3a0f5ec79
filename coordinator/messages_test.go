package coordinator

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/coordinator/settle"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

var (
	testRef    = object.Ref{Partition: 1023, Bucket: "birds", Key: "murmuration"}
	testVector = version.Vector{{Actor: 7, Seq: 300}, {Actor: 1 << 63, Seq: 2}}
	testObject = object.Object{
		Vector:   testVector,
		Replaced: []object.Replaced{{Op: object.OpID{8}, ModifiedMS: 3, Retried: true}},
		Siblings: []object.Sibling{{
			Dot:         version.Dot{Actor: 7, Seq: 300},
			Op:          object.OpID{1, 15: 2},
			ContentType: "text/plain",
			Meta:        []object.Field{{Name: "a", Value: "1"}},
			Value:       []byte("chirp"),
			ModifiedMS:  1_700_000_000_000,
			ExpiresMS:   1_800_000_000_000,
		}, {
			Dot:        version.Dot{Actor: 1 << 63, Seq: 2},
			Tombstone:  true,
			ModifiedMS: 5,
		}},
	}

	nodeA, nodeB = ring.NodeID{0: 0xa0, 15: 1}, ring.NodeID{0: 0xb0, 15: 2}

	testBallot  = datatype.Ballot{Round: 300, Nonce: 1 << 63}
	testRecords = []settle.TaggedRecord{{Tag: 7, Record: []byte{1}}, {Tag: math.MaxUint64, Record: []byte("known")}}
	testRead    = ReadRequest{
		Ref:           testRef,
		PlacementHash: 1,
		KnownHash:     1 << 60,
		WantHash:      true,
		Hints:         true,
		Durable:       true,
		Tags:          []datatype.Tag{7, 9},
	}
	testReadReply = ReadReply{
		Object:    testObject,
		Unchanged: true,
		Hash:      1 << 59,
		Unsynced:  true,
		Records:   []settle.TaggedRecord{{Tag: 7, Record: []byte("r")}},
	}
	testRecord = object.Record{Ref: testRef, Tag: 0x0102030405060708, Value: []byte("known")}
)

func testContext() version.Vector {
	return testVector.Without(version.Dot{Actor: 7, Seq: 12})
}

func testForward() ForwardRequest {
	return ForwardRequest{
		PlacementHash:   99,
		Bucket:          testRef.Bucket,
		Key:             testRef.Key,
		Context:         testContext(),
		SupersedeRead:   true,
		SupersedeStored: true,
		Age:             7,
		Add:             true,
		Delta:           math.MinInt64,
		Consistency:     Consistency{Level: LevelAny, R: 1, W: 2, PR: 3, PW: 4, Strict: true},
		Sibling: object.Sibling{
			Dot:         version.Dot{Actor: 3, Seq: 4},
			Op:          object.OpID{9},
			Attempt:     object.AttemptRetry,
			Tombstone:   true,
			ContentType: "image/png",
			Meta:        []object.Field{{Name: "a", Value: "1"}, {Name: "b", Value: "2"}},
			Value:       []byte{0, 1, 2},
			ModifiedMS:  1_700_000_000_000,
			ExpiresMS:   math.MaxInt64,
		},
	}
}

func tracedForward() ForwardRequest {
	q := testForward()
	q.Trace = trace.Parent{Trace: trace.ID{1, 15: 2}, Span: 3, Sampled: true, Keep: true}
	return q
}

func editForward() ForwardRequest {
	q := tracedForward()
	q.Sibling.IsExpiryDefault = true
	q.Edit = &redisvalue.Edit{
		Verb:            redisvalue.Remove,
		Kind:            redisvalue.Hash,
		If:              redisvalue.IfEarlier,
		ExpiresMS:       5,
		KeepExpiry:      true,
		IsExpiryDefault: true,
		Fetch:           true,
		Value:           []byte("v"),
		Name:            "n",
		Delta:           -1,
		Fields:          []redisvalue.Field{{Name: "f", Value: []byte("w")}},
	}

	q.HasWindow, q.AfterWindow = true, 9
	q.MayDecline, q.IsHedge = true, true
	q.Patch = true
	q.Typed, q.Minimal = true, true
	q.ResumesBlind, q.IsOverwrite = true, true
	q.Basis = testBasis
	return q
}

func editResult() PutResult {
	a := testResult(nodeB, nodeA)
	a.Edited = redisvalue.Result{N: -2, Existed: true, Old: []byte("old")}
	a.Document = []byte("{}")
	a.Basis = testBasis
	return a
}

func testResult(holders ...ring.NodeID) PutResult {
	return PutResult{
		Context:     testContext(),
		Dot:         version.Dot{Actor: 7, Seq: 301},
		ModifiedMS:  1_700_000_000_000,
		Acked:       2,
		Hinted:      1,
		Required:    3,
		Coordinator: nodeA,
		Count:       -3,
		Replicas: []Receipt{
			{Node: nodeA, Outcome: OutcomeAcked, Holder: holders[0]},
			{Node: nodeB, Outcome: OutcomeHinted, Holder: holders[1]},
		},
	}
}

// putOf returns q without its increment.
func putOf(q ForwardRequest) ForwardRequest {
	q.Add, q.Delta = false, 0
	return q
}

// uncounted returns a without the value of a counter.
func uncounted(a PutResult) PutResult {
	a.Count = 0
	return a
}

func testStatus() NodeStatus {
	return NodeStatus{
		Hints:         3,
		HintBytes:     math.MaxInt64,
		HintTargets:   []ring.NodeID{{1}, {2}},
		Draining:      true,
		Pending:       ring.MaxPartitions,
		TransferDone:  1 << 40,
		TransferTotal: math.MaxInt64,
		Leaving:       "12 partitions are still here alone",
	}
}

func testInspectReply() InspectReply {
	held := func(hash uint64) ObjectInfo {
		return ObjectInfo{
			Vector: testVector,
			Hash:   hash,
			Siblings: []SiblingInfo{
				{
					Dot:        testVector[0],
					Bytes:      5,
					ModifiedMS: 1_700_000_000_000,
					ExpiresMS:  1_800_000_000_000,
					Tombstone:  true,
				},
				{Dot: testVector[1], Bytes: math.MaxInt32, ModifiedMS: math.MinInt64, ExpiresMS: 1, Tombstone: true},
			},
		}
	}

	return InspectReply{
		Object:   held(1),
		Leaf:     math.MaxUint16,
		LeafSum:  1 << 60,
		LeafKeys: math.MaxUint64,
		Hints:    []HintInfo{{Target: nodeA, Object: held(2)}, {Target: nodeB, Object: held(3)}},
	}
}

func testQuorumError() error {
	return &route.QuorumError{
		Op:           "put",
		Required:     2,
		Received:     1,
		MaybeApplied: true,
		Timeout:      true,
		Causes: []route.ReplicaError{
			{Node: nodeA, Err: replica.ErrStaleRing},
			{Node: nodeB, Err: errors.New("something else")},
		},
	}
}

func testDecision(lastWrite register.Ballot, reply []byte) paxos.Decision {
	return paxos.Decision{
		Err:      rpctest.Remote(register.ErrResultLost),
		Proposer: nodeA,
		Voters:   []ring.NodeID{nodeA, nodeB},
		Outcome: register.Outcome{
			Rejected:   true,
			Version:    math.MaxUint64,
			Fence:      256,
			ModifiedMS: 5,
			Value:      testObject,
			Edited:     editResult().Edited,
			LastWrite:  lastWrite,
			HasExpired: lastWrite != 0,
			Reply:      reply,
		},
	}
}

func testProposal(program []byte) paxos.ProposeRequest {
	match := register.Match{Any: true, Versions: []register.Ballot{256, math.MaxUint64}}
	q := paxos.ProposeRequest{
		Ref:           testRef,
		PlacementHash: 1,
		Trace:         tracedForward().Trace,
		MayDecline:    true,
		IsPinned:      true,
		WindowEndMS:   8,
		AfterWindow:   7,
		Kind:          datatype.ChangeKind{Edit: editForward().Edit, Code: program},
		Change: register.Change{
			StampMS:      10,
			IsEstimated:  true,
			IgnoresQuota: true,
			Value:        testForward().Sibling,
			If:           register.Condition{Match: match, NoneMatch: match},
			Inherited:    match.Versions,
		},
	}

	q.Change.Value.IsExpiryDefault, q.Kind.Edit.IsExpiryDefault = program != nil, program != nil
	return q
}

// lockedInspectReply returns the reply for a key that takes part in transactions.
func lockedInspectReply() InspectReply {
	a := testInspectReply()
	for _, o := range []*ObjectInfo{&a.Object, &a.Hints[0].Object, &a.Hints[1].Object} {
		o.HeldBy, o.Commits = nodeB, 2
	}
	return a
}

var testIntents = []register.IntentRef{{Key: register.Key{Bucket: "birds", Name: "roost"}, Version: 513}}

func stepProposal() paxos.ProposeRequest {
	q := testProposal([]byte("program"))
	q.Change.Step = &register.Step{
		Action: register.Commit,
		Attempt: register.Attempt{
			ID: 1 << 63, Coordinator: nodeA, Anchor: register.Key{Bucket: "birds", Name: "murmuration"},
			Epoch: 2, StampMS: 3, BeganMS: 4, Call: 5, DueMS: 6,
		},
		IsCheck: true, WantsValue: true, OmitsBytes: true, HoldsNothing: true, HasCopies: true,
		Version: 257, Suffix: []byte("results"), Intents: testIntents, Finished: []uint64{7, 1 << 63},
	}
	return q
}

func stepDecision() paxos.Decision {
	d := testDecision(512, []byte("reply"))
	d.Progress = &register.Progress{
		Status: register.Aborted, Intent: 257, Intents: testIntents, Epoch: 2, BarrierMS: 3, HadCopies: true,
	}
	return d
}

// messages returns one message of each kind, with every field set.
func messages() []rpctest.Message {
	based := ReplicateRequest{
		Ref:            testRef,
		PlacementHash:  1,
		Object:         testObject,
		Base:           testObject.WithoutValues(),
		HintFor:        nodeB,
		WantConcurrent: true,
		WantMissed:     true,
	}

	refused := rpctest.Remote(replica.ErrStaleRing)
	return []rpctest.Message{
		rpctest.Of(
			"read-request-durable",
			testRead,
			readMethod.Request,
		),
		rpctest.Of("read-reply-unsynced",
			testReadReply, readMethod.Reply),
		rpctest.Of("replicate-request-base", based, replicateMethod.Request),
		rpctest.Of("forward-request-edit", editForward(), forwardMethod.Request),
		rpctest.Of("forward-reply-edit", editResult(), forwardMethod.Reply),
		rpctest.Of("propose-step-request", stepProposal(), paxos.ProposeMethod.Request),
		rpctest.Of("propose-step-reply", stepDecision(), paxos.ProposeMethod.Reply),
		rpctest.Of("vote-request-cleanup",
			paxos.VoteRequest{
				Ref: testRef, PlacementHash: 1, Merge: testObject, Fetch: true, Have: 256, IsCleanup: true,
			},
			paxos.VoteMethod.Request),
		rpctest.Of(
			"vote-reply",
			register.Reply{
				Ballots:     register.Ballots{Promised: 512, Accepted: 257},
				Changed:     true,
				Provisional: true,
				Object:      testObject,
			},
			paxos.VoteMethod.Reply,
		),
		rpctest.Of("settle-request",
			settle.VoteRequest{
				Ref:           testRef,
				PlacementHash: 1,
				Ballot:        testBallot,
				Records:       testRecords,
				Object:        testObject,
				KnownHash:     2,
			},
			settle.VoteMethod.Request,
		),
		rpctest.Of("settle-reply",
			settle.VoteReply{Promised: testBallot, Records: testRecords, Object: testObject, IsProvisional: true},
			settle.VoteMethod.Reply,
		),
		rpctest.Of("records-request",
			settle.RecordsRequest{
				Partitions: []ring.PartitionVersion{
					{Partition: 1023, PlacementHash: 1},
					{Partition: 1, PlacementHash: 2},
				},
				After:      testRecord,
				AllowsGaps: true,
			},
			settle.RecordsMethod.Request),
		rpctest.Of(
			"records-page",
			settle.RecordsPage{Records: []object.Record{testRecord, testRecord}, Done: 1},
			settle.RecordsMethod.Reply,
		),
		rpctest.Of("records-push",
			settle.RecordsPush{
				Partition: ring.PartitionVersion{Partition: 1023, PlacementHash: 1},
				Page:      settle.RecordsPage{Records: []object.Record{testRecord}, Done: 1},
			},
			settle.PushRecordsMethod.Request),
		rpctest.Of("inspect-request", testRef, inspectMethod.Request),
		rpctest.Of("inspect-reply-locked", lockedInspectReply(), inspectMethod.Reply),
		rpctest.Of("status-reply-leaving", testStatus(), statusMethod.Reply),
		rpctest.Of(
			"read-batch-durable",
			[]ReadRequest{testRead},
			readBatchMethod.Request,
		),
		rpctest.Of("replicate-batch-base", []ReplicateRequest{based, based}, replicateBatchMethod.Request),
		rpctest.Of("forward-batch-edit", []ForwardRequest{editForward(), editForward()}, forwardBatchMethod.Request),
		rpctest.Of("read-answers-unsynced", []EntryResult[ReadReply]{
			{Value: testReadReply},
			{}, {Err: refused},
		}, readBatchMethod.Reply),
		rpctest.Of(
			"replicate-answers",
			[]EntryResult[ReplicateReply]{{}, {Err: refused}, {Value: ReplicateReply{Concurrent: testObject}}},
			replicateBatchMethod.Reply,
		),
		rpctest.Of("forward-answers-edit", []EntryResult[PutResult]{
			{Value: editResult()}, {Err: rpctest.Remote(testQuorumError())},
		}, forwardBatchMethod.Reply),
	}
}

// partialMessages returns common messages that leave some fields unset.
func partialMessages() []rpctest.Message {
	hint := ReplicateRequest{Ref: testRef, PlacementHash: 1, Object: testObject, HintFor: nodeB, WantConcurrent: true}
	return rpctest.Partial(
		rpctest.Of("read-reply", ReadReply{Object: testObject, Unchanged: true}, readMethod.Reply),
		rpctest.Of("read-answers", []EntryResult[ReadReply]{
			{Value: ReadReply{Object: testObject, Unchanged: true}}, {}, {Err: rpctest.Remote(replica.ErrStaleRing)},
		}, readBatchMethod.Reply),
		rpctest.Of("read-request-hints",
			ReadRequest{Ref: testRef, PlacementHash: 1, KnownHash: 1 << 60, Hints: true}, readMethod.Request),
		rpctest.Of("read-batch",
			[]ReadRequest{
				{Ref: testRef, PlacementHash: 1, KnownHash: 1 << 60, Hints: true},
				{Ref: testRef, PlacementHash: 2, KnownHash: 3, Hints: true},
			},
			readBatchMethod.Request),
		rpctest.Of("inspect-reply", testInspectReply(), inspectMethod.Reply),
		rpctest.Of("propose-program-request", testProposal([]byte("program")), paxos.ProposeMethod.Request),
		rpctest.Of("propose-program-reply", testDecision(512, []byte("reply")), paxos.ProposeMethod.Reply),
		rpctest.Of("vote-request",
			paxos.VoteRequest{Ref: testRef, PlacementHash: 1, Merge: testObject, Fetch: true, Have: 256},
			paxos.VoteMethod.Request),
		rpctest.Of("propose-reply-last-write", testDecision(512, nil), paxos.ProposeMethod.Reply),
		rpctest.Of("propose-request", testProposal(nil), paxos.ProposeMethod.Request),
		rpctest.Of("replicate-request-hint", hint, replicateMethod.Request),
		rpctest.Of("replicate-batch", []ReplicateRequest{hint, hint}, replicateBatchMethod.Request),
		rpctest.Of("forward-reply-count", testResult(nodeB, nodeA), forwardMethod.Reply),
		rpctest.Of("forward-answers", []EntryResult[PutResult]{
			{Value: testResult(nodeB, nodeA)}, {Err: rpctest.Remote(testQuorumError())},
		}, forwardBatchMethod.Reply),
		rpctest.Of("read-request", ReadRequest{Ref: testRef, PlacementHash: 1, KnownHash: 1 << 60}, readMethod.Request),
		rpctest.Of("replicate-request",
			ReplicateRequest{Ref: testRef, PlacementHash: 1, Object: testObject}, replicateMethod.Request),
		rpctest.Of("forward-request", putOf(testForward()), forwardMethod.Request),
		rpctest.Of("forward-reply-holder", uncounted(testResult(nodeB, nodeA)), forwardMethod.Reply),
		rpctest.Of("status-reply", NodeStatus{Hints: 3, HintBytes: math.MaxInt64, Draining: true}, statusMethod.Reply),
	)
}

func TestMessages(t *testing.T) {
	rpctest.Check(t, append(messages(), partialMessages()...))
	rpctest.Golden(t, "error", rpctest.ErrorPayload(testQuorumError()))
}

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }

func BenchmarkMessages(b *testing.B) { rpctest.Bench(b, messages()) }

// The messages of puts and gets are encoded without allocating.
func TestAppendingDoesNotAllocate(t *testing.T) {
	all := slices.Concat(messages(), partialMessages())
	for _, name := range []string{
		"read-request-durable", "read-reply", "replicate-request-hint", "forward-request", "forward-reply-edit",
	} {
		i := slices.IndexFunc(all, func(m rpctest.Message) bool { return m.Name == name })
		if i < 0 {
			t.Fatalf("there is no message %s", name)
		}

		m := all[i]
		b := make([]byte, 0, 4<<10)
		if n := testing.AllocsPerRun(100, func() { m.Append(b, m.Full) }); n > 0 {
			t.Errorf("%s: %v allocations", m.Name, n)
		}
	}
}

// BenchmarkCalls measures the calls of a put and a get with a 1 KiB value.
func BenchmarkCalls(b *testing.B) {
	o := object.Object{Vector: testVector, Siblings: []object.Sibling{{Dot: testVector[0], Value: make([]byte, 1<<10)}}}
	put := ReplicateRequest{Ref: testRef, PlacementHash: 1, Object: o}
	batch := slices.Repeat([]ReplicateRequest{put}, 64)
	forward := testForward()
	forward.Sibling.Value = o.Siblings[0].Value

	caller, to, _ := rpctest.Pair(b,
		readMethod.Handle(func(context.Context, ReadRequest) (ReadReply, error) { return ReadReply{Object: o}, nil }),
		replicateMethod.Handle(func(context.Context, ReplicateRequest) (ReplicateReply, error) {
			return ReplicateReply{}, nil
		}),
		replicateBatchMethod.Handle(func(
			_ context.Context, reqs []ReplicateRequest,
		) ([]EntryResult[ReplicateReply], error) {
			return make([]EntryResult[ReplicateReply], len(reqs)), nil
		}),
		forwardMethod.Handle(func(context.Context, ForwardRequest) (PutResult, error) {
			return testResult(ring.NodeID{}, ring.NodeID{}), nil
		}))

	bench(b, "read", readMethod, caller, to, ReadRequest{Ref: testRef, PlacementHash: 1})
	bench(b, "replicate", replicateMethod, caller, to, put)
	bench(b, "replicate-batch", replicateBatchMethod, caller, to, batch)
	bench(b, "forward", forwardMethod, caller, to, forward)
}

func bench[Q, A any](b *testing.B, name string, m *rpc.Method[Q, A], caller rpc.Caller, to ring.NodeID, q Q) {
	b.Run(name, func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, err := m.Call(b.Context(), caller, to, q); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func TestMalformedMessages(t *testing.T) {
	tag := func(num protowire.Number, typ protowire.Type, rest ...byte) []byte {
		return append(protowire.AppendTag(nil, num, typ), rest...)
	}

	text := func(num protowire.Number, s string) []byte { return rpctest.Text(nil, num, s) }
	held := func(b []byte) []byte { return text(1, string(b)) }
	sibling := func(b []byte) []byte { return held(text(3, string(b))) }
	dot := text(1, string(version.AppendDot(nil, version.Dot{Actor: 1, Seq: 1})))
	read := rpctest.DecodeError(readMethod.Request)
	replicate := rpctest.DecodeError(replicateMethod.Request)
	forward := rpctest.DecodeError(forwardMethod.Request)
	result := rpctest.DecodeError(forwardMethod.Reply)
	inspect := rpctest.DecodeError(inspectMethod.Reply)
	status := rpctest.DecodeError(statusMethod.Reply)
	refuses := rpctest.ExpectMalformed(t)
	refuses("unknown level", forward, text(5, string(tag(1, protowire.VarintType, 7))), "is 7, limit is 6")
	refuses("short operation ID", forward, text(8, "short"), "5 bytes, want 16")
	refuses("zero operation ID", forward, text(8, string(make([]byte, 16))), "zero value")
	refuses("bad context", forward, text(6, "\x01\x02"), "field 6")
	refuses("bytes after the context", forward,
		text(6, string(append(version.AppendVector(nil, testContext()), 0))), "1 bytes after")
	refuses("empty context written out", forward, text(6, "\x00"), "zero value")
	refuses("bad dot", forward, text(14, "short"), "field 14")
	refuses("too many metadata fields", forward,
		bytes.Repeat(tag(11, protowire.BytesType, 0), object.MaxFields+1), "more than 1024 times")
	refuses("too many receipts", result,
		bytes.Repeat(tag(8, protowire.BytesType, 0), codec.MaxReplicas+1), "more than 1024 times")
	refuses("unknown outcome", result, text(8, string(tag(2, protowire.VarintType, 4))), "is 4, limit is 3")
	refuses("short holder", result, text(8, string(text(3, "short"))), "5 bytes, want 16")
	refuses("short target", replicate, text(6, "short"), "5 bytes, want 16")
	refuses("hints of 2", read, tag(6, protowire.VarintType, 2), "is 2, limit is 1")
	refuses("copy of nothing", inspect, tag(1, protowire.BytesType, 0), "field 1 has an explicit zero value")
	refuses("bad vector", inspect, held(text(1, "\x01")), "field 1")
	refuses("empty version vector must be omitted", inspect,
		held(text(1, "\x00")), "field 1 has an explicit zero value")
	refuses("bytes after the vector", inspect,
		held(text(1, string(append(version.AppendVector(nil, testVector), 0)))), "1 bytes after the vector")
	refuses("too many siblings", inspect,
		held(bytes.Repeat(text(3, string(dot)), object.MaxSiblings+1)), "more than 65536 times")
	refuses("sibling has no dot", inspect, sibling(tag(2, protowire.VarintType, 1)), "without a dot")
	refuses("empty sibling", inspect, held(tag(3, protowire.BytesType, 0)), "without a dot")
	refuses("value too long", inspect, sibling(rpctest.Uint(dot, 2, math.MaxInt32+1)), "limit is 2147483647")
	refuses("too many hints", inspect,
		bytes.Repeat(tag(2, protowire.BytesType, 0), codec.MaxReplicas+1), "more than 1024 times")
	refuses("leaf too high", inspect, rpctest.Uint(nil, 3, math.MaxUint16+1), "is 65536, limit is 65535")
	refuses("too many hints kept", status, rpctest.Uint(nil, 1, math.MaxInt64+1), "limit is")
	refuses("too many partitions pending", status, rpctest.Uint(nil, 4, ring.MaxPartitions+1), "limit is 65536")
	refuses("too long a reason", status, text(7, strings.Repeat("x", codec.MaxShort+1)), "limit is 1024")
}

func TestMalformedBatches(t *testing.T) {
	reads := rpctest.DecodeError(readBatchMethod.Request)
	forwards := rpctest.DecodeError(forwardBatchMethod.Request)
	copies := rpctest.DecodeError(replicateBatchMethod.Request)
	answers := rpctest.DecodeError(readBatchMethod.Reply)
	refuses := rpctest.ExpectMalformed(t)
	nested := func(num protowire.Number, parts ...[]byte) []byte {
		return rpctest.Text(nil, num, bytes.Join(parts, nil))
	}

	entry := nested(1, rpctest.Text(nil, 3, "k"))
	value := nested(1, rpctest.Uint(nil, 2, 1))
	failed := nested(2, rpctest.Text(nil, 2, "x"))
	refuses("entry is a number", reads,
		protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), 1), "wire type 0")
	refuses("too many entries", reads, bytes.Repeat(entry, maxBatch+1), "more than 1024 times")
	refuses("read without a key", reads, nested(1), "without a key")
	refuses("put without a key", forwards, nested(1), "without a key")
	refuses("copy without a key", copies, nested(1), "without a key")
	refuses("bad entry", reads, nested(1, []byte{0x80}), "invalid tag")
	refuses("too many answers", answers, bytes.Repeat(nested(1), maxBatch+1), "more than 1024 times")
	refuses("value and error", answers, nested(1, value, failed), "both an error and a value")
	refuses("two errors", answers, nested(1, failed, failed), "field 2 occurs twice")
	refuses("two values", answers, nested(1, value, value), "field 1 occurs twice")
	refuses("empty value written out", answers, nested(1, nested(1)), "field 1 has an explicit zero value")
	refuses("bad error", answers, nested(1, nested(2, []byte{0x80})), "invalid tag")
}

func TestBatchesCarryEveryOutcome(t *testing.T) {
	caller, to, _ := rpctest.Pair(t, forwardBatchMethod.Handle(func(
		_ context.Context, reqs []ForwardRequest,
	) (a []EntryResult[PutResult], _ error) {
		for i := range reqs {
			a = append(a, []EntryResult[PutResult]{
				{Value: testResult(nodeB, nodeA)}, {Err: replica.ErrStaleRing},
				{Err: testQuorumError()}, {}, {Err: errors.New("boom")},
			}[i])
		}
		return a, nil
	}))

	puts, err := forwardBatchMethod.Call(t.Context(), caller, to, slices.Repeat([]ForwardRequest{testForward()}, 5))
	if err != nil || len(puts) != 5 {
		t.Fatal(puts, err)
	}
	if !reflect.DeepEqual(puts[0], EntryResult[PutResult]{Value: testResult(nodeB, nodeA)}) ||
		!reflect.DeepEqual(puts[3], EntryResult[PutResult]{}) {
		t.Errorf("puts that were done: %+v, %+v", puts[0], puts[3])
	}
	if err := puts[1].Err; !errors.Is(err, replica.ErrStaleRing) || errors.Is(err, rpc.ErrUnknown) {
		t.Errorf("a put under an old ring: %v", err)
	}

	var q *route.QuorumError
	if !errors.As(puts[2].Err, &q) || q.Required != 2 || !q.MaybeApplied {
		t.Errorf("a put without a quorum: %v", puts[2].Err)
	}

	if err := puts[4].Err; !errors.Is(err, rpc.ErrUnknown) { // The cause is not transmitted.
		t.Errorf("a put that went wrong: %v", err)
	}
}

// A response that does not match its request leaves the outcome unknown.
func TestBatchResponseMustMatchRequest(t *testing.T) {
	count := 0
	caller, to, _ := rpctest.Pair(t, replicateBatchMethod.Handle(func(
		context.Context, []ReplicateRequest,
	) ([]EntryResult[ReplicateReply], error) {
		return make([]EntryResult[ReplicateReply], count), nil
	}))

	reqs := []ReplicateRequest{{Ref: testRef}, {Ref: testRef}}
	for _, count = range []int{0, 3} {
		_, err := replicateBatchMethod.Call(t.Context(), caller, to, reqs)
		if !errors.Is(err, rpc.ErrUnknown) || !errors.Is(err, rpc.ErrMalformed) {
			t.Errorf("%d answers: %v", count, err)
		}
	}

	count = 1
	if answers, err := replicateBatchMethod.Call(t.Context(), caller, to, reqs); err != nil || len(answers) != 1 {
		t.Errorf("a partial response: %v, %v", answers, err)
	}
}

func TestQuorumErrorRoundTrip(t *testing.T) {
	near := fmt.Errorf("forwarded: %w", testQuorumError())
	far := rpctest.Remote(near)
	var got, want *route.QuorumError
	if !errors.As(far, &got) || !errors.As(near, &want) {
		t.Fatalf("no quorum error in %v", far)
	}
	if far.Error() != near.Error() || got.Error() != want.Error() {
		t.Errorf("got %q around %q", far, got)
	}
	if !far.MaybeApplied || !errors.Is(far, rpc.ErrUnknown) {
		t.Error("maybe applied was lost")
	}

	if !errors.Is(got.Causes[0], replica.ErrStaleRing) || errors.Is(got.Causes[1], replica.ErrStaleRing) {
		t.Error("the causes were mixed up")
	}

	got.Causes, want.Causes = nil, nil
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if again := rpctest.Remote(far); !reflect.DeepEqual(again, far) {
		t.Errorf("forwarding changed %+v to %+v", far, again)
	}
}

// A quorum error states whether the write may have been applied.
func TestQuorumErrorDecidesTheOutcome(t *testing.T) {
	far := rpctest.Remote(&route.QuorumError{
		Op:       "get",
		Required: 2,
		Causes: []route.ReplicaError{
			{Node: nodeA, Err: context.DeadlineExceeded},
		},
	})
	if far.MaybeApplied || !far.Retryable {
		t.Errorf("got %+v", far)
	}

	var empty *route.QuorumError
	far = rpctest.Remote(&route.QuorumError{})
	if !errors.As(far, &empty) {
		t.Error("an empty quorum error got lost")
	}
}

var testBasis = &object.Basis{
	Rank:  9,
	Floor: 8,
	Puts:  []object.Replaced{{Op: object.OpID{1}, ModifiedMS: 2, Retried: true, Rank: 7}},
}
