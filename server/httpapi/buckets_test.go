package httpapi

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/replica"
	"starling/store/version"
)

// fakeBuckets changes the buckets of a static cluster.
type fakeBuckets struct {
	t       *testing.T
	cluster *staticCluster
	pending []ring.NodeID
	refuse  error
	changes int
}

func (*fakeBuckets) AcceptLoss(context.Context) (int, []ring.NodeID, error) { return 2, nil, nil }

func (f *fakeBuckets) ChangeBuckets(
	ctx context.Context, change func(bucket.Registry) (bucket.Registry, error),
) (bucket.Registry, []ring.NodeID, error) {
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > 2*changeTimeout {
		f.t.Errorf("deadline %v", deadline)
	}
	if f.refuse != nil {
		return nil, nil, f.refuse
	}

	m := f.cluster.Map()
	next, err := change(m.Buckets)
	if err != nil {
		return nil, nil, err
	}
	if err := bucket.CheckTransition(m.Buckets, next); err != nil {
		return nil, nil, err
	}

	f.changes++
	m.Buckets = next
	f.cluster.set(f.t, m)
	return next, f.pending, nil
}

// serveBuckets starts a server that can change buckets.
func serveBuckets(t *testing.T) (*fixture, *fakeBuckets) {
	t.Helper()
	b := &fakeBuckets{t: t}
	f := serve(t, func(o *Options) { o.Admin.Buckets = b })
	b.cluster = f.cluster
	return f, b
}

