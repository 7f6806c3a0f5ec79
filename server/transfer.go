package server

import (
	"context"

	"starling/antientropy"
	"starling/ring"
)

// assembleTransfer makes what moves partitions: to this node, from it, and out
// of its store when others keep them.
func (n *Node) assembleTransfer() (err error) {
	n.pace = antientropy.NewLimit(n.cfg.TransferBytesPerSecond)
	n.source, err = antientropy.NewServer(antientropy.ServerOptions{
		Replica: n.copies, Pressure: n.pressure, Pace: n.pace,
	})
	if err != nil {
		return err
	}
	n.bootstrapper, err = antientropy.NewBootstrapper(antientropy.BootstrapperOptions{
		Replica: n.copies, Peers: n.transport, Membership: members{n}, Pace: n.pace, Pressure: n.pressure,
		HandOver: func(ctx context.Context, c ring.PartitionVersion, owners []ring.NodeID) error {
			return n.reclaimer.HandOver(ctx, c, owners) // which is made later
		},
		Learn: n.copyPartitionState, GivenUp: func() bool {
			m := cluster{n}.Map()
			return m.HasForcedRemoval() || m.HasAcceptedLogLoss()
		},
		OnSettled: n.becomeActive, Logger: n.log, Metrics: n.registry,
	})
	if err != nil {
		return err
	}
	n.reclaimer, err = antientropy.NewReclaimer(antientropy.ReclaimerOptions{
		Replica: n.copies, Peers: n.transport, Pace: n.pace, Pressure: n.pressure, PeerName: n.peerName, Logger: n.log, Metrics: n.registry,
	})
	return err
}

// copyPartitionState copies an owner's idempotency records and its list of lost keys, after the
// objects have arrived. It returns the partitions for which both are on disk.
func (n *Node) copyPartitionState(ctx context.Context, owner ring.NodeID, partitions []ring.PartitionVersion) ([]ring.PartitionVersion, error) {
	if err := n.healer.InheritLosses(ctx, owner, partitions); err != nil {
		return nil, err
	}
	return n.coord.ImportOperations(ctx, owner, partitions)
}

// transferred is how far the filling of this node's partitions is.
func (n *Node) transferred() (done, total int64) {
	p := n.bootstrapper.Progress()
	return p.BytesDone, p.BytesTotal
}

// leaveReason is what this node's leaving waits for; "" where it does not leave.
func (n *Node) leaveReason() string {
	if !n.leaving() {
		return ""
	}
	return n.leaveWaits()
}
