package datatype

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/store/datatype/register"
	"starling/store/object"
)

// patchOf returns a JSON text as it is. Otherwise text has operations such as "increment /n 1 max
// 2", whose values are JSON or single words.
func patchOf(text string) []byte {
	if strings.IndexAny(text, "[{") == 0 {
		return []byte(text)
	}

	var ops []string
	for words := strings.Fields(text); len(words) > 0; {
		op, operand := fmt.Sprintf(`{"op":%q,"path":%q`, words[0], words[1]), operands[words[0]]
		if words = words[2:]; operand != "" {
			words = append([]string{operand}, words...)
		}

		names := []string{operand, "min", "max", "operator"}
		for ; len(words) > 0 && slices.Contains(names, words[0]); words = words[2:] {
			if !json.Valid([]byte(words[1])) {
				words[1] = strconv.Quote(words[1])
			}
			op += fmt.Sprintf(`,%q:%s`, words[0], words[1])
		}
		ops = append(ops, op+"}")
	}
	return []byte("[" + strings.Join(ops, ",") + "]")
}

func TestApplyPatch(t *testing.T) {
	const maxInt = "9223372036854775807"
	for _, test := range []struct{ old, patch, want string }{
		{"", "set /a/b 1 increment /n 2 add-to-set /s x", `{"a":{"b":1},"n":2,"s":["x"]}`},
		{"", "remove /a/b remove-from-set /s 1 test-absent /a", "absent"},
		{"", `{"a":null,"b":null}`, "absent"},
		{"", `{"a":null,"b":1}`, `{"b":1}`},
		{"", `{}`, `{}`},
		{`{"a":1}`, `{"a":null}`, `{}`},
		{`{"z": 1.50, "a": 1}`, "set /m 1 remove /a", `{"m":1,"z":1.50}`},
		{`{"s":[2,"1",1.0]}`, "add-to-set /s 1 add-to-set /s 0 remove-from-set /s 2", `{"s":["1",1.0,0]}`},
		{`{"a":{"b":1,"c":2},"d":3}`, `{"a":{"b":null,"x":{"y":null}},"b":1,"d":null}`, `{"a":{"c":2,"x":{}},"b":1}`},

		{`{"a":[{"b":2e1}]}`, "test /a/0/b 20 test-absent /a/1 test-absent /a/00", `{"a":[{"b":2e1}]}`},
		{`{"a":null}`, "set /b 1 test-absent /a", "1 test-absent /a"},
		{`{"a":1}`, `test /a "1"`, "0 test /a"},
		{`{}`, "test /a null", "0 test /a"},
		{`{}`, "set /a 1 test /a 1 test-absent /a", "2 test-absent /a"},

		{`{"n":2}`, "increment /n -2 min 0", `{"n":0}`},
		{`{"n":2}`, "increment /n -3 min 0", "0 min /n"},
		{`{"n":2}`, "increment /n 1 max 2", "0 max /n"},
		{`{"n":-5}`, "increment /n 1 min 0", `{"n":-4}`},
		{`{"n":9}`, "increment /n -1 max 2 increment /n 0 max 2", `{"n":8}`},
		{`{"n":1}`, "increment /n " + maxInt + " max 5", "0 max /n"},
		{`{"n":1}`, "increment /n " + maxInt, "it would be 9223372036854775808"},
		{"41", `[{"op":"increment","path":"","delta":1}]`, "42"},

		{`{"n":"1"}`, "increment /n 1", "needs a number"},
		{`{"n":0.1}`, "increment /n 0.2 max 0.3", `{"n":0.3}`},
		{`{"n":12.345678901234567891}`, "increment /n -1e1", `{"n":2.345678901234567891}`},
		{`{"n":0.5}`, "increment /n -0.51 min 0", "0 min /n"},
		{`{"n":-0.5}`, "increment /n -1 min -1.5", `{"n":-1.5}`},
		{`{"n":1e999999}`, "increment /n 0.5", "over 400 digits"},
		{"1.5", `[{"op":"increment","path":"","delta":1}]`, "2.5"},

		{`{"n":2}`, `test /n 2.0 operator >= test /m false operator exists`, `{"n":2}`},
		{`{"n":2}`, `test /n 2 operator <`, "0 test /n"},
		{`{"s":[{"a":"tea"}]}`, `test /s/a te operator prefix test /s/a tea operator !=`, "1 test /s/a"},
		{`{"s":[{"a":"tea"}]}`, `test /s/a tea test-absent /s/b test-absent /s/*/a`, "2 test-absent /s/*/a"},
		{"", `test /n 1 operator != test /n 1 operator >`, "1 test /n"},
		{`{}`, `test /n [1] operator =`, "must be a string, a number"},
		{`{}`, `test /n 1 operator like`, "must be one of"},

		{`{"a":[1]}`, "remove /a/0", "cannot lead into the array"},
		{`7`, "set /a 1", "needs an object"},
		{strings.Repeat(" ", 1<<20) + "{}", strings.Repeat("add-to-set /s 1 ", 70), "the limit is 63"},
		{`text`, "set /a 1", "cannot be edited"},
		{`{}`, "set /a " + strings.Repeat("x", 100), "the limit is 100"},
		{`{}`, "increment /n 1 min 2 max 1", "above the max"},
	} {
		old := object.Sibling{Value: []byte(test.old), Tombstone: test.old == ""}
		change := Mutation{Op: &Patch{Body: patchOf(test.patch)}}.Change(register.Condition{})
		next, failure, err := applyPatch(change.Value, old, 100)

		got := string(next.Value)
		switch f := ParseFailedCondition(failure); {
		case err != nil && strings.Contains(err.Error(), test.want):
			continue
		case err != nil:
			got = err.Error()
		case f != nil:
			got = fmt.Sprint(f.Index, " ", f.Kind, " ", f.Path)
		case next.Tombstone:
			got = "absent"
		}

		if got != test.want {
			t.Errorf("%s on %s: got %s, want %s", test.patch, test.old, got, test.want)
		}
	}
}

