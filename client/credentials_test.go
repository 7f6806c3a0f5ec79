package client

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func writeTestFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// tokenNode accepts the tokens that start with its prefix, and grants every lease.
type tokenNode struct{ prefix, last atomic.Value }

func (n *tokenNode) RoundTrip(r *http.Request) (*http.Response, error) {
	token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	n.last.Store(token)
	switch {
	case !strings.HasPrefix(token, n.prefix.Load().(string)):
		return reply(401, "application/problem+json", `{"type":"/problems/unauthenticated","maybe_applied":false}`), nil
	case r.Method == http.MethodGet:
		return reply(404, "", "", headerContext, "c"), nil
	}

	return okResponse(), nil
}

func TestTokenFileIsReloaded(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	synctest.Test(t, func(t *testing.T) {
		var n tokenNode
		n.prefix.Store("a")
		writeTestFile(t, file, "a1\n")

		c := newClient(t, Options{
			Endpoints:   []string{"n:1"},
			TokenFile:   file,
			DisableRing: true,
			HTTPClient:  &http.Client{Transport: &n},
		})

		for _, step := range []struct {
			text, accepted string
			wait           time.Duration
			want           string
		}{
			{"a2\n", "a", reloadInterval, "a2"},
			{"", "a", reloadInterval, "a2"}, // truncated by the shell
			{"b1\n", "b", 0, "b1"},          // the old token is revoked at once
		} {
			writeTestFile(t, file, step.text)
			n.prefix.Store(step.accepted)
			time.Sleep(step.wait)
			put(t, c, "k")
			if n.last.Load() != step.want {
				t.Errorf("with %q in the file, the client sent %q", step.text, n.last.Load())
			}
		}

		lease, err := c.Lock(t.Context(), "b", "k", nil)
		if err != nil {
			t.Fatal(err)
		}

		first, extended := lease.Deadline()
		n.prefix.Store("c") // revoked before the new token is deployed
		time.Sleep(DefaultLeaseTTL / 2)
		writeTestFile(t, file, "c1")
		<-extended
		if second, _ := lease.Deadline(); lease.Context().Err() != nil || second.Sub(first) < DefaultLeaseTTL/2 {
			t.Errorf("the deadline moved by %v; lease: %v", second.Sub(first), lease.Context().Err())
		}

		deadline, _ := lease.Deadline()
		n.prefix.Store("d")
		<-lease.Context().Done()
		if time.Now().After(deadline) {
			t.Errorf("without a valid token, the lease was lost %v after its deadline", time.Since(deadline))
		}
	})
}

// selfSigned returns a certificate for the loopback address that is its own CA.
func selfSigned(t *testing.T) tls.Certificate {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}

	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: rand.Text()},
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}

	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}
}

// The node and the client both move to a new CA while the client runs.
func TestCertsDirIsReloaded(t *testing.T) {
	var config atomic.Pointer[tls.Config]
	dir := t.TempDir()
	rotate := func() {
		node, user := selfSigned(t), selfSigned(t)
		key, err := x509.MarshalPKCS8PrivateKey(user.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}

		for name, block := range map[string]*pem.Block{
			"ca.crt":  {Type: "CERTIFICATE", Bytes: node.Leaf.Raw},
			"tls.crt": {Type: "CERTIFICATE", Bytes: user.Leaf.Raw},
			"tls.key": {Type: "PRIVATE KEY", Bytes: key},
		} {
			writeTestFile(t, filepath.Join(dir, name), string(pem.EncodeToMemory(block)))
		}

		pool := x509.NewCertPool()
		pool.AddCert(user.Leaf)
		config.Store(&tls.Config{
			Certificates: []tls.Certificate{node},
			ClientCAs:    pool,
			ClientAuth:   tls.RequireAndVerifyClientCert,
		})
	}

	rotate()
	srv := httptest.NewUnstartedServer(newFakeStore())
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.TLS = &tls.Config{
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return config.Load(), nil },
	}

	srv.StartTLS()
	defer srv.Close()

	c := newClient(t, Options{
		Endpoints:      []string{srv.URL},
		CertsDir:       dir,
		DisableRing:    true,
		Backoff:        time.Millisecond,
		AttemptTimeout: time.Minute,
		Timeout:        time.Minute,
	})

	put(t, c, "before")
	for _, change := range []func(){
		rotate,
		func() { writeTestFile(t, filepath.Join(dir, "tls.key"), "half a key") },
		func() { _ = os.Remove(filepath.Join(dir, "tls.crt")) },
	} {
		c.reloadCredentials()
		change()
		srv.CloseClientConnections()
		put(t, c, "after")
	}

	c.reloadCredentials()
	put(t, c, "without a certificate file")
}

func TestOptionsFromEnv(t *testing.T) {
	t.Setenv("STARLING_ENDPOINT", " ")
	if _, err := FromEnv(); err == nil {
		t.Error("FromEnv succeeded without an endpoint")
	}

	for name, value := range map[string]string{
		"ENDPOINT":  "a:1, b:1,",
		"CERTS_DIR": "certs",
		"TOKEN":     "token\n",
		"USER":      "ada",
		"PASSWORD":  "secret",
	} {
		t.Setenv("STARLING_"+name, value)
	}

	o, err := OptionsFromEnv()
	if err != nil || len(o.Endpoints) != 2 || o.Endpoints[1] != "b:1" || o.CertsDir != "certs" ||
		o.Token != "token" || o.User != "ada" || o.Password != "secret" {
		t.Errorf("got %+v and %v", o, err)
	}
}
