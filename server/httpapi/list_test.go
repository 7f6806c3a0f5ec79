package httpapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/httpapi/internal/metrics"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// memoryLists lists objects in memory, pageSize at a time.
type memoryLists struct {
	mu       sync.Mutex
	objects  map[string]object.Object
	pageSize int
	asked    []listing.Request
	// onList, if set, can override the result.
	onList func(ctx context.Context, n int) error
}

func (l *memoryLists) List(ctx context.Context, req listing.Request) (listing.Page, error) {
	l.mu.Lock()
	l.asked = append(l.asked, req)
	n := len(l.asked)
	l.mu.Unlock()

	if l.onList != nil {
		if err := l.onList(ctx, n); err != nil {
			return listing.Page{}, err
		}
	}

	span := object.Span{After: req.After, Before: req.Before, Reverse: req.Reverse}
	var keys []string
	for key := range l.objects {
		if isRequested(req, key) {
			keys = append(keys, key)
		}
	}

	slices.SortFunc(keys, span.Compare)
	page := listing.Page{}
	for _, key := range keys {
		if len(page.Entries) == min(req.Limit, l.pageSize) {
			page.More = true
			page.IsAbandoned = req.MaxBytes > 0 && l.pageSize < req.Limit
			break
		}
		page.Entries = append(page.Entries, object.Entry{Ref: object.Ref{Key: key}, Object: l.objects[key]})
		page.Next = key
	}

	if !page.More {
		page.Next = ""
	}
	return page, nil
}

// isRequested reports whether a listing covers key.
func isRequested(req listing.Request, key string) bool {
	p := ring.Partition(req.Bucket, key, testPartitions)
	return strings.HasPrefix(key, req.Prefix) && object.Span{After: req.After, Before: req.Before}.Contains(key) &&
		(req.To == 0 || req.From <= p && p < req.To)
}

func (l *memoryLists) last() listing.Request {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.asked[len(l.asked)-1]
}

func listedObject(n uint64, values ...string) (o object.Object) {
	for i, v := range values {
		d := version.Dot{Actor: testActor, Seq: n + uint64(i)}
		o.Vector = o.Vector.With(d)
		o.Siblings = append(o.Siblings, object.Sibling{
			Dot:         d,
			Value:       []byte(v),
			ContentType: "text/plain",
			ModifiedMS:  1_700_000_000_000,
		})
	}

	return o
}

// serveLists serves objects of bucket b.
func serveLists(t *testing.T, objects map[string]object.Object, change ...func(*Options)) (*fixture, *memoryLists) {
	l := &memoryLists{objects: objects, pageSize: listing.MaxLimit}
	return serve(t, append([]func(*Options){func(o *Options) { o.Lists = l }}, change...)...), l
}

func manyKeys(n int) map[string]object.Object {
	objects := map[string]object.Object{}
	for i := range n {
		objects[fmt.Sprintf("key-%05d", i)] = listedObject(1, "v")
	}
	return objects
}

// list requests keys and keeps the connection open, because a disconnect cancels a read.
func (f *fixture) list(target, accept string) *answer {
	f.t.Helper()
	return f.doAndStay("GET", target, accept)
}

// doAndStay sends a request without a body, and keeps the connection open until the response.
func (f *fixture) doAndStay(method, target, accept string) *answer {
	f.t.Helper()
	conn := f.dial()
	defer conn.Close()

	request := method + " " + target + " HTTP/1.1\r\nHost: starling\r\n"
	if accept != "" {
		request += "Accept: " + accept + "\r\n"
	}
	if _, err := io.WriteString(conn, request+"\r\n"); err != nil {
		f.t.Fatal(err)
	}
	return f.receive(bufio.NewReader(conn), request+"\r\n")
}

