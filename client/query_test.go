package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"
)

// scriptedPages responds with one page after another, and repeats the last. It records the query
// string and the body of each request.
type scriptedPages struct {
	pages    []string
	requests []string
}

func (f *scriptedPages) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	f.requests = append(f.requests, r.URL.RawQuery+string(body))
	_, _ = io.WriteString(w, f.pages[min(len(f.requests), len(f.pages))-1])
}

func clientOf(t *testing.T, h http.Handler) *Client {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	return newClient(t, Options{Endpoints: []string{srv.URL}, DisableRing: true, DisableHedging: true})
}

func (f *scriptedPages) expect(t *testing.T, requests ...string) {
	t.Helper()
	if !slices.Equal(f.requests, requests) {
		t.Errorf("requests:\n%s\nwant:\n%s", strings.Join(f.requests, "\n"), strings.Join(requests, "\n"))
	}
}

func TestQueryPageIsFilledFromShortPages(t *testing.T) {
	f := &scriptedPages{pages: []string{
		`{"keys":[{"key":"a"}],"cursor":"1"}`,
		`{"keys":[],"cursor":"2","partial":true}`,
		`{"keys":[{"key":"b"},{"key":"c"}],"cursor":"3","partial":true}`,
	}}

	page, err := clientOf(t, f).QueryPage(t.Context(), "b", "i", &QueryOptions{Limit: 3, KeysOnly: true})
	if err != nil {
		t.Fatal(err)
	}

	want := []Key{{Name: "a"}, {Name: "b", Partial: true}, {Name: "c", Partial: true}}
	if !slices.Equal(page.Keys, want) || page.Next != "3" || !page.Partial {
		t.Errorf("page = %+v", page)
	}
	f.expect(t,
		`{"limit":3,"values":false}`, `{"limit":2,"cursor":"1","values":false}`,
		`{"limit":2,"cursor":"2","values":false}`)
}

func TestQueryFailsIfTheCursorDoesNotAdvance(t *testing.T) {
	c := clientOf(t, &scriptedPages{pages: []string{`{"keys":[],"cursor":"1"}`}})
	if _, err := c.QueryPage(t.Context(), "b", "i", &QueryOptions{Limit: 1}); err == nil {
		t.Error("the query has succeeded")
	}
}

func TestQueryValues(t *testing.T) {
	f := &scriptedPages{pages: []string{`{"count":1}`}}
	c := clientOf(t, f)

	exact := &QueryOptions{Equal: []any{AnyOf(uint64(math.MaxUint64)), nil}, GT: 0, LTE: json.Number("0.10")}
	for _, o := range []*QueryOptions{exact, {Equal: []any{AnyOf[string]()}}} {
		if _, err := c.Count(t.Context(), "b", "i", o); err != nil {
			t.Error(err)
		}
	}

	for _, value := range []any{math.NaN(), []byte("a"), []string(nil), struct{}{}, AnyOf(AnyOf(1))} {
		for _, o := range []QueryOptions{{Equal: []any{value}}, {LT: value}, {Where: []Condition{{"/a", "=", value}}}} {
			o.Limit = 1
			if _, err := c.QueryPage(t.Context(), "b", "i", &o); !errors.Is(err, ErrInvalid) {
				t.Errorf("%+v: err = %v, want ErrInvalid", o, err)
			}
		}
	}

	f.expect(t, `{"equal":[[18446744073709551615],null],"gt":0,"lte":0.10}`)
}

func TestPartialListingWithoutKeys(t *testing.T) {
	f := &scriptedPages{pages: []string{
		`{"keys":[],"next":"k","cursor":"1","partial":true}`,
		`{"keys":[],"complete":true,"partial":true}`,
	}}

	calls := 0
	o := &KeysOptions{After: "a", Limit: 1, AllowPartial: true, OnPartial: func() { calls++ }}
	page, err := clientOf(t, f).Page(t.Context(), "b", o)
	if err != nil || !page.Partial || calls != 1 {
		t.Errorf("page = %+v, err = %v, and OnPartial was called %d times", page, err, calls)
	}
	f.expect(t, "after=a&limit=1&partial=true", "after=a&cursor=1&limit=1&partial=true")
}

func TestChosenFieldsCannotBeWrittenBack(t *testing.T) {
	f := &scriptedPages{pages: []string{`{"keys":[{"key":"a","encoding":"utf-8","value":"{}"}],"complete":true}`}}
	c := clientOf(t, f)

	keys, _ := collect(t, c, &KeysOptions{Fields: []string{"/a"}})
	v := keys[0].Value

	_, err := c.Put(t.Context(), "b", "a", v.Data, &PutOptions{Context: v.Context})
	if !errors.Is(err, ErrInvalid) {
		t.Errorf("Put: err = %v, want ErrInvalid", err)
	}

	_, err = c.Batch(t.Context(), "b", []Op{{Kind: OpPut, Key: "a", Context: v.Context}}, nil)
	if !errors.Is(err, ErrInvalid) {
		t.Errorf("Batch: err = %v, want ErrInvalid", err)
	}
}

func TestIndexNotReadyIsNotTheFaultOfTheNode(t *testing.T) {
	c := clientOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Idempotency-Key") != "" {
			t.Error("a read has an idempotency key")
		}
		w.Header().Set("Retry-After", "1")
		fakeProblem(w, http.StatusServiceUnavailable, "index-not-ready", nil)
	}))

	ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
	defer cancel()

	if _, err := c.Count(ctx, "b", "i", nil); !errors.Is(err, ErrIndexNotReady) || MaybeApplied(err) {
		t.Errorf("err = %v, want ErrIndexNotReady", err)
	}
	if _, rank := c.routes.Load().pick(0, 0, nil, c.now()); !rank.isFresh() {
		t.Error("the client avoids the node")
	}
}

func TestWaitForIndex(t *testing.T) {
	c := clientOf(t, &scriptedPages{pages: []string{
		`{"indexes":[{"name":"i"}]}`,
		`{"indexes":[{"name":"i","ready":true},{"name":"slow","progress":0.25}]}`,
	}})

	if err := c.WaitForIndex(t.Context(), "b", "i"); err != nil {
		t.Error(err)
	}
	if err := c.WaitForIndex(t.Context(), "b", "other"); !errors.Is(err, ErrIndexNotFound) {
		t.Errorf("err = %v, want ErrIndexNotFound", err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), indexPollInterval)
	defer cancel()
	if err := c.WaitForIndex(ctx, "b", "slow"); !errors.Is(err, ErrIndexNotReady) {
		t.Errorf("err = %v, want ErrIndexNotReady", err)
	}
}
