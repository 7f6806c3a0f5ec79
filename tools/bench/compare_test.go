package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"starling/tools/lab"
)

// A broken echo server has no throughput, so any cluster would otherwise reach its goals.
func TestComparisonFailsWithoutAnEchoServer(t *testing.T) {
	store := httptest.NewServer(echoHandler())
	defer store.Close()

	echo := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		panic(http.ErrAbortHandler)
	}))
	defer echo.Close()

	b := bench{Cluster: &lab.Cluster{Endpoints: []string{store.URL}}}
	err := b.compareWithEcho(t.Context(), &rounds{count: 1, length: 50 * time.Millisecond}, echo.URL)
	if err == nil || !strings.HasPrefix(err.Error(), "put: 0 requests succeeded") {
		t.Errorf("got %v, want an error that no put succeeded", err)
	}
}
