package server

import (
	"context"

	"starling/antientropy/gc"
	"starling/antientropy/heal"
	"starling/ring"
	"starling/store/bucket"
)

// assembleMaintenance creates the background components that repair damaged tables, delete expired
// values and clean up dropped buckets.
func (n *Node) assembleMaintenance() {
	n.healer = heal.NewHealer(heal.HealerOptions{
		Replica:     n.local,
		Peers:       n.transport,
		Liveness:    members{n},
		Damage:      n.damage,
		HasJoined:   n.participating.Load,
		NextEpoch:   n.nextEpoch,
		ReadRecords: n.coord.Settler.ReadRecords,
		HandOver: func(ctx context.Context, partition ring.PartitionVersion, owners []ring.NodeID) error {
			return n.reclaimer.HandOver(ctx, partition, owners) // The reclaimer is created later.
		},
		PeerName: n.peerName,
		Logger:   n.log,
	})

	n.expirer = &gc.Expirer{
		Replica:      n.local,
		TidyRegister: n.coord.Transactions.Tidy,
		Alive:        memberList{n}.Alive,
		SteadyNow:    n.clock.SteadyNow,
		Pressure:     n.pressure,
		Logger:       n.log,
	}

	n.sweeper = gc.NewSweeper(gc.SweeperOptions{
		Store:      n.store,
		IsDropped:  n.local.IsDropped,
		Partitions: n.partitions,
		Pressure:   n.pressure,
		Logger:     n.log,
		Metrics:    n.registry,
	})

	n.forgetter = gc.NewForgetter(gc.ForgetterOptions{
		Self:          n.id,
		Store:         n.store,
		Sweeper:       n.sweeper,
		Peers:         n.transport,
		MemberList:    memberList{n},
		Liveness:      members{n},
		Epoch:         epoch{n},
		Buckets:       bucketRegistry{n},
		HasJoined:     n.participating.Load,
		FlushInterval: n.flushInterval,
		PeerName:      n.peerName,
		Logger:        n.log,
	})
}

// bucketRegistry implements [gc.Buckets] with the node's cluster map.
type bucketRegistry struct{ n *Node }

func (b bucketRegistry) Known() (bucket.Registry, bucket.Prepared) {
	m := b.n.gossip.Load().Map()
	return m.Buckets, m.Prepared()
}

func (b bucketRegistry) LastChange() uint64 { return b.n.gossip.Load().Map().LastBucketChange() }

func (b bucketRegistry) Update(change func(bucket.Registry) bucket.Registry) error {
	_, err := b.n.gossip.Load().UpdateBuckets(func(r bucket.Registry) (bucket.Registry, error) {
		return change(r), nil
	})
	if err != nil {
		return err
	}
	return b.n.apply()
}
