package datatype

import (
	"strings"
	"testing"
)

func TestMapsCompareNumbersByValue(t *testing.T) {
	long := strings.Repeat("7", 2000)

	for _, tc := range []struct{ writes, want string }{
		{`PUT {"a":20.0,"l":[{"b":1e2}]}|PUT {"a":20,"l":[{"b":100}]}`, `{"a":20.0,"l":[{"b":1e2}]}`},
		{`add-to-set /s 20.0|remove-from-set /s 2e1`, `{"s":[]}`},
		{`add-to-set /s -0; add-to-set /s 0.0; add-to-set /s 0`, `{"s":[0]}`},
		{`set /s [{"p":1.50},"1.50"]|remove-from-set /s {"p":1.5}|remove-from-set /s "1.5"`, `{"s":["1.50"]}`},
		{`add-to-set /s ` + long + `.0|remove-from-set /s ` + long, `{"s":[]}`},
		{`set /n 20.0|increment /n 1.0`, `{"n":21}`},
		{`increment /n 1|set /n 2e1|increment /n 1`, `{"n":21}`},

		// Each pair is equal in floating point.
		{`add-to-set /s 9007199254740993|remove-from-set /s 9007199254740992`, `{"s":[9007199254740993]}`},
		{`PUT {"a":0.1}|PUT {"a":0.10000000000000000001}`, `{"a":0.10000000000000000001}`},
	} {
		newMapReplica(t).do(strings.Split(tc.writes, "|")...).want(tc.want)
	}
}

// JavaScript's JSON.stringify writes the number 20.0 as 20 (ECMA-262, Number::toString).
func TestRespelledNumberIsNotAnEdit(t *testing.T) {
	r := newMapReplica(t).do(`PUT {"discount":5.0,"list":[1.0],"price":20.0}`, `add-to-set /s 1.50; increment /n 3`)
	context := r.read().Context
	r.do(`{"discount":null,"list":[2],"price":25}`, `remove-from-set /s 1.5; remove /n`)

	r.apply(withContext(context, `PUT {"discount":5,"list":[1],"n":3.0,"name":"tea","price":20,"s":[1.5]}`))
	r.want(`{"list":[2],"name":"tea","price":25,"s":[]}`)
}
