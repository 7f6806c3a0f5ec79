package datatype

import (
	"starling/store/datatype/register"
	"starling/store/object"
)

// SupportsIndexes reports whether a bucket of mode m can have secondary indexes, because its values
// can be JSON objects.
func (m Mode) SupportsIndexes() bool {
	return m == Siblings || m == LWW || m == Linearizable || m == Map
}

// StoredValues returns the values that a secondary index covers for o, in a mode that supports
// indexes. They share memory with o.
//
// The result does not depend on the time, so it includes expired values. In mode [LWW] it also
// includes the values that have lost, because a merge can make one of them the winner.
func StoredValues(m Mode, o object.Object) (values [][]byte) {
	siblings := o.Siblings

	switch m {
	case Linearizable:
		siblings = register.VisibleValue(o).Siblings
	case Map:
		s := readState(o, object.MapStateType, 0)
		if s.exists() {
			values = append(values, s.root.appendJSON(nil))
		}
		siblings = s.others
	}

	for i := range siblings {
		if !siblings[i].Tombstone {
			values = append(values, siblings[i].Value)
		}
	}
	return values
}
