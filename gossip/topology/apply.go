package topology

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"starling/gossip/state"
	"starling/ring"
)

// DefaultWeight is the weight of a new member that does not specify one.
const DefaultWeight = 100

// PlaceholderID derives a temporary ID from the name of a member that has not joined yet.
func PlaceholderID(name string) (id ring.NodeID) {
	sum := sha256.Sum256([]byte("member to come: " + name))
	copy(id[:], sum[:])
	return id
}

// Apply returns the map that would result from the change, before any data has moved. The result is
// only for planning: its records differ from the ones that the members would write.
//
// It returns an error wrapping [ErrChange] if a member is unknown, already removed or named in two
// operations, if a new member's name is taken or its labels are invalid, or if no member would be
// left to store data. Listing a member that is already leaving in Leave is allowed. Removing a
// partition's last in-sync replica is only possible by force, so Apply marks such a removal as
// forced.
func Apply(m state.Map, c Change) (state.Map, error) {
	if err := m.Settings.Validate(); err != nil {
		return state.Map{}, fmt.Errorf("%w: %w", ErrChange, err)
	}

	e := edit{m: m, departures: map[ring.NodeID]string{}}
	// Apply removals first because they free names. Assign successors after joins because a
	// successor may be a new member.
	for _, step := range []func(Change) error{e.remove, e.join, e.replace, e.leave, e.relabel} {
		if err := step(c); err != nil {
			return state.Map{}, fmt.Errorf("%w: %w", ErrChange, err)
		}
	}

	if err := checkMembers(m, e.m); err != nil {
		return state.Map{}, fmt.Errorf("%w: %w", ErrChange, err)
	}

	for _, r := range removedMembers(m, e.m) {
		e.m = e.m.MarkForced(r.ID)
	}

	return e.m, nil
}

// edit holds a map while Apply changes it.
type edit struct {
	m          state.Map
	departures map[ring.NodeID]string // how each departing member goes: "removed", "replaced" or "leaving"
}

// member returns the record for id, or an error if the member is unknown, removed or already
// departing in this change.
func (e *edit) member(id ring.NodeID) (state.Member, error) {
	r, ok := e.m.Member(id)
	switch {
	case !ok:
		return r, fmt.Errorf("no member has the ID %v", id)
	case e.departures[id] != "":
		return r, fmt.Errorf("%s is already %s by this change", displayName(r), e.departures[id])
	case r.State == state.Removed:
		return r, fmt.Errorf("%s is already removed", displayName(r))
	}

	return r, nil
}

// depart moves a member to the Leaving or Removed state.
func (e *edit) depart(id ring.NodeID, to state.Lifecycle, action string) error {
	r, err := e.member(id)
	if err != nil {
		return err
	}

	r.State = to
	if to == state.Removed {
		r.RecordDataLoss()
	}

	e.m = e.m.With(r)
	e.departures[id] = action
	return nil
}

func (e *edit) remove(c Change) error {
	for _, id := range c.Remove {
		if err := e.depart(id, state.Removed, "removed"); err != nil {
			return err
		}
	}

	for _, r := range c.Replace {
		if err := e.depart(r.Dead, state.Removed, "replaced"); err != nil {
			return err
		}
	}
	return nil
}

func (e *edit) join(c Change) error {
	for _, n := range c.Join {
		if _, err := e.add(n); err != nil {
			return err
		}
	}
	return nil
}

// add adds a new member in the Joining state and returns its ID.
func (e *edit) add(n NewMember) (ring.NodeID, error) {
	n.Weight = cmp.Or(n.Weight, DefaultWeight)

	r := state.Member{
		ID:     cmp.Or(n.ID, PlaceholderID(n.Name)),
		Name:   n.Name,
		Zone:   n.Zone,
		Weight: n.Weight,
		State:  state.Joining,
	}

	if n.Name == "" {
		return r.ID, fmt.Errorf("new member has no name")
	}
	if err := e.m.CheckName(n.Name, r.ID); err != nil {
		return r.ID, err
	}
	if known, ok := e.m.Member(r.ID); ok {
		return r.ID, fmt.Errorf("%s joins twice", displayName(known))
	}
	if err := r.Validate(); err != nil {
		return r.ID, fmt.Errorf("new member %s: %w", n.Name, err)
	}

	e.m = e.m.With(r)
	return r.ID, nil
}

