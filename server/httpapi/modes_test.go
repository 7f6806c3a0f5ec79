package httpapi

import (
	"context"
	"fmt"
	"math"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// serveMode starts a server whose bucket b has the given mode.
func serveMode(t *testing.T, m datatype.Mode, change ...func(*Options)) *fixture {
	f := serveBatches(t, change...)
	f.declare("b", bucket.Properties{Mode: m})
	return f
}

const addPath = testKey + "/add"

func delta(n int64) string { return fmt.Sprintf(`{"delta":%d}`, n) }

func TestAddAcceptsAnySpellingOfAnInteger(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	for _, number := range []string{"2.0", "2e1", "9007199254740993.0"} {
		f.do("POST", addPath, `{"delta":`+number+`}`).want(200)
	}

	f.do("GET", testKey, "").wantBody("9007199254741015")
}

// Increments add up, and a counter reads as a number.
func TestAdd(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	f.do("GET", testKey, "").want(404)
	a := f.do("POST", addPath, delta(5)).want(200).wantHeader("Content-Type", "application/json").
		wantHeader("Cache-Control", "no-store").
		wantHeader("X-Starling-Replicas", "acked=2 hinted=0 required=2").wantHeader("X-Starling-Coordinator", "n2").
		wantHeader("Etag", "")

	var doc client.CountDocument
	a.decode(&doc)
	want := (client.CountDocument{
		KeyName:     client.KeyName{Bucket: "b", Key: "k"},
		Value:       5,
		Dot:         doc.Dot,
		Acked:       2,
		Required:    2,
		Coordinator: "n2",
	})
	if doc != want || doc.Dot == "" {
		t.Errorf("%+v, want %+v", doc, want)
	}

	put := f.kv.lastPut()
	if !addsDelta(put, 5) || put.Bucket != "b" || put.Key != "k" || !put.ID.IsZero() ||
		put.Sibling().Value != nil || put.Scope == datatype.SupersedeRead {
		t.Errorf("the coordinator received %+v, want an add of 5 to b/k without an ID, a value or a read", put)
	}

	for _, d := range []int64{-7, 0, math.MaxInt64, -1} {
		f.do("POST", addPath, delta(d)).want(200)
	}

	const count = "9223372036854775804"
	a = f.do("POST", addPath, delta(0)).want(200)
	if !strings.Contains(string(a.body), `"value":`+count+",") {
		t.Errorf("the add returned %s, want the value %s", a.body, count)
	}

	read := f.do("GET", testKey, "").want(200).wantBody(count).wantHeader("Content-Type", "application/json")
	f.do("HEAD", testKey, "").want(200).wantHeader("Content-Length", fmt.Sprint(len(count))).
		wantHeader("Etag", read.header.Get("Etag"))
	f.do("GET", testKey, "", "If-None-Match: "+read.header.Get("Etag")).want(304)
	f.do("POST", addPath, delta(1)).want(200)
	f.do("GET", testKey, "", "If-None-Match: "+read.header.Get("Etag")).want(200)

	f.do("DELETE", testKey, "").want(204) // without a context
	f.do("GET", testKey, "").want(404)
	f.do("POST", addPath, delta(3)).want(200)
	f.do("DELETE", testKey, "", withContext(f.do("GET", testKey, "").wantBody("3").context())).want(204)
	f.do("POST", addPath, delta(2)).want(200)
	f.do("GET", testKey, "").want(200).wantBody("2")
}

// The path before /add is the key, and is decoded once.
func TestAddDecodesKeyOnce(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	for path, key := range map[string]string{
		"a/b/add": "a/b", "a%2Fb/add": "a/b", "add/add": "add",
		"x/add/add": "x/add", "//add": "/", "a%252Fb/add": "a%2Fb",
		"café/add": "café", "%ff/add": "\xff", "../add": "..", "keys/add/keys/add": "keys/add/keys",
	} {
		f.do("POST", "/v1/buckets/b/keys/"+path, delta(1)).want(200)
		if got := f.kv.lastPut().Key; got != key {
			t.Errorf("%q: key %q, want %q", path, got, key)
		}
	}

	calls := f.kv.calls()
	for _, path := range []string{"k", "add", "k/Add", "k%2Fadd", "k/add/", "k/%61dd"} {
		f.do("POST", "/v1/buckets/b/keys/"+path, delta(1)).
			wantHeader("Allow", "DELETE, GET, HEAD, OPTIONS, PATCH, PUT").wantProblem(405, "method-not-allowed")
	}

	f.do("POST", "/v1/buckets/b/keys//add", delta(1)).wantProblem(400, "bad-key")
	f.do("TRACE", addPath, delta(1)).wantHeader("Allow", "DELETE, GET, HEAD, OPTIONS, PATCH, POST, PUT").
		wantProblem(405, "method-not-allowed")
	if f.kv.calls() != calls {
		t.Error("an invalid request reached the KV")
	}
	f.do("GET", "/v1/buckets/b/keys/x/add", "").want(200).wantBody("1") // an ordinary key
}

// An invalid increment has no effect, and the error names the problem.
func TestInvalidIncrements(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	f.declare("plain", bucket.Properties{})
	f.declare("map", bucket.Properties{Mode: datatype.Map})
	seen := f.do("GET", testKey, "").context()
	calls := f.kv.calls()

	for _, body := range []string{
		"", "{", "{}", "1", "null", `[1]`, `{"delta":null}`, `{"delta":"1"}`,
		`{"delta":1.5}`, `{"delta":1e-1}`, `{"delta":1e19}`, `{"delta":true}`,
		`{"delta":9223372036854775808}`, `{"delta":-9223372036854775809}`,
		`{"Delta":1}`, `{"delta":1,"delta":1}`, `{"delta":1,"x":1}`,
		`{"delta":1}}`, `{"delta":1} 2`, `{"delta":01}`, `{"delta":1}` + strings.Repeat(" ", maxAddBytes),
	} {
		f.do("POST", addPath, body).wantProblem(400, "bad-body", `{"delta": N}`, "Nothing was added")
	}

	f.do("POST", addPath, delta(1), "Content-Length: 50").wantProblem(400, "bad-body", "11 bytes")
	f.do("POST", addPath, delta(1), withContext(seen)).
		wantProblem(400, "bad-header", "must not include X-Starling-Context")
	f.do("POST", addPath, delta(1), withContext("")).wantProblem(400, "bad-header")
	f.do("POST", addPath, delta(1), "If-Match: *").wantProblem(400, "bad-header")
	f.do("POST", addPath, delta(1), "Idempotency-Key:").wantProblem(400, "bad-header")
	f.do("POST", addPath, delta(1), "Sec-Fetch-Site: cross-site").wantProblem(403, "cross-origin")
	f.do("POST", addPath, delta(1), "Origin: http://elsewhere").wantProblem(403, "cross-origin")
	f.do("POST", "/v1/buckets/a:b/keys/k/add", delta(1)).wantProblem(400, "bad-bucket")
	f.do("POST", "/v1/buckets/b/keys/"+strings.Repeat("k", 1281)+"/add", delta(1)).wantProblem(400, "bad-key", "1281")

	for query, words := range map[string]string{
		"r=1":             "an increment accepts consistency, w, pw, sloppy, timeout, ttl, initial_ttl, conflicts",
		"w=4":             "1 to 3",
		"timeout=10001ms": "10s",
		"ttl=0s":          "1h",
		"ttl=87601h":      "3650d",
		"conflicts=lww":   "conflicts=counter",
	} {
		f.do("POST", addPath+"?"+query, delta(1)).wantProblem(400, "bad-parameter", words)
	}

	for b, advice := range map[string]string{
		"plain":          "drop this one",
		"map":            "starling patch",
		"never-declared": "starling bucket create never-declared --conflicts counter",
	} {
		f.do("POST", "/v1/buckets/"+b+"/keys/k/add", delta(1)).
			wantProblem(422, "value-does-not-fit", "conflicts=counter", "Nothing was added", advice)
	}

	if f.kv.calls() != calls {
		t.Error("an invalid request reached the KV")
	}

	f.do(
		"POST",
		addPath+"?consistency=all&w=3&pw=1&sloppy=false&timeout=10s&ttl=1h&conflicts=counter",
		delta(math.MaxInt64),
	).want(200)

	want := coordinator.Consistency{Level: coordinator.LevelAll, W: 3, PW: 1, Strict: true}
	put := f.kv.lastPut()
	if put.Consistency != want || put.Sibling().ExpiresMS != f.now.Now().Add(time.Hour).UnixMilli() {
		t.Errorf("the coordinator received %+v, want the consistency %+v and a TTL of 1h", put, want)
	}

	f.do("GET", testKey, "").want(200).wantHeader("Starling-Expires-At", "2026-11-02T11:00:00.125Z")
	f.do("POST", addPath, delta(1)).
		wantProblem(422, "counter-out-of-range", "it would be 9223372036854775808", "Nothing was added")
	f.kv.onPut = func(context.Context, coordinator.Write) (coordinator.PutResult, error) {
		return coordinator.PutResult{}, datatype.ErrBusy
	}
	f.do("POST", addPath, delta(1)).wantHeader("Retry-After", "1").
		wantProblem(503, "counter-busy", "an owner has returned")
}

// An increment's operation ID depends on its idempotency key and on its whole content.
func TestIncrementOperationIDs(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	f.declare("c", bucket.Properties{Mode: datatype.Counter})
	const idem = "Idempotency-Key: click 7"
	var ops []object.OpID
	for _, q := range []struct{ target, body, key string }{
		{addPath, delta(1), idem}, {addPath, delta(2), idem},
		{addPath + "?ttl=1h", delta(1), idem}, {addPath, delta(1), idem + "1"},
		{testKey + "2/add", delta(1), idem}, {"/v1/buckets/c/keys/k/add", delta(1), idem},
	} {
		f.do("POST", q.target, q.body, q.key).want(200)
		if f.kv.lastPut().ID.IsZero() {
			t.Errorf("%+v has no operation", q)
		}
		ops = append(ops, f.kv.lastPut().ID)
	}

	slices.SortFunc(ops, func(a, b object.OpID) int { return slices.Compare(a[:], b[:]) })
	if n := len(slices.Compact(slices.Clone(ops))); n != len(ops) {
		t.Errorf("%d of %d increments have distinct operation IDs", n, len(ops))
	}

	before := f.do("GET", testKey, "").want(200)
	f.do("POST", addPath, delta(1), idem).want(200)
	f.do("GET", testKey, "").wantBody(string(before.body))
	a := f.do("POST", addPath, "\n{ \"delta\" : 1 }\n", idem).want(200)
	if !strings.Contains(string(a.body), `"value":`+string(before.body)+",") {
		t.Errorf("a retry returned %s, and the counter is %s", a.body, before.body)
	}
}

// Like every write, an increment sees its client disconnect. Its deadline is short enough to leave
// time for a retry.
func TestIncrementSeesClientDisconnect(t *testing.T) {
	f := serveMode(t, datatype.Counter, func(o *Options) { o.DefaultTimeout = 30 * time.Second })
	for query, want := range map[string]time.Duration{"": 10 * time.Second, "?timeout=7s": 7 * time.Second} {
		ctx, leave := context.WithCancel(context.Background())
		f.kv.onPut = func(ctx context.Context, _ coordinator.Write) (coordinator.PutResult, error) {
			leave()
			deadline, _ := ctx.Deadline()
			if left := time.Until(deadline); left > want || left < want-2*time.Second || ctx.Err() == nil {
				t.Errorf("%q: %s are left of %s; after the caller left: %v", query, left, want, ctx.Err())
			}
			return coordinator.PutResult{}, nil
		}

		f.server.Handler().ServeHTTP(httptest.NewRecorder(),
			httptest.NewRequest("POST", addPath+query, strings.NewReader(delta(1))).WithContext(ctx))
		if ctx.Err() == nil {
			t.Errorf("%q: the KV was not called", query)
		}
	}
}

// The increment goes to the bucket's next incarnation, if that is a counter bucket.
func TestAddAfterBucketDrop(t *testing.T) {
	for _, m := range []datatype.Mode{datatype.Counter, datatype.LWW} {
		f, b := serveBuckets(t)
		b.declare("b", bucket.Properties{Mode: datatype.Counter})
		f.kv.onPut = func(_ context.Context, req coordinator.Write) (coordinator.PutResult, error) {
			if req.Bucket == "b" {
				b.drop("b")
				b.declare("b", bucket.Properties{Mode: m})
				return coordinator.PutResult{}, replica.ErrGone
			}
			return coordinator.PutResult{Count: 1, Dot: version.Dot{Actor: 1, Seq: 1}}, nil
		}

		if a := f.do("POST", addPath, delta(1)); m == datatype.Counter {
			a.want(200)
		} else {
			a.wantProblem(503, "bucket-dropping")
		}
	}
}

// A counter would ignore the bound and the initial TTL, and does not have the required mode.
func TestConditionsOutliveABucketDrop(t *testing.T) {
	for query, body := range map[string]string{
		"":                        `{"delta":-1,"min":0}`,
		"?conflicts=linearizable": delta(-1),
		"?initial_ttl=1m":         delta(-1),
	} {
		f, b := serveBuckets(t)
		b.declare("b", bucket.Properties{Mode: datatype.Linearizable})
		f.kv.onPut = func(_ context.Context, req coordinator.Write) (coordinator.PutResult, error) {
			if req.Bucket != "b" {
				return coordinator.PutResult{}, nil
			}

			b.drop("b")
			b.declare("b", bucket.Properties{Mode: datatype.Counter})
			return coordinator.PutResult{}, replica.ErrGone
		}

		f.do("POST", addPath+query, body).wantProblem(503, "bucket-dropping")
	}
}

// A mode rejects values that it cannot merge, and gives the reason.
func TestModeRejectsInvalidValues(t *testing.T) {
	for m, values := range map[datatype.Mode]map[string]string{
		datatype.Map:     {"[1]": "JSON object", "x": "JSON"},
		datatype.Counter: {"1": "increments", "": "increments"},
	} {
		f := serveMode(t, m)
		for value, why := range values {
			f.do("PUT", testKey, value).wantProblem(422, "value-does-not-fit",
				"conflicts="+m.String(), why, "Nothing was written")
			r := f.batch("", fields{"op": "put", "key": "k", "value": strings.ToValidUTF8(value, "\ufffd")})
			wantStatuses(t, r, 422)
			if p := r[0]["problem"].(fields); p["parameter"] != "value" {
				t.Errorf(`the problem in the batch is %v, want it to name the parameter "value"`, p)
			}
		}

		if f.kv.calls() != 0 {
			t.Errorf("%s: an invalid request reached the KV", m)
		}
	}
}

// TestMergedValues checks how concurrent values are read, and how a merged value is corrected.
func TestMergedValues(t *testing.T) {
	const first, second, both, instead = `{"a":1}`, `{"b":2}`, `{"a":1,"b":2}`, `{"c":3}`

	f := serveMode(t, datatype.Map)
	f.do("PUT", testKey+"?conflicts=map", first, "Content-Type: application/json").want(204).
		wantHeader("Etag", "")
	f.do("PUT", testKey, second, unseen, "Content-Type: application/json", "Prefer: return=representation").
		want(200).wantHeader("Etag", "")
	a := f.do("GET", testKey+"?conflicts=map", "").want(200).wantBody(both).
		wantHeader("Content-Type", "application/json")
	f.do("GET", testKey, "", "If-None-Match: "+a.header.Get("Etag")).want(304)
	f.do("PUT", testKey+"?conflicts=siblings", first).
		wantProblem(400, "bad-parameter", "conflicts=map")

	r := f.batch("", fields{"op": "get", "key": "k"}, fields{"op": "put", "key": "l", "value": first})
	wantStatuses(t, r, 200, 204)
	if r[0]["value"] != both || r[0]["etag"] != a.header.Get("Etag") || r[1]["etag"] != nil {
		t.Errorf("the batch returned %v", r)
	}

	f.do("PUT", testKey, instead, withContext(a.context())).want(204)
	f.do("GET", testKey, "").want(200).wantBody(instead)
	f.do("DELETE", testKey, "").want(204)
	f.do("GET", testKey, "").want(404)
}

// The ETag of a merged value does not change when one of its parts expires.
func TestETagOfAMergedValue(t *testing.T) {
	f := serveMode(t, datatype.Map)
	o := listedObject(1, `{"a":9}`, `{"b":1}`)
	o.Siblings[0].ExpiresMS = f.now.Now().Add(time.Second).UnixMilli()
	f.kv.objects["b/k"] = o
	before := f.do("GET", testKey, "").want(200).wantBody(`{"a":9,"b":1}`)
	f.now.advance(time.Second)
	f.do("GET", testKey, "", "If-None-Match: "+before.header.Get("Etag")).want(304)
	f.do("GET", testKey, "").want(200).wantBody(`{"a":9,"b":1}`)
}

// A read returns the newest value.
func TestLastWriteWins(t *testing.T) {
	f := serveMode(t, datatype.LWW)

	for _, v := range []string{"one", "two", "three"} {
		f.do("PUT", testKey+"?conflicts=lww", v, "Content-Type: text/plain").want(204)
		f.now.advance(time.Second)
	}

	a := f.do("GET", testKey, "").want(200).wantBody("three")
	r := f.batch("?conflicts=lww", fields{"op": "get", "key": "k"})
	wantStatuses(t, r, 200)
	if r[0]["value"] != "three" || r[0]["etag"] != a.header.Get("Etag") {
		t.Errorf(`the get in a batch returned %v, want "three" with the ETag of a single get`, r)
	}

	f.do("POST", "/v1/buckets/b/batch?conflicts=siblings", batchOf(t, fields{"op": "get", "key": "k"})).
		wantProblem(400, "bad-parameter", "conflicts=lww")

	f.do("DELETE", testKey, "").want(204)
	f.do("GET", testKey, "").want(404)
	f.do("PUT", testKey, "four", withContext(a.context())).want(204) // the context from before the delete
	f.do("GET", testKey, "").want(200).wantBody("four")
}

// TestBatchOfCounters checks increments in a batch, and the operations that a counter rejects.
func TestBatchOfCounters(t *testing.T) {
	f := serveMode(t, datatype.Counter)
	add := fields{"op": "add", "key": "k", "delta": 4, "idempotency_key": "row 1"}
	r := f.batch("", add, add, fields{"op": "put", "key": "k", "value": "7"},
		fields{"op": "add", "key": "k", "delta": -1, "ttl": "1h"}, fields{"op": "get", "key": "k"})
	wantStatuses(t, r, 200, 200, 422, 200, 200)

	if r[1]["value"] != "4" ||
		r[1]["content_type"] != "application/json" ||
		r[1]["replicas"] != "acked=2 hinted=0 required=2" ||
		r[1]["coordinator"] != "n2" ||
		r[1]["etag"] != nil {
		t.Errorf("the result of the add is %v, want the JSON value 4 from n2, 2 acknowledgements and no ETag", r[1])
	}

	p := r[2]["problem"].(fields)
	if p["type"] != "/problems/value-does-not-fit" || !strings.Contains(p["detail"].(string), "takes increments") {
		t.Errorf("the problem is %v, want value-does-not-fit because the bucket takes increments", p)
	}
	if r[3]["value"] != "3" || r[3]["expires_at"] != "2026-11-02T11:00:00.125Z" ||
		r[4]["value"] != "3" || r[4]["expires_at"] != r[3]["expires_at"] {
		t.Errorf("%v and %v", r[3], r[4])
	}
	if put := f.kv.lastPut(); !addsDelta(put, -1) {
		t.Errorf("the last write is %+v, want an add of -1", put)
	}

	f.do("POST", addPath, delta(4), "Idempotency-Key: row 1").want(200) // a retry
	f.do("GET", testKey, "").wantBody("3")
	wantStatuses(t, f.batch("?timeout=10s", add), 200)

	long := f.batch("?timeout=11s", add, fields{"op": "get", "key": "k"})
	wantStatuses(t, long, 400, 200)
	if long[0]["problem"].(fields)["parameter"] != "timeout" {
		t.Errorf("the batch with a timeout of 11s returned %v, want the add to be rejected for its timeout", long)
	}

	f.kv.onPut = func(context.Context, coordinator.Write) (coordinator.PutResult, error) {
		return coordinator.PutResult{}, datatype.ErrRange
	}
	wantStatuses(t, f.batch("", add), 422)
}

func TestListMatchesGetInEveryMode(t *testing.T) {
	for m, want := range map[datatype.Mode]string{
		datatype.Counter:  `"value":"12"`,
		datatype.LWW:      `"value":"9"`,
		datatype.Siblings: `"siblings":[`,
	} {
		l := &memoryLists{pageSize: 10, objects: map[string]object.Object{}}
		f := serveMode(t, m, func(o *Options) { o.Lists = l })
		if m == datatype.Counter {
			f.do("POST", addPath, delta(12)).want(200)
		} else {
			f.do("PUT", testKey, "3").want(204)
			f.now.advance(time.Second)
			f.do("PUT", testKey, "9", unseen).want(204)
		}

		l.objects["k"] = f.kv.objects["b/k"]
		a := f.list("/v1/buckets/b/keys?values=true", "").want(200)
		if !strings.Contains(string(a.body), want) {
			t.Errorf("the listing in mode %s is %s, want it to contain %s", m, a.body, want)
		}
		if m != datatype.Siblings {
			line := f.list("/v1/buckets/b/keys?values=true", "application/x-ndjson").want(200)
			if !strings.Contains(string(line.body), want) {
				t.Errorf("the NDJSON listing in mode %s is %s, want it to contain %s", m, line.body, want)
			}
		}
	}
}

// A value's own TTL overrides the bucket's TTL, and a read reports the expiry time.
func TestBucketTTL(t *testing.T) {
	f := serve(t)
	f.declare("b", bucket.Properties{TTL: time.Hour})
	f.do("PUT", testKey, "v").want(204)
	f.do("PUT", testKey+"2?ttl=1ms", "v").want(204)
	f.do("PUT", testKey+"3?ttl=87600h", "v").want(204)
	f.do("PUT", testKey+"4?ttl=87600h1ns", "v").wantProblem(400, "bad-parameter", "3650d")
	f.do("PUT", testKey+"4?ttl=999us", "v").wantProblem(400, "bad-parameter", "1ms")
	f.do("GET", testKey, "").want(200).wantHeader("Starling-Expires-At", "2026-11-02T11:00:00.125Z")
	f.do("HEAD", testKey, "").want(200).wantHeader("Starling-Expires-At", "2026-11-02T11:00:00.125Z")
	f.do("GET", testKey+"2", "").want(200).wantHeader("Starling-Expires-At", "2026-11-02T10:00:00.126Z")
	f.do("GET", testKey+"3", "").want(200).wantHeader("Starling-Expires-At", "2036-10-30T10:00:00.125Z")
	f.now.advance(time.Millisecond)
	f.do("GET", testKey+"2", "").want(404)
	f.now.advance(time.Hour - 2*time.Millisecond)
	f.do("GET", testKey, "").want(200)
	f.now.advance(time.Millisecond)
	f.do("GET", testKey, "").want(404)
}

func addsDelta(w coordinator.Write, delta int64) bool {
	add, ok := w.Op.(*datatype.Add)
	return ok && add.Delta == delta
}
