package httpapi

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/store/bucket"
	"starling/store/datatype"
)

// deletableKeys lists two keys per page, and removes the keys that a batch deletes.
type deletableKeys struct {
	sortedKeys
	failing   string // the key whose delete fails
	wasStrict bool   // whether the last delete was strict
}

func newDeletableKeys(keys string) *deletableKeys {
	return &deletableKeys{sortedKeys: sortedKeys{strings.Fields(keys), func() {}}}
}

func (l *deletableKeys) install(o *Options) { o.Lists, o.Batches = l, l }

func (l *deletableKeys) Batch(ctx context.Context, ops []coordinator.BatchOp) []coordinator.BatchResult {
	results := make([]coordinator.BatchResult, len(ops))
	for i, op := range ops {
		l.wasStrict = op.Put.Consistency.Strict
		results[i].Err = ctx.Err()
		if op.Put.Key == l.failing {
			results[i].Err = rpc.ErrOverloaded
		}
		if results[i].Err == nil && op.Put.Deletes() {
			l.keys = slices.DeleteFunc(l.keys, func(key string) bool { return key == op.Put.Key })
		}
	}

	return results
}

func (l *deletableKeys) want(t *testing.T, keys string) {
	t.Helper()
	if got := strings.Join(l.keys, " "); got != keys {
		t.Errorf("the remaining keys are %q, want %q", got, keys)
	}
}

func wantDeleted(t *testing.T, a *answer, count int, isComplete bool) (doc client.DeletedKeysDocument) {
	t.Helper()
	a.want(200).decode(&doc)
	if doc.Count != count || doc.Complete != isComplete || doc.Complete != (doc.Cursor == "") {
		t.Errorf("got %s, want the count %d and complete=%v", a.body, count, isComplete)
	}
	return doc
}

func TestDeletePrefixRejectsUnsafeRequests(t *testing.T) {
	store := newDeletableKeys("k1")
	f := serve(t, store.install)
	for query, want := range map[string]string{
		"prefix=k": "?confirm=b", "prefix=k&confirm=other": "?confirm=b", "prefix=k&dry_run=false": "?confirm=b",
		"confirm=b": "must not be empty", "prefix=&confirm=b": "must not be empty",
		"prefix=k&confirm=b&dryrun=true": "dry_run", "prefix=k&confirm=b&dry_run=1": "true or false",
		"prefix=k&confirm=b&before=": "whole key", "prefix=k&confirm=b&after=": "whole key",
		"prefix=x&prefix=k&confirm=b": "more than once", "prefix=k&confirm=b&conflicts=lww": "conflicts=siblings",
	} {
		f.do("DELETE", "/v1/buckets/b/keys?"+query, "").wantProblem(400, "bad-parameter", want)
	}

	f.do("DELETE", "/v1/buckets/b/keys?prefix=k&confirm=b", "", `If-Match: "1"`).
		wantProblem(400, "bad-header", "single key")
	store.want(t, "k1")
}

func TestDeletePrefixDryRun(t *testing.T) {
	const keys = "j ka kb kc kd ke kf kg kh ki kj kk l"
	store := newDeletableKeys(keys)
	doc := wantDeleted(t,
		serve(t, store.install).doAndStay("DELETE", "/v1/buckets/b/keys?prefix=k&dry_run=true&confirm=b", ""), 11, true)
	if len(doc.Keys) != client.MaxDryRunKeys {
		t.Errorf("the keys are %+v", doc.Keys)
	}
	store.want(t, keys)
}

func TestDeletePrefixKeepsTheKeysOutsideItsBounds(t *testing.T) {
	store := newDeletableKeys("k1 k2 k3 k4 k5 k6")
	const target = "/v1/buckets/b/keys?prefix=k&confirm=b&after=k1&before=k5"
	wantDeleted(t, serve(t, store.install).doAndStay("DELETE", target, ""), 3, true)
	store.want(t, "k1 k5 k6")
}

func TestDeletePrefixRejectsACursorWithOtherBounds(t *testing.T) {
	store := newDeletableKeys("k/1 k/2 k/3 k/4")
	store.failing = "k/2"
	f := serve(t, store.install)
	f.declare("b", bucket.Properties{PartitionDelimiter: "/"})

	target := "/v1/buckets/b/keys?prefix=k/&confirm=b"
	target += "&cursor=" + wantDeleted(t, f.doAndStay("DELETE", target+"&before=k/3", ""), 1, false).Cursor

	store.failing = ""
	for _, other := range []string{"", "&before=k/4", "&before=k/3&dry_run=true"} {
		f.doAndStay("DELETE", target+other, "").wantProblem(400, "bad-parameter", "other parameters")
	}
	store.want(t, "k/2 k/3 k/4")
}