func TestListKeysByPages(t *testing.T) {
	objects := manyKeys(250)
	objects["\xff\x00"] = listedObject(1, "v")
	objects["~tilde é"] = listedObject(1, "v")

	f, l := serveLists(t, objects)
	query := ""
	got := []string(nil)
	for pages := 1; ; pages++ {
		var doc client.KeysDocument
		a := f.list("/v1/buckets/b/keys"+query, "").want(200).wantHeader("Content-Type", "application/json")
		a.decode(&doc)

		for _, k := range doc.Keys {
			got = append(got, k.Key+k.KeyBase64)
		}

		if doc.Complete {
			if pages != 3 || doc.Next != "" {
				t.Errorf("complete after %d pages: %s", pages, a.body)
			}
			break
		}
		query = "?after=" + doc.Next
	}

	if len(got) != 252 || got[250] != "~tilde é" || got[251] != "/wA=" {
		t.Errorf("%d keys, the last ones %q", len(got), got[len(got)-2:])
	}

	var doc client.KeysDocument
	f.list("/v1/buckets/b/keys?prefix=%7Etilde+%C3%A9&before=%7Etilde+%C3%A9%FF", "").want(200).decode(&doc)
	if len(doc.Keys) != 1 || !doc.Complete || l.last().Before != "~tilde é\xff" || l.last().Prefix != "~tilde é" {
		t.Errorf("%+v of %+v", doc, l.last())
	}

	l.pageSize = 252
	f.list("/v1/buckets/b/keys?limit=252&consistency=all&r=2&timeout=750ms", "").want(200).decode(&doc)
	c := l.last().Consistency
	if len(doc.Keys) != 252 || c.R != 2 || c.Level != coordinator.LevelAll || l.last().Values {
		t.Errorf("%d keys of %+v", len(doc.Keys), l.last())
	}

	l.pageSize = 252 - 1
	f.list("/v1/buckets/b/keys?limit=252&prefix=%FF", "").want(200).decode(&doc)
	l.pageSize = 0
	var empty client.KeysDocument
	f.list("/v1/buckets/b/keys", "").want(200).decode(&empty)
	if empty.Complete || empty.Keys == nil || len(empty.Keys) != 0 {
		t.Errorf("a page without keys that has more: %+v", empty)
	}
}

func TestListWithNonUTF8Cursor(t *testing.T) {
	f, l := serveLists(t, map[string]object.Object{"a\xff": listedObject(1, "v"), "b": listedObject(1, "v")})
	l.pageSize = 1
	var doc client.KeysDocument
	f.list("/v1/buckets/b/keys", "").want(200).decode(&doc)
	if doc.Next != "" || doc.NextBase64 != "Yf8=" || doc.Complete ||
		doc.Keys[0].KeyBase64 != "Yf8=" || doc.Keys[0].Key != "" {
		t.Errorf("the page is %+v, want it incomplete, with the key and the cursor only in base64", doc)
	}
}

func TestListValues(t *testing.T) {
	expiring := listedObject(1, "short-lived")
	expiring.Siblings[0].ExpiresMS = time.Date(2026, 11, 2, 11, 0, 0, 0, time.UTC).UnixMilli()
	expired := listedObject(1, "gone")
	expired.Siblings[0].ExpiresMS = 1
	annotated := listedObject(1, "")
	annotated.Siblings[0].Meta = []object.Field{{Name: "owner", Value: "Al"}}

	f, _ := serveLists(t, map[string]object.Object{
		"annotated": annotated,
		"binary":    listedObject(1, "\xff"),
		"expired":   expired,
		"expiring":  expiring,
		"siblings":  listedObject(1, "one", "\xfe"),
	})

	type key struct {
		client.SiblingDocument
		Key, Context string
		Siblings     []client.SiblingDocument
	}

	var doc struct{ Keys []key }
	a := f.list("/v1/buckets/b/keys?values=true", "").want(200)
	a.decode(&doc)
	if len(doc.Keys) != 4 {
		t.Fatalf("the listing is %s, want 4 keys", a.body)
	}

	for i, want := range []string{"", "/w==", "short-lived"} {
		if got := doc.Keys[i].Value; got != want {
			t.Errorf("key %d: %q, %s", i, got, a.body)
		}
	}

	k := doc.Keys[0]
	if k.Meta["owner"] != "Al" || k.ContentType != "text/plain" ||
		k.Modified.String() != "2023-11-14T22:13:20.000Z" || !k.ExpiresAt.IsZero() {
		t.Errorf("the first key is %+v, want its metadata, content type and time, and no expiry", k)
	}
	if doc.Keys[1].Encoding != "base64" || doc.Keys[2].ExpiresAt.String() != "2026-11-02T11:00:00.000Z" {
		t.Errorf("the listing is %s, want the second key in base64 and the third to expire at 11:00", a.body)
	}

	siblings := doc.Keys[3]
	if siblings.Dot != "" || len(siblings.Siblings) != 2 ||
		siblings.Siblings[0].Value != "one" || siblings.Siblings[1].Encoding != "base64" {
		t.Errorf(`the key with siblings is %+v, want no dot, the sibling "one" and a sibling in base64`, siblings)
	}

	// The context equals the context that a GET of the key returns.
	m := f.cluster.Map()
	c, _, err := version.NewSealer(m.Settings.Secret[:]).Open("b", "siblings", siblings.Context)
	if err != nil || !c.Covers(version.Dot{Actor: testActor, Seq: 2}) {
		t.Errorf("context %v, %v", c, err)
	}
}

