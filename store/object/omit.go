package object

import (
	"slices"

	"starling/store/version"
)

// OmitValues returns a copy of o for a receiver that has the version vector have. The siblings that
// have covers lose their values, content types and metadata. The receiver must use [MergeOmitted]
// instead of [Merge].
func (o Object) OmitValues(have version.Vector) Object {
	bare := o.WithoutValues()
	for i, s := range o.Siblings {
		if !have.Covers(s.Dot) {
			bare.Siblings[i] = s
		}
	}
	return bare
}

// MergeOmitted merges local with the result of [Object.OmitValues] for the vector have, so that no
// sibling lacks its value. ok is false if local has no record of an omitted value.
func MergeOmitted(local, o Object, have version.Vector) (_ Object, ok bool) {
	o.Siblings = slices.Clone(o.Siblings)
	for i, s := range o.Siblings {
		if !have.Covers(s.Dot) {
			continue
		}
		if !local.Vector.Covers(s.Dot) {
			return Object{}, false
		}

		// If local does not have the sibling, it has superseded it, and the merge drops it.
		if at, found := local.find(s.Dot); found {
			o.Siblings[i] = local.Siblings[at]
		}
	}

	return Merge(local, o), true
}
