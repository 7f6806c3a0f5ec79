package client

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestWriteOnBrokenConnectionIsMarkedAsRetry(t *testing.T) {
	ages := make(chan string, 10)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ages <- r.Header.Get("Idempotency-Age")
		if len(ages) == 2 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusNoContent)
	}))
	defer node.Close()

	c, err := New(Options{
		Endpoints:      []string{node.URL},
		DisableRing:    true,
		Backoff:        time.Millisecond,
		Timeout:        time.Hour,
		AttemptTimeout: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, o := range []PutOptions{{}, {IfNoneMatch: "*", IdempotencyKey: "mine"}} {
		for range 2 { // the second reuses the connection
			if _, err := c.Put(t.Context(), "b", "k", []byte("v"), &o); err != nil {
				t.Fatal(err)
			}
		}
		if _, _, retry := <-ages, <-ages, <-ages; retry == "" || retry == "0" {
			t.Errorf("%+v: the retry has the age %q", o, retry)
		}
	}
}
