package server

import (
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
)

// inheritLabels returns self with the zone and weight of its previous record in m, unless the
// configuration sets them. A forgotten flag would otherwise move data, and could put two replicas
// into one failure domain. It returns an error if a new member needs a zone and has none.
func (n *Node) inheritLabels(self state.Member, m state.Map) (state.Member, error) {
	previous, found := n.previousRecord(self, m)
	if !found {
		if n.cfg.IsSet("zone") {
			return self, nil
		}
		return self, checkZoneIsOptional(m)
	}

	if !n.cfg.IsSet("zone") {
		self.Zone = previous.Zone
	}
	if !n.cfg.IsSet("weight") {
		self.Weight = previous.Weight
	}

	if self.Zone != previous.Zone {
		n.log.Warn("the configuration changes this node's zone", "from", previous.Zone, "to", self.Zone)
	}
	return self, nil
}

// previousRecord returns this node's own record, the record of the member that it replaces, or the
// record that it had before it lost its disk.
func (n *Node) previousRecord(self state.Member, m state.Map) (state.Member, bool) {
	if r, ok := m.Member(self.ID); ok {
		return r, true
	}
	if r, ok := m.Member(n.replaces); ok {
		return r, true
	}
	return m.OtherMemberNamed(self.Name, self.ID)
}

// checkZoneIsOptional returns an error if m spreads its replicas over zones. A member without a
// zone may share a failure domain with any of the other members.
func checkZoneIsOptional(m state.Map) error {
	var zones []string
	for _, r := range m.Members {
		if r.State < state.Leaving && !slices.Contains(zones, r.Zone) {
			zones = append(zones, r.Zone)
		}
	}
	if len(zones) < 2 || slices.Contains(zones, "") {
		return nil
	}

	slices.Sort(zones)
	return fmt.Errorf(
		"cannot join without a zone: the members are in the zones %s; start this node with --zone, "+
			`or with --zone "" to accept that one failure domain may hold several replicas of a key`,
		words.List(zones))
}
