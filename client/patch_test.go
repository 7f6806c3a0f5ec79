package client

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"
)

func TestPatchIsRetriedOnlyWithAnIdempotencyKey(t *testing.T) {
	const want = `[{"op":"set","path":"/a~1b/~0","value":null},{"op":"remove","path":"/b"},{"delta":0,` +
		`"op":"increment","path":"/n"}]`
	keys := make(chan string, 8)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Method != http.MethodPatch || string(body) != want {
			t.Errorf("received %s %s, want PATCH %s", r.Method, body, want)
		}
		keys <- r.Header.Get("Idempotency-Key")
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, `{"status":503,"maybe_applied":true}`)
	}))
	defer srv.Close()

	c := newClient(t, Options{Endpoints: []string{srv.URL}, DisableRing: true, Attempts: 2, Backoff: time.Microsecond})
	patch := func(o *PatchOptions) (sent []string) {
		ops := []MapOp{SetField(FieldPath("a/b", "~"), nil), RemoveField("/b"), Increment("/n", 0)}
		if _, err := c.PatchWith(t.Context(), "b", "k", o, ops...); !MaybeApplied(err) {
			t.Errorf("got %v, want an unknown outcome", err)
		}
		for len(keys) > 0 {
			sent = append(sent, <-keys)
		}
		return sent
	}

	if sent := patch(nil); len(sent) != 2 || sent[0] == "" || sent[0] != sent[1] {
		t.Errorf("sent the keys %q, want the same key twice", sent)
	}
	if sent := patch(&PatchOptions{SingleAttempt: true}); !slices.Equal(sent, []string{""}) {
		t.Errorf("sent the keys %q, want one request without a key", sent)
	}
}

func TestOperationInsideAValueIsRejected(t *testing.T) {
	if _, err := json.Marshal(map[string]any{"likes": Increment("/likes", 1)}); !errors.Is(err, ErrInvalid) {
		t.Errorf("a merge patch with an operation was encoded: %v", err)
	}
	if _, err := EncodePatch(SetField("/likes", Increment("/likes", 1))); !errors.Is(err, ErrInvalid) {
		t.Errorf("an operation was encoded as the value of another: %v", err)
	}
}
