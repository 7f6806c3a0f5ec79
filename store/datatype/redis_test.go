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

func TestExpiredFieldsDoNotFillTheObject(t *testing.T) {
	r := &replica{actor: 1}
	for i, name := range []string{"a", "b"} {
		nowMS := int64(i+1) * 10
		fields := []crdt.Field{{Name: name, Value: make([]byte, 3000)}}
		e := &crdt.Edit{Verb: crdt.Add, Kind: crdt.Hash, Fields: fields, ExpiresMS: nowMS + 5}

		u, err := applyEdit(e, Target{Object: r.object, Dot: r.mint(), NowMS: nowMS, MaxObjectBytes: 4000})
		must(err)
		must(r.update(u.Supersedes, u.Sibling))
		if _, ok := crdt.Read(r.object, nowMS).Field(name); !ok || r.object.Size() > 4000 {
			t.Errorf("the key has %d bytes; has the field %s: %t", r.object.Size(), name, ok)
		}
	}
}
