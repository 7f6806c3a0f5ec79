package httpapi

import (
	"testing"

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
