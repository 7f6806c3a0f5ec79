package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// Options specifies the directory of a node's certificate and the requirements that the certificate
// must meet.
type Options struct {
	Dir string
	// Level must be Accept or higher.
	Level Level
	// Name is the node's name. If it is empty, the name is taken from the certificate.
	Name string
	// NodeNames holds patterns for the common names and DNS names that identify node certificates.
	// In a pattern, * matches any characters except a dot. If NodeNames is empty, node certificates
	// are identified by the role [Node].
	NodeNames []string
	// PublicDir is the directory of a second certificate, which the node shows to clients that
	// connect to one of its names. It may be empty.
	PublicDir string
}

// Source holds a node's certificate, its key and its trusted CAs, as last loaded from the
// certificate directory. It is safe for concurrent use.
type Source struct {
	opts    Options
	current atomic.Pointer[bundle]
	public  atomic.Pointer[bundle] // nil without Options.PublicDir
}

// bundle is a consistent snapshot of the certificate directory.
type bundle struct {
	text  []byte // concatenated contents of the files
	pair  tls.Certificate
	cas   []*x509.Certificate // the contents of ca.crt
	roots *x509.CertPool
	names []string
	chain []*x509.Certificate // from the certificate to its root CA
}

// Load reads a node's certificate directory. It returns an error for a certificate that other nodes
// would reject.
func Load(o Options) (*Source, error) {
	s := &Source{opts: o}
	s.current.Store(&bundle{})
	if _, err := s.Reload(); err != nil {
		return nil, err
	}
	if o.Name == "" {
		s.opts.Name = s.current.Load().names[0]
	}

	return s, nil
}

// Level returns the configured security level, or [Off] if s is nil.
func (s *Source) Level() Level {
	if s == nil {
		return Off
	}
	return s.opts.Level
}

// Name returns the node's name.
func (s *Source) Name() string { return s.opts.Name }

// Certificate returns the node's certificate. The pointer changes whenever a reload finds changed
// files.
func (s *Source) Certificate() *x509.Certificate { return s.current.Load().pair.Leaf }

// Chain returns the node's certificate, its intermediates and its root CA, in that order.
func (s *Source) Chain() []*x509.Certificate { return s.current.Load().chain }

// CAs returns the certificates in the node's ca.crt. The caller must not modify the result.
func (s *Source) CAs() []*x509.Certificate { return s.current.Load().cas }

// Reload rereads the files and reports whether they changed. It compares file contents, so it
// detects any kind of replacement, including swapped symbolic links. If a directory is invalid,
// Reload returns an error and the files that were last loaded from that directory remain in use.
func (s *Source) Reload() (changed bool, err error) {
	changed, err = s.reloadNode()
	if err != nil {
		err = fmt.Errorf("certs_dir must contain a node's ca.crt, tls.crt and tls.key: %w", err)
	}

	publicChanged, publicErr := s.reloadPublic()
	if publicErr != nil {
		publicErr = fmt.Errorf("public_certs_dir must contain a server's tls.crt and tls.key: %w", publicErr)
	}
	return changed || publicChanged, errors.Join(err, publicErr)
}

func (s *Source) reloadNode() (changed bool, err error) {
	ca, err := os.ReadFile(filepath.Join(s.opts.Dir, CAFile))
	if err != nil {
		return false, err
	}

	b, err := loadBundle(s.opts.Dir, ca, s.current.Load())
	if b == nil {
		return false, err
	}

	b.names = s.nodeNames(b.chain[0])
	if err = s.checkName(b); err == nil {
		err = b.verifyNode()
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", filepath.Join(s.opts.Dir, CertFile), err)
	}

	s.current.Store(b)
	return true, nil
}