func (e *edit) replace(c Change) error {
	for _, r := range c.Replace {
		dead, _ := e.m.Member(r.Dead)
		successor, err := e.successor(r.Successor, dead)
		if err != nil {
			return err
		}
		dead.Successor = successor
		e.m = e.m.With(dead)
	}

	return nil
}

// successor returns the ID of the member that replaces dead, adding the member if it is new. A
// member has only one ring slot, so it cannot replace more than one other member.
func (e *edit) successor(n NewMember, dead state.Member) (ring.NodeID, error) {
	successor, ok := byName(e.m, n.Name)
	if !ok {
		n.Zone = cmp.Or(n.Zone, dead.Zone)
		n.Weight = cmp.Or(n.Weight, dead.Weight)
		return e.add(n)
	}

	switch {
	case n.Zone != "" || n.Weight != 0:
		return successor.ID, fmt.Errorf("%s is already a member: a replacement cannot set its zone or weight",
			displayName(successor))
	case successor.State == state.Leaving:
		return successor.ID, fmt.Errorf("%s is leaving and cannot replace %s",
			displayName(successor), displayName(dead))
	}

	for _, r := range e.m.Members {
		if r.Successor == successor.ID {
			return successor.ID, fmt.Errorf("%s has already replaced %s and cannot also replace %s",
				displayName(successor), displayName(r), displayName(dead))
		}
	}

	return successor.ID, nil
}

// byName returns the non-removed member with the given name.
func byName(m state.Map, name string) (state.Member, bool) {
	i := slices.IndexFunc(m.Members, func(r state.Member) bool {
		return r.Name == name && r.State != state.Removed
	})
	if i < 0 {
		return state.Member{}, false
	}
	return m.Members[i], true
}

func (e *edit) leave(c Change) error {
	if len(c.Leave) > 0 {
		e.m = e.m.DismissRepairedLosses()
	}

	for _, id := range c.Leave {
		if err := e.depart(id, state.Leaving, "leaving"); err != nil {
			return err
		}
	}
	return nil
}

// relabel applies the weight and zone changes.
func (e *edit) relabel(c Change) error {
	ids := slices.Collect(maps.Keys(c.Weights))
	for id := range c.Zones {
		if _, hasWeight := c.Weights[id]; !hasWeight {
			ids = append(ids, id)
		}
	}

	slices.SortFunc(ids, ring.NodeID.Compare)
	for _, id := range ids {
		r, err := e.member(id)
		if err != nil {
			return err
		}

		if weight, ok := c.Weights[id]; ok {
			r.Weight = weight
		}
		if zone, ok := c.Zones[id]; ok {
			r.Zone = zone
		}

		if err := r.Validate(); err != nil {
			return err
		}
		e.m = e.m.With(r)
	}

	return nil
}

// checkMembers rejects a change that leaves no member to store data or exceeds a member limit.
func checkMembers(before, after state.Map) error {
	if countPlaced(before) > 0 && countPlaced(after) == 0 {
		return fmt.Errorf("no member would be left to store data: add another member first")
	}

	switch live := len(currentMembers(after)); {
	case live > ring.MaxMembers:
		return fmt.Errorf("%w: %d (limit %d)", state.ErrTooManyMembers, live, ring.MaxMembers)
	case len(after.Members) > state.MaxRecords:
		return fmt.Errorf("%w: %d records, including removed members (limit %d)",
			state.ErrTooManyMembers, len(after.Members), state.MaxRecords)
	}
	return nil
}

// currentMembers returns the members that have not been removed.
func currentMembers(m state.Map) []state.Member {
	return slices.DeleteFunc(slices.Clone(m.Members), func(r state.Member) bool { return r.State == state.Removed })
}

// countPlaced returns the number of members that can be placement targets, which are the joining
// and active members.
func countPlaced(m state.Map) (n int) {
	for _, r := range m.Members {
		if r.State == state.Joining || r.State == state.Active {
			n++
		}
	}
	return n
}
