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

// The files of a directory.
const (
	CAFile   = "ca.crt"
	CertFile = "tls.crt"
	KeyFile  = "tls.key"
	// ReplacedFile has the certificates that tls.crt has replaced, so that they can still be revoked.
	ReplacedFile = "replaced.crt"
	// CAKeyFile is in the directory of an [Authority] only.
	CAKeyFile = "ca.key"
)

// Level is a step on the way from an open cluster to a closed one. Nodes at neighbouring
// levels work together.
type Level uint8

// The levels, which apply to the client, node and gossip ports alike.
const (
	// Off uses no certificates.
	Off Level = iota
	// Accept sends plain traffic, and accepts both plain and encrypted traffic.
	Accept
	// Prefer sends encrypted traffic, and accepts both.
	Prefer
	// Require refuses plain traffic, and clients without credentials.
	Require
)

// String is the level as the setting "security" has it.
func (l Level) String() string { return [...]string{"off", "accept", "prefer", "require"}[l] }

// Role is what an [Authority] has issued a certificate for. It is the subject's organizational unit.
type Role string

// The roles.
const (
	Node   Role = "starling node"
	Client Role = "starling client"
)

// RoleOf returns the role of a certificate; it is empty for one from another CA.
func RoleOf(c *x509.Certificate) Role {
	for _, role := range []Role{Client, Node} {
		if slices.Contains(c.Subject.OrganizationalUnit, string(role)) {
			return role
		}
	}
	return ""
}

// Fingerprint is the SHA-256 of a certificate's public key (RFC 7469, section 2.4), as 64 hex
// digits. It is what a revocation names: the key is what gets stolen, and one key can be in
// many certificates.
func Fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// Hosts are the DNS names and IP addresses at which clients accept a certificate.
func Hosts(c *x509.Certificate) []string {
	hosts := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// Read returns the certificates of a PEM file, at least one.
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
		return nil, fmt.Errorf("%s holds no certificate in PEM format", path)
	}
	return all, nil
}

// Pool makes a set of some certificates.
func Pool(all []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range all {
		pool.AddCert(c)
	}
	return pool
}

// verify checks a certificate, followed by its intermediates, and returns until when it is good.
func verify(chain []*x509.Certificate, roots *x509.CertPool, use x509.ExtKeyUsage) (until time.Time, err error) {
	paths, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: Pool(chain[1:]), KeyUsages: []x509.ExtKeyUsage{use}})
	for _, path := range paths {
		first := slices.MinFunc(path, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(until) {
			until = first.NotAfter
		}
	}
	return until, err
}
