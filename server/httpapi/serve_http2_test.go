package httpapi

import (
	"io"
	"net/http"
	"sync"
	"testing"

	"starling/internal/certs"
)

func TestBurstOfOpenStreamsIsServed(t *testing.T) {
	s := secure(t, certs.Require)
	transport := s.http.Transport.(*http.Transport).Clone()
	transport.MaxConnsPerHost = 1
	transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1}
	defer transport.CloseIdleConnections()

	// The small window keeps all streams open until their responses are read.
	var started, finished sync.WaitGroup
	started.Add(maxStreams / 2)
	for range maxStreams / 2 {
		finished.Go(func() {
			req, _ := http.NewRequest("GET", "https://"+s.addr+"/healthz", nil)
			resp, err := transport.RoundTrip(req)
			started.Done()
			if err != nil {
				t.Error(err)
				return
			}
			defer resp.Body.Close()

			started.Wait()
			if _, err := io.ReadAll(resp.Body); err != nil || resp.ProtoMajor != 2 {
				t.Errorf("got %s and the error %v, want a complete HTTP/2 response", resp.Proto, err)
			}
		})
	}
	finished.Wait()
}
