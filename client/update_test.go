package client

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func writeV(*Value) ([]byte, error) { return []byte("v"), nil }

func TestUpdateOutlastsABurstOfWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var burstEnd time.Time
		puts := 0
		node := roundTrip(func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodGet {
				return reply(200, "text/plain", "old", headerContext, "c"), nil
			}
			puts++
			if time.Now().Before(burstEnd) {
				return reply(409, "application/problem+json", `{"type":"/problems/too-many-siblings"}`), nil
			}
			return okResponse(), nil
		})

		c := newClient(t, Options{
			Endpoints:   []string{"a:1"},
			DisableRing: true,
			HTTPClient:  &http.Client{Transport: node},
		})

		burstEnd = time.Now().Add(5 * time.Second)
		if _, err := c.Update(t.Context(), "b", "k", writeV); err != nil || puts > 15 {
			t.Errorf("after %d puts: %v", puts, err)
		}

		burstEnd = time.Now().Add(time.Hour)
		_, err := c.Update(t.Context(), "b", "k", writeV)
		if p, ok := errors.AsType[*Problem](err); !ok || p.Status != 409 || MaybeApplied(err) {
			t.Errorf("at the deadline: %v", err)
		}
	})
}

func TestUpdateWithOptions(t *testing.T) {
	c, f := storeClient(t, Options{})
	siblingsOf(t, c, "k", "a", "b")
	_, err := c.UpdateWith(t.Context(), "b", "k", &UpdateOptions{Resolve: join, ContentType: "text/csv"},
		func(v *Value) ([]byte, error) { return v.Data, nil })

	s := f.objects["b\x00k"].siblings
	if err != nil || len(s) != 1 || string(s[0].data) != "a+b" || s[0].contentType != "text/csv" {
		t.Errorf("stored %+v, error %v", s, err)
	}

	queries := map[string]string{}
	node := roundTrip(func(r *http.Request) (*http.Response, error) {
		queries[r.Method] = r.URL.RawQuery
		return reply(
			200, "text/plain", "old", headerContext, "c", "Starling-Expires-At", "2030-01-01T00:00:00.000Z",
		), nil
	})

	c = newClient(t, Options{Endpoints: []string{"a:1"}, DisableRing: true, HTTPClient: &http.Client{Transport: node}})
	_, err = c.UpdateWith(t.Context(), "b", "k", &UpdateOptions{
		TTL:         time.Second,
		Consistency: Consistency{R: 1, W: 3},
	}, writeV)
	if err != nil || queries["GET"] != "r=1" || queries["PUT"] != "ttl=1s&w=3" {
		t.Errorf("queries %v, error %v", queries, err)
	}
}
