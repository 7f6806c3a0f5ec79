package httpapi

import (
	"net/url"
	"testing"

	"starling/server/httpapi/internal/problem"
	"starling/store/version"
)

func TestSealerIsNotReusedForAnotherSecret(t *testing.T) {
	for _, secret := range []string{"a", "a", "b", "a", "b"} {
		token := sealToken([]byte(secret), "b", "k", nil, nil)
		if _, _, err := version.NewSealer([]byte(secret)).Open("b", "k", token); err != nil {
			t.Errorf("secret %q: %v", secret, err)
		}
	}
}

func TestContextTokenNamesThePutsThatItCovers(t *testing.T) {
	f := serve(t)
	f.do("PUT", "/v1/buckets/b/keys/k", "old", "Idempotency-Key: one", "Idempotency-Age: 0").want(204)
	old := f.kv.lastPut().ID

	seen := f.do("GET", "/v1/buckets/b/keys/k", "").want(200).context()
	f.do("PUT", "/v1/buckets/b/keys/k", "new", withContext(seen)).want(204)

	if b := f.kv.lastPut().Basis; b == nil || len(b.Puts) != 1 || b.Puts[0].Op != old {
		t.Errorf("the put has the basis %+v, want the ID %x", b, old)
	}
}

func TestContextOfABucketWithADelimiter(t *testing.T) {
	f, _ := serveBuckets(t)
	for _, value := range []string{`""`, `"123456789"`, `47`} {
		f.do("PUT", "/v1/buckets/b", `{"partition_delimiter":`+value+`}`).
			wantProblem(400, problem.KindBody.Slug, "1 to 8")
	}

	f.do("PUT", "/v1/buckets/b", `{"partition_delimiter":"/"}`).want(200)
	seen := f.do("PUT", "/v1/buckets/b/keys/ann%2F1", "old").want(204).context()
	f.do("PUT", "/v1/buckets/b/keys/ann%2F1", "new", withContext(seen)).want(204)

	if put := f.kv.lastPut(); put.Bucket != "b~1!2f" || len(put.Context) == 0 || url.QueryEscape(seen) != seen {
		t.Errorf("the token %s gave the context %v in the bucket %s", seen, put.Context, put.Bucket)
	}
}
