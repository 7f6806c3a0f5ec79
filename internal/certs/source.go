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
}

// Source holds a node's certificate, its key and its trusted CAs, as last loaded from the
// certificate directory. It is safe for concurrent use.
type Source struct {
	opts    Options
	current atomic.Pointer[bundle]
}

// bundle is a consistent snapshot of the certificate directory.
type bundle struct {
	text    []byte // concatenated contents of the three files
	pair    tls.Certificate
	roots   *x509.CertPool
	names   []string
	expires time.Time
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

// Expires returns the earliest expiry time in the chain from the node's certificate to its CA.
func (s *Source) Expires() time.Time { return s.current.Load().expires }

// Reload rereads the files and reports whether they changed. It compares file contents, so it
// detects any kind of replacement, including swapped symbolic links. On error, the previously
// loaded files remain in use.
func (s *Source) Reload() (changed bool, err error) {
	in := func(name string) string { return filepath.Join(s.opts.Dir, name) }
	ca, caErr := os.ReadFile(in(CAFile))
	cert, certErr := os.ReadFile(in(CertFile))
	key, keyErr := readKey(in(KeyFile))
	if err := errors.Join(caErr, certErr, keyErr); err != nil {
		return false, err
	}
	b := &bundle{text: slices.Concat(ca, cert, key)}
	if bytes.Equal(b.text, s.current.Load().text) {
		return false, nil
	}
	cas, caErr := parse(in(CAFile), ca)
	chain, certErr := parse(in(CertFile), cert)
	if err := errors.Join(caErr, certErr); err != nil {
		return false, err
	}
	if bytes.Contains(key, []byte("ENCRYPTED")) {
		return false, fmt.Errorf("%s is protected by a passphrase: remove the passphrase, for example with openssl pkey", in(KeyFile))
	}
	if b.pair, err = tls.X509KeyPair(cert, key); err != nil {
		return false, fmt.Errorf("%s does not match the first certificate in %s: %w", in(KeyFile), CertFile, err)
	}
	b.roots, b.names = Pool(cas), s.nodeNames(chain[0])
	if err := s.check(b, chain); err != nil {
		return false, fmt.Errorf("%s: %w", in(CertFile), err)
	}
	s.current.Store(b)
	return true, nil
}

// check returns an error if chain is not a valid certificate for this node. On success it sets
// b.expires.
func (s *Source) check(b *bundle, chain []*x509.Certificate) (err error) {
	switch leaf := chain[0]; {
	case RoleOf(leaf) == Client:
		return fmt.Errorf("certificate belongs to client %s: issue a node certificate with starling cert node", leaf.Subject.CommonName)
	case len(b.names) == 0:
		return fmt.Errorf("certificate is for %q, which includes no node name: set node_names to patterns that match the full names of all nodes and nothing else (* does not match a dot)", subjectNames(leaf))
	case s.opts.Name != "" && !slices.Contains(b.names, s.opts.Name):
		return fmt.Errorf("certificate belongs to node %s, but this node is named %s", b.names[0], s.opts.Name)
	}
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if b.expires, err = verify(chain, b.roots, use); err != nil {
			return fmt.Errorf("certificate must be currently valid for both serverAuth and clientAuth, and be followed by any intermediates up to a CA in %s: %w", CAFile, err)
		}
	}
	return nil
}