// loadBundle reads the certificate and key in dir. ca is the content of the directory's ca.crt, or
// nil if it has none. The result is nil if the files are the same as in previous, which may be nil.
func loadBundle(dir string, ca []byte, previous *bundle) (*bundle, error) {
	in := func(name string) string { return filepath.Join(dir, name) }
	cert, certErr := os.ReadFile(in(CertFile))
	key, keyErr := readKey(in(KeyFile))
	if err := errors.Join(certErr, keyErr); err != nil {
		return nil, err
	}

	b := &bundle{text: slices.Concat(ca, cert, key)}
	if previous != nil && bytes.Equal(b.text, previous.text) {
		return nil, nil
	}

	var err error
	if ca != nil {
		cas, err := parse(in(CAFile), ca)
		if err != nil {
			return nil, err
		}
		b.cas, b.roots = cas, Pool(cas)
	}

	if b.chain, err = parse(in(CertFile), cert); err != nil {
		return nil, err
	}
	if bytes.Contains(key, []byte("ENCRYPTED")) {
		return nil, fmt.Errorf(
			"%s is protected by a passphrase: remove the passphrase, for example with openssl pkey",
			in(KeyFile))
	}
	if b.pair, err = tls.X509KeyPair(cert, key); err != nil {
		return nil, fmt.Errorf("%s does not match the first certificate in %s: %w", in(KeyFile), CertFile, err)
	}

	return b, nil
}

// checkName returns an error if the certificate in b does not identify this node.
func (s *Source) checkName(b *bundle) error {
	leaf := b.chain[0]
	isWildcard := func(name string) bool { return strings.HasPrefix(name, "*") }
	switch {
	case RoleOf(leaf) == Client:
		return fmt.Errorf("certificate belongs to client %s: issue a node certificate with starling cert node",
			leaf.Subject.CommonName)
	case len(b.names) == 0 && slices.ContainsFunc(subjectNames(leaf), isWildcard):
		return fmt.Errorf(
			"certificate is for %q, and a wildcard name does not identify a node: give each node a certificate with "+
				"its own name that matches node_names, and put the wildcard certificate in public_certs_dir",
			subjectNames(leaf))
	case len(b.names) == 0:
		return fmt.Errorf(
			"certificate is for %q, which includes no node name: set node_names to patterns that match the full "+
				"names of all nodes and nothing else (* does not match a dot)",
			subjectNames(leaf))
	case s.opts.Name != "" && !slices.Contains(b.names, s.opts.Name):
		return fmt.Errorf("certificate belongs to node %s, but this node is named %s", b.names[0], s.opts.Name)
	}

	return nil
}

// verifyNode checks that other nodes would accept the certificate in b on both ends of a
// connection. On success it completes b.chain up to the root CA.
func (b *bundle) verifyNode() error {
	chain, err := verify(b.chain, b.roots, x509.ExtKeyUsageServerAuth)
	if err == nil {
		_, err = verify(b.chain, b.roots, x509.ExtKeyUsageClientAuth)
	}

	var invalid x509.CertificateInvalidError
	switch {
	case err == nil:
		b.chain = chain
		return nil
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Errorf(
			"certificate %q is valid only from %s to %s: renew it, or correct this machine's clock",
			invalid.Cert.Subject.CommonName, invalid.Cert.NotBefore.Format(time.RFC3339),
			invalid.Cert.NotAfter.Format(time.RFC3339))
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
		return errors.New(
			"a node certificate and its CAs must allow both serverAuth and clientAuth: " +
				"a certificate that lacks clientAuth can be used only in public_certs_dir")
	}

	return fmt.Errorf("certificate must be followed by any intermediates up to a valid CA in %s: %w", CAFile, err)
}

// readKey reads a private key and rejects it if it is accessible to all users. Group access is
// allowed, because mounted secrets rely on it when the process does not run as root.
func readKey(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err == nil && info.Mode().Perm()&0o007 != 0 && runtime.GOOS != "windows" {
		return nil, fmt.Errorf(
			"private key %s is accessible to all users (mode %04o): run chmod 600 on it, or mount it with mode 0440",
			path, info.Mode().Perm())
	}
	return os.ReadFile(path)
}

func subjectNames(c *x509.Certificate) []string {
	if c.Subject.CommonName == "" {
		return c.DNSNames
	}
	return slices.Compact(append([]string{c.Subject.CommonName}, c.DNSNames...))
}

