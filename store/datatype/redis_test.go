package datatype

import (
	"testing"

	"starling/store/datatype/crdt"
)

func TestExpiredFieldsDoNotCountTowardsTheSizeLimit(t *testing.T) {
	r := &replica{actor: 1}
	for i, name := range []string{"a", "b", "c"} {
		nowMS := int64(i+1) * 10
		fields := []crdt.Field{{Name: name, Value: make([]byte, 900)}}
		e := &crdt.Edit{Verb: crdt.Add, Kind: crdt.Hash, Fields: fields, ExpiresMS: nowMS + 5}

		u, err := applyEdit(e, Target{Object: r.object, Dot: r.mint(), NowMS: nowMS, MaxValueBytes: 1000})
		if err != nil {
			t.Fatal(err)
		}
		must(r.update(u.Supersedes, u.Sibling))
	}
}
