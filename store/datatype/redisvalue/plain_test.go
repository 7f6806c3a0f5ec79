package redisvalue

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

func TestPlainEditEqualsAnEditOfTheWholeState(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	name := func() string { return []string{"", "a", "b", "c", "d", "e", "f"}[r.IntN(7)] }
	describe := func(v Value, res Result, err error) string {
		return fmt.Sprintf("%v %q %q %v %v %v", v.Kind, v.Bytes, v.Fields, v.ExpiresMS, res, err)
	}

	var v Value
	for nowMS := int64(1); nowMS < 20_000; nowMS++ {
		e := Edit{Verb: max(Verb(r.IntN(6)), Verb(r.IntN(6))), Kind: Kind(1 + r.IntN(3)), Delta: 2, Value: []byte("7")}
		if e.ExpiresMS = r.Int64N(2) * (1e6 + nowMS); e.Verb >= Add && e.Kind == String || e.Verb == Increment {
			e.Kind, e.Name = Hash, name()
		}
		for range 1 + r.IntN(3) {
			f := Field{Name: name()}
			if e.Kind == Hash {
				f.Value = []byte(strconv.Itoa(r.IntN(9)))
			}
			e.Fields = append(e.Fields, f)
		}

		var whole object.Object
		if v.Kind != None {
			whole.Siblings = []object.Sibling{v.Replace(whole, version.Dot{Actor: 1, Seq: 1}, nowMS)}
		}

		var want Value
		s, wantResult, wantErr := e.Apply(whole, version.Dot{Actor: 1, Seq: 2}, nowMS)
		if wantErr == nil {
			want = Read(object.Object{Siblings: []object.Sibling{s}}, nowMS)
		}

		before := describe(v, Result{}, nil)
		got, result, err := e.ApplyPlain(v, nowMS)
		if describe(got, result, err) != describe(want, wantResult, wantErr) || describe(v, Result{}, nil) != before {
			t.Fatalf("%+v turns %s into %s, want %s",
				e, before, describe(got, result, err), describe(want, wantResult, wantErr))
		}
		if err == nil {
			v = got
		}
	}
}

func TestPlainEditKeepsTheLimitOnFields(t *testing.T) {
	full := Value{Kind: Set}
	for i := range MaxFields {
		full.Fields = append(full.Fields, Field{Name: fmt.Sprintf("%05d", i)})
	}

	for name, want := range map[string]error{"new": object.ErrTooLarge, "00001": nil} {
		add := Edit{Verb: Add, Kind: Set, Fields: []Field{{Name: name}}}
		if _, _, err := add.ApplyPlain(full, 1); !errors.Is(err, want) {
			t.Errorf("adding %s to a full set returns %v, want %v", name, err, want)
		}
	}
}

func TestCacheParsesADocumentOnce(t *testing.T) {
	var c Cache
	s := object.Sibling{ContentType: hashType, Value: []byte(`{"a":"1"}`)}
	first := c.Read(s)

	s.ExpiresMS = 5
	if again := c.Read(s); &again.Fields[0] != &first.Fields[0] || again.ExpiresMS != 5 {
		t.Errorf("the second read has parsed the document again, or has the wrong expiry: %v", again)
	}

	s.Value = []byte(`{"a":"2"}`)
	if value, _ := c.Read(s).Field("a"); string(value) != "2" {
		t.Errorf("another document is read with the value %q", value)
	}
}
