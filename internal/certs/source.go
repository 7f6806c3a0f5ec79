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

// Options say where a node's certificate is, and what it must be.
type Options struct {
	Dir string
	// Level is Accept or higher.
	Level Level
	// Name is the node's. If it is empty, the certificate decides.
	Name string
	// NodeNames are patterns for the common and DNS names that make a certificate a node's;
	// * stands for any characters but a dot. Without any, the role [Node] does.
	NodeNames []string
}

// Source is a node's certificate, its key and the CAs that it trusts, as they were last read
// from their directory. It is safe for concurrent use.
type Source struct {
	opts    Options
	current atomic.Pointer[bundle]
}

// bundle is one consistent reading of the directory.
type bundle struct {
	text    []byte // of all three files
	pair    tls.Certificate
	roots   *x509.CertPool
	names   []string
	expires time.Time
}

// Load reads a node's directory. It refuses a certificate that the other nodes would refuse.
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

// Level is that of the options, and [Off] for a nil Source.
func (s *Source) Level() Level {
	if s == nil {
		return Off
	}
	return s.opts.Level
}

// Name is the node's name.
func (s *Source) Name() string { return s.opts.Name }

// Certificate is the node's own. The pointer changes with every reload that found new files.
func (s *Source) Certificate() *x509.Certificate { return s.current.Load().pair.Leaf }

// Expires is when the node's certificate does, or one that it depends on.
func (s *Source) Expires() time.Time { return s.current.Load().expires }

// Reload reads the files again. It compares their contents, so it notices every way of
// replacing them, swapped symbolic links included. After an error the old ones stay in use.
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
		return false, fmt.Errorf("%s has a passphrase: store it without one, as openssl pkey does", in(KeyFile))
	}
	if b.pair, err = tls.X509KeyPair(cert, key); err != nil {
		return false, fmt.Errorf("%s is not the key of the first certificate in %s: %w", in(KeyFile), CertFile, err)
	}
	b.roots, b.names = Pool(cas), s.nodeNames(chain[0])
	if err := s.check(b, chain); err != nil {
		return false, fmt.Errorf("%s: %w", in(CertFile), err)
	}
	s.current.Store(b)
	return true, nil
}

// check says why a certificate cannot be this node's, and notes when it expires.
func (s *Source) check(b *bundle, chain []*x509.Certificate) (err error) {
	switch leaf := chain[0]; {
	case RoleOf(leaf) == Client:
		return fmt.Errorf("it is the certificate of the client %s; a node needs one from starling cert node", leaf.Subject.CommonName)
	case len(b.names) == 0:
		return fmt.Errorf("it is for %q, and none of these is a node's name: set node_names to patterns that match the whole names of all nodes and of nothing else (* does not match a dot)", subjectNames(leaf))
	case s.opts.Name != "" && !slices.Contains(b.names, s.opts.Name):
		return fmt.Errorf("it is the certificate of the node %s, and this node's name is %s", b.names[0], s.opts.Name)
	}
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if b.expires, err = verify(chain, b.roots, use); err != nil {
			return fmt.Errorf("it must be valid now, for both serverAuth and clientAuth, and be followed by any intermediates up to a CA in %s: %w", CAFile, err)
		}
	}
	return nil
}

// readKey reads a private key. A group may have access: that is how mounted secrets reach a
// process that does not run as root.
func readKey(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err == nil && info.Mode().Perm()&0o007 != 0 && runtime.GOOS != "windows" {
		return nil, fmt.Errorf("every user of this machine has access to the private key %s (mode %04o): run chmod 600 on it, or mount it with mode 0440", path, info.Mode().Perm())
	}
	return os.ReadFile(path)
}

func subjectNames(c *x509.Certificate) []string {
	if c.Subject.CommonName == "" {
		return c.DNSNames
	}
	return slices.Compact(append([]string{c.Subject.CommonName}, c.DNSNames...))
}

