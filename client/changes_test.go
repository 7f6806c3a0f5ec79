package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// feedNodes responds to each request with the next script, and records the requests with their
// times. The steps of a script are a text to send, a duration to pause for, or a status to fail
// with. The last script is repeated.
type feedNodes struct {
	mu       sync.Mutex
	scripts  [][]any
	requests []string
	start    time.Time
}

const forever = 1000 * time.Hour

func (n *feedNodes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	n.mu.Lock()
	n.requests = append(n.requests, fmt.Sprintf("%v %s %s %s%.20s",
		time.Since(n.start).Truncate(time.Second), r.Host, r.Method, r.URL.RawQuery, body))
	script := n.scripts[0]
	if len(n.scripts) > 1 {
		n.scripts = n.scripts[1:]
	}
	n.mu.Unlock()

	w.Header().Set("Content-Type", ndjsonType)
	for _, step := range script {
		switch step := step.(type) {
		case int:
			w.Header().Set("Connection", "close")
			fakeProblem(w, step, map[int]string{410: "cursor-expired"}[step], nil)
		case string:
			_, _ = io.WriteString(w, step)
			w.(http.Flusher).Flush()
		case time.Duration:
			if !sleep(r.Context(), step) {
				return
			}
		}
	}
}

func newFeedNodes(t *testing.T, scripts ...[]any) (*feedNodes, *Client) {
	n := &feedNodes{scripts: scripts, start: time.Now()}
	return n, newClient(t, Options{
		Endpoints:        []string{"a:1", "b:1"},
		DisableRing:      true,
		MaxResponseBytes: 100 << 10,
		HTTPClient:       httptest.NewTestServer(t, n).Client(),
	})
}

func putLine(key, value string) string {
	return fmt.Sprintf(`{"type":"put","key":%q,"context":"c","etag":"e","encoding":"utf-8","value":%q}`+"\n",
		key, value)
}

func checkpointLine(cursor string) string {
	return `{"type":"checkpoint","cursor":"` + cursor + "\"}\n"
}

func errorEventLine(status int, slug string) string {
	return fmt.Sprintf(`{"type":"error","error":{"type":"/problems/%s","status":%d}}`+"\n", slug, status)
}

// describeFeed returns a short form of each event, and the error that ended the feed.
func describeFeed(ctx context.Context, c *Client, o *ChangesOptions) (events []string, _ error) {
	for e, err := range c.Changes(ctx, "b", o) {
		if err != nil {
			return events, err
		}

		text := strings.TrimSpace(string(e.Type) + " " + e.Key)
		if e.Value != nil {
			text += fmt.Sprintf("=%.10s/%d", e.Value.Data, len(e.Value.Siblings))
		}
		if e.Checkpoint != nil {
			text += fmt.Sprintf(" %.10s", e.Checkpoint.Cursor)
		}
		events = append(events, text)
	}

	return events, nil
}

func TestChangesResumesFromTheLastCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 5 * time.Second
		nodes, c := newFeedNodes(t,
			// The connection breaks in the middle of a checkpoint, which therefore does not count.
			[]any{
				`{"type":"snapshot_start"}` + "\n",
				pause,
				checkpointLine("c1"),
				putLine("k", "1"),
				strings.TrimSpace(checkpointLine("cut")),
			},
			[]any{
				putLine("k", strings.Repeat("2", 70<<10)),
				`{"type":"snapshot_end"}` + "\n",
				`{"type":"future"}` + "\n",
				pause,
				checkpointLine("c2"),
				forever,
			},
			[]any{forever},
			[]any{
				`{"type":"delete","key_base64":"/w=="}` + "\n",
				pause,
				checkpointLine("c3"),
				errorEventLine(503, "feed-unavailable"),
				forever,
			},
			[]any{502},
			[]any{checkpointLine(strings.Repeat("x", maxFeedQueryBytes)), errorEventLine(401, "unauthenticated")},
			[]any{errorEventLine(410, "cursor-expired")},
		)

		retries := 0
		events, err := describeFeed(t.Context(), c, &ChangesOptions{Prefix: "a&", OnRetry: func(error) { retries++ }})
		if want := []string{
			"snapshot_start", "checkpoint c1", "put k=1/0", "put k=2222222222/0", "snapshot_end",
			"checkpoint c2", "delete \xff", "checkpoint c3", "checkpoint xxxxxxxxxx",
		}; !slices.Equal(events, want) || !errors.Is(err, ErrCursorExpired) || retries != 6 {
			t.Errorf("got %q and %v after %d retries, want %q", events, err, retries, want)
		}

		if want := []string{
			"0s a:1 GET prefix=a%26",
			"5s b:1 GET prefix=a%26&since=c1",
			"30s a:1 GET prefix=a%26&since=c2",
			"36s b:1 GET prefix=a%26&since=c2",
			"41s a:1 GET prefix=a%26&since=c3",
			"41s b:1 GET prefix=a%26&since=c3",
			`41s a:1 POST prefix=a%26{"since":"xxxxxxxxxx`,
		}; !slices.Equal(nodes.requests, want) {
			t.Errorf("requests:\n%s", strings.Join(nodes.requests, "\n"))
		}
	})
}

