package datatype

import (
	"fmt"

	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/version"
)

// readCell is [Read] in mode redis.
func readCell(o object.Object, nowMS int64) View {
	v := crdt.Read(o, nowMS)
	if v.Kind == crdt.None {
		return View{}
	}
	// Redis clients may set any expiry. HTTP shows one that an import can set again.
	const longestMS = 3649 * 24 * 60 * 60 * 1000
	s := object.Sibling{Dot: o.Siblings[0].Dot, ModifiedMS: v.ModifiedMS, ExpiresMS: min(v.ExpiresMS, nowMS+longestMS)}
	s.ContentType, s.Value = v.Document()
	return View{Live: []object.Sibling{s}}
}

// putCell is [Put] in mode redis.
func putCell(o object.Object, c version.Vector, s object.Sibling, nowMS int64) (version.Vector, object.Sibling, error) {
	if err := crdt.Check(s.ContentType, s.Value); err != nil {
		return nil, object.Sibling{}, fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	return superseding(o, c, nil), crdt.Replace(o, s, nowMS), nil
}
