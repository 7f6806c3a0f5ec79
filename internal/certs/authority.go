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
)

// backdate is how long before its issue a certificate is valid, for machines whose clocks lag.
const backdate = time.Hour

// loopback are the hosts of every node's certificate, for commands run on its own machine.
var loopback = []string{"localhost", "127.0.0.1", "::1"}

// Authority is a small CA in a directory: ca.crt, ca.key, and a subdirectory for each node and
// client. All keys are ECDSA P-256, whose handshakes cost half of what RSA's do.
type Authority struct {
	dir  string
	cert *x509.Certificate
	key  crypto.Signer
	// trusted is cert, and during a rotation its predecessors.
	trusted []*x509.Certificate
}

// NewAuthority creates a CA. The error is [fs.ErrExist] if dir has one already.
func NewAuthority(dir string, lifetime time.Duration) (*Authority, error) {
	for _, name := range []string{CAKeyFile, CAFile} {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return nil, fmt.Errorf("%s: %w", filepath.Join(dir, name), fs.ErrExist)
		}
	}
	a := &Authority{dir: dir}
	return a, a.Rotate(lifetime)
}

// OpenAuthority opens the CA in dir. The error is [fs.ErrNotExist] if there is none.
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
	return nil, fmt.Errorf("%s is not the ECDSA key, in PKCS #8 format, of a certificate in %s", path, CAFile)
}

// Certificate is that of the CA which signs now.
func (a *Authority) Certificate() *x509.Certificate { return a.cert }

// Rotate makes a new CA the one that signs. Every ca.crt trusts the old one as well, until [Authority.DropOld].
func (a *Authority) Rotate(lifetime time.Duration) error {
	template := newTemplate("Starling CA "+rand.Text()[:8], lifetime)
	template.IsCA, template.MaxPathLenZero, template.KeyUsage = true, true, x509.KeyUsageCertSign
	cert, key, err := sign(template, nil, nil)
	if err != nil {
		return err
	}
	// Trust comes first: if this is interrupted, the old key still has its certificate.
	if err := a.trust(append([]*x509.Certificate{cert}, a.trusted...)); err != nil {
		return err
	}
	a.cert, a.key = cert, key
	return writeKey(filepath.Join(a.dir, CAKeyFile), key)
}

// DropOld ends a rotation. It refuses while a subdirectory has a certificate from an old CA.
func (a *Authority) DropOld() error {
	dirs, err := Issued(a.dir)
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
		return fmt.Errorf("an old CA signed the certificates in %s: renew them first, or delete the directories that are not in use", strings.Join(old, ", "))
	}
	return a.trust([]*x509.Certificate{a.cert})
}

// trust rewrites every ca.crt.
func (a *Authority) trust(cas []*x509.Certificate) error {
	if err := writeCerts(filepath.Join(a.dir, CAFile), cas...); err != nil {
		return err
	}
	a.trusted = cas
	dirs, err := Issued(a.dir)
	for _, dir := range dirs {
		err = errors.Join(err, writeCerts(filepath.Join(dir, CAFile), cas...))
	}
	return err
}

// Issued returns the paths of those subdirectories of dir that hold a certificate.
func Issued(dir string) (dirs []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if _, err := os.Stat(filepath.Join(dir, e.Name(), CertFile)); err == nil && !strings.HasPrefix(e.Name(), ".") {
			dirs = append(dirs, filepath.Join(dir, e.Name()))
		}
	}
	return dirs, err
}

// Request asks for a certificate.
type Request struct {
	Role Role
	// Name is that of the node or the user.
	Name string
	// Hosts are the DNS names and IP addresses at which clients reach a node. Loopback is added.
	Hosts []string
	// Lifetime is cut short to that of the CA.
	Lifetime time.Duration
}

var (
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$`)
	// The last label begins with a letter, so that a mistyped IP address does not pass for a name.
	validHost = regexp.MustCompile(`^(?i)(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)
)

// Check says what is wrong with a request.
func (r Request) Check() error {
	switch {
	case !validName.MatchString(r.Name) || r.Role == Node && strings.Contains(r.Name, "@"):
		return fmt.Errorf("the name %q is not valid: use 1 to 64 of A-Z a-z 0-9 . _ - (and @ for a user), beginning with a letter or digit", r.Name)
	case r.Name == CAFile || r.Name == CAKeyFile:
		return fmt.Errorf("the name %q is that of a file of the CA: choose another", r.Name)
	}
	for _, host := range r.Hosts {
		switch ip, err := netip.ParseAddr(host); {
		case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != ""):
			return fmt.Errorf("%s is not an address that clients connect to: give that of %s's machine", host, r.Name)
		case err != nil && (len(host) > 253 || !validHost.MatchString(host)):
			return fmt.Errorf("%q is neither an IP address nor a DNS name: give the host alone, without a scheme or a port", host)
		}
	}
	return nil
}

// Issue writes a new key, its certificate and ca.crt to the subdirectory r.Name, replacing what is there.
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
	if err := keepReplaced(dir); err != nil {
		return nil, err
	}
	if err := writeCerts(filepath.Join(dir, CAFile), a.trusted...); err != nil {
		return nil, err
	}
	if err := writeKey(filepath.Join(dir, KeyFile), key); err != nil {
		return nil, err
	}
	return cert, writeCerts(filepath.Join(dir, CertFile), cert)
}

// keepReplaced adds the certificate in dir, if any, to those that were replaced and have not expired.
func keepReplaced(dir string) error {
	current, err := Read(filepath.Join(dir, CertFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	earlier, earlierErr := Replaced(dir)
	if err := errors.Join(err, earlierErr); err != nil {
		return err
	}
	return writeCerts(filepath.Join(dir, ReplacedFile), append(earlier, current[0])...)
}

// Replaced returns the certificates that [Authority.Issue] has replaced in dir, and that have not expired.
func Replaced(dir string) ([]*x509.Certificate, error) {
	all, err := Read(filepath.Join(dir, ReplacedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return slices.DeleteFunc(all, func(c *x509.Certificate) bool { return time.Now().After(c.NotAfter) }), err
}

func newTemplate(name string, lifetime time.Duration) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-backdate), NotAfter: now.Add(lifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, BasicConstraintsValid: true,
	}
}

// sign makes a key and its certificate. Without a parent the key signs for itself.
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

// WriteFile replaces a file atomically, for a running node may read it at any moment. Missing
// directories are created for their owner alone.
func WriteFile(path string, text []byte, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".new-") // with mode 0600
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}
