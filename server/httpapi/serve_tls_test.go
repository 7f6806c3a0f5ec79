package httpapi

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"testing"
	"time"

	"starling/coordinator"
	"starling/internal/certs"
)

func TestHTTP1OverTLS(t *testing.T) {
	s := secure(t, certs.Require)
	request := "GET /v1/buckets/b/keys/k?timeout=50s HTTP/1.1\r\nHost: x\r\n" +
		s.user("reader", time.Hour, "read b") + "\r\n\r\n"

	started := make(chan struct{})
	ended := make(chan error, 1)
	s.kv.onGet = func(ctx context.Context, _ coordinator.GetRequest) (coordinator.GetResult, error) {
		if len(s.kv.gets) == 3 {
			close(started)
			<-ctx.Done()
			ended <- ctx.Err()
		}
		return coordinator.GetResult{Required: 2, Received: 2}, ctx.Err()
	}

	conn := tls.Client(s.dial(), s.ca.Client(""))
	if _, err := io.WriteString(conn, request+request+request); err != nil {
		t.Fatal(err)
	}

	in := bufio.NewReader(conn)
	s.receive(in, request).want(404)
	s.receive(in, request).want(404)
	<-started
	conn.Close()
	if err := <-ended; err != context.Canceled {
		t.Errorf("the request of a client that has gone ends with %v", err)
	}
}
