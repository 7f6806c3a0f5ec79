// Package certstest provides tests with a CA in a temporary directory.
package certstest

import (
	"crypto/tls"
	"path/filepath"
	"testing"
	"time"

	"starling/internal/certs"
)

// Lifetime is the validity period of issued certificates. The CA is valid ten times as long.
const Lifetime = 365 * 24 * time.Hour

// CA wraps a [certs.Authority] with helpers that fail the test on error.
type CA struct {
	*certs.Authority
	Dir string
	t   testing.TB
}

// New creates a CA.
func New(t testing.TB) *CA {
	ca := &CA{Dir: t.TempDir(), t: t}
	var err error
	ca.Authority, err = certs.NewAuthority(ca.Dir, 10*Lifetime)
	ca.check(err)
	return ca
}

func (ca *CA) check(err error) {
	ca.t.Helper()
	if err != nil {
		ca.t.Fatal(err)
	}
}

// Make issues or renews a certificate, and returns its directory.
func (ca *CA) Make(role certs.Role, name string, hosts ...string) string {
	_, err := ca.Issue(certs.Request{Role: role, Name: name, Hosts: hosts, Lifetime: Lifetime})
	ca.check(err)
	return filepath.Join(ca.Dir, name)
}

// Node issues and loads the certificate of a node.
func (ca *CA) Node(name string, level certs.Level) *certs.Source {
	s, err := certs.Load(certs.Options{Dir: ca.Make(certs.Node, name), Level: level})
	ca.check(err)
	return s
}

// Client returns a client TLS configuration that trusts the CA. If user is not empty, the
// configuration includes a newly issued certificate for that user.
func (ca *CA) Client(user string) *tls.Config {
	cas, err := certs.Read(filepath.Join(ca.Dir, certs.CAFile))
	ca.check(err)
	config := &tls.Config{RootCAs: certs.Pool(cas), ServerName: "localhost"}
	if user != "" {
		dir := ca.Make(certs.Client, user)
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, certs.CertFile), filepath.Join(dir, certs.KeyFile))
		ca.check(err)
		config.Certificates = []tls.Certificate{pair}
	}

	return config
}
