package watch

import (
	"testing"

	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store/object"
)

// messages returns one message of each kind, with every field set.
func messages() []rpctest.Message {
	testRef := object.Ref{Partition: 1023, Bucket: "birds", Key: "murmuration"}
	nodeA := ring.NodeID{0: 0xa0, 15: 1}

	return []rpctest.Message{
		rpctest.Of(
			"subscribe-request",
			subscribeRequest{nodeA, 1 << 60, []object.Ref{testRef}, []object.Ref{testRef, testRef}},
			subscribeMethod.Request,
		),
		rpctest.Of("subscribe-reply", subscribeReply{1 << 60, maxWatchBatch}, subscribeMethod.Reply),
		rpctest.Of("notifications-request", 1<<60, notificationsMethod.Request),
		rpctest.Of("notifications-reply", []object.Ref{testRef, testRef}, notificationsMethod.Reply),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