func TestDeletePrefixCursorStopsAtAFailedKey(t *testing.T) {
	store := newDeletableKeys("j k/1 k/2 k/3 k/4 k/5 k/6 l")
	store.failing = "k/3"
	f := serve(t, store.install)
	f.declare("b", bucket.Properties{PartitionDelimiter: "/"}) // One partition is scanned in byte order.

	target := "/v1/buckets/b/keys?prefix=k/&confirm=b"
	target += "&cursor=" + wantDeleted(t, f.doAndStay("DELETE", target, ""), 3, false).Cursor
	store.want(t, "j k/3 k/5 k/6 l")

	p := f.doAndStay("DELETE", target, "").wantProblem(503, "overloaded", `"k/3"`)
	if p["maybe_applied"] != true || strings.Contains(fmt.Sprint(p), "Nothing was") {
		t.Errorf("the request deleted k/5, but reports %v", p)
	}

	store.failing = ""
	wantDeleted(t, f.doAndStay("DELETE", target, ""), 2, true)
	store.want(t, "j l")
}

// unconfirmedDelete lists the key k, which a failed delete has hidden, if the request asks for such
// keys.
type unconfirmedDelete struct{ *deletableKeys }

func (l unconfirmedDelete) List(
	ctx context.Context, req listing.Request,
) (page listing.Page, err error) {
	if req.IncludeUnconfirmed {
		page, err = l.deletableKeys.List(ctx, req)
		page.Unconfirmed = []string{"k"}
	}
	return page, err
}

func TestDeletePrefixCompletesFailedDeleteWithoutCountingIt(t *testing.T) {
	store := unconfirmedDelete{newDeletableKeys("k")}
	f := serve(t, func(o *Options) { o.Lists, o.Batches = store, store })
	wantDeleted(t, f.doAndStay("DELETE", "/v1/buckets/b/keys?prefix=k&dry_run=true", ""), 0, true)
	wantDeleted(t, f.doAndStay("DELETE", "/v1/buckets/b/keys?prefix=k&confirm=b", ""), 0, true)
	store.want(t, "")
}

func TestDeletePrefixStopsBeforeItsDeadline(t *testing.T) {
	store := newDeletableKeys("k/a k/b k/c k/d k/e k/f k/g k/h k/i k/j k/k")
	store.listed = func() { time.Sleep(300 * time.Millisecond) } // The time is virtual.
	f := serve(t, store.install)
	f.declare("b", bucket.Properties{PartitionDelimiter: "/"})

	opts := f.server.opts
	opts.Metrics = nil

	synctest.Test(t, func(t *testing.T) {
		s, err := New(opts)
		if err != nil {
			t.Fatal(err)
		}

		const target = "/v1/buckets/b/keys?prefix=k/&confirm=b&timeout=1s"
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest("DELETE", target, nil))
		if want := `"count":4,"cursor":`; !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %d %s, want %s", w.Code, w.Body, want)
		}
		time.Sleep(time.Hour) // The idle workers exit.
	})
}

func TestDeletePrefixNeedsRightsOnTheWholePrefix(t *testing.T) {
	store := newDeletableKeys("u/1/a u/1/b u/1/c u/2/a u/2/b u/2/c")
	s := secure(t, certs.Require, store.install)
	const target = "/v1/buckets/b/keys?confirm=b&prefix="
	alice := s.user("alice", time.Hour, "list b/u/", "delete b/u/1/")
	bob := s.user("bob", time.Hour, "list b/u/2/", "delete b/u/")
	s.ask("DELETE", target+"u/", "", alice).wantProblem(403, "forbidden", "delete")
	s.ask("DELETE", target+"u/", "", bob).wantProblem(403, "forbidden", "list")
	s.audited()

	wantDeleted(t, s.ask("DELETE", target+"u/1/", "", alice), 3, true)
	lines := s.audited()
	if len(lines) != 1 ||
		lines[0].User != "alice" ||
		lines[0].Outcome != "done" ||
		lines[0].Action != "delete_prefix" ||
		lines[0].Subject != "3 keys in bucket b" {
		t.Errorf("the audit log has %+v", lines)
	}

	store.listed = func() { s.revoke(bob) }
	s.ask("DELETE", target+"u/2/", "", bob).want(401)
	store.want(t, "u/2/a u/2/b u/2/c")
}

func TestDeletePrefixIsStrictForMapsAndCounters(t *testing.T) {
	for _, mode := range []datatype.Mode{datatype.Map, datatype.Counter} {
		store := newDeletableKeys("k1")
		f := serve(t, store.install)
		f.declare("b", bucket.Properties{Mode: mode, Sloppy: bucket.SloppyTrue})

		wantDeleted(t, f.doAndStay("DELETE", "/v1/buckets/b/keys?prefix=k&confirm=b", ""), 1, true)
		if !store.wasStrict {
			t.Errorf("the delete in a %s bucket was sloppy", mode)
		}
	}
}