func TestChangesBacksOff(t *testing.T) {
	for _, script := range [][]any{
		{503}, {500}, {checkpointLine("c")}, {checkpointLine("c"), errorEventLine(503, "not-ready")},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes, c := newFeedNodes(t, script)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := describeFeed(ctx, c, nil)
			if n := len(nodes.requests); err != context.DeadlineExceeded || n < 30 || n > 70 {
				t.Errorf("%v: %d requests in a minute, and then %v", script, n, err)
			}
		})
	}
}

func TestChangesEndsWithFinalErrors(t *testing.T) {
	for want, script := range map[string][]any{
		"HTTP 401":         {401},
		"HTTP 403":         {errorEventLine(403, "forbidden")},
		"HTTP 409":         {409},
		"HTTP 410":         {410},
		"too large":        {putLine("k", strings.Repeat("v", 100<<10))},
		"malformed":        {"<html>\n"},
		"has no cursor":    {`{"type":"checkpoint"}` + "\n"},
		"value is missing": {`{"type":"put","key":"k"}` + "\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes, c := newFeedNodes(t, script)
			events, err := describeFeed(t.Context(), c, nil)
			if len(events) > 0 || !strings.Contains(fmt.Sprint(err), want) ||
				len(nodes.requests) != 1 || errors.Is(err, ErrCursorExpired) != (want == "HTTP 410") {
				t.Errorf("got %q and %v after %d requests, want %s", events, err, len(nodes.requests), want)
			}
		})
	}
}

// A rejected certificate may have been renewed since the connection was opened, so it gets a second
// attempt, but no more.
func TestChangesWithARejectedCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := newFeedNodes(t, []any{401}, []any{401}, []any{403})
		c.opts.TLS = &tls.Config{}
		if _, err := describeFeed(t.Context(), c, nil); !isUnauthenticated(err) || len(nodes.requests) != 2 {
			t.Errorf("got %v after the requests %q", err, nodes.requests)
		}
	})
}

func TestChangesWithASlowCallerAndClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := newFeedNodes(t, []any{checkpointLine("1"), time.Second, checkpointLine("2"), forever})
		time.AfterFunc(4*feedIdleTimeout+time.Second, c.Close)
		var last error
		for _, last = range c.Changes(t.Context(), "b", &ChangesOptions{Since: SinceNow}) {
			time.Sleep(2 * feedIdleTimeout)
		}
		if last != ErrClosed || len(nodes.requests) != 1 {
			t.Errorf("got %v after the requests %q", last, nodes.requests)
		}
	})
}

func TestChangesWithSiblings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		siblings := fakeSiblings("c", []fakeSibling{{dot: 1, data: []byte("old")}, {dot: 2, data: []byte("new")}})
		_, c := newFeedNodes(t, []any{
			`{"type":"put","key":"k",` + string(siblings[1:]) + "\n", errorEventLine(403, "forbidden"),
		})
		unresolved, _ := describeFeed(t.Context(), c, &ChangesOptions{Resolve: KeepSiblings})
		resolved, _ := describeFeed(t.Context(), c, &ChangesOptions{Resolve: LatestModified})
		if got := fmt.Sprint(unresolved, resolved); got != "[put k=/2] [put k=new/2]" {
			t.Error(got)
		}
	})
}

func TestChangesReportsSiblingsAndContinues(t *testing.T) {
	const conflict = `{"type":"put","key":"k","siblings":[{"encoding":"utf-8","value":"a"},{"encoding":"utf-8",` +
		`"value":"b"}]}` + "\n"
	_, c := newFeedNodes(t, []any{conflict, putLine("z", "1"), errorEventLine(410, "cursor-expired")})
	var got []string
	for e, err := range c.Changes(t.Context(), "b", nil) {
		if _, siblings := Siblings(err); e.Type == FeedPut {
			got = append(got, fmt.Sprintf("%s value=%t siblings=%t", e.Key, e.Value != nil, siblings))
		}
	}

	if want := []string{"k value=false siblings=true", "z value=true siblings=false"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
