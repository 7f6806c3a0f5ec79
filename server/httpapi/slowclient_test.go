package httpapi

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/internal/certs"
	"starling/internal/waittest"
	"starling/server/httpapi/gate"
)

// The source of these tests is docs/design/admission.md, "Slow and idle clients".

// stallingRequests holds requests whose client sends nothing more, and reads nothing.
var stallingRequests = map[string]string{
	"put":         "PUT " + testKey + " HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n",
	"chunked get": "GET " + testKey + " HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n",
	"batch": "POST /v1/buckets/b/batch HTTP/1.1\r\nHost: x\r\n" +
		"Content-Type: application/json\r\nContent-Length: 9\r\n\r\n",
	"backup":       "POST /v1/backup-jobs HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n",
	"unread get":   "GET " + testKey + " HTTP/1.1\r\nHost: x\r\n\r\n",
	"unread ring":  "GET /v1/ring HTTP/1.1\r\nHost: x\r\n\r\n",
	"unread file":  "GET /openapi.yaml HTTP/1.1\r\nHost: x\r\n\r\n",
	"probe's body": "GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n",
	"header":       "GET /hea",
}

// overPipes runs a test in virtual time. send writes a request to a new connection.
func overPipes(t *testing.T, o func() Options, test func(t *testing.T, send func(string) io.Reader)) {
	synctest.Test(t, func(t *testing.T) {
		o := o()
		o.KV = &memoryKV{now: time.Now}
		p, stop, served := bubble(t, o)

		test(t, func(request string) io.Reader {
			conn, _ := p.dial()
			_, _ = io.WriteString(conn, request) // The server may have closed the connection.
			synctest.Wait()
			return conn
		})

		stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute) // net/http lingers before it closes a connection.
	})
}

func wantStatusOn(t *testing.T, conn io.Reader, want int) {
	t.Helper()
	if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || resp.StatusCode != want {
		t.Errorf("got the response %v and the error %v, want status %d", resp, err, want)
	}
}

func TestStalledConnectionsLockNobodyOut(t *testing.T) {
	small := func() Options { return Options{MaxConnections: 16, Node: gate.Node{Admission: limits(8, 0)}} }
	for name, request := range stallingRequests {
		t.Run(name, func(t *testing.T) {
			overPipes(t, small, func(t *testing.T, send func(string) io.Reader) {
				for range 2 * maxOverLimit {
					send(request)
				}
				time.Sleep(time.Second / 2)

				wantStatusOn(t, send(probe), 200)
				wantStatusOn(t, send("GET /v1/buckets/other/keys/k HTTP/1.1\r\nHost: x\r\n\r\n"), 404)
			})
		})
	}
}

func TestEvictedUploadMayBeRetried(t *testing.T) {
	oneSlot := func() Options { return Options{Node: gate.Node{Admission: limits(1, 0)}} }
	overPipes(t, oneSlot, func(t *testing.T, send func(string) io.Reader) {
		stalled := send(stallingRequests["put"] + "part")
		time.Sleep(time.Second)

		wantStatusOn(t, send(stallingRequests["unread get"]), 404)
		wantStatusOn(t, stalled, 503)
	})
}

func TestUnfinishedLargeHeadersAreLimited(t *testing.T) {
	header := "GET /healthz HTTP/1.1\r\nHost: x\r\n" + strings.Repeat("a:b\r\n", 400)
	small := func() Options { return Options{MaxConnections: 100} }
	overPipes(t, small, func(t *testing.T, send func(string) io.Reader) {
		oldest, start := send(header), time.Now()
		for range minCostly {
			send(header)
		}

		if _, err := io.ReadAll(oldest); err != nil || time.Since(start) >= readHeaderTimeout {
			t.Errorf("the oldest connection ended after %v with %v", time.Since(start), err)
		}
		wantStatusOn(t, send(header+"\r\n"), 200)
	})
}

// leaveUnread sends n requests over HTTP/2, and accepts only one byte of each response.
func (s *secured) leaveUnread(n int, path, authorization string) {
	transport := s.http.Transport.(*http.Transport).Clone()
	transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1}
	s.t.Cleanup(transport.CloseIdleConnections)

	for range n {
		req, _ := http.NewRequest("GET", "https://"+s.addr+path, nil)
		req.Header.Set("Authorization", strings.TrimPrefix(authorization, "Authorization: "))
		if resp, err := transport.RoundTrip(req); err == nil {
			s.t.Cleanup(func() { _ = resp.Body.Close() })
		}
	}
}

func TestProbesSurviveUnreadStreams(t *testing.T) {
	const budget = 4 << 20
	s := secure(t, certs.Require, func(o *Options) { o.Admission = admit.New(admit.Options{Bytes: 2 * budget}) })

	s.leaveUnread(2*budget/streamBytes, "/healthz", "")
	s.ask("GET", "/readyz", "").want(200)
}

func TestTopNamesTheUserOfUnreadResponses(t *testing.T) {
	s := secure(t, certs.Require)
	operator := s.user("operator", time.Hour, "operate")
	s.leaveUnread(3, testKey, s.user("eve", time.Hour, "read b"))

	waittest.Eventually(t, "top names the user", func() bool {
		var doc admin.Top
		s.ask("GET", "/v1/top", "", operator).want(200).decode(&doc)
		return len(doc.Users) > 0 && doc.Users[0].User == "eve" && doc.Users[0].Slow == 3
	})
}
