package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"starling/client"
	"starling/coordinator"
	"starling/server/httpapi/internal/wire"
)

// stallingBatches streams the results of a memoryKV. An operation on the key "stalled" ignores its
// deadline, and waits until resume is closed.
type stallingBatches struct {
	*memoryKV
	resume chan struct{}
}

func (b stallingBatches) StreamBatch(
	ctx context.Context, ops []coordinator.BatchOp, report func(int, coordinator.BatchResult),
) {
	var running sync.WaitGroup
	for i, op := range ops {
		running.Go(func() {
			if op.Put != nil && op.Put.Key == "stalled" {
				<-b.resume
			}
			report(i, b.Batch(ctx, ops[i:i+1])[0])
		})
	}
	running.Wait()
}

func serveStalling(t *testing.T) (_ *fixture, resume func()) {
	batches := stallingBatches{resume: make(chan struct{})}
	f := serve(t, func(o *Options) {
		batches.memoryKV = o.KV.(*memoryKV)
		o.Batches = batches
	})

	resume = sync.OnceFunc(func() { close(batches.resume) })
	t.Cleanup(resume)
	return f, resume
}

// streamBatch sends a streamed batch, and returns a function that reads its next line.
func (f *fixture) streamBatch(query string, ops ...any) (next func() client.StreamedResult) {
	f.t.Helper()
	req, err := http.NewRequestWithContext(f.t.Context(), "POST", "http://"+f.addr+"/v1/buckets/b/batch"+query,
		strings.NewReader(batchOf(f.t, ops...)))
	if err != nil {
		f.t.Fatal(err)
	}

	req.Header.Set("Accept", wire.NDJSONType)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = resp.Body.Close() })

	lines := json.NewDecoder(resp.Body)
	return func() (r client.StreamedResult) {
		f.t.Helper()
		if err := lines.Decode(&r); err != nil {
			f.t.Fatal(err)
		}
		return r
	}
}

func putOf(key string) fields { return fields{"op": "put", "key": key, "value": "v"} }

func TestStreamedResultsDoNotWaitForEachOther(t *testing.T) {
	f, resume := serveStalling(t)
	next := f.streamBatch("?timeout=30s", putOf("stalled"), putOf(""), putOf("k"))

	if invalid, valid := next(), next(); invalid.Index != 1 || invalid.Status != 400 || valid.Index != 2 {
		t.Errorf("the first results are %+v and %+v", invalid, valid)
	}

	resume()
	if r := next(); r.Index != 0 || r.Status != 204 {
		t.Errorf("the last result is %+v", r)
	}
}

func TestStreamedOperationThatOutlastsItsDeadlineFailsAlone(t *testing.T) {
	f, _ := serveStalling(t)
	next := f.streamBatch("?timeout=1s", putOf("stalled"), putOf("k"))

	if r := next(); r.Index != 1 || r.Status != 204 {
		t.Errorf("the first result is %+v", r)
	}
	if r := next(); r.Index != 0 || r.Status != 504 || !*r.Problem.MaybeApplied {
		t.Errorf("the last result is %+v", r)
	}
}

func TestStreamedBatchIsLimited(t *testing.T) {
	f, _ := serveStalling(t)
	send := func(n int) *answer {
		body := batchOf(t, slices.Repeat([]any{putOf("k")}, n)...)
		return f.do("POST", "/v1/buckets/b/batch", body, "Accept: "+wire.NDJSONType)
	}

	send(coordinator.MaxStreamedOps).want(200).wantHeader("Content-Type", wire.NDJSONType)
	send(coordinator.MaxStreamedOps+1).wantProblem(400, "bad-body")
}

func TestRejectedWriteShowsWhetherItCameDirectly(t *testing.T) {
	f := serve(t)
	const late = "Starling-Attempt: sent=1, window=1"

	f.do("PUT", "/v1/buckets/b/keys/k", "v", late).want(409).wantHeader("Keep-Alive", "direct")
	for _, header := range []string{"Via: 1.1 proxy", "Forwarded: for=192.0.2.1", "X-Forwarded-For: 192.0.2.1"} {
		f.do("PUT", "/v1/buckets/b/keys/k", "v", late, header).want(409).wantHeader("Keep-Alive", "")
	}
}

// With its default settings, nginx 1.22 drops a header whose name has an underscore or a dot.
func TestMetadataInOneHeader(t *testing.T) {
	f := serve(t)
	const key = "/v1/buckets/b/keys/k"

	f.do("PUT", key, "v", "Starling-Meta: User_ID=4%262&a.b=c+d", "X-Starling-Meta-Kind: invoice").want(204)
	f.do("GET", key, "").want(200).
		wantHeader("X-Starling-Meta-User_id", "4&2").
		wantHeader("X-Starling-Meta-A.b", "c d").
		wantHeader("X-Starling-Meta-Kind", "invoice")

	for _, form := range []string{"a=%zz", "a+b=c", "a=%0A", "a=1&A=2", "kind=other", "=1"} {
		f.do("PUT", key, "v", "Starling-Meta: "+form, "X-Starling-Meta-Kind: invoice").wantProblem(400, "bad-header")
	}
}
