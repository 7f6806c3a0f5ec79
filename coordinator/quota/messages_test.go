package quota

import (
	"testing"

	"starling/internal/rpc/rpctest"
)

// messages returns one message of each kind, with every field set.
func messages() []rpctest.Message {
	return []rpctest.Message{
		rpctest.Of("sizes-request", sizesRequest{[]knownReport{{"b~1", 7}}}, sizesMethod.Request),
		rpctest.Of("sizes-reply", sizesReply{[]changedReport{{"b~1", []byte{2, 100}}}}, sizesMethod.Reply),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
