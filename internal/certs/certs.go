package certs

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"time"
)

// File names within a certificate directory.
const (
	CAFile   = "ca.crt"
	CertFile = "tls.crt"
	KeyFile  = "tls.key"
	// ReplacedFile holds the previous versions of tls.crt, so that they can still be revoked.
	ReplacedFile = "replaced.crt"
	// CAKeyFile exists only in the directory of an [Authority].
	CAKeyFile = "ca.key"
)

// Level determines how strictly a node uses TLS. Nodes at adjacent levels interoperate, so a
// running cluster can be secured one level at a time.
type Level uint8

// The security levels. They apply to the client, RPC and gossip ports.
const (
	// Off uses no certificates.
	Off Level = iota
	// Accept sends unencrypted traffic and accepts both encrypted and unencrypted traffic.
	Accept
	// Prefer sends encrypted traffic and accepts both encrypted and unencrypted traffic.
	Prefer
	// Require rejects unencrypted traffic and clients without credentials.
	Require
)

// String returns the name of the level as it is written in the "security" setting.
func (l Level) String() string { return [...]string{"off", "accept", "prefer", "require"}[l] }

// Role distinguishes the node certificates and client certificates issued by an [Authority]. It is
// stored in the subject's organizational unit.
type Role string

// The roles that an Authority issues certificates for.
const (
	Node   Role = "starling node"
	Client Role = "starling client"
)

// RoleOf returns the role of a certificate, or "" if it was issued by an external CA.
func RoleOf(c *x509.Certificate) Role {
	for _, role := range []Role{Client, Node} {
		if slices.Contains(c.Subject.OrganizationalUnit, string(role)) {
			return role
		}
	}
	return ""
}

// Fingerprint returns the SHA-256 hash of a certificate's public key (RFC 7469, section 2.4) as 64
// hex digits. Revocations use the fingerprint rather than the certificate, because a stolen key may
// appear in many certificates.
func Fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// Hosts returns the DNS names and IP addresses that a certificate is valid for.
func Hosts(c *x509.Certificate) []string {
	hosts := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// Read returns the certificates in a PEM file. It returns an error if the file contains no
// certificate.
func Read(path string) ([]*x509.Certificate, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return parse(path, text)
}

func parse(path string, text []byte) (all []*x509.Certificate, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		all = append(all, c)
	}

	if len(all) == 0 {
		return nil, fmt.Errorf("%s contains no PEM certificate", path)
	}
	return all, nil
}

// Pool returns a pool that contains the given certificates.
func Pool(all []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range all {
		pool.AddCert(c)
	}
	return pool
}

// verify verifies chain, a leaf certificate followed by its intermediates, against roots. It
// returns the path from the leaf to a root that stays valid the longest.
func verify(chain []*x509.Certificate, roots *x509.CertPool, use x509.ExtKeyUsage) ([]*x509.Certificate, error) {
	paths, err := chain[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: Pool(chain[1:]),
		KeyUsages:     []x509.ExtKeyUsage{use},
	})
	if err != nil {
		return nil, err
	}

	return slices.MaxFunc(paths, func(a, b []*x509.Certificate) int { return Expiry(a).Compare(Expiry(b)) }), nil
}

// Expiry returns the time at which the first certificate of a chain expires. The chain must not be
// empty.
func Expiry(chain []*x509.Certificate) time.Time {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}
