package patchtext

import (
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		`set /city Berlin remove /old`: `[{"op":"set","path":"/city","value":"Berlin"},{"op":"remove",` +
			`"path":"/old"}]`,
		`add-to-set /ids 9007199254740993`: `[{"op":"add-to-set","path":"/ids","value":9007199254740993}]`,
		`remove-from-set /zips "10115"`:    `[{"op":"remove-from-set","path":"/zips","value":"10115"}]`,
		`set /a null increment /n 0`: `[{"op":"set","path":"/a","value":null},{"op":"increment","path":"/n",` +
			`"delta":0}]`,
		`test-absent /a increment /n -1 min 0 max 9 test /b 1`: `[{"op":"test-absent","path":"/a"},` +
			`{"op":"increment","path":"/n","delta":-1,"min":0,"max":9},{"op":"test","path":"/b","value":1}]`,
		`increment /n 1 max`: "max must be followed by a number",
		`set /a {"b":1`:      "not valid JSON",
		"set /caf\xe9 1":     "must be UTF-8",
		`set city Berlin`:    "must start with a slash",
		`set /city New York`: `unknown operation "York"`,
		`increment /n`:       "followed by PATH DELTA",
		`increment /n 1,5`:   "must be a number",
		`increment /n "1"`:   "must be a number",
		`increment /n null`:  "must be a number",
		`increment /n +01`:   `[{"op":"increment","path":"/n","delta":1}]`,
		`test-that /n < 5 increment /n 0.10000000000000000001 max 5.5`: `[{"op":"test","path":"/n",` +
			`"operator":"\u003c","value":5},{"op":"increment","path":"/n","delta":0.10000000000000000001,"max":5.5}]`,
	} {
		got, err := Parse(strings.Fields(text))
		if err == nil && string(got) != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %s, %v; want %s", text, got, err, want)
		}
	}
}
