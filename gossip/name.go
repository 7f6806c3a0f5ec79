package gossip

import (
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"starling/gossip/state"
	"starling/ring"
)

// withSelf returns m with this node's record added or updated, under the name selected by
// chooseName. If the node is not yet a member and replace is non-zero, the node takes over that
// member's ring slot.
func withSelf(m state.Map, self state.Member, replace ring.NodeID) (state.Map, error) {
	old, known := m.Member(self.ID)
	if known && old.State == state.Removed {
		return m, removedError(m, self)
	}
	if !known && !replace.IsZero() {
		var err error
		if m, err = m.With(self).Replace(replace, self.ID); err != nil {
			return m, fmt.Errorf("gossip: replace a member: %w", err)
		}
	}

	name, err := chooseName(m, self, old)
	if err != nil {
		return m, err
	}

	self.Name = name
	if known && (old.Weight != self.Weight || old.Zone != self.Zone) {
		// A new weight or zone changes the ring, which may later return to this layout. See
		// AdvanceState for why this needs a new epoch.
		self.Epoch = m.Epoch() + 1
	}
	return m.With(self), nil
}

// chooseName returns the name that this node should use. old is the node's existing record, or zero
// if it is not yet a member.
//
// Normally this is the configured name. If another member has that name and this node's RPC
// address, that member cannot be running and is presumably this node's lost store, so a new node
// takes a numbered name such as n3-2. It reverts to the configured name once that is free. Any
// other conflict returns state.ErrNameTaken.
func chooseName(m state.Map, self, old state.Member) (string, error) {
	holder, taken := m.OtherMemberNamed(self.Name, self.ID)
	switch {
	case !taken || old.Name == self.Name:
		return self.Name, nil
	case isNumbered(old.Name, self.Name):
		return old.Name, nil
	case old.ID.IsZero() && holder.RPC == self.RPC && self.RPC != "":
		return firstFreeName(m, self), nil
	default:
		return "", m.CheckName(self.Name, self.ID)
	}
}

// firstFreeName returns the first of name-2, name-3, ... that no other member uses.
func firstFreeName(m state.Map, self state.Member) string {
	for n := 2; ; n++ {
		name := self.Name + "-" + strconv.Itoa(n)
		if _, taken := m.OtherMemberNamed(name, self.ID); !taken {
			return name
		}
	}
}

// isNumbered reports whether name has the form that firstFreeName derives from base.
func isNumbered(name, base string) bool {
	number, ok := strings.CutPrefix(name, base+"-")
	n, err := strconv.Atoi(number)
	return ok && err == nil && n >= 2
}

// warnIfRenamed logs a warning if this node is not using its configured name. before is the map as
// it was before this start.
func warnIfRenamed(logger *slog.Logger, before state.Map, self state.Member, configured string) {
	if self.Name == configured {
		return
	}

	action := "joins as a new member"
	if _, known := before.Member(self.ID); known {
		action = "is running as member"
	}

	previous, _ := before.OtherMemberNamed(configured, self.ID)
	logger.Warn(fmt.Sprintf(
		"the data directory of %[1]s (id %[2]v) is missing: this node %[4]s %[3]s; "+
			"%[1]s remains a member and keeps its ring slot until you run "+
			"`starling cluster replace %[1]s --by %[3]s` or `starling cluster remove %[1]s`; "+
			"if its disk is only unmounted, stop this node and mount it",
		previous.Name, previous.ID, self.Name, action))
}

// checkNoRenames rejects a map that renames a member. Certificates identify members by name, so a
// node that could rename members could impersonate them.
func checkNoRenames(before, after state.Map) error {
	for _, old := range before.Members {
		if is, ok := after.Member(old.ID); ok && is.Name != old.Name {
			return fmt.Errorf("%w: the map renames member %s to %s, but names cannot change while security is required",
				state.ErrInvalid, old.Name, is.Name)
		}
	}
	return nil
}
