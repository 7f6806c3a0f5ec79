package strictjson

import (
	"strings"
	"testing"
)

func TestErrorsGiveThePosition(t *testing.T) {
	for _, tc := range []struct {
		text, want string
		isValid    bool
	}{
		{`{"S":"caf\udce9"}`, `at "/S" (offset 9)`, false},
		{"{\"S\":\"caf\xe9\"}", `at "/S" (offset 9)`, false},
		{`{"N":1,"\u004e":2}`, `the name "N" appears more than once at "/N" (offset 7)`, false},
		{`{"N":1`, "truncated", false},
		{``, "truncated", false},
		{"\ufeff{}", "byte order mark at offset 0", false},
		{`{} {}`, "at offset 3", false},
		{`{"n":1}`, `unknown field "n" at "/n"`, true},
		{`{"S":1}`, `expected a string, but found a number at "/S" (offset 5)`, true},
		{`{"N":0.5}`, "expected an integer, but found a fraction", true},
		{`[]`, "expected an object, but found an array at offset 0", true},
		{`{"` + strings.Repeat("x", 1000) + `":1}`, "unknown field", true},
	} {
		var doc struct {
			S string
			N int
		}

		err := Unmarshal([]byte(tc.text), &doc)
		if err == nil || !strings.Contains(err.Error(), tc.want) || len(err.Error()) > 256 {
			t.Errorf("Unmarshal(%q) = %v, want a short error with %q", tc.text, err, tc.want)
		}

		err = Check([]byte(tc.text))
		if (err == nil) != tc.isValid || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("Check(%q) = %v", tc.text, err)
		}
	}
}