// drop drops a bucket without going through the API.
func (b *fakeBuckets) drop(name string) {
	b.t.Helper()
	_, _, err := b.ChangeBuckets(testDeadline(b.t), func(g bucket.Registry) (bucket.Registry, error) {
		return g.With(g.Find(name).Drop([16]byte{1}))
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

// declare declares a bucket without going through the API.
func (b *fakeBuckets) declare(name string, p bucket.Properties) {
	b.t.Helper()
	_, _, err := b.ChangeBuckets(testDeadline(b.t), func(g bucket.Registry) (bucket.Registry, error) {
		return g.With(g.Find(name).Declare(p, [16]byte{1}))
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

func testDeadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

const noProps = `{"conflicts":"siblings","consistency":"quorum","r":null,"w":null,"sloppy":true,"ttl":null,` +
	`"max_siblings":null,"max_value_bytes":null}`

func TestDeclareGetAndDropBucket(t *testing.T) {
	f, b := serveBuckets(t)
	f.do("GET", "/v1/buckets", "").want(200).wantBody(`{"buckets":[]}`)
	f.do("GET", "/v1/buckets/new", "").want(200).
		wantBody(`{"name":"new","declared":false,"incarnation":0,"properties":` + noProps + `}`)
	all := `{"conflicts":"lww","consistency":"one","r":1,"w":3,"sloppy":false,"ttl":"90m","max_siblings":7,` +
		`"max_value_bytes":1000}`
	shown := strings.Replace(all, "90m", "1h30m", 1)
	declared := `{"name":"b","declared":true,"incarnation":0,"properties":` + shown + `}`
	f.do("PUT", "/v1/buckets/b", all).want(200).wantBody(declared)
	f.do("GET", "/v1/buckets/b", "").want(200).wantBody(declared)
	f.do("PUT", "/v1/buckets/b", shown).want(200).wantBody(declared) // A response is a valid request.
	if v := f.cluster.Map().Buckets.Find("b").Version; v != 1 {
		t.Errorf("version %d after the same was declared twice", v)
	}

	f.do("PUT", "/v1/buckets/c?confirm=c", "").want(200).
		wantBody(`{"name":"c","declared":true,"incarnation":0,"properties":` + noProps + `}`)
	f.do("DELETE", "/v1/buckets/b?confirm=b", "").want(204).wantBody("")
	gone := `{"name":"b","declared":false,"refuses_writes":true,"incarnation":3,"properties":` + noProps + `}`
	f.do("GET", "/v1/buckets", "").want(200).
		wantBody(`{"buckets":[` + gone + `,{"name":"c","declared":true,"incarnation":0,"properties":` + noProps + `}]}`)
	f.do("HEAD", "/v1/buckets", "").want(200)
	f.do("HEAD", "/v1/buckets/b", "").want(200)
	b.pending = []ring.NodeID{nodeID(2), nodeID(4)}
	f.do("DELETE", "/v1/buckets/b?confirm=b", "").want(200).wantBody(`{"pending":["n2","n4"]}`)
	f.do("PUT", "/v1/buckets/b", `{"ttl":"1h"}`).want(200).wantBody(
		`{"name":"b","declared":true,"incarnation":4,"properties":` +
			strings.Replace(noProps, `"ttl":null`, `"ttl":"1h"`, 1) + `,"pending":["n2","n4"]}`)

	f.do("POST", "/v1/buckets/b", "").wantHeader("Allow", "DELETE, GET, HEAD, OPTIONS, PATCH, PUT").
		wantProblem(405, "method-not-allowed")
}

func TestRequestOverridesBucketSloppySetting(t *testing.T) {
	for _, test := range []struct {
		properties, query string
		strict            bool
	}{
		{`{}`, "", false},
		{`{}`, "?sloppy=false", true},
		{`{"sloppy":false}`, "", true},
		{`{"conflicts":"redis"}`, "", true},
		{`{"conflicts":"redis"}`, "?consistency=all", true},
		{`{"conflicts":"redis"}`, "?sloppy=true", false},
		{`{"conflicts":"redis"}`, "?consistency=any", false},
		{`{"conflicts":"redis"}`, "?consistency=any&sloppy=false", true},
		{`{"conflicts":"redis","sloppy":true}`, "", false},
	} {
		f, _ := serveBuckets(t)
		f.do("PUT", "/v1/buckets/b?confirm=b", test.properties).want(200)
		f.do("PUT", "/v1/buckets/b/keys/k"+test.query, "v").want(204)
		if got := f.kv.lastPut().Consistency.Strict; got != test.strict {
			t.Errorf("bucket %s, query %q: strict is %v, want %v", test.properties, test.query, got, test.strict)
		}
	}
}

func TestPropertiesAreChecked(t *testing.T) {
	f, b := serveBuckets(t)
	for body, words := range map[string][]string{
		`{"conflict":"lww"}`:                         {`"conflict"`, `Did you mean "conflicts"?`},
		`{"n_val":3}`:                                {`"n_val". Valid properties:`},
		`{"max_sibling":3}`:                          {`"max_siblings"`},
		`{"TTL":"1h"}`:                               {`"TTL"`, `"ttl"`},
		`{"r":1,"r":2}`:                              {`"r"`, "more than once"},
		`{"conflicts":"newest"}`:                     {"lww", "counter"},
		`{"conflicts":1}`:                            {"string"},
		`{"consistency":"any"}`:                      {"quorum", "any"},
		`{"consistency":"most"}`:                     {"quorum"},
		`{"sloppy":"false"}`:                         {"true, false"},
		`{"conflicts":"linearizable","sloppy":true}`: {"sloppy"},
		`{"r":0}`:                                    {"1 to 3"},
		`{"w":4}`:                                    {"1 to 3"},
		`{"w":1.5}`:                                  {"1 to 3"},
		`{"w":"1"}`:                                  {"1 to 3"},
		`{"ttl":3600}`:                               {"string"},
		`{"ttl":"soon"}`:                             {"1h"},
		`{"ttl":"999ms"}`:                            {"1s to 3650d"},
		`{"ttl":"87601h"}`:                           {"1s to 3650d"},
		`{"max_siblings":10001}`:                     {"10000"},
		`{"max_value_bytes":1073741825}`:             {"1073741824"},
		`{"max_value_bytes":-1}`:                     {"1 to"},
		`[]`:                                         {"JSON object"},
		`{"r":1}{}`:                                  {"JSON object"},
		`{"r":1`:                                     {"JSON object"},
		`"lww"`:                                      {"JSON object"},
		`{"r":` + strings.Repeat(" ", 70000):         {"69632 bytes"},
		`{"` + strings.Repeat("x", 500) + ``:         {"JSON object"},
	} {
		f.do("PUT", "/v1/buckets/b", body).wantProblem(400, "bad-body", append(words, "Nothing changed")...)
	}

	f.do("PUT", "/v1/buckets/b%2Fc", "{}").wantProblem(400, "bad-bucket")
	f.do("PUT", "/v1/buckets/b~1", "{}").wantProblem(400, "bad-bucket")
	f.do("DELETE", "/v1/buckets/b?confirm=b", "{}").wantProblem(400, "bad-body")
	f.do("DELETE", "/v1/buckets/b?force=1", "").wantProblem(400, "bad-parameter")
	f.do("GET", "/v1/buckets?limit=1", "").wantProblem(400, "bad-parameter")
	f.do("DELETE", "/v1/buckets/b?confirm=b", "", "Origin: http://elsewhere.example", "Sec-Fetch-Site: cross-site").
		wantProblem(403, "cross-origin")
	if b.changes != 0 {
		t.Errorf("%d changes", b.changes)
	}
	serve(t).do("PUT", "/v1/buckets/b?confirm=b", "{}").wantProblem(503, "not-ready")
}

func TestMultiProperty(t *testing.T) {
	f, b := serveBuckets(t)
	f.do("PUT", "/v1/buckets/b", `{"conflicts":"redis","multi":"atomic"}`).wantProblem(400, "bad-body", "batch")
	f.do("PUT", "/v1/buckets/b", `{"multi":"batch"}`).wantProblem(400, "bad-body", "linearizable or redis")

	for value, want := range map[string]bool{`"batch"`: true, "null": false} {
		f.do("PUT", "/v1/buckets/b?confirm=b", `{"conflicts":"redis","multi":`+value+`}`).want(200)
		saved, err := bucket.Decode(b.cluster.Map().Buckets.Append(nil))
		if got := saved.Find("b").Properties.MultiBatch; err != nil || got != want {
			t.Errorf("multi=%s was saved as %v, with the error %v", value, got, err)
		}
	}
}

// The format of a bucket's values cannot change until the bucket is dropped.
func TestChangeModeOfDeclaredBucket(t *testing.T) {
	modes := []string{"siblings", "lww", "map", "counter", "redis"}
	f, _ := serveBuckets(t)
	for i, from := range modes {
		for j, to := range modes {
			name := fmt.Sprintf("b%d-%d", i, j)
			// An undeclared bucket may take any mode.
			f.do("PUT", "/v1/buckets/"+name, `{"conflicts":"`+from+`"}`).want(200)
			again := f.do("PUT", "/v1/buckets/"+name+"?confirm="+name, `{"conflicts":"`+to+`","ttl":"1h"}`)
			if from == to || from == "siblings" && to == "lww" {
				again.want(200)
				continue
			}
			again.wantProblem(409, "conflicts-differ", from, to, "export the keys", "Nothing changed")

			f.do("DELETE", "/v1/buckets/"+name+"?confirm="+name, "").want(204)
			f.do("PUT", "/v1/buckets/"+name, `{"conflicts":"`+to+`"}`).want(200)
		}
	}
}

// A drop that was queued during a process pause is discarded if its client has disconnected,
// because other clients may have used the bucket since.
func TestAbandonedDropIsNotAppliedAfterPause(t *testing.T) {
	b := &fakeBuckets{t: t}
	f := serve(t, func(o *Options) {
		o.Admin.Buckets = b
		o.Admin.WaitAfterPause = func(context.Context) (time.Duration, error) { return 0, rpc.ErrNotReady }
	})

	b.cluster = f.cluster
	for _, method := range []string{"PUT", "DELETE"} {
		f.do(method, "/v1/buckets/b?confirm=b", "").want(503)
	}

	if b.changes > 0 {
		t.Errorf("%d changes were made", b.changes)
	}
}

func TestBucketChangeFailure(t *testing.T) {
	f, b := serveBuckets(t)
	b.refuse = fmt.Errorf("%w: it is stopping", rpc.ErrNotReady)
	f.do("DELETE", "/v1/buckets/b?confirm=b", "").wantProblem(503, "not-ready", "Nothing changed")
	b.refuse = errors.New("the disk fell out")

	doc := f.do("DELETE", "/v1/buckets/b?confirm=b", "").wantProblem(500, "internal", "may have been made")
	if doc["maybe_applied"] != true {
		t.Errorf("maybe_applied is %v", doc["maybe_applied"])
	}

	b.refuse = fmt.Errorf("%w: 4096 buckets are declared or were dropped", bucket.ErrInvalid)
	f.do("PUT", "/v1/buckets/b?confirm=b", "").wantProblem(400, "invalid-request", "4096 buckets")
}

// A bucket's name is resolved to its stored name, which clients never see. One incarnation cannot
// read or supersede the values of another.
func TestKeysUseStoredBucketName(t *testing.T) {
	f, b := serveBuckets(t)
	before := f.do("PUT", "/v1/buckets/b/keys/k", "old").want(204).context()
	b.drop("b")
	f.do("GET", "/v1/buckets/b/keys/k", "").want(404)
	if got := f.kv.lastGet().Bucket; got != "b~1" {
		t.Fatalf("bucket %q was read, want b~1", got)
	}

	// A context from an earlier incarnation counts as empty.
	f.do("GET", "/v1/buckets/b/keys/k", "", withContext(before)).want(404)
	f.do("DELETE", "/v1/buckets/b/keys/k", "", withContext(before)).want(204)
	a := f.do("PUT", "/v1/buckets/b/keys/k", "new", withContext(before), "Prefer: return=representation").want(200)
	if put := f.kv.lastPut(); put.Bucket != "b~1" || len(put.Context) > 0 {
		t.Fatalf("the put is %+v", put)
	}

	var receipt map[string]any
	a.decode(&receipt)
	if receipt["bucket"] != "b" {
		t.Errorf("the receipt is of bucket %v", receipt["bucket"])
	}

	after := f.do("GET", "/v1/buckets/b/keys/k", "").want(200).wantBody("new").context()
	secret := f.cluster.Map().Settings.Secret
	if _, _, err := version.NewSealer(secret[:]).Open("b~1", "k", strings.TrimPrefix(after, "1~")); err != nil {
		t.Errorf("a context of the next incarnation: %v", err)
	}
	if _, _, err := version.NewSealer(secret[:]).Open("b", "k", strings.TrimPrefix(after, "1~")); err == nil {
		t.Error("a context of the next incarnation is valid in the first")
	}

	other := f.do("GET", "/v1/buckets/b/keys/other", "").want(404).context()
	f.do("GET", "/v1/buckets/b/keys/k", "", withContext(other)).wantProblem(400, "bad-context")
	const drops = 20
	for range drops {
		b.drop("b")
	}

	f.do("GET", "/v1/buckets/b/keys/k", "", withContext(after)).want(404)
	f.do("GET", "/v1/buckets/b/keys/k", "", withContext(before)).want(404)

	stored := bucket.StoredName("b", 1+drops)
	var where struct{ Partition int }
	f.do("GET", "/v1/ring/b/k", "").want(200).decode(&where)
	if want := ring.Partition(stored, "k", testPartitions); where.Partition != want {
		t.Errorf("the key is said to be in partition %d, want %d", where.Partition, want)
	}
}

// If a bucket is dropped during a request, the request is retried in the next incarnation.
func TestRequestIsRetriedAfterConcurrentDrop(t *testing.T) {
	f, b := serveBuckets(t)
	seen := f.do("PUT", "/v1/buckets/b/keys/k", "old").want(204).context()
	gone := fmt.Errorf("%w: b", replica.ErrGone)
	dropped := false
	f.kv.onPut = func(ctx context.Context, req coordinator.Write) (coordinator.PutResult, error) {
		if req.Bucket == "b" {
			if !dropped {
				b.drop("b")
			}
			dropped = true
			return coordinator.PutResult{}, gone
		}
		return coordinator.PutResult{Acked: 2, Required: 2}, nil
	}

	f.do("PUT", "/v1/buckets/b/keys/k", "new", withContext(seen), "Idempotency-Key: one").want(204)
	first, second := f.kv.puts[len(f.kv.puts)-2], f.kv.lastPut()
	if second.Bucket != "b~1" || len(second.Context) > 0 || len(first.Context) == 0 {
		t.Errorf("the put was %+v, then %+v", first, second)
	}

	f.do("PUT", "/v1/buckets/b/keys/k", "new", withContext(seen), "Idempotency-Key: one").want(204)
	if retry := f.kv.lastPut(); retry.ID != second.ID {
		t.Errorf("the new incarnation received the put as %x, and the client's retry as %x", second.ID, retry.ID)
	}

	f.kv.onGet = func(_ context.Context, req coordinator.GetRequest) (coordinator.GetResult, error) {
		if req.Bucket == "b~1" || req.Bucket == "b~2" { // The bucket is dropped twice in a row.
			b.drop("b")
			return coordinator.GetResult{}, gone
		}
		return coordinator.GetResult{Required: 2, Received: 2}, nil
	}

	f.do("GET", "/v1/buckets/b/keys/k", "").want(404)
	if got := f.kv.lastGet().Bucket; got != "b~3" {
		t.Errorf("the last read was of bucket %q", got)
	}

	// There is only one attempt if this node does not learn the bucket's new stored name.
	f.kv.onGet = func(context.Context, coordinator.GetRequest) (coordinator.GetResult, error) {
		return coordinator.GetResult{}, gone
	}

	calls := f.kv.calls()
	f.do("GET", "/v1/buckets/b/keys/k", "").wantProblem(503, "bucket-dropping")
	if n := f.kv.calls() - calls; n != 1 {
		t.Errorf("%d calls, want 1", n)
	}
}

// The node repeats an interrupted patch in the new incarnation. If the client's retry had another
// operation ID, the owners would reject it for reusing the idempotency key.
func TestPatchKeepsItsIDAfterConcurrentDrop(t *testing.T) {
	f, b := serveBuckets(t)
	b.declare("b", bucket.Properties{Mode: datatype.Map})
	f.kv.onPut = func(_ context.Context, req coordinator.Write) (coordinator.PutResult, error) {
		if len(req.Context) > 0 {
			b.drop("b")
			b.declare("b", bucket.Properties{Mode: datatype.Map})
			return coordinator.PutResult{}, replica.ErrGone
		}

		return coordinator.PutResult{
			Acked:    2,
			Required: 2,
			Context:  version.Vector{{Actor: 1, Seq: 1}},
			Document: []byte("{}"),
		}, nil
	}

	seen := f.do("PATCH", "/v1/buckets/b/keys/k", `{"a":1}`).want(200).context()
	patch := func() coordinator.Write {
		f.do("PATCH", "/v1/buckets/b/keys/k", `{"a":2}`, withContext(seen), "Idempotency-Key: one").want(200)
		return f.kv.lastPut()
	}

	if first, retry := patch(), patch(); first.Bucket != "b~1" || first.ID != retry.ID {
		t.Errorf("bucket %s received the patch as %x, and the client's retry as %x", first.Bucket, first.ID, retry.ID)
	}
}

// The other nodes may have purged the closed record, and accepted a write under the reused name.
func TestReadOfAClosedBucketKeepsItsSession(t *testing.T) {
	f, b := serveBuckets(t)
	token := f.do("PUT", "/v1/buckets/b/keys/k", "v").want(204).header.Get(hContext)

	b.drop("b")
	if _, _, err := b.ChangeBuckets(testDeadline(t), func(g bucket.Registry) (bucket.Registry, error) {
		return g.Close(map[string]bool{"b": true}, [16]byte{1}), nil
	}); err != nil {
		t.Fatal(err)
	}

	f.do("GET", "/v1/buckets/b/keys/k", "", withContext(token))
	if len(f.kv.lastGet().Session) == 0 {
		t.Error("the read has no session, so it may miss the client's own write")
	}

	f.do("PUT", "/v1/buckets/b/keys/k", "v", withContext(token)).want(204)
	if put := f.kv.lastPut(); len(put.Context) > 0 {
		t.Errorf("the put to %s has the context %v of another incarnation", put.Bucket, put.Context)
	}
}

// A client can hold a context of a bucket's next incarnation before this node learns of the drop.
// The node must not serve that client from the dropped bucket, and a retried write must still
// replace what the client has seen.
func TestContextOfTheNextIncarnationSurvivesADrop(t *testing.T) {
	f, b := serveBuckets(t)
	seen := version.Vector{}.With(version.Dot{Actor: 7, Seq: version.SeqStep})
	secret := f.cluster.Map().Settings.Secret
	token := sealToken(secret[:], "b~1", "k", seen, nil)
	const key = "/v1/buckets/b/keys/k"

	f.do("PUT", key, "dropped").want(204)
	f.do("GET", key, "", withContext(token)).wantProblem(412, "context-not-visible")
	f.do("PUT", key, "new", withContext(token)).wantProblem(503, "bucket-dropping")
	f.do("DELETE", key, "", withContext(token)).wantProblem(503, "bucket-dropping")

	var batch struct{ Results []struct{ Status int } }
	f.do("POST", "/v1/buckets/b/batch", `{"operations": [
		{"op": "get", "key": "k", "context": "`+token+`"},
		{"op": "delete", "key": "k", "context": "`+token+`"}]}`).want(200).decode(&batch)
	if batch.Results[0].Status != 412 || batch.Results[1].Status != 503 {
		t.Errorf("the batch returned %+v, want 412 and 503", batch.Results)
	}

	b.drop("b")
	f.do("PUT", key, "new", withContext(token)).want(204)
	if put := f.kv.lastPut(); put.Bucket != "b~1" || !put.Context.Equal(seen) {
		t.Errorf("the put went to %q with the context %v, want b~1 and %v", put.Bucket, put.Context, seen)
	}
}

// A bucket is dropped during a batch. Completed operations are reported as successful, with
// contexts of the old incarnation. The remaining operations are retried.
func TestBatchIsRetriedAfterConcurrentDrop(t *testing.T) {
	b := &fakeBuckets{t: t}
	f := serveBatches(t, func(o *Options) { o.Admin.Buckets = b })
	b.cluster = f.cluster
	seen := f.do("PUT", "/v1/buckets/b/keys/second", "old").want(204).context()
	b.declare("b", bucket.Properties{TTL: time.Hour, Level: "one"})

	f.kv.onPut = func(_ context.Context, req coordinator.Write) (coordinator.PutResult, error) {
		switch req.Key {
		case "first":
			want := f.now.Now().Add(time.Hour).UnixMilli()
			if req.Sibling().ExpiresMS != want || req.Consistency.Level != coordinator.LevelOne {
				t.Errorf("the bucket's defaults were not applied: %+v", req)
			}
			b.drop("b")
			f.do("PUT", "/v1/buckets/b?confirm=b", "").want(200)
			return coordinator.PutResult{Acked: 1, Required: 1}, nil
		default:
			if req.Bucket == "b" {
				return coordinator.PutResult{}, fmt.Errorf("%w: b", replica.ErrGone)
			}
			if req.Sibling().ExpiresMS != 0 ||
				req.Consistency.Level != coordinator.LevelDefault || len(req.Context) > 0 {
				t.Errorf("the put in the next incarnation: %+v", req)
			}
			return coordinator.PutResult{Acked: 2, Required: 2}, nil
		}
	}

	results := f.batch("", fields{"op": "put", "key": "first", "value": "v"}, fields{
		"op":      "put",
		"key":     "second",
		"value":   "v",
		"context": seen,
	})
	wantStatuses(t, results, 204, 204)

	secret := f.cluster.Map().Settings.Secret
	for i, stored := range []string{"b", "b~1"} {
		key := []string{"first", "second"}[i]
		_, _, err := version.NewSealer(secret[:]).Open(stored, key,
			strings.TrimPrefix(results[i]["context"].(string), "1~"))
		if err != nil {
			t.Errorf("the context of %s is not of %s: %v", key, stored, err)
		}
	}

	if got := f.kv.lastPut().Bucket; got != "b~1" {
		t.Errorf("the last put was to %q", got)
	}
	if n := len(f.kv.puts); n != 1+2+1 {
		t.Errorf("%d puts", n)
	}
}

func TestListDroppedBucket(t *testing.T) {
	b := &fakeBuckets{t: t}
	f, l := serveLists(t, manyKeys(2), func(o *Options) { o.Admin.Buckets = b })
	b.cluster = f.cluster
	b.drop("b")
	b.declare("b", bucket.Properties{R: 1})

	dropped := false
	l.onList = func(context.Context, int) error {
		if dropped {
			return nil
		}
		dropped = true
		b.drop("b")
		return fmt.Errorf("%w: b~1", replica.ErrGone)
	}

	a := f.list("/v1/buckets/b/keys?values=true", "").want(200)
	var page struct {
		Bucket string
		Keys   []struct{ Key, Context string }
	}

	a.decode(&page)
	if page.Bucket != "b" || len(page.Keys) != 2 {
		t.Fatalf("page %s", a.body)
	}

	secret := f.cluster.Map().Settings.Secret
	_, _, err := version.NewSealer(secret[:]).Open("b~2", page.Keys[0].Key,
		strings.TrimPrefix(page.Keys[0].Context, "2~"))
	if err != nil {
		t.Errorf("context: %v in %s", err, a.body)
	}

	first, then := l.asked[0], l.asked[1]
	if first.Bucket != "b~1" || first.Consistency.R != 1 || then.Bucket != "b~2" || then.Consistency.R != 0 {
		t.Errorf("asked for %+v, then %+v", first, then)
	}
}

func TestBucketDefaults(t *testing.T) {
	f, b := serveBuckets(t)
	b.declare("b", bucket.Properties{Level: "one", R: 3, TTL: time.Hour, MaxValueBytes: 10})
	const at = "/v1/buckets/b/keys/k"
	for query, want := range map[string]coordinator.Consistency{
		"":                 {Level: coordinator.LevelOne, R: 3},
		"?pr=1":            {Level: coordinator.LevelOne, R: 3, PR: 1},
		"?r=2":             {Level: coordinator.LevelOne, R: 2},
		"?consistency=two": {Level: coordinator.LevelTwo},
		"?sloppy=false":    {Level: coordinator.LevelOne, R: 3, Strict: true},
	} {
		f.do("GET", at+query, "")
		if got := f.kv.lastGet().Consistency; got != want {
			t.Errorf("GET %s: %+v, want %+v", query, got, want)
		}
	}

	f.do("PUT", at, "v").want(204)
	if got := f.kv.lastPut().Sibling().ExpiresMS; got != f.now.Now().Add(time.Hour).UnixMilli() {
		t.Errorf("it expires at %d", got)
	}

	f.do("PUT", at+"?ttl=1m", "v").want(204)
	if got := f.kv.lastPut().Sibling().ExpiresMS; got != f.now.Now().Add(time.Minute).UnixMilli() {
		t.Errorf("with its own TTL, the value expires at %d", got)
	}

	f.do("DELETE", at, "").want(204)
	if got := f.kv.lastPut().Sibling(); got.ExpiresMS != 0 {
		t.Errorf("a tombstone expires: %+v", got)
	}

	f.do("PUT", at, "0123456789").want(204)
	f.do("PUT", at, "0123456789+").wantProblem(413, "value-too-large", "10 bytes")
	f.do("PUT", at, "b\r\n0123456789+\r\n0\r\n\r\n", "Transfer-Encoding: chunked").
		wantProblem(413, "value-too-large", "10 bytes")
	b.declare("b", bucket.Properties{MaxValueBytes: 1 << 30}) // The node's limit is lower.
	f.do("PUT", at, "", "Content-Length: 1048577").wantProblem(413, "value-too-large", "1048576 bytes")
	f.do("PUT", "/v1/buckets/other/keys/k", "v").want(204)
	if got := f.kv.lastPut(); got.Sibling().ExpiresMS != 0 || got.Consistency != (coordinator.Consistency{}) {
		t.Errorf("another bucket has %+v", got)
	}
}

// The owners of a linearizable key do not check the size of a put.
func TestLinearizableDocumentIsLimitedAsAWhole(t *testing.T) {
	f := serve(t, func(o *Options) { o.MaxValueBytes, o.MaxObjectBytes = 10, 100 })
	put := func(size int) *answer {
		return f.do("PUT", "/v1/buckets/b/keys/k", `["`+strings.Repeat("m", size-len(`[""]`))+`"]`,
			"Content-Type: application/vnd.starling.set+json")
	}

	for bucketLimit, limit := range map[uint64]int{0: 100, 50: 50, 1000: 100} {
		f.declare("b", bucket.Properties{Mode: datatype.Linearizable, MaxValueBytes: bucketLimit})
		put(limit).want(204)
		put(limit+1).wantProblem(413, "value-too-large", fmt.Sprint(limit, " bytes"))
	}
}

func TestPatchHonorsReturnMinimal(t *testing.T) {
	f, b := serveBuckets(t)
	b.declare("b", bucket.Properties{Mode: datatype.Map})
	f.kv.onPut = func(context.Context, coordinator.Write) (coordinator.PutResult, error) {
		return coordinator.PutResult{Acked: 2, Required: 2, Document: []byte("{}")}, nil
	}

	f.do("PATCH", "/v1/buckets/b/keys/k", `{"a":1}`, "Idempotency-Key: one").want(200).
		wantHeader("Preference-Applied", "")
	id := f.kv.lastPut().ID

	// A retry with another preference is the same operation.
	wantMinimalRetry := func() {
		t.Helper()
		if w := f.kv.lastPut(); !w.Op.(*datatype.Patch).Minimal || w.ID != id {
			t.Errorf("the coordinator received %+v with ID %x, want a minimal patch with ID %x", w.Op, w.ID, id)
		}
	}

	f.do("PATCH", "/v1/buckets/b/keys/k", `{"a":1}`, "Idempotency-Key: one", "Prefer: return=minimal").want(204).
		wantBody("").wantHeader("Preference-Applied", "return=minimal").wantHeader(hContext, "")
	wantMinimalRetry()

	var doc struct{ Results []fields }
	body := batchOf(t, fields{"op": "patch", "key": "k", "patch": fields{"a": 1}, "idempotency_key": "one"})
	f.do("POST", "/v1/buckets/b/batch", body, "Content-Type: application/json", "Prefer: return=minimal").want(200).
		wantHeader("Preference-Applied", "return=minimal").decode(&doc)
	wantMinimalRetry()

	wantStatuses(t, doc.Results, 204)
	if r := doc.Results[0]; r["context"] != nil || r["value"] != nil {
		t.Errorf("the result is %v, want neither a context nor a value", r)
	}
}
