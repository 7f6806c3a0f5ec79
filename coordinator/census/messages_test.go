package census

import (
	"testing"

	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/ring"
)

// messages returns one message of each kind, with every field set.
func messages() []rpctest.Message {
	largest := &Largest{[]PartitionKeyCount{{"a/", 1, 200}}, []PartitionKeyCount{{"\xff/", 2, 100}}}
	return []rpctest.Message{
		rpctest.Of("count-request",
			countRequest{Request{[]string{"a", "b*"}, "a", true}, []uint32{1, 7}}, countMethod.Request),
		rpctest.Of("count-reply",
			Page{[]BucketCount{{"b", 2, 300, 100, true, largest}}, "c", []ring.NodeID{clustertest.NodeID(1)}},
			countMethod.Reply),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
