package datatype

import (
	"testing"

	"starling/store/datatype/redisvalue"
	"starling/store/object"
)

func TestExpiredFieldsDoNotCountTowardsTheSizeLimit(t *testing.T) {
	r := &replica{actor: 1}
	for i, name := range []string{"a", "b", "c"} {
		nowMS := int64(i+1) * 10
		fields := []redisvalue.Field{{Name: name, Value: make([]byte, 900)}}
		e := &redisvalue.Edit{Verb: redisvalue.Add, Kind: redisvalue.Hash, Fields: fields, ExpiresMS: nowMS + 5}

		u, err := applyEdit(e, Target{Object: r.object, Dot: r.mint(), NowMS: nowMS, MaxValueBytes: 1000})
		if err != nil {
			t.Fatal(err)
		}
		must(r.update(u.Supersedes, u.Sibling))
	}
}

func TestExpiredFieldsFillTheObjectUntilTheyAreDropped(t *testing.T) {
	r := &replica{actor: 1}
	add := func(name string, nowMS int64) error {
		fields := []redisvalue.Field{{Name: name, Value: make([]byte, 5000)}}
		e := &redisvalue.Edit{Verb: redisvalue.Add, Kind: redisvalue.Hash, Fields: fields, ExpiresMS: nowMS + 5}

		u, err := applyEdit(e, Target{Object: r.object, Dot: r.mint(), NowMS: nowMS, MaxObjectBytes: 12000})
		if err != nil {
			return err
		}
		return r.update(u.Supersedes, u.Sibling)
	}

	must(add("a", 10))
	must(add("b", 20))
	wantErr(t, add("c", 30), object.ErrTooLarge)

	if !r.object.Siblings[0].HasGarbage() || !r.dropGarbage(30) {
		t.Fatal("the key has no garbage")
	}
	must(add("c", 30))

	// DEL frees the space at once, even if all fields have expired. Source:
	// docs/reference/guarantees.md.
	wantErr(t, add("d", 50), object.ErrTooLarge)

	u, err := applyEdit(&redisvalue.Edit{Verb: redisvalue.Delete}, Target{Object: r.object, Dot: r.mint(), NowMS: 50})
	must(err)
	must(r.update(u.Supersedes, u.Sibling))
	must(add("d", 50))
}

// dropGarbage acts as if a proof had shown that r has all writes from before beforeMS.
func (r *replica) dropGarbage(beforeMS int64) bool {
	u, ok := DropGarbage(r.object, r.object, r.mint(), beforeMS)
	if ok {
		must(r.update(u.Supersedes, u.Sibling))
	}
	return ok
}
