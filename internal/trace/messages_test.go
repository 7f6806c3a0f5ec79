package trace

import (
	"testing"

	"starling/internal/rpc/rpctest"
)

func messages() []rpctest.Message {
	record := Record{
		ID:       1,
		Parent:   2,
		Name:     "replicate",
		Node:     "n1",
		Peer:     "n2",
		StartNS:  1 << 60,
		Duration: 5,
		Outcome:  "timeout",
		Failed:   true,
		Attrs:    []Attr{{"hint_for", "n3"}},
	}

	return []rpctest.Message{
		rpctest.Of("spans-request", SpanID(7), spansMethod.Request),
		rpctest.Of("spans-reply", Part{Spans: []Record{record}, Running: true, Omitted: 3}, spansMethod.Reply),
	}
}

func TestMessages(t *testing.T) { rpctest.Check(t, messages()) }

func FuzzMessages(f *testing.F) { rpctest.Fuzz(f, messages()) }