// nodeNames are the names of the nodes that a certificate may speak as: none unless it is a node's.
func (s *Source) nodeNames(c *x509.Certificate) (names []string) {
	role, candidates := RoleOf(c), subjectNames(c)
	switch {
	case role == Client:
		return nil
	case role == Node && len(s.opts.NodeNames) == 0:
		return []string{c.Subject.CommonName}
	case role == Node:
		candidates = []string{c.Subject.CommonName} // its hosts may be shared with other nodes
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

// matches compares a name with a pattern label by label.
func matches(pattern, name string) bool {
	return slices.EqualFunc(strings.Split(pattern, "."), strings.Split(name, "."), func(pattern, label string) bool {
		ok, _ := path.Match(pattern, label) // a malformed pattern matches nothing
		return ok
	})
}

// ClientPort configures a port that serves clients, with these ALPN protocols. A client may
// present a certificate, which is not verified until [Peer.Verify]: that way a bad one gets an
// answer that says what is wrong.
func (s *Source) ClientPort(protocols ...string) *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		b := s.current.Load()
		return &tls.Config{
			MinVersion: tls.VersionTLS13, NextProtos: protocols, Certificates: []tls.Certificate{b.pair},
			ClientAuth: tls.RequestClientCert, ClientCAs: b.roots, DynamicRecordSizingDisabled: true,
		}, nil
	}}
}

// Mutual runs the handshake between two nodes, within the deadline of conn, and fails unless
// the other end has a node's certificate. The peer is returned whenever it presented one, so
// that a refusal can say which.
func (s *Source) Mutual(conn net.Conn, dialled bool) (_ *tls.Conn, peer *Peer, err error) {
	b := s.current.Load()
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{b.pair}, ClientAuth: tls.RequireAnyClientCert,
		SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		// Nodes move, so they are known by name and not by address. VerifyConnection
		// replaces the standard check, which is about the address.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if peer = s.Peer(state); peer == nil {
				return errors.New("no certificate was presented")
			}
			if err := peer.Verify(); err != nil {
				return err
			}
			if len(peer.nodes) == 0 {
				return fmt.Errorf("the certificate of %s is not a node's", peer)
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

// Peer is the certificate at the other end of a connection. It is safe for concurrent use.
type Peer struct {
	// Fingerprint is that of the certificate.
	Fingerprint string

	source *Source
	chain  []*x509.Certificate
	nodes  []string
	proof  atomic.Pointer[proof]
}

// proof says that a chain is good under a bundle's CAs until some time.
type proof struct {
	under *bundle
	until time.Time
}

// Peer returns who has completed a handshake; nil if it presented no certificate. Nothing that
// the certificate says may be believed before [Peer.Verify].
func (s *Source) Peer(state tls.ConnectionState) *Peer {
	chain := state.PeerCertificates
	if len(chain) == 0 {
		return nil
	}
	return &Peer{Fingerprint: Fingerprint(chain[0]), source: s, chain: chain, nodes: s.nodeNames(chain[0])}
}

// Verify says why the certificate is not good now. Signatures are checked again only when the
// CAs may have changed, so it is cheap enough for every request.
func (p *Peer) Verify() error {
	b := p.source.current.Load()
	if known := p.proof.Load(); known != nil && known.under == b && time.Now().Before(known.until) {
		return nil
	}
	until, err := verify(p.chain, b.roots, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return fmt.Errorf("the certificate of %s is not valid: %w", p, err)
	}
	p.proof.Store(&proof{b, until})
	return nil
}

// IsNode reports whether the certificate is that of the node with this name.
func (p *Peer) IsNode(name string) bool { return slices.Contains(p.nodes, name) }

// User is the user that the certificate stands for, its common name; empty for a node's.
func (p *Peer) User() string {
	if len(p.nodes) > 0 || RoleOf(p.chain[0]) == Node {
		return ""
	}
	return p.chain[0].Subject.CommonName
}

// Foreign reports whether the certificate may come from a CA that serves others too.
func (p *Peer) Foreign() bool { return len(p.source.opts.NodeNames) > 0 || RoleOf(p.chain[0]) == "" }

// Issued is when the certificate was made, in whole seconds.
func (p *Peer) Issued() time.Time {
	if RoleOf(p.chain[0]) == "" {
		return p.chain[0].NotBefore
	}
	return p.chain[0].NotBefore.Add(backdate)
}

// String is the certificate's first name, quoted and cut to 64 characters.
func (p *Peer) String() string {
	if names := subjectNames(p.chain[0]); len(names) > 0 {
		return fmt.Sprintf("%.64q", names[0])
	}
	return "an unnamed subject"
}

// Sniffed is a connection whose first byte has been looked at. Reading it begins with that byte.
type Sniffed struct {
	net.Conn
	// TLS reports that the other end has begun a handshake.
	TLS   bool
	first []byte
}

// Sniff waits for the first byte of a connection, so that one port can tell TLS from plain traffic.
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