// nodeNames returns the node names that c may authenticate as. The result is empty if c is not a
// node certificate.
func (s *Source) nodeNames(c *x509.Certificate) (names []string) {
	role := RoleOf(c)
	candidates := subjectNames(c)
	switch {
	case role == Client:
		return nil
	case role == Node && len(s.opts.NodeNames) == 0:
		return []string{c.Subject.CommonName}
	case role == Node:
		candidates = []string{c.Subject.CommonName} // ignore the DNS names, which may be shared with other nodes
	}

	for _, name := range candidates {
		if validName.MatchString(firstLabel(name)) &&
			slices.ContainsFunc(s.opts.NodeNames, func(pattern string) bool { return matches(pattern, name) }) {
			if role != Node {
				names = append(names, firstLabel(name))
			}
			names = append(names, name)
		}
	}

	return names
}

func firstLabel(name string) string {
	label, _, _ := strings.Cut(name, ".")
	return label
}

// matches reports whether name matches pattern. Each dot-separated label is matched separately.
func matches(pattern, name string) bool {
	return slices.EqualFunc(strings.Split(pattern, "."), strings.Split(name, "."), func(pattern, label string) bool {
		ok, _ := path.Match(pattern, label) // a malformed pattern matches nothing
		return ok
	})
}

// ClientPort returns the TLS configuration for a port that serves clients, using the given ALPN
// protocols. A client may present a certificate, but it is not verified until [Peer.Verify] is
// called. This allows the server to respond to an invalid certificate with an explanation instead
// of a failed handshake.
func (s *Source) ClientPort(protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			return &tls.Config{
				MinVersion:                  tls.VersionTLS13,
				NextProtos:                  protocols,
				Certificates:                []tls.Certificate{s.bundleFor(requestedHost(hello)).pair},
				ClientAuth:                  tls.RequestClientCert,
				ClientCAs:                   s.current.Load().roots,
				DynamicRecordSizingDisabled: true,
			}, nil
		},
	}
}

// MutualHandshake performs a mutual TLS handshake between two nodes, subject to the deadline of
// conn. It fails unless the remote end presents a valid node certificate. If the remote end
// presented any certificate, peer is returned even on error, so that the caller can report which
// certificate was rejected.
func (s *Source) MutualHandshake(conn net.Conn, dialled bool) (_ *tls.Conn, peer *Peer, err error) {
	b := s.current.Load()
	config := &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		Certificates:                []tls.Certificate{b.pair},
		ClientAuth:                  tls.RequireAnyClientCert,
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
		// Node addresses can change, so nodes are identified by name. VerifyConnection replaces the
		// standard verification, which would check the address.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			peer = s.Peer(state)
			if peer == nil {
				return errors.New("peer presented no certificate")
			}
			if err := peer.Verify(); err != nil {
				return err
			}
			if len(peer.nodes) == 0 {
				return fmt.Errorf("certificate of %s is not a node certificate", peer)
			}

			return nil
		},
	}

	end := tls.Server
	if dialled {
		end = tls.Client
	}

	secure := end(conn, config)
	err = secure.Handshake()
	return secure, peer, err
}

// SniffedConn is a connection whose first byte has been inspected. The first Read still returns
// that byte.
type SniffedConn struct {
	net.Conn
	// TLS is true if the first byte starts a TLS handshake.
	TLS   bool
	first []byte
}

// Sniff waits for the first byte of a connection and detects whether it starts a TLS handshake.
// This allows one port to serve both TLS and unencrypted traffic.
func Sniff(conn net.Conn) (*SniffedConn, error) {
	const handshakeRecord = 22 // RFC 8446, section 5.1
	first := make([]byte, 1)
	if _, err := io.ReadFull(conn, first); err != nil {
		return nil, err
	}
	return &SniffedConn{Conn: conn, TLS: first[0] == handshakeRecord, first: first}, nil
}

// Read implements [net.Conn].
func (c *SniffedConn) Read(b []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.first)
	c.first = c.first[n:]
	return n, nil
}
