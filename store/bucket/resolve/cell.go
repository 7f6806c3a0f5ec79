package resolve

import (
	"encoding/json"

	"starling/store/bucket/cell"
	"starling/store/object"
)

// readCell is [Read] in mode redis. A set is shown as a JSON array and a hash as a JSON
// object, in which bytes that are not UTF-8 become U+FFFD.
func readCell(o object.Object, nowMS int64) View {
	v := cell.Read(o, nowMS)
	if v.Kind == cell.None {
		return View{}
	}
	s := object.Sibling{Dot: o.Siblings[0].Dot, ModifiedMS: v.ModifiedMS, ExpiresMS: v.ExpiresMS, ContentType: jsonType}
	switch v.Kind {
	case cell.Set:
		members := make([]string, len(v.Fields))
		for i, f := range v.Fields {
			members[i] = f.Name
		}
		s.Value, _ = json.Marshal(members) // strings always encode
	case cell.Hash:
		fields := make(map[string]string, len(v.Fields))
		for _, f := range v.Fields {
			fields[f.Name] = string(f.Value)
		}
		s.Value, _ = json.Marshal(fields)
	default:
		s.Value, s.ContentType = v.Bytes, "application/octet-stream"
	}
	return View{Live: []object.Sibling{s}}
}
