package state

import (
	"slices"

	"starling/ring"
)

// A member that has lost its write-ahead log gives up its votes, keeps its data, and is filled
// again like a new member. That restores every acknowledged write as long as a majority of the
// owners is intact. Otherwise the partition waits for an administrator to accept the loss.

// LoseLog returns the map in which a member has given up all its votes because it lost its log.
// The member's record must already have the Version under which the change is published.
func (m Map) LoseLog(id ring.NodeID) Map {
	r, ok := m.Member(id)
	if !ok || len(r.Settled) == 0 {
		return m
	}
	r.Settled, r.Losses.Behind, r.Losses.BehindAt = nil, r.Losses.Behind.With(r.Settled.List()...), r.Version
	// Without a new epoch the old placement stamps would return with the votes, and a Paxos round
	// could complete on a promise that the member has forgotten.
	r.Epoch = m.Epoch() + 1
	return m.With(r)
}

// logLosses classifies the partitions of the map's view by the logs that their owners have lost.
// It returns nil if none is affected beyond what a quorum tolerates.
func (m Map) logLosses(v *ring.View) (losses map[int]ring.LogLoss) {
	var behind []Bits
	members, lostDisk := 0, false
	for i := range m.Members {
		r := &m.Members[i]
		lostDisk = lostDisk || r.Losses.Lost > r.Losses.Accepted
		if r.State == Removed {
			continue
		}
		members++
		if len(r.Losses.Behind) > 0 && r.Losses.BehindAt > r.Losses.BehindAccepted {
			behind = append(behind, r.Losses.Behind)
		}
	}
	for p := 0; p < int(m.Settings.Partitions) && behind != nil; p++ {
		affected, owners := 0, len(v.Placement(p).Owners)
		for _, b := range behind {
			if b.Get(p) {
				affected++
			}
		}
		if affected > 0 && lostDisk {
			// An owner that was removed, and whose successor is not filled yet, has lost its writes too.
			affected = max(affected, min(members, int(m.Settings.Replicas))-owners)
		}
		// A member whose place another has taken since no longer counts.
		affected = min(affected, int(m.Settings.Replicas)-owners)
		if affected < 2 && affected <= owners {
			continue
		}
		if losses == nil {
			losses = make(map[int]ring.LogLoss)
		}
		if losses[p] = ring.MinorityLost; affected > owners {
			losses[p] = ring.MajorityLost
		}
	}
	return losses
}

// AcceptLogLosses returns the map in which all known losses of logs are accepted.
func (m Map) AcceptLogLosses() Map {
	m.Members = slices.Clone(m.Members)
	for i := range m.Members {
		l := &m.Members[i].Losses
		l.BehindAccepted = max(l.BehindAccepted, l.BehindAt)
	}
	return m
}

// HasAcceptedLogLoss reports whether a member is still behind after a loss that an administrator
// has accepted. Partitions without an owner may then start again from what the members have left.
func (m Map) HasAcceptedLogLoss() bool {
	return slices.ContainsFunc(m.Members, func(r Member) bool {
		return r.State != Removed && len(r.Losses.Behind) > 0 && r.Losses.BehindAt <= r.Losses.BehindAccepted
	})
}
