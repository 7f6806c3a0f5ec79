package httpapi

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/coordinator/census"
	"starling/internal/certs"
	"starling/store/bucket"
)

// namedCensus counts one key in each of its buckets, two buckets per page.
type namedCensus []string

func (c namedCensus) Count(_ context.Context, req census.Request) (page census.Page, _ error) {
	for _, name := range c {
		switch {
		case name <= req.After ||
			!slices.ContainsFunc(req.Patterns, func(p string) bool { ok, _ := path.Match(p, name); return ok }):
		case len(page.Buckets) == 2:
			page.Next = page.Buckets[1].Name
		default:
			page.Buckets = append(page.Buckets, census.BucketCount{
				Name:      name,
				Keys:      1,
				Bytes:     9,
				LiveBytes: 4,
				Estimated: !req.Exact,
			})
			if name == "delimited" {
				largest := []census.PartitionKeyCount{{Prefix: "\xff/", Keys: 1, Bytes: 9}}
				page.Buckets[len(page.Buckets)-1].Largest = &census.Largest{ByBytes: largest, ByKeys: largest}
			}
		}
	}

	return page, nil
}

func TestCountsRespectGrants(t *testing.T) {
	s := secure(t, certs.Require, func(o *Options) { o.Admin.Census = namedCensus{"a1", "a3", "b", "c"} })
	s.declare("a2", bucket.Properties{})
	s.declare("b", bucket.Properties{})

	for i, tc := range []struct{ grant, query, want string }{
		{"admin", "count=exact", "a1&{1 9 4 false <nil>} a2&{0 0 0 false <nil>} a3&{1 9 4 false <nil>} a3"},
		{"admin", "count=estimate&after=a3", "b&{1 9 4 true <nil>} c&{1 9 4 true <nil>} "},
		{"admin", "", "a2<nil> b<nil> "},
		{"list a*", "count=exact", "a1&{1 9 4 false <nil>} a2&{0 0 0 false <nil>} a3&{1 9 4 false <nil>} "},
		{"list c", "count=exact", "c&{1 9 4 false <nil>} "},
		{"list */mine", "count=exact", "a2<nil> b<nil> "},
		{"read *", "count=exact", "a2<nil> b<nil> "},
		{"operate", "count=exact", ""},
	} {
		var doc admin.BucketsDocument
		s.ask("GET", "/v1/buckets?"+tc.query, "", s.user(fmt.Sprint("u", i), time.Hour, tc.grant)).want(200).
			decode(&doc)

		got := ""
		for _, b := range doc.Buckets {
			got += fmt.Sprint(b.Name, b.Usage, " ")
		}

		got += doc.Next
		if got != tc.want {
			t.Errorf("with %q, ?%s gives %q, want %q", tc.grant, tc.query, got, tc.want)
		}
	}

	user := s.user("alice", time.Hour, "list *")
	s.ask("GET", "/v1/buckets?count=yes", "", user).wantProblem(400, "bad-parameter", "estimate")
	s.ask("GET", "/v1/buckets?after=a/b", "", user).wantProblem(400, "bad-parameter", "after")
}

func TestOnlyAdminsSeeTheLargestPartitionKeys(t *testing.T) {
	s := secure(t, certs.Require, func(o *Options) { o.Admin.Census = namedCensus{"delimited"} })
	admin := s.user("root", time.Hour, "admin")
	lister := s.user("lister", time.Hour, "operate", "list *")

	const one = "/v1/buckets/delimited?count=exact"
	for _, path := range []string{"/v1/buckets?count=exact", one} {
		for _, caller := range []string{admin, lister} {
			body := string(s.ask("GET", path, "", caller).want(200).body)
			isNamed := strings.Contains(body, `{"key":"/y8=","key_encoding":"base64","keys":1,"bytes":9}`)
			if !strings.Contains(body, `"live_bytes":4`) || isNamed != (caller == admin) {
				t.Errorf("%s, as an admin: %v: %s", path, caller == admin, body)
			}
		}
	}

	s.ask("GET", "/v1/buckets/empty?count=exact", "", lister).want(200)
	s.ask("GET", one, "", s.user("partial", time.Hour, "list delimited/mine")).want(403)
}
