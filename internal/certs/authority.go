package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"starling/internal/safefile"
)

// backdate is how long before its issue time a certificate becomes valid. It allows for machines
// whose clocks are behind.
const backdate = time.Hour

// caNamePrefix begins the common name of every CA that an [Authority] creates.
const caNamePrefix = "Starling CA "

// loopback lists the hosts that are added to every node certificate, so that commands on the node's
// own machine can connect.
var loopback = []string{"localhost", "127.0.0.1", "::1"}

// Authority is a minimal CA stored in a directory. The directory contains ca.crt, ca.key, and a
// subdirectory for each node and client. All keys are ECDSA P-256, because their handshakes cost
// half as much as with RSA.
type Authority struct {
	dir  string
	cert *x509.Certificate
	key  crypto.Signer
	// trusted holds cert and, during a rotation, the previous CA certificates.
	trusted []*x509.Certificate
}

// NewAuthority creates a CA in dir. It returns an error wrapping [fs.ErrExist] if dir already
// contains a CA.
func NewAuthority(dir string, lifetime time.Duration) (*Authority, error) {
	for _, name := range []string{CAKeyFile, CAFile} {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return nil, fmt.Errorf("%s: %w", filepath.Join(dir, name), fs.ErrExist)
		}
	}
	a := &Authority{dir: dir}
	return a, a.Rotate(lifetime)
}

// OpenAuthority opens the CA in dir. It returns an error wrapping [fs.ErrNotExist] if dir does not
// contain a CA.
func OpenAuthority(dir string) (*Authority, error) {
	trusted, err := Read(filepath.Join(dir, CAFile))
	if err != nil {
		return nil, err
	}

	path := filepath.Join(dir, CAKeyFile)
	text, err := readKey(path)
	if err != nil {
		return nil, err
	}

	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		key, ok := parsed.(*ecdsa.PrivateKey)
		for _, c := range trusted {
			if ok && key.PublicKey.Equal(c.PublicKey) {
				return &Authority{dir: dir, cert: c, key: key, trusted: trusted}, nil
			}
		}
	}

	return nil, fmt.Errorf("%s does not contain a PKCS #8 ECDSA key that matches a certificate in %s", path, CAFile)
}

// Rotate generates a new CA key and certificate and uses them for signing from now on. Every ca.crt
// continues to trust the old CA until [Authority.DropOld] is called.
func (a *Authority) Rotate(lifetime time.Duration) error {
	template := newTemplate(caNamePrefix+rand.Text()[:8], lifetime)
	template.IsCA = true
	template.MaxPathLenZero = true
	template.KeyUsage = x509.KeyUsageCertSign

	cert, key, err := sign(template, nil, nil)
	if err != nil {
		return err
	}

	// Write the trust bundles before the key. If the rotation is interrupted, the old key still has
	// its certificate in ca.crt.
	if err := a.writeTrustBundles(append([]*x509.Certificate{cert}, a.trusted...)); err != nil {
		return err
	}

	a.cert, a.key = cert, key
	return writeKey(filepath.Join(a.dir, CAKeyFile), key)
}

// DropOld completes a rotation by removing the old CAs from every ca.crt. It fails if a
// subdirectory still contains a certificate signed by an old CA.
func (a *Authority) DropOld() error {
	dirs, err := ListIssued(a.dir)
	if err != nil {
		return err
	}

	var old []string
	for _, dir := range dirs {
		chain, err := Read(filepath.Join(dir, CertFile))
		if err != nil {
			return err
		}
		if chain[0].CheckSignatureFrom(a.cert) != nil {
			old = append(old, dir)
		}
	}

	if len(old) > 0 {
		return fmt.Errorf(
			"the certificates in %s were signed by an old CA: "+
				"renew them first, or delete the directories that are no longer used",
			strings.Join(old, ", "))
	}
	return a.writeTrustBundles([]*x509.Certificate{a.cert})
}

// writeTrustBundles makes cas the trusted CAs of the authority and of all its subdirectories.
func (a *Authority) writeTrustBundles(cas []*x509.Certificate) error {
	if err := writeCerts(filepath.Join(a.dir, CAFile), cas...); err != nil {
		return err
	}

	dirs, err := ListIssued(a.dir)
	for _, dir := range dirs {
		err = errors.Join(err, a.writeTrustBundle(dir, cas))
	}

	a.trusted = cas
	return err
}

// writeTrustBundle replaces this authority's CAs in the ca.crt of a node or client with cas. It
// keeps the CAs that an operator has appended, such as the issuer of the nodes' public certificate.
func (a *Authority) writeTrustBundle(dir string, cas []*x509.Certificate) error {
	path := filepath.Join(dir, CAFile)
	appended, _ := Read(path) // A missing or invalid file has nothing to keep.
	appended = slices.DeleteFunc(appended, func(c *x509.Certificate) bool {
		return strings.HasPrefix(c.Subject.CommonName, caNamePrefix) ||
			slices.ContainsFunc(slices.Concat(a.trusted, cas), c.Equal)
	})
	return writeCerts(path, slices.Concat(cas, appended)...)
}

