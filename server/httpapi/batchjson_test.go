package httpapi

import (
	"reflect"
	"testing"
	"unicode/utf8"
)

const plainBatch = ` { "operations" : [ {"op":"put","key":"ké","key_base64":"a","value":"b","value_base64":"c","content_type":"d",
	"ttl":"e","context":"f","idempotency_key":"" } , {"op":"get","op":"delete"} ] } `

func TestCommonBatchIsParsedDirectly(t *testing.T) {
	raws, ok := splitPlainBatch([]byte(plainBatch))
	if !ok || len(raws) != 2 {
		t.Fatalf("got %q, %v", raws, ok)
	}
	if _, ok := decodePlainOp(raws[0]); !ok {
		t.Errorf("%s was left to encoding/json", raws[0])
	}
}

func FuzzPlainBatchMatchesEncodingJSON(f *testing.F) {
	f.Add(plainBatch)
	f.Add(plainBatch + "x")
	for _, ops := range []string{
		``, `{}`, `1, null ,"a"`, `{"op":"get"},`, `{"op":"get",}`, `{"op":"get"}{"op":"get"}`, `{"Key":"k"}`, `{"key":"a\"b\\"}`, `{"key":"\u0041"}`,
		"{\"key\":\"a\nb\"}", `{"key":"k","meta":{"a":"b"},"replace":true} , {"delta":1}`, `{"patch":"p"}`, `{"key":"k"}],"operations":[1`, `01`,
	} {
		f.Add(`{"operations":[` + ops + `]}`)
	}
	f.Fuzz(func(t *testing.T, body string) {
		raws, ok := splitPlainBatch([]byte(body))
		if !ok || !utf8.ValidString(body) {
			return
		}
		if want, p := splitBatch([]byte(body)); p != nil || !reflect.DeepEqual(raws, want) {
			t.Fatalf("got %q, want %q, %v", raws, want, p)
		}
		for _, raw := range raws {
			got, ok := decodePlainOp(raw)
			if want, err := decodeOp(raw); ok && (err != nil || !reflect.DeepEqual(got, want)) {
				t.Errorf("%s: got %+v, want %+v, %v", raw, got, want, err)
			}
		}
	})
}
