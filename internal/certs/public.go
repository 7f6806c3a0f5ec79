package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
)

// PublicChain returns the certificate in [Options].PublicDir followed by its known issuers, or nil
// if the node has no public certificate.
func (s *Source) PublicChain() []*x509.Certificate {
	if b := s.public.Load(); b != nil {
		return b.chain
	}
	return nil
}

// Covers reports whether a client that connects to host, a DNS name or an IP address, is shown a
// certificate for that host.
func (s *Source) Covers(host string) bool {
	return s.bundleFor(host).pair.Leaf.VerifyHostname(host) == nil
}

// bundleFor returns the public certificate if it is valid for host, and otherwise the node's own.
func (s *Source) bundleFor(host string) *bundle {
	if b := s.public.Load(); b != nil && b.pair.Leaf.VerifyHostname(host) == nil {
		return b
	}
	return s.current.Load()
}

// requestedHost returns the host that a client has connected to. A client that connects to an IP
// address sends no server name (RFC 6066, section 3).
func requestedHost(hello *tls.ClientHelloInfo) string {
	if hello.ServerName != "" {
		return hello.ServerName
	}
	host, _, _ := net.SplitHostPort(hello.Conn.LocalAddr().String())
	return host
}

// reloadPublic rereads the public certificate. It accepts an expired certificate and an unknown
// issuer, because only clients verify this certificate, and the node must still be able to start.
func (s *Source) reloadPublic() (changed bool, err error) {
	dir := s.opts.PublicDir
	if dir == "" {
		return false, nil
	}

	ca, err := os.ReadFile(filepath.Join(dir, CAFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	if len(ca) == 0 {
		ca = nil // A Kubernetes secret has an empty ca.crt if the issuer did not supply its root.
	}

	b, err := loadBundle(dir, ca, s.public.Load())
	if b == nil {
		return false, err
	}

	switch leaf, path := b.chain[0], filepath.Join(dir, CertFile); {
	case len(Hosts(leaf)) == 0:
		return false, fmt.Errorf(
			"%s has no subject alternative names: issue a certificate for the hosts that clients use", path)
	case len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) &&
		!slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny):
		return false, fmt.Errorf("%s does not allow serverAuth: issue a server certificate", path)
	}

	// Find the root CA if possible, so that its expiry is reported too. Without ca.crt, b.roots is
	// nil and the system's CAs are used.
	if chain, err := verify(b.chain, b.roots, x509.ExtKeyUsageServerAuth); err == nil {
		b.chain = chain
	}

	s.public.Store(b)
	return true, nil
}
