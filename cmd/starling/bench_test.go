package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// echoServer starts a server that has every key and accepts every put.
func echoServer(t *testing.T) (endpoint string) {
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			_, _ = w.Write(make([]byte, 1024))
		} else {
			w.WriteHeader(http.StatusNoContent)
		}
	}))
	t.Cleanup(store.Close)

	return store.URL
}

func TestBench(t *testing.T) {
	c := newCLI(t, echoServer(t))
	got := c.run("bench", "--workload", "f", "--duration", "50ms",
		"--warm-up", "1ms", "--records", "5", "--connections", "2", "-o", "json")

	var r struct {
		Workload   string         `json:"workload"`
		Ops        int64          `json:"ops"`
		Operations map[string]any `json:"operations"`
	}

	err := json.Unmarshal([]byte(got.out), &r)
	if err != nil || got.code != 0 || r.Workload != "f" || r.Ops == 0 || len(r.Operations) == 0 {
		t.Errorf("bench: %+v, %v", got, err)
	}

	got = c.run("bench", "--workload", "c", "--duration", "50ms",
		"--warm-up", "1ms", "--records", "5", "--connections", "2")
	if got.code != 0 || !strings.Contains(got.out, "workload c: 2 connections") ||
		!strings.Contains(got.out, "P99.9") || strings.Contains(got.err, "#") {
		t.Errorf("bench: %+v", got)
	}
}