func TestAddLeavesADecimalAlone(t *testing.T) {
	change := Mutation{Op: &Add{Delta: 1}}.Change(register.Condition{})
	old := object.Sibling{Value: []byte("1.5")}
	if _, _, err := applyPatch(change.Value, old, 0); !errors.Is(err, ErrModeMismatch) {
		t.Errorf("adding 1 to 1.5 returned %v", err)
	}
}

func TestExpiryAfterALinearizableEdit(t *testing.T) {
	type expiry struct {
		ms        int64
		isDefault bool
	}

	var never expiry
	chosen, byDefault := expiry{100, false}, expiry{100, true}
	ttl, bucketTTL := expiry{200, false}, expiry{200, true}

	// The keys are absent, permanent, with a client's expiry, and with an expiry from the bucket.
	keys := [...]object.Sibling{{Tombstone: true}, {}, {ExpiresMS: 100}, {ExpiresMS: 100, IsExpiryDefault: true}}
	for name, test := range map[string]struct {
		requested expiry
		isInitial bool
		want      [len(keys)]expiry
	}{
		"no TTL":           {never, false, [...]expiry{never, never, chosen, never}},
		"the bucket's TTL": {bucketTTL, false, [...]expiry{bucketTTL, never, chosen, bucketTTL}},
		"a TTL":            {ttl, false, [...]expiry{ttl, ttl, ttl, ttl}},
		"an initial TTL":   {ttl, true, [...]expiry{ttl, never, chosen, byDefault}},
	} {
		e, isInitial := test.requested, test.isInitial
		for value, op := range map[string]Op{
			"1":  &Add{Delta: 1, ExpiresMS: e.ms, IsExpiryDefault: e.isDefault, IsExpiryInitial: isInitial},
			"{}": &Patch{Body: []byte("{}"), ExpiresMS: e.ms, IsExpiryDefault: e.isDefault, IsExpiryInitial: isInitial},
		} {
			for i, old := range keys {
				old.Value = []byte(value)
				next, _, err := applyPatch(Mutation{Op: op}.Change(register.Condition{}).Value, old, 0)

				got := expiry{next.ExpiresMS, next.IsExpiryDefault}
				if err != nil || got != test.want[i] || next.Meta != nil {
					t.Errorf("%T with %s on key %d: got %+v, %v, want the expiry %+v",
						op, name, i, next, err, test.want[i])
				}
			}
		}
	}
}

func TestMapsRefuseConditions(t *testing.T) {
	for _, patch := range []string{"test /a 1", "test-absent /a", "increment /n 1 max 3"} {
		err := CheckPatch(patchOf(patch), Map)
		if !errors.Is(err, ErrModeMismatch) || !strings.Contains(err.Error(), "conflicts=linearizable") {
			t.Errorf("CheckPatch(%q) returned %v, want an ErrModeMismatch that suggests conflicts=linearizable",
				patch, err)
		}
	}
}

func TestAttemptsOfALinearizableIncrement(t *testing.T) {
	var stored object.Object
	var ballot register.Ballot

	add := func(id int, delta int64, kind object.Attempt) string {
		op := &Add{Delta: delta, Bounds: Bounds{Min: new(int64)}}
		m := Mutation{Op: op, Attempt: Attempt{ID: opOf(id), Kind: kind}}

		ballot++
		next, err := register.NewProposal(stored, ballot, 1)
		must(err)

		result := next.Apply(&register.Call{Change: m.Change(register.Condition{})})
		must(result.Err)
		if stored = register.Accept(next).Request.Merge; result.Rejected {
			return "rejected"
		}
		return string(result.Reply)
	}

	for _, step := range []struct{ name, got, want string }{
		{"a retry that overtakes its first attempt", add(1, -1, object.AttemptRetry), "rejected"},
		{"a first attempt", add(2, 5, object.AttemptFirst), "5"},
		{"its retry", add(2, 5, object.AttemptRetry), "5"},
		{"the overtaken attempt", add(1, -1, object.AttemptFirst), "rejected"},
		{"another increment", add(3, -1, object.AttemptFirst), "4"},
		{"a retry after that", add(2, 5, object.AttemptRetry), "5"},
		{"the value", add(4, 0, object.AttemptOnly), "4"},
	} {
		if step.got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, step.got, step.want)
		}
	}
}