func TestListStream(t *testing.T) {
	f, l := serveLists(t, manyKeys(2500))
	a := f.list("/v1/buckets/b/keys", "application/x-ndjson").want(200).
		wantHeader("Content-Type", "application/x-ndjson")
	if got := strings.Split(string(a.body), "\n"); len(got) != 2501 ||
		got[2499] != `{"key":"key-02499"}` || got[2500] != "" {
		t.Errorf("%d lines, ending with %q", len(got), got[len(got)-2:])
	}

	a = f.list("/v1/buckets/b/keys?limit=1200&after=key-00099", "application/x-ndjson").want(200)
	if got := strings.Split(string(a.body), "\n"); len(got) != 1201 ||
		got[0] != `{"key":"key-00100"}` || l.last().Limit != 200 {
		t.Errorf("%d lines from %q, ending with %+v", len(got), got[0], l.last())
	}
	if a := f.list("/v1/buckets/b/keys?prefix=nothing", "application/x-ndjson").want(200); len(a.body) != 0 {
		t.Errorf("of nothing: %q", a.body)
	}

	// An error after the first page becomes the last line. An earlier error is a problem response.
	began := len(l.asked)
	l.onList = func(_ context.Context, n int) error {
		if n == began+2 {
			return &route.QuorumError{Op: "list", Required: 2, Received: 1}
		}
		return nil
	}

	a = f.list("/v1/buckets/b/keys", "application/x-ndjson").want(200)
	got := strings.Split(strings.TrimSpace(string(a.body)), "\n")
	if len(got) != 1001 || !strings.HasPrefix(got[1000], `{"error":{"type":"/problems/quorum-not-reached"`) ||
		!strings.Contains(got[1000], `"received":1`) {
		t.Errorf("%d lines, ending with %q", len(got), got[len(got)-1])
	}

	l.onList = func(context.Context, int) error { return rpc.ErrOverloaded }
	f.list("/v1/buckets/b/keys", "application/x-ndjson").wantProblem(503, "overloaded")
	if used := f.admitted().BufferBytes; used != 0 {
		t.Errorf("%d bytes are still held", used)
	}
}

// Each page is sent before the next is read, and a disconnect ends the stream.
func TestListStreamIsSentPageByPage(t *testing.T) {
	f, l := serveLists(t, manyKeys(1500))
	second, ended := make(chan struct{}), make(chan struct{})
	l.onList = func(ctx context.Context, n int) error {
		if n == 2 {
			close(second)
			<-ctx.Done() // The client has disconnected.
			close(ended)
			return ctx.Err()
		}
		return nil
	}

	conn := f.dial()
	fmt.Fprintf(conn, "GET /v1/buckets/b/keys?timeout=30s HTTP/1.1\r\nHost: x\r\nAccept: application/x-ndjson\r\n\r\n")
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}

	lines := bufio.NewScanner(resp.Body)
	for i := range 1000 {
		if !lines.Scan() {
			t.Fatalf("%d lines, %v", i, lines.Err())
		}
	}

	<-second
	conn.Close()
	<-ended
}

