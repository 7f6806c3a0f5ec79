package listing

import (
	"math"
	"slices"
	"strings"
	"testing"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store"
	"starling/store/codec"
	"starling/store/datatype"
	"starling/store/document"
	"starling/store/object"
	"starling/store/version"
)

// messages returns one message of each kind, with every field set.
func messages() []rpctest.Message {
	durableScan := testScan()
	durableScan.Durable = true
	durableScan.HashOnly = true
	durableScan.OmitDead = true
	durableScan.NowMS = 1_700_000_000_000
	durableScan.Index = &indexScan{Mode: datatype.Map, Fields: `["/a"]`, Prefixes: []string{"", "\x02"}, IsCount: true}

	statuses := []store.IndexStatus{{Fields: `["/a"]`, IsReady: true, Partition: 3, Keys: 1000, Bytes: 1 << 40}}
	earlier := rpctest.Partial(
		rpctest.Of("index-status-reply", statuses, indexStatusMethod.Reply),
		rpctest.Of("list-request-durable", durableScan, listMethod.Request),
		rpctest.Of("list-reply", testScanned(), listMethod.Reply),
		rpctest.Of("list-request", testScan(), listMethod.Request),
	)

	status, scan, reply := statuses[0], *durableScan.Index, testScanned()
	status.IsCurrent, status.Pause, status.Skipped = true, store.PausedByQuota, 2
	reply.Links, reply.Hashes = []string{"\xff"}, []uint32{0, 7}

	condition := conditionOn("/b", "!=", 1)
	scan.IsCurrent, scan.Floor, durableScan.Index = true, "\x05", &scan
	scan.Counted = &countedQuery{equalTo(true).Equal, condition.Values, document.Filter{condition}}

	earlier = append(earlier, rpctest.Partial(rpctest.Of("list-reply-links", reply, listMethod.Reply))...)
	earlier = append(earlier, rpctest.Partial(rpctest.Of("list-request-count", durableScan, listMethod.Request))...)
	reply.Unfinished = []string{"rooks"}

	fallback := scan
	fallback.IsFallback, durableScan.Index = true, &fallback

	return append(earlier,
		rpctest.Of("index-status-request", "birds", indexStatusMethod.Request),
		rpctest.Of("index-status-reply-paused", []store.IndexStatus{status}, indexStatusMethod.Reply),
		rpctest.Of("list-request-fallback", durableScan, listMethod.Request),
		rpctest.Of("list-reply-unfinished", reply, listMethod.Reply),
	)
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func TestReplyHoldsTheStatusOfAllIndexesOfATable(t *testing.T) {
	const local, global, timeToLive = 5, 20, 1
	sent := slices.Repeat([]store.IndexStatus{{IsReady: true}}, local+global+timeToLive)

	got, err := indexStatusMethod.Reply.Decode(indexStatusMethod.Reply.Append(nil, sent))
	if err != nil || !slices.Equal(got, sent) {
		t.Errorf("the reply has %d of %d statuses, and the error %v", len(got), len(sent), err)
	}
}

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }

var (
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
)

func testScan() scanRequest {
	return scanRequest{
		Bucket: "birds",
		Prefix: "m",
		Span:   object.Span{After: "mur\xff", Before: "n", Reverse: true},
		Values: true,
		Partitions: []ring.PartitionVersion{
			{Partition: 1, PlacementHash: 0x0102030405060708},
			{Partition: 65535, PlacementHash: math.MaxUint64},
		},
		Limit:    101,
		MaxRows:  math.MaxUint32,
		MaxBytes: 4 << 20,
	}
}

func testScanned() scanReply {
	return scanReply{
		Done:     true,
		UpTo:     "murmur",
		Rejected: []uint32{7, 65535},
		Dead:     3,
		Hash:     0x0807060504030201,

		Positions:   []string{"\x02murmur"},
		Oversized:   []string{"starlings"},
		Counts:      []uint64{0, 1 << 40},
		IsEstimated: true,

		Rows: []object.Entry{
			{Ref: object.Ref{Partition: 1, Bucket: "b", Key: "murmuration"}, Object: testObject},
			{
				Ref:    object.Ref{Partition: 1, Bucket: "b", Key: "n"},
				Object: object.Object{Vector: version.Vector{{Actor: 1, Seq: 1}}},
			},
		},
	}
}

func TestMalformedListings(t *testing.T) {
	request := rpctest.DecodeError(listMethod.Request)
	reply := rpctest.DecodeError(listMethod.Reply)
	packed := rpc.Message(func(c *codec.Codec, x *[]uint32) { codec.Packed(c, 4, x, 0) })
	claims := func(partitions []uint32, stamps ...uint64) []byte {
		b := packed.Append(nil, partitions)
		packed := rpc.Message(func(c *codec.Codec, x *[]uint64) { codec.Packed(c, 5, x, 0) })
		return append(b, packed.Append(nil, stamps)...)
	}

	refuses := rpctest.ExpectMalformed(t)
	refuses("bucket too long", request, rpctest.Text(nil, 1, strings.Repeat("b", codec.MaxName+1)), "limit is 4096")
	refuses("a missing placement hash", request, claims([]uint32{1, 2}, 1), "1 placement hashes for 2 partitions")
	refuses("only placement hashes", request, claims(nil, 1), "1 placement hashes for 0 partitions")
	refuses("partition twice", request, claims([]uint32{1, 1}, 1, 1), "partition 1 out of order")
	refuses("partitions backwards", request, claims([]uint32{2, 1}, 1, 1), "partition 1 out of order")
	refuses("partition too high", request, claims([]uint32{ring.MaxPartitions}, 1), "partition 65536 out of order")
	refuses("a truncated placement hash", request, rpctest.Text(nil, 5, "1234"), "not a multiple of 8")
	refuses("too many partitions", request,
		rpctest.Text(nil, 4, strings.Repeat("\x00", 4*ring.MaxPartitions+4)), "limit is")
	refuses("limit too high", request, rpctest.Uint(nil, 6, math.MaxUint32+1), "limit is")
	refuses("row without an object", reply, rpctest.Text(nil, 1, string(rpctest.Text(nil, 3, "k"))), "has no object")
	refuses("done twice", reply, append(rpctest.Uint(nil, 2, 1), rpctest.Uint(nil, 2, 1)...), "twice")
	refuses("refused backwards", reply, packed.Append(nil, []uint32{2, 1}), "partition 1 out of order")
}
