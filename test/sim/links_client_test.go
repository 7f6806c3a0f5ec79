package sim

import (
	"errors"
	"net/http"
	"testing"

	"starling/client"
)

// The response to a client's very first request is lost. The other site would count the retry
// again.
func TestClientDoesNotRetryAtTheOtherSite(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.declare("b", `{"conflicts":"counter"}`)
		b.declare("b", `{"conflicts":"counter"}`)
		linkSites(a, b, "b")

		a.setIntercept(func(op string, body []byte) []byte {
			if op == "add" {
				panic(http.ErrAbortHandler)
			}
			return body
		})

		c := must(client.New(client.Options{
			Endpoints:   []string{a.urls[0], b.urls[0]},
			HTTPClient:  a.http,
			DisableRing: true,
		}))
		defer c.Close()

		_, err := c.Add(t.Context(), "b", "k", 1, nil)
		p, ok := errors.AsType[*client.Problem](err)
		if !ok || p.Status != http.StatusMisdirectedRequest || !client.MaybeApplied(err) {
			t.Fatalf("got %v, want status 421 and an unknown outcome", err)
		}

		if differences, _ := a.verify(); len(differences) > 0 {
			t.Fatal(differences)
		}
		if got := must(b.api.Get(t.Context(), "b", "k", nil)); string(got.Data) != "1" {
			t.Errorf("the counter is %s, want 1", got.Data)
		}
	})
}