// readKey reads a private key and rejects it if it is accessible to all users. Group access is
// allowed, because mounted secrets rely on it when the process does not run as root.
func readKey(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err == nil && info.Mode().Perm()&0o007 != 0 && runtime.GOOS != "windows" {
		return nil, fmt.Errorf("private key %s is accessible to all users (mode %04o): run chmod 600 on it, or mount it with mode 0440", path, info.Mode().Perm())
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
	role, candidates := RoleOf(c), subjectNames(c)
	switch {
	case role == Client:
		return nil
	case role == Node && len(s.opts.NodeNames) == 0:
		return []string{c.Subject.CommonName}
	case role == Node:
		candidates = []string{c.Subject.CommonName} // ignore the DNS names, which may be shared with other nodes
	}
	for _, name := range candidates {
		if validName.MatchString(firstLabel(name)) && slices.ContainsFunc(s.opts.NodeNames, func(pattern string) bool { return matches(pattern, name) }) {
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
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		b := s.current.Load()
		return &tls.Config{
			MinVersion: tls.VersionTLS13, NextProtos: protocols, Certificates: []tls.Certificate{b.pair},
			ClientAuth: tls.RequestClientCert, ClientCAs: b.roots, DynamicRecordSizingDisabled: true,
		}, nil
	}}
}

// MutualHandshake performs a mutual TLS handshake between two nodes, subject to the deadline of
// conn. It fails unless the remote end presents a valid node certificate. If the remote end
// presented any certificate, peer is returned even on error, so that the caller can report which
// certificate was rejected.
func (s *Source) MutualHandshake(conn net.Conn, dialled bool) (_ *tls.Conn, peer *Peer, err error) {
	b := s.current.Load()
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{b.pair}, ClientAuth: tls.RequireAnyClientCert,
		SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		// Node addresses can change, so nodes are identified by name. VerifyConnection replaces the
		// standard verification, which would check the address.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if peer = s.Peer(state); peer == nil {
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

// Peer holds the certificate presented by the remote end of a connection. It is safe for concurrent
// use.
type Peer struct {
	// Fingerprint is the [Fingerprint] of the peer's certificate.
	Fingerprint string

	source   *Source
	chain    []*x509.Certificate
	nodes    []string
	verified atomic.Pointer[verification]
}

// verification caches a successful verification of a chain against the CAs of a bundle. It is valid
// until the given time.
type verification struct {
	bundle *bundle
	until  time.Time
}

// Peer returns the remote end of a completed handshake, or nil if it presented no certificate. The
// contents of the certificate must not be trusted until [Peer.Verify] has succeeded.
func (s *Source) Peer(state tls.ConnectionState) *Peer {
	chain := state.PeerCertificates
	if len(chain) == 0 {
		return nil
	}
	return &Peer{Fingerprint: Fingerprint(chain[0]), source: s, chain: chain, nodes: s.nodeNames(chain[0])}
}

// Verify returns an error if the certificate is not currently valid. Signatures are rechecked only
// when the CAs may have changed, so Verify is cheap enough to call on every request.
func (p *Peer) Verify() error {
	b := p.source.current.Load()
	if known := p.verified.Load(); known != nil && known.bundle == b && time.Now().Before(known.until) {
		return nil
	}
	until, err := verify(p.chain, b.roots, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return fmt.Errorf("certificate of %s is not valid: %w", p, err)
	}
	p.verified.Store(&verification{b, until})
	return nil
}

// IsNode reports whether the certificate identifies the node with the given name.
func (p *Peer) IsNode(name string) bool { return slices.Contains(p.nodes, name) }

// User returns the user name, which is the certificate's common name. It returns "" for a node
// certificate.
func (p *Peer) User() string {
	if len(p.nodes) > 0 || RoleOf(p.chain[0]) == Node {
		return ""
	}
	return p.chain[0].Subject.CommonName
}

// HasExternalCA reports whether the certificate may have been issued by a CA that is also used
// outside this cluster.
func (p *Peer) HasExternalCA() bool {
	return len(p.source.opts.NodeNames) > 0 || RoleOf(p.chain[0]) == ""
}

// Issued returns the time at which the certificate was issued, with a precision of one second.
func (p *Peer) Issued() time.Time {
	if RoleOf(p.chain[0]) == "" {
		return p.chain[0].NotBefore
	}
	return p.chain[0].NotBefore.Add(backdate)
}

// String returns the certificate's first name, quoted and truncated to 64 characters.
func (p *Peer) String() string {
	if names := subjectNames(p.chain[0]); len(names) > 0 {
		return fmt.Sprintf("%.64q", names[0])
	}
	return "an unnamed subject"
}

// Sniffed is a connection whose first byte has been inspected. The first Read still returns that
// byte.
type Sniffed struct {
	net.Conn
	// TLS is true if the first byte starts a TLS handshake.
	TLS   bool
	first []byte
}

// Sniff waits for the first byte of a connection and detects whether it starts a TLS handshake.
// This allows one port to serve both TLS and unencrypted traffic.
func Sniff(conn net.Conn) (*Sniffed, error) {
	const handshakeRecord = 22 // RFC 8446, section 5.1
	first := make([]byte, 1)
	if _, err := io.ReadFull(conn, first); err != nil {
		return nil, err
	}
	return &Sniffed{Conn: conn, TLS: first[0] == handshakeRecord, first: first}, nil
}

// Read implements [net.Conn].
func (c *Sniffed) Read(b []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.first)
	c.first = c.first[n:]
	return n, nil
}
