package httpapi

import (
	"context"
	"encoding/base64"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client"
	"starling/coordinator/listing"
	"starling/coordinator/route"
	"starling/internal/certs"
	"starling/ring"
	"starling/server/httpapi/internal/problem"
	"starling/store"
	"starling/store/bucket"
	"starling/store/index"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

// fakeIndexes returns the page that a test has set, and records the last query.
type fakeIndexes struct {
	mu   sync.Mutex
	page listing.Page
	err  error
	last listing.QueryRequest
}

func (x *fakeIndexes) respond(page listing.Page, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.page, x.err = page, err
}

func (x *fakeIndexes) lastQuery() listing.QueryRequest {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.last
}

func (x *fakeIndexes) Query(_ context.Context, req listing.QueryRequest) (listing.Page, error) {
	x.mu.Lock()
	defer x.mu.Unlock()

	x.last = req
	return x.page, x.err
}

func (x *fakeIndexes) Count(ctx context.Context, req listing.QueryRequest) (listing.Count, error) {
	page, err := x.Query(ctx, req)
	return listing.Count{Documents: uint64(len(page.Entries)), IsPartial: page.IsPartial}, err
}

func (x *fakeIndexes) List(ctx context.Context, req listing.Request) (listing.Page, error) {
	return x.Query(ctx, listing.QueryRequest{After: req.After, Query: index.Query{Filter: req.Filter}})
}

// IndexStatus reports that the first member is unreachable, and that the second is building.
func (x *fakeIndexes) IndexStatus(_ context.Context, _ string, members []ring.NodeID) (all []listing.MemberIndexes) {
	for i, id := range members {
		status := store.IndexStatus{Fields: `["/author","/created"]`, IsReady: i > 1, Partition: testPartitions / 2}
		all = append(all, listing.MemberIndexes{Member: id, Indexes: []store.IndexStatus{status}})
	}

	if len(all) > 0 {
		all[0].Indexes, all[0].Err = nil, context.DeadlineExceeded
	}
	return all
}

const (
	byAuthor       = "/v1/buckets/b/indexes/by_author"
	jsonBody       = "Content-Type: application/json"
	articleIndexes = `{"by_author":["/author","/created"]}`
)

func serveIndexes(t *testing.T) (*fixture, *fakeIndexes) {
	x := &fakeIndexes{}
	f := serve(t, func(o *Options) { o.Queries, o.Lists, o.Admin.Indexes = x, x, x })
	f.declare("b", bucket.Properties{Indexes: articleIndexes})
	return f, x
}

// articles returns an entry with one sibling for each value.
func articles(t *testing.T, values ...string) []object.Entry {
	var o object.Object
	for i, value := range values {
		s := storetest.Value(version.Actor(i+1), 1)
		s.Value = []byte(value)
		o = object.Merge(o, storetest.Written(t, s))
	}
	return []object.Entry{{Ref: object.Ref{Key: "k"}, Object: o}}
}

func TestQueryRejectsBadInput(t *testing.T) {
	f, _ := serveIndexes(t)

	for body, want := range map[string]string{
		`[]`:                                "expected an object",
		`{"equals":["a"]}`:                  `unknown field "equals"`,
		`{"equal":["a",1,2]}`:               "has only the fields",
		`{"equal":["a",1],"gt":0}`:          "after those in equal",
		`{"equal":[[]]}`:                    "1 to 200 values",
		`{"equal":["a",[1,2]]}`:             "only the first field",
		`{"equal":[{"a":1}]}`:               "must be a string, a number",
		`{"gt":1,"gte":1}`:                  "gt and gte cannot",
		`{"lt":null}`:                       "a number or a string",
		`{"gt":1,"lte":"a"}`:                "both be numbers",
		`{"limit":0}`:                       "from 1 to 1000",
		`{"fields":[]}`:                     "1 to 32 fields",
		`{"fields":["title"]}`:              "JSON Pointer",
		`{"where":["/a","=",1]}`:            "array of conditions",
		`{"where":[["/a","==",1]]}`:         "must be one of =, !=",
		`{"where":[["/a","exists",1]]}`:     "needs true or false",
		`{"prefix":1}`:                      "prefix must be a string",
		`{"prefix":"a","gt":"a"}`:           "cannot be used with gt",
		`{"where":[["/a","<",true]]}`:       "needs a number or a string",
		`{"where":[["/a","=",["x"]]]}`:      "must be a string, a number",
		strings.Repeat(" ", 257<<10) + "{}": "exceeds the limit",
	} {
		f.do("POST", byAuthor+"/query", body, jsonBody).wantProblem(400, problem.KindBody.Slug, want)
	}

	f.do("POST", byAuthor+"/count", `{"limit":1}`, jsonBody).wantProblem(400, problem.KindBody.Slug, "unknown field")
	f.do("POST", byAuthor+"/query?sloppy=true", "").wantProblem(400, problem.KindParameter.Slug, "a query accepts")
	f.do("POST", byAuthor+"/query?typed=true", `{"fields":["/a"]}`, jsonBody).
		wantProblem(400, problem.KindParameter.Slug, "either fields or typed")
	f.do("POST", "/v1/buckets/b/indexes/by_name/query", "").
		wantProblem(404, problem.KindNoIndex.Slug, "Its indexes are by_author")
}

func TestQueryCursorIsSecretAndBoundToItsQuery(t *testing.T) {
	f, x := serveIndexes(t)
	const position = "the field of a hidden document"
	query := func(members string) *answer { return f.do("POST", byAuthor+"/query", "{"+members+"}", jsonBody) }

	var first client.QueryDocument
	x.respond(listing.Page{More: true, Next: position}, nil)
	query(`"equal":[["a","b"]],"where":[["/n","=",20]]`).want(200).decode(&first)
	if raw, _ := base64.RawURLEncoding.DecodeString(first.Cursor); strings.Contains(string(raw), "hidden") {
		t.Errorf("the cursor reveals %q", raw)
	}

	cursor := `"cursor":"` + first.Cursor + `",`
	query(cursor + `"equal":[["b","a"]],"where":[["/n","=",2e1]],"limit":5,"fields":["/a"]`).want(200)
	if got := x.lastQuery().After; got != position {
		t.Errorf("the query continues after %q", got)
	}

	for _, other := range []string{
		`"equal":["a"],"where":[["/n","=",20]]`,
		`"equal":[["a","b"]],"where":[["/n","!=",20]]`,
		`"equal":[["a","b"]],"where":[["/n","=",20]],"reverse":true`,
		`"equal":[["a","b"]],"where":[["/n","=",20]],"gt":0`,
	} {
		query(cursor+other).wantProblem(400, problem.KindCursor.Slug, "another query")
	}
}

func TestPartialMarkStaysWithTheCursor(t *testing.T) {
	f, x := serveIndexes(t)

	for name, fetch := range map[string]func(cursor string) *answer{
		"query": func(cursor string) *answer {
			return f.do("POST", byAuthor+"/query", `{"partial":true,"cursor":"`+cursor+`"}`, jsonBody)
		},
		"listing": func(cursor string) *answer {
			return f.do("GET", "/v1/buckets/b/keys?partial=true&cursor="+cursor, "")
		},
		"scan": func(cursor string) *answer {
			return f.do("GET", "/v1/buckets/b/scan?partial=true&cursor="+cursor, "")
		},
	} {
		var marks []bool
		var doc client.QueryDocument
		for i, next := range []string{"a", "b", "c"} {
			x.respond(listing.Page{More: true, Next: next, IsPartial: i == 1}, nil)
			cursor := doc.Cursor

			doc = client.QueryDocument{}
			fetch(cursor).want(200).decode(&doc)
			marks = append(marks, doc.Partial)
		}

		if !slices.Equal(marks, []bool{false, true, true}) || x.lastQuery().After != "b" {
			t.Errorf("%s: the pages have the marks %v, and the last follows %q", name, marks, x.lastQuery().After)
		}
	}

	// A cursor from before the lower bound must not widen the range.
	var doc client.KeysDocument
	f.do("GET", "/v1/buckets/b/keys?partial=true", "").want(200).decode(&doc)
	f.do("GET", "/v1/buckets/b/keys?partial=true&after=m&cursor="+doc.Cursor, "")
	if after := x.lastQuery().After; after == "c" {
		t.Errorf("a listing after m has continued after %q", after)
	}

	f.do("GET", "/v1/buckets/b/keys?partial=true", "", "Accept: application/x-ndjson").
		wantProblem(406, problem.KindNotAcceptable.Slug, "partial")
}

func TestChosenFieldsCannotBeWrittenBack(t *testing.T) {
	f, x := serveIndexes(t)
	fields := url.QueryEscape(`["/title"]`)

	for _, values := range [][]string{{`{"title":"A","body":"…"}`}, {`{"title":"A","body":"…"}`, "text"}} {
		x.respond(listing.Page{Entries: articles(t, values...)}, nil)

		for _, a := range []*answer{
			f.do("POST", byAuthor+"/query", `{"fields":["/title"]}`, jsonBody),
			f.do("GET", "/v1/buckets/b/keys?fields="+fields, ""),
			f.do("GET", "/v1/buckets/b/scan?fields="+fields, ""),
		} {
			var doc client.KeysDocument
			a.want(200).decode(&doc)

			key := doc.Keys[0]
			if key.SiblingDocument != nil {
				key.Siblings = []client.SiblingDocument{*key.SiblingDocument}
			}
			s := key.Siblings[0]
			if key.Context != "" || s.Dot != "" || s.Value != `{"title":"A"}` || len(key.Siblings) != len(values) {
				t.Errorf("the response has %+v", key)
			}
		}
	}
}

func TestQueryExplainsAnUnfinishedBuild(t *testing.T) {
	f, x := serveIndexes(t)
	causes := []route.ReplicaError{{Node: testMap().Members[0].ID, Err: store.ErrIndexNotReady}}
	x.respond(listing.Page{}, &route.QuorumError{Op: "list", Required: 2, Causes: causes})
	f.do("POST", byAuthor+"/count", "").wantProblem(503, problem.KindIndexNotReady.Slug, "bucket show")

	var doc client.IndexesDocument
	f.do("GET", "/v1/buckets/b/indexes", "").want(200).decode(&doc)
	if got := doc.Indexes[0]; got.Ready || got.Progress != 3.5/4 || len(got.Nodes) != 5 {
		t.Errorf("the index is reported as %+v", got)
	}
}

// The failure lasts until someone changes the documents, so a client must not retry it.
func TestQueryExplainsTooManyOversizedDocuments(t *testing.T) {
	f, x := serveIndexes(t)
	causes := []route.ReplicaError{{Node: testMap().Members[0].ID, Err: index.ErrTooManyEntries}}
	x.respond(listing.Page{}, &route.QuorumError{Op: "list", Required: 2, Causes: causes})

	for _, route := range []string{"/query", "/count"} {
		f.do("POST", byAuthor+route, "").wantProblem(413, problem.KindEntries.Slug, "Shorten the indexed arrays")
	}
}

func TestQueriesAndFiltersNeedRights(t *testing.T) {
	x := &fakeIndexes{}
	s := secure(t, certs.Require, func(o *Options) { o.Queries, o.Lists = x, x })
	s.declare("b", bucket.Properties{Indexes: articleIndexes})

	for name, want := range map[string]struct {
		grants        []string
		query, filter int
	}{
		"both":   {[]string{"list b", "read b"}, 200, 200},
		"lister": {[]string{"list b"}, 403, 403},
		"prefix": {[]string{"list b", "read b/mine"}, 403, 200},
	} {
		user := s.user(name, time.Hour, want.grants...)
		s.ask("POST", byAuthor+"/query", "", user).want(want.query)
		s.ask("POST", byAuthor+"/count", "", user).want(want.query)
		s.ask("GET", "/v1/buckets/b/keys?where="+url.QueryEscape(`[["/a","=",1]]`), "", user).want(want.filter)
	}
}
