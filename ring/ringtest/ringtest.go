// Package ringtest builds views of a ring for tests that have no cluster map.
package ringtest

import (
	"slices"

	"starling/ring"
)

// NewView calls [NewViewAtEpoch] with epoch 0.
func NewView(r *ring.Ring, inSync func(id ring.NodeID, p int) bool) *ring.View {
	return NewViewAtEpoch(r, 0, inSync)
}

// NewViewAtEpoch returns a view of r. It calls inSync once for each member and partition. Every
// target that is not in sync has announced its final handover.
func NewViewAtEpoch(r *ring.Ring, epoch uint64, inSync func(id ring.NodeID, p int) bool) *ring.View {
	partitions := r.Config().Partitions
	return ring.NextView(nil, r, epoch, func(id ring.NodeID) ring.MemberPartitions {
		held, announced := make([]byte, (partitions+7)/8), make([]byte, (partitions+7)/8)
		for p := range partitions {
			if inSync(id, p) {
				held[p/8] |= 1 << (p % 8)
			} else if slices.Contains(r.Targets(p), id) {
				announced[p/8] |= 1 << (p % 8)
			}
		}
		return ring.MemberPartitions{InSync: held, Bootstrapping: announced}
	})
}

// NewViewAfterLogLoss returns a view at epoch 1 in which the member behind has lost its write-ahead
// log, and all other members are in sync for every partition.
func NewViewAfterLogLoss(r *ring.Ring, behind ring.NodeID) *ring.View {
	all := make([]byte, (r.Config().Partitions+7)/8)
	for p := range r.Config().Partitions {
		all[p/8] |= 1 << (p % 8)
	}

	return ring.NextView(nil, r, 1, func(id ring.NodeID) ring.MemberPartitions {
		if id == behind {
			return ring.MemberPartitions{Behind: all}
		}
		return ring.MemberPartitions{InSync: all}
	})
}
