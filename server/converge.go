package server

import (
	"context"
	"errors"

	"starling/antientropy"
	"starling/internal/rpc"
	"starling/ring"
)

// assembleExchange makes the two sides of the exchange.
func (n *Node) assembleExchange() (err error) {
	n.exchanger, err = antientropy.NewExchanger(antientropy.ExchangerOptions{
		Replica: n.copies, Peers: n.transport, Liveness: members{n},
		Enabled: n.cfg.AntientropyEnabled, Interval: n.cfg.AntientropyInterval, BytesPerSecond: n.cfg.AntientropyBytesPerSecond,
		Pressure: n.pressure, Blockers: n.purgeBlockers, ScrubAge: n.scrubber.age,
		PeerName: n.peerName, Logger: n.log, Metrics: n.registry,
	})
	if err != nil {
		return err
	}
	n.replica, err = antientropy.NewReplicaServer(antientropy.ReplicaServerOptions{Replica: n.copies, Meter: n.exchanger})
	return err
}

// Boot is the start of a member's store, as the map has it.
func (m members) Boot(id ring.NodeID) uint64 {
	g := m.n.gossip.Load()
	if g == nil {
		return 0
	}
	r, _ := g.Map().Member(id)
	return r.Boot
}

// hintCount is how many hints this node keeps.
func (n *Node) hintCount() (count int64) {
	for _, t := range n.store.HintTotals() {
		count += t.Hints
	}
	return count
}

// handleRepair begins a repair for another member, or, where start is nil, only says how
// far the last one is. A repair that is running is answered with that one.
func (n *Node) handleRepair(_ context.Context, start *antientropy.RepairRequest) (antientropy.RepairStatus, error) {
	if start == nil {
		return n.exchanger.RepairStatus(), nil
	}
	status, err := n.exchanger.Repair(*start)
	if errors.Is(err, antientropy.ErrRepairRunning) {
		return n.exchanger.RepairStatus(), nil
	}
	return status, err
}

// everybody asks all members that are not removed, this node among them, and
// returns when ctx ends or all have answered.
type everybody struct{ n *Node }

// ask calls one for every member, all at once. missing are those that failed.
func ask[T any](ctx context.Context, n *Node, one func(ctx context.Context, id ring.NodeID) (T, error)) (answers map[ring.NodeID]T, missing []ring.NodeID) {
	all, _ := roster{n}.Members()
	return rpc.Gather(ctx, all, one)
}

func (e everybody) Reports(ctx context.Context) (reports map[ring.NodeID]antientropy.Report, missing []ring.NodeID) {
	return ask(ctx, e.n, func(ctx context.Context, id ring.NodeID) (antientropy.Report, error) {
		if id == e.n.id {
			return e.n.exchanger.HandleReport(ctx)
		}
		return antientropy.ReportMethod.Call(ctx, e.n.transport, id, struct{}{})
	})
}

func (e everybody) Repair(ctx context.Context, req antientropy.RepairRequest, local bool) (map[ring.NodeID]antientropy.RepairStatus, error) {
	own, err := e.n.exchanger.Repair(req)
	if err != nil {
		return nil, err
	}
	if local {
		return map[ring.NodeID]antientropy.RepairStatus{e.n.id: own}, nil
	}
	begun := e.repairs(ctx, &req)
	begun[e.n.id] = own
	return begun, nil
}

func (e everybody) RepairStatuses(ctx context.Context) map[ring.NodeID]antientropy.RepairStatus {
	return e.repairs(ctx, nil)
}

// repairs asks all members; this one is asked for its status only.
func (e everybody) repairs(ctx context.Context, start *antientropy.RepairRequest) map[ring.NodeID]antientropy.RepairStatus {
	answers, _ := ask(ctx, e.n, func(ctx context.Context, id ring.NodeID) (antientropy.RepairStatus, error) {
		if id == e.n.id {
			return e.n.exchanger.RepairStatus(), nil
		}
		return antientropy.RepairMethod.Call(ctx, e.n.transport, id, start)
	})
	return answers
}
