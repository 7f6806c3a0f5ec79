package admin

import (
	"errors"
	"net/http"
	"reflect"
	"slices"
	"testing"
	"time"

	"starling/client"
)

func TestBuckets(t *testing.T) {
	d := &documentServer{
		responses: map[string]string{
			"GET /v1/buckets": `{"buckets":[{"name":"sessions","declared":true,"properties":{"ttl":"1h30m"}},
				{"name":"x","incarnation":1,"properties":{"conflicts":"siblings","r":null,"ttl":null}}]}`,
		},
	}

	c, _ := documentsClient(t, d)
	got, err := c.Buckets(t.Context())
	want := []client.Bucket{
		{Name: "sessions", Declared: true, Properties: client.BucketProperties{TTL: 90 * time.Minute}},
		{Name: "x", Incarnation: 1, Properties: client.BucketProperties{Conflicts: "siblings"}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Buckets returned %+v, %v, want %+v", got, err, want)
	}
}

func TestDropBucket(t *testing.T) {
	s := &scriptedTransport{outcomes: []any{func() *http.Response { return reply(204, "", "") }}}
	pending, err := s.client(t, client.Options{Endpoints: []string{"a:1"}}).DropBucket(t.Context(), "b")
	if err != nil || pending != nil {
		t.Errorf("confirmed by all members: %v, %v", pending, err)
	}

	d := &documentServer{responses: map[string]string{"DELETE /v1/buckets/b": `{"pending":["n2","n4"]}`}}
	c, _ := documentsClient(t, d)
	pending, err = c.DropBucket(t.Context(), "b")
	if err != nil || !slices.Equal(pending, []string{"n2", "n4"}) || d.requests[0] != "DELETE /v1/buckets/b?confirm=b" {
		t.Errorf("%v, %v, after %v", pending, err, d.requests)
	}

	if _, err := c.DropBucket(t.Context(), ""); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("without a name: %v", err)
	}
}
