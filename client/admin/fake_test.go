package admin

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"starling/client"
)

// documentServer serves a JSON document or a problem for each path, and records the requests.
type documentServer struct {
	responses map[string]string // by "METHOD escaped-path"
	requests  []string
}

func (d *documentServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path := r.Method + " " + r.URL.EscapedPath()
	d.requests = append(d.requests, path+"?"+r.URL.RawQuery)
	body, ok := d.responses[path]
	if !ok {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"type":"/problems/no-such-node","detail":"D no-such-node"}`)
		return
	}

	w.Header().Set("Content-Type", "application/json")
	if r.Method == http.MethodPost {
		w.WriteHeader(http.StatusAccepted)
	}
	_, _ = w.Write([]byte(body))
}

func documentsClient(t *testing.T, d *documentServer) (c *Client, address string) {
	t.Helper()
	srv := httptest.NewServer(d)
	t.Cleanup(srv.Close)
	return newClient(t, client.Options{
		Endpoints:   []string{srv.URL},
		DisableRing: true,
	}), strings.TrimPrefix(srv.URL, "http://")
}

// newClient returns a client that is closed when the test ends.
func newClient(t *testing.T, o client.Options) *Client {
	t.Helper()
	c, err := client.New(o)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(c.Close)
	return New(c)
}

// These are the scripted outcomes of an attempt.
var (
	errDial  = &net.OpError{Op: "dial", Err: errors.New("refused")}
	errReset = &net.OpError{Op: "read", Err: errors.New("reset")}
)

func reply(status int, contentType, body string) *http.Response {
	h := http.Header{"Content-Type": {contentType}}
	return &http.Response{StatusCode: status, Header: h, Body: io.NopCloser(strings.NewReader(body)), ContentLength: -1}
}

func plain503() *http.Response {
	return reply(503, "application/problem+json", `{"type":"/problems/x"}`)
}

// sent is one attempt as the scriptedTransport received it.
type sent struct{ host, body string }

// scriptedTransport returns one scripted outcome per attempt, repeats the last one indefinitely,
// and records the attempts.
type scriptedTransport struct {
	sent     []sent
	outcomes []any // each a response function or an error
}

func (s *scriptedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	s.sent = append(s.sent, sent{r.URL.Host, string(body)})

	outcome := s.outcomes[min(len(s.sent), len(s.outcomes))-1]
	if err, ok := outcome.(error); ok {
		return nil, err
	}
	return outcome.(func() *http.Response)(), nil
}

func (s *scriptedTransport) client(t *testing.T, o client.Options) *Client {
	o.HTTPClient = &http.Client{Transport: s}
	o.DisableRing = true
	return newClient(t, o)
}
