//go:build deployment && linux

package deploy

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// httpClient is a plain HTTP client. Unlike package client, it does not hide failures by retrying.
type httpClient struct {
	http.Client
	token string
}

// newHTTPClient returns a client that trusts the given PEM certificates for a host.
func newHTTPClient(ca, host, token string) *httpClient {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(ca))
	transport := &http.Transport{
		TLSClientConfig:     &tls.Config{RootCAs: roots, ServerName: host},
		MaxIdleConnsPerHost: writers,
	}
	return &httpClient{http.Client{Transport: transport, Timeout: time.Minute}, token}
}

// do returns the body of a response, and an error unless its status is 2xx.
func (w *httpClient) do(method, url, body string) (string, error) {
	req := must(http.NewRequest(method, url, strings.NewReader(body)))
	if w.token != "" {
		req.Header.Set("Authorization", "Bearer "+w.token)
	}
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}

	resp, err := w.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	response, err := io.ReadAll(resp.Body)
	if resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, url, resp.Status, response)
	}
	return string(response), err
}

const writers, keysPerWriter = 4, 500

// startLoad starts writers that put their keys in turn, and read a random one after each put. Any
// failed request or stale read fails the test. finish stops the load, and reads all keys from all
// their owners.
func startLoad(t *testing.T, w *httpClient, endpoint func() string) (finish func()) {
	var requests atomic.Int64
	send := func(method, key, body, want string) {
		requests.Add(1)
		if got, err := w.do(method, endpoint()+"/v1/buckets/load/keys/"+key, body); err != nil || got != want {
			t.Errorf("%s: %s %s: got %q, want %q: %v", time.Now().Format(time.StampMilli), method, key, got, want, err)
		}
	}

	var finishing atomic.Bool
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			key := func(n int) string { return fmt.Sprintf("%d-%d", writer, n%keysPerWriter) }
			values := map[string]string{}
			for n := 0; !finishing.Load() && !t.Failed(); n++ {
				values[key(n)] = fmt.Sprint("value ", n)
				send("PUT", key(n), values[key(n)], "")
				other := key(rand.N(n + 1))
				send("GET", other, "", values[other])
				time.Sleep(25 * time.Millisecond)
			}

			for key, value := range values {
				if !t.Failed() {
					send("GET", key+"?consistency=all&sloppy=false", "", value)
				}
			}
		})
	}

	return sync.OnceFunc(func() {
		finishing.Store(true)
		running.Wait()
		t.Logf("the load made %d requests", requests.Load())
	})
}

// startHAProxy runs HAProxy with the configuration of deploy/haproxy, and returns its URL. Each
// server is an address, perhaps with options.
func startHAProxy(t *testing.T, listen string, servers []string) string {
	var lines string
	for i, server := range servers {
		lines += fmt.Sprintf("    server n%d %s\n", i+1, server)
	}

	config := strings.Replace(read(root+"/deploy/haproxy/haproxy.cfg"), "127.0.0.1:4600", listen, 1)
	config = regexp.MustCompile(`(?m)(^    server .*\n)+`).ReplaceAllLiteralString(config, lines)

	start(t, "haproxy", exec.Command("haproxy", "-db", "-n", "200", "-f", write(t.TempDir()+"/haproxy.cfg", config)))
	await(t, "ready", "curl", "-sSf", "http://"+listen+"/readyz")
	return "http://" + listen
}