// ListIssued returns the paths of the subdirectories of dir that contain a certificate.
func ListIssued(dir string) (dirs []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if _, err := os.Stat(filepath.Join(dir, e.Name(), CertFile)); err == nil && !strings.HasPrefix(e.Name(), ".") {
			dirs = append(dirs, filepath.Join(dir, e.Name()))
		}
	}
	return dirs, err
}

// Request describes a certificate to issue.
type Request struct {
	Role Role
	// Name is the node name or user name.
	Name string
	// Hosts lists the DNS names and IP addresses that clients use to reach a node. The loopback
	// hosts are always added.
	Hosts []string
	// Lifetime is the validity period. It is capped at the remaining lifetime of the CA.
	Lifetime time.Duration
}

var (
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$`)
	// The last label must start with a letter, so that a mistyped IP address is not accepted as a
	// DNS name.
	validHost = regexp.MustCompile(
		`^(?i)(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`,
	)
)

// Check returns an error if the request has an invalid name or host.
func (r Request) Check() error {
	switch {
	case !validName.MatchString(r.Name) || r.Role == Node && strings.Contains(r.Name, "@"):
		return fmt.Errorf(
			"invalid name %q: use 1 to 64 characters from A-Z a-z 0-9 . _ - (and @ for a user), "+
				"starting with a letter or digit",
			r.Name)
	case r.Name == CAFile || r.Name == CAKeyFile:
		return fmt.Errorf("name %q is reserved for a CA file: choose another name", r.Name)
	}

	for _, host := range r.Hosts {
		switch ip, err := netip.ParseAddr(host); {
		case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != ""):
			return fmt.Errorf(
				"clients cannot connect to %s: specify the address of the machine that runs %s",
				host, r.Name)
		case err != nil && (len(host) > 253 || !validHost.MatchString(host)):
			return fmt.Errorf(
				"%q is neither an IP address nor a DNS name: specify only the host, without a scheme or port",
				host)
		}
	}

	return nil
}

// Issue writes a new key, its certificate and ca.crt to the subdirectory r.Name, replacing any
// existing files.
func (a *Authority) Issue(r Request) (*x509.Certificate, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	if time.Now().After(a.cert.NotAfter) {
		return nil, fmt.Errorf("the CA expired on %s: rotate it first", a.cert.NotAfter.Format(time.DateOnly))
	}

	template := newTemplate(r.Name, min(r.Lifetime, time.Until(a.cert.NotAfter)))
	template.Subject.OrganizationalUnit = []string{string(r.Role)}
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if r.Role == Node {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		for _, host := range slices.Concat(r.Hosts, loopback) {
			switch ip, err := netip.ParseAddr(host); {
			case slices.Contains(Hosts(template), host):
			case err == nil:
				template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
			default:
				template.DNSNames = append(template.DNSNames, host)
			}
		}
	}

	cert, key, err := sign(template, a.cert, a.key)
	if err != nil {
		return nil, err
	}

	dir := filepath.Join(a.dir, r.Name)
	if err := archiveCertificate(dir); err != nil {
		return nil, err
	}
	if err := a.writeTrustBundle(dir, a.trusted); err != nil {
		return nil, err
	}
	if err := writeKey(filepath.Join(dir, KeyFile), key); err != nil {
		return nil, err
	}

	return cert, writeCerts(filepath.Join(dir, CertFile), cert)
}

// archiveCertificate appends the current certificate in dir, if any, to [ReplacedFile], and drops
// expired certificates from that file.
func archiveCertificate(dir string) error {
	current, err := Read(filepath.Join(dir, CertFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	earlier, earlierErr := ListReplaced(dir)
	if err := errors.Join(err, earlierErr); err != nil {
		return err
	}
	return writeCerts(filepath.Join(dir, ReplacedFile), append(earlier, current[0])...)
}

// ListReplaced returns the unexpired certificates that [Authority.Issue] has replaced in dir.
func ListReplaced(dir string) ([]*x509.Certificate, error) {
	all, err := Read(filepath.Join(dir, ReplacedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return slices.DeleteFunc(all, func(c *x509.Certificate) bool { return time.Now().After(c.NotAfter) }), err
}

func newTemplate(name string, lifetime time.Duration) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(lifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		BasicConstraintsValid: true,
	}
}

// sign generates a key and a certificate for it. If parent is nil, the certificate is self-signed.
func sign(template, parent *x509.Certificate, signer crypto.Signer) (*x509.Certificate, crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if parent == nil {
		parent, signer = template, key
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return nil, nil, err
	}

	cert, err := x509.ParseCertificate(der)
	return cert, key, err
}

func writeKey(path string, key crypto.Signer) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	return WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600)
}

func writeCerts(path string, all ...*x509.Certificate) error {
	var text []byte
	for _, c := range all {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return WriteFile(path, text, 0o644)
}

// WriteFile replaces a file atomically, because a running node may read it at any time. It creates
// missing directories with mode 0700.
func WriteFile(path string, text []byte, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return safefile.WriteFile(path, text, mode)
}
