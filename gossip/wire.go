package gossip

import (
	"context"
	"errors"
	"fmt"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/ring"
)

// exchangeMethod gives another node a map, for that node's merged with it. It is the one call that a node may make, and
// answer, before it has joined.
var exchangeMethod = rpc.NewMethod(2, "exchange", rpc.Greeting, rpc.Message(codeMap), rpc.Message(codeMap))

func codeMap(c *rpc.Codec, m *state.Map) {
	var b []byte
	if !c.Reading() {
		b = m.Append(nil)
	}
	if c.Bytes(1, &b, state.MaxMapBytes); !c.Reading() {
		return
	}
	if b == nil {
		c.FailMessage("no map")
		return
	}
	var err error
	if *m, err = state.Decode(b); err != nil {
		c.Fail("%w", err)
	}
}

// MergeFunc takes in the map of a peer and returns the merged one.
type MergeFunc func(ctx context.Context, theirs state.Map) (state.Map, error)

// HandleExchange has merge answer the exchanges that others begin.
func HandleExchange(merge MergeFunc) rpc.Handler {
	return exchangeMethod.Handle(merge)
}

// Wire is the [Exchanger] of a node.
type Wire struct{ Transport *rpc.Transport }

// Exchange gives this node's map to whichever node answers at an address and returns that node's.
func (w Wire) Exchange(ctx context.Context, addr string, mine state.Map) (state.Map, error) {
	return w.ExchangeWith(ctx, ring.NodeID{}, addr, mine)
}

// ExchangeWith is Exchange with one node. It fails where another answers.
func (w Wire) ExchangeWith(ctx context.Context, node ring.NodeID, addr string, mine state.Map) (state.Map, error) {
	theirs, err := exchangeMethod.CallAt(ctx, w.Transport, addr, node, mine)
	return theirs, foreign(err)
}

// foreign adds state.ErrForeignCluster to an error of the wire that means it.
func foreign(err error) error {
	if errors.Is(err, rpc.ErrWrongCluster) {
		return fmt.Errorf("%w: %w", state.ErrForeignCluster, err)
	}
	return err
}

func init() {
	rpc.RegisterErrors(rpc.Final, map[uint64]error{
		14: state.ErrForeignCluster, 15: state.ErrSettings, 18: state.ErrNameTaken, 19: state.ErrTooManyMembers,
	})
}
