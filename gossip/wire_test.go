package gossip

import (
	"context"
	"errors"
	"reflect"
	"testing"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
)

func exchanged() []rpctest.Message {
	m := state.Map{
		Settings: state.Settings{
			Cluster:     [16]byte{0xc1},
			Partitions:  8,
			Replicas:    3,
			HashVersion: 1,
			Secret:      [32]byte{5},
		},
	}

	exchange := rpctest.Of("exchange", m.With(state.Member{
		ID:      ring.NodeID{0: 0xa0, 15: 1},
		Name:    "n1",
		RPC:     "10.0.0.1:7000",
		HTTP:    "10.0.0.1:8000",
		Gossip:  "10.0.0.1:9000",
		Zone:    "z1",
		Weight:  100,
		State:   state.Active,
		Boot:    1,
		Version: state.FirstVersion(1),
		InSync:  state.FullBits(8),
	}), exchangeMethod.Request)

	exchange.NeverEmpty = true
	a := state.Delta{
		Hash:        1,
		Summary:     state.Summary{Members: []uint64{2, 3}, Buckets: 4},
		SavedEpochs: []uint64{0, 5},
		Rest:        exchange.Full.(state.Map),
	}

	offer := rpctest.Of("offer", Offer{a, true}, offerMethod.Request)
	reply := rpctest.Of("offer-reply", Reply{a, true}, offerMethod.Reply)
	offer.NeverEmpty, reply.NeverEmpty = true, true
	return []rpctest.Message{exchange, offer, reply}
}

func TestExchangeMessage(t *testing.T) {
	rpctest.Check(t, exchanged())
	refuses := rpctest.ExpectMalformed(t)
	exchange := rpctest.DecodeError(exchangeMethod.Request)
	refuses("no map", exchange, nil, "map is missing")
	refuses("bad map", exchange, rpctest.Text(nil, 1, "x"), "malformed")
}

func FuzzExchangeMessage(f *testing.F) { rpctest.Fuzz(f, exchanged()) }

func TestExchangeOverTheWire(t *testing.T) {
	want := exchanged()[0].Full.(state.Map)
	caller, _, addr := rpctest.Pair(t, HandleExchange(func(context.Context, state.Map) (state.Map, error) {
		return want, nil
	}))

	got, err := (RPCExchanger{caller}).Exchange(t.Context(), AnyNode, addr, state.Map{})
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if _, err := (RPCExchanger{caller}).Exchange(
		t.Context(), ring.NodeID{9}, addr, state.Map{},
	); !errors.Is(err, rpc.ErrUnreachable) {
		t.Errorf("an exchange with the wrong node: %v", err)
	}

	caller.SetCluster([16]byte{0xc2})
	if _, err := (RPCExchanger{caller}).Exchange(
		t.Context(), AnyNode, addr, state.Map{},
	); !errors.Is(err, state.ErrForeignCluster) || !errors.Is(err, rpc.ErrUnreachable) {
		t.Errorf("a node of another cluster: %v", err)
	}
}
