package httpapi

import (
	"fmt"
	"strings"
	"testing"
)

func TestAmbiguousJSONIsRejectedWithItsPosition(t *testing.T) {
	f, _ := serveBuckets(t)
	f.do("PUT", "/v1/buckets/counts", `{"conflicts":"counter"}`).want(200)

	for _, tc := range []struct{ method, path, field string }{
		{"PUT", "/v1/buckets/new", "ttl"},
		{"POST", "/v1/buckets/counts/keys/k/add", "delta"},
	} {
		for _, form := range []string{`{"F":"caf\udce9"}`, "{\"F\":\"caf\xe9\"}", `{"F":1,"F":2}`} {
			body := strings.ReplaceAll(form, "F", tc.field)
			f.do(tc.method, tc.path, body).wantProblem(400, "bad-body", `at "/`+tc.field+`" (offset `)
		}
	}
}

func TestAmbiguousOperationFailsAlone(t *testing.T) {
	f := serveBatches(t)
	const good = `{"op":"get","key":"missing"}`

	for op, want := range map[string]string{
		`{"op":"get","key":"caf\udce9"}`:          `"/key" (offset 22). Send data`,
		"{\"op\":\"get\",\"key\":\"caf\xe9\"}":    `"/key" (offset 22). Send data`,
		`{"op":"get","op":"delete","key":"k"}`:    `more than once at "/op"`,
		`{"op":"get","key":"k","KEY":"l"}`:        `unknown field "KEY"`,
		`{"op":"put","meta":{"a":"1","a":"2"}}`:   `"/meta/a"`,
		`{"op":"put","idempotency_key":"\ud800"}`: `"/idempotency_key"`,
		`{"op":"patch","patch":{"a":1,"a":2}}`:    `"/patch/a"`,
	} {
		var doc struct{ Results []fields }
		body := fmt.Sprintf(` { "operations" : [ %s , %s , %[1]s ] } `, good, op)
		f.do("POST", "/v1/buckets/b/batch", body).want(200).decode(&doc)

		wantStatuses(t, doc.Results, 404, 400, 404)
		if got := fmt.Sprint(doc.Results[1]); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", op, got, want)
		}
	}
}

func TestOpaqueJSONIsStoredUnchanged(t *testing.T) {
	f := serveBatches(t)
	const value = `{"a": "\udce9", "a": 2}`
	f.do("PUT", "/v1/buckets/b/keys/single", value, "Content-Type: application/json").want(204)
	put := fields{"op": "put", "key": "batched", "value": value, "content_type": "application/json"}
	wantStatuses(t, f.batch("", put), 204)

	for _, key := range []string{"single", "batched"} {
		if got := f.do("GET", "/v1/buckets/b/keys/"+key, "").want(200).body; string(got) != value {
			t.Errorf("%s: got %s, want %s", key, got, value)
		}
	}
}
