package quota

import (
	"slices"

	"starling/store"
	"starling/store/index"
)

// maxPlannedShare is the share of its quota to which a new index may bring a bucket. The rest is
// for the writes of clients.
const maxPlannedShare = 0.9

// maxAdmissionPolls is how many polls a node waits for the other members to report the size of a
// planned index. A member that has already admitted the index never reports it.
const maxAdmissionPolls = 5

// AdmitIndexes decides for each planned index whether it fits into its bucket's quota, as soon as
// its size is known. It reports whether any index is left.
func (t *Tracker) AdmitIndexes() (hasPlanned bool) {
	indexes := t.node.Replica.Indexes()
	for _, c := range indexes.Planned() {
		if fits, isKnown := t.fits(c); isKnown {
			indexes.Admit(c, fits)
		}
	}
	return len(indexes.Planned()) > 0
}

func (t *Tracker) fits(c index.Config) (fits, isKnown bool) {
	meters := t.node.Replica.Meters().Of(c.Bucket)
	if meters == nil { // Unless the quota has been removed, the node is still installing the bucket.
		props := t.node.Replica.Properties(c.Bucket)
		return true, (props.Indexes != "" || props.IsTable()) && props.MaxBytes == 0
	}

	c.IsLegacy = false
	planned := meters[store.PlannedBytes:]
	i := slices.IndexFunc(planned, func(m *store.Meter) bool { return m.Indexes[0] == c })

	// A node that has just started knows nothing of the others' data.
	if i < 0 || t.estimates.Load() == nil || slices.ContainsFunc(meters, isCounting) {
		return false, false
	}

	u, e := t.use(meters), t.estimateOf(planned[i])
	if u.Bytes > 0 && e.countUnknown() > 0 && e.countedPolls < maxAdmissionPolls {
		return false, false
	}
	return e.bytes() == 0 || float64(u.Bytes+e.bytes()) <= maxPlannedShare*float64(u.MaxBytes), true
}