func TestListErrors(t *testing.T) {
	f, l := serveLists(t, manyKeys(3))
	for query, want := range map[string][2]string{
		"limit=0":                             {"limit", "1 to 1000"},
		"limit=1001":                          {"limit", "1 to 1000"},
		"limit=%2B5":                          {"limit", "1 to 1000"},
		"limit=":                              {"limit", "1 to 1000"},
		"limit=1&limit=2":                     {"limit", "more than once"},
		"values=yes":                          {"values", "true or false"},
		"consistency=any":                     {"consistency", "only to writes"},
		"consistency=some":                    {"consistency", "quorum"},
		"r=4":                                 {"r", "1 to 3"},
		"timeout=1h":                          {"timeout", "1ms to 1m,"},
		"prefix=" + strings.Repeat("p", 1281): {"prefix", "1281 bytes"},
		"after=" + strings.Repeat("p", 1281):  {"after", "1281 bytes"},
		"sloppy=true": {
			"sloppy",
			"prefix, after, before, reverse, cursor, limit, values, fields, where, partial, typed, consistency",
		},
		"after=%zz": {"after", "percent-encoded"},
	} {
		doc := f.list("/v1/buckets/b/keys?"+query, "").wantProblem(400, "bad-parameter", want[1])
		if doc["parameter"] != want[0] {
			t.Errorf("%s: parameter %v", query, doc["parameter"])
		}
	}

	f.do("GET", "/v1/buckets/b/keys?limit=1000000001", "", "Accept: application/x-ndjson").
		wantProblem(400, "bad-parameter", "1 to 1000000000")
	f.list("/v1/buckets/b%2Fc/keys", "").wantProblem(400, "bad-bucket", "b%2Fc")
	f.do("GET", "/v1/buckets/b/keys", "body").wantProblem(400, "bad-body")
	f.do("GET", "/v1/buckets/b/keys", "", "Accept: text/html").
		wantProblem(406, "not-acceptable", "application/x-ndjson")
	f.do("POST", "/v1/buckets/b/keys", "").wantHeader("Allow", "DELETE, GET, OPTIONS").
		wantProblem(405, "method-not-allowed")
	if len(l.asked) != 0 {
		t.Errorf("%d requests were passed on", len(l.asked))
	}

	l.onList = func(context.Context, int) error { return errors.Join(route.ErrTooFewOwners) }
	f.list("/v1/buckets/b/keys?consistency=three", "").wantProblem(503, "quorum-not-reached")
	l.onList = func(context.Context, int) error {
		return &route.QuorumError{Op: "list", Required: 2, Timeout: true}
	}
	f.list("/v1/buckets/b/keys", "").wantProblem(504, "deadline-exceeded", "responded to the read")
}

// Listings beyond the concurrency limit wait for a slot, at most until their deadline.
func TestListingsWaitForEachOther(t *testing.T) {
	f, l := serveLists(t, manyKeys(1), func(o *Options) { o.Admission = limits(0, 2*listValueBytes) })
	var page *admit.Ticket
	for range 32 {
		page = f.occupy(admit.Work{Kind: admit.RangeRead})
	}

	f.list("/v1/buckets/b/keys?timeout=20ms", "").wantProblem(503, "overloaded", "saturated")
	page.EndScan(0)
	f.list("/v1/buckets/b/keys?timeout=20ms", "").want(200)

	// A page with values reserves bytes regardless of its actual size.
	others := f.server.opts.Admission.Buffers(testTenant)
	others.Reserve(2 * listValueBytes)
	f.list("/v1/buckets/b/keys?values=true", "").wantProblem(503, "overloaded", "bytes")
	if len(l.asked) != 1 {
		t.Errorf("%d pages were gathered", len(l.asked))
	}
}

func TestNegotiateList(t *testing.T) {
	for accept, want := range map[string]responseFormat{
		"": formatJSON, "*/*": formatJSON, "application/json": formatJSON,
		"application/*": formatJSON, "text/html": formatNone,
		"application/x-ndjson": formatOther, "application/x-ndjson, */*": formatOther,
		"application/x-ndjson;q=0.5, application/json": formatJSON,
		"application/json;q=0, application/*":          formatOther, "application/x-ndjson;q=0, */*": formatJSON,
	} {
		var header []string
		if accept != "" {
			header = []string{accept}
		}
		if got := negotiate(header, ndjsonMedia); got != want {
			t.Errorf("%q: %d, want %d", accept, got, want)
		}
	}
}

