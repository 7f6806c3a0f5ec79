package jsontree

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestElementsAgreesWithParse(t *testing.T) {
	for _, text := range []string{
		`[]`, `[1]`, `[[],{},[[1,2]],{"a":[1],"b":2}]`, `["a,]","\\","\"[",null]`, `"[1]"`, `1`,
	} {
		v, err := Parse([]byte(text), 8)
		if err != nil {
			t.Fatal(err)
		}

		var want []string
		for _, item := range v.Items {
			want = append(want, string(item.Append(nil)))
		}

		if got := slices.Collect(Elements(text)); !slices.Equal(got, want) {
			t.Errorf("the elements of %s are %q, want %q", text, got, want)
		}
	}
}

func TestDuplicateNameErrorGivesPath(t *testing.T) {
	for text, pointer := range map[string]string{
		`{"a":1,"a":2}`: "/a",
		`{"z":0,"address":{"city":1,"zip":2,"city":3}}`: "/address/city",
		`[{},{"value":[0,0,{"b":1,"\u0062":2}]}]`:       "/1/value/2/b",
		`{"a/b":{"":{"~":1,"~":2}}}`:                    "/a~1b//~0",
	} {
		_, err := Parse([]byte(text), 8)
		if err == nil || !strings.Contains(err.Error(), "at "+strconv.Quote(pointer)) {
			t.Errorf("Parse(%s) returned %v, want an error that names %s", text, err, pointer)
		}
	}
}
