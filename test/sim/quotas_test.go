package sim

import (
	"testing"

	"starling/client/admin"
)

// raiseQuotas lets the final checks write. The buckets keep a quota, so that each store compares
// its counts with its rows when it closes.
func (r *run) raiseQuotas() {
	for _, bucket := range r.s.QuotaBuckets() {
		path := "/v1/buckets/" + bucket + "?confirm=" + bucket
		r.eventually("a quota is raised", r.adminRequest("PATCH", path, `{"max_bytes":1099511627776}`))
	}
}

func TestLinkContinuesBeyondAQuota(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		if r := b.request(1, "PATCH", "/v1/buckets/b?confirm=b", `{"max_bytes":1}`); r.Status != 200 {
			t.Fatalf("setting the quota: %d %s", r.Status, r.Body)
		}

		awaitValues(a.putKeys(5, "first"), b)
		b.await("a rejected write", func() error {
			return errorUnless(b.request(1, "PUT", "/v1/buckets/b/keys/key-0", "a longer value").Status == 422)
		})
		awaitValues(a.putKeys(20, "from the other site"), b)

		b.await("the link to report the property", func() error {
			differing := b.awaitLink("b", admin.LinkFollowing).DifferingProperties
			return errorUnless(len(differing) == 1 && differing[0].Name == "max_bytes")
		})
	})
}
