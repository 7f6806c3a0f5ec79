package client

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// trickle delivers one byte a second.
type trickle struct {
	ctx context.Context
	io.Reader
}

func (r trickle) Read(p []byte) (int, error) {
	if !sleep(r.ctx, time.Second) {
		return 0, r.ctx.Err()
	}
	return r.Reader.Read(p[:1])
}

func TestListingContinuesWhileDataArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := roundTrip(func(r *http.Request) (*http.Response, error) {
			resp := reply(200, "application/json", "")
			resp.Body = io.NopCloser(trickle{r.Context(), strings.NewReader(`{"keys":[{"key":"k"}],"complete":true}`)})
			return resp, nil
		})

		c := newClient(t, Options{
			Endpoints:   []string{"n"},
			DisableRing: true,
			HTTPClient:  &http.Client{Transport: node},
		})
		for key, err := range c.Keys(t.Context(), "b", nil) {
			if err != nil || key.Name != "k" {
				t.Errorf("got %q, %v", key.Name, err)
			}
		}
	})
}

func TestDeadHTTP2ConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dead atomic.Value
		node := httptest.NewTestServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if !dead.CompareAndSwap(nil, r.RemoteAddr) && dead.Load() == r.RemoteAddr {
				<-r.Context().Done()
			}
		}))
		node.EnableHTTP2 = true

		c := newClient(t, Options{Endpoints: []string{"https://a:1"}, DisableRing: true, HTTPClient: node.Client()})
		put(t, c, "before")
		put(t, c, "after")
	})
}

func TestWatchShortensItsWaitBehindAProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const proxyTimeout = 15 * time.Second
		timeouts := 0
		proxy := roundTrip(func(r *http.Request) (*http.Response, error) {
			wait, _ := time.ParseDuration(r.URL.Query().Get("wait"))
			if !sleep(r.Context(), min(wait, proxyTimeout)) {
				return nil, r.Context().Err()
			}
			if wait < proxyTimeout {
				return reply(http.StatusNotModified, "", ""), nil
			}

			timeouts++
			return reply(http.StatusGatewayTimeout, "text/html", ""), nil
		})

		c := newClient(t, Options{
			Endpoints:   []string{"n"},
			DisableRing: true,
			HTTPClient:  &http.Client{Transport: proxy},
		})
		time.AfterFunc(10*time.Minute, c.Close)
		for _, err := range c.Watch(t.Context(), "b", "k", &WatchOptions{ETag: `"1"`}) {
			if err != ErrClosed || timeouts != 2 {
				t.Errorf("the watch ended with %v after %d timeouts, want 2", err, timeouts)
			}
		}
	})
}