// Listings have their own operation label in the metrics.
func TestListMetrics(t *testing.T) {
	f, _ := serveLists(t, manyKeys(1))
	f.list("/v1/buckets/b/keys?consistency=all", "").want(200)
	f.list("/v1/buckets/b/keys?limit=x", "").want(400)

	for _, c := range []struct {
		label, status int
	}{{int(coordinator.LevelAll), 200}, {metrics.LabelNone, 400}} {
		if f.counter("requests", fmt.Sprint(c.status), metrics.LabelName(c.label), "list") == 0 {
			t.Errorf("no request counted with label %s and status %d", metrics.LabelName(c.label), c.status)
		}
	}
}

// A listing reads the bucket's current incarnation, even if that changed after the request was
// parsed. It uses the bucket's consistency level.
func TestListAfterBucketDrop(t *testing.T) {
	f, l := serveLists(t, manyKeys(1))
	record := bucket.Record{Name: "b"}.Drop([16]byte{1}).Declare(bucket.Properties{Level: "all"}, [16]byte{1})
	l.onList = func(_ context.Context, n int) error {
		if n > 1 {
			return nil
		}
		m := f.cluster.Map()
		m.Buckets = bucket.Registry{record}
		f.cluster.set(t, m)
		return fmt.Errorf("n2: %w", replica.ErrGone)
	}

	var doc struct{ Keys []struct{ Context string } }
	f.list("/v1/buckets/b/keys?values=true", "").want(200).decode(&doc)
	got := l.last()
	if len(l.asked) != 2 || got.Bucket != record.StoredName() ||
		l.asked[0].Bucket != "b" || got.Consistency.Level != coordinator.LevelAll {
		t.Errorf("asked %+v", l.asked)
	}

	m := f.cluster.Map()
	_, _, err := version.NewSealer(m.Settings.Secret[:]).
		Open(record.StoredName(), "key-00000", strings.TrimPrefix(doc.Keys[0].Context, "1~"))
	if err != nil {
		t.Errorf("the context is not of the present incarnation: %v", err)
	}
}

func TestReversedStreamKeepsItsLowerBound(t *testing.T) {
	f, l := serveLists(t, manyKeys(9))
	l.pageSize = 2

	f.list("/v1/buckets/b/keys?reverse=true&after=key-00002&before=key-00006", wire.NDJSONType).want(200).
		wantBody(`{"key":"key-00005"}` + "\n" + `{"key":"key-00004"}` + "\n" + `{"key":"key-00003"}` + "\n")
}

func TestContradictoryBoundsAreRejected(t *testing.T) {
	f := serveBatches(t, func(o *Options) { o.Lists = &memoryLists{} })

	for query, want := range map[string]string{
		"after=b&before=a&reverse=true": "must be less than before",
		"after=a&before=a":              "must be less than before",
		"prefix=ann/&before=2026":       "must start with the prefix",
		"prefix=ann/&after=order-1":     "must start with the prefix",
		"prefix=17/&before=2026":        "must start with the prefix",
		"prefix=ann/&after=2026":        "must start with the prefix",
		"reverse=1":                     "true or false",
	} {
		f.do("GET", "/v1/buckets/b/keys?"+query, "").wantProblem(400, problem.KindParameter.Slug, want)
	}

	for _, bound := range []string{"after=2026", "before=2026", "before=z"} {
		f.do("DELETE", "/v1/buckets/b/keys?confirm=b&prefix=ann/&"+bound, "").
			wantProblem(400, problem.KindParameter.Slug, "must start with the prefix")
	}

	// A page returns this cursor if a key equals the prefix.
	f.list("/v1/buckets/b/keys?prefix=ann/&before=ann/&reverse=true", "*/*").want(200)
}

func TestRangeReadReservesAFullPageOnlyIfNeeded(t *testing.T) {
	f, l := serveLists(t, manyKeys(9))
	f.declare("b", bucket.Properties{PartitionDelimiter: "-"})

	for pageSize, want := range map[int]int{5: smallPageBytes, 4: 0} {
		l.pageSize = pageSize
		f.list("/v1/buckets/b/keys?prefix=key-&values=true&limit=5", "*/*").want(200)

		if got := l.last().MaxBytes; got != want {
			t.Errorf("with pages of %d keys, the last request had the limit %d, want %d", pageSize, got, want)
		}
	}
}
