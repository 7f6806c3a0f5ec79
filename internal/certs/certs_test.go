package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func wantError(t *testing.T, err error, words string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Errorf("got the error %v, want one with %q", err, words)
	}
}

func newCA(t *testing.T) *Authority { return must(NewAuthority(t.TempDir(), 24*time.Hour)) }

// make issues a certificate for an hour, and returns its directory.
func (a *Authority) make(role Role, name string) string {
	must(a.Issue(Request{Role: role, Name: name, Lifetime: time.Hour}))
	return filepath.Join(a.dir, name)
}

func (s *Source) peerOf(dir string) *Peer {
	return s.Peer(tls.ConnectionState{PeerCertificates: must(Read(filepath.Join(dir, CertFile)))})
}

func TestIssue(t *testing.T) {
	ca := newCA(t)
	cert := must(ca.Issue(Request{
		Role:     Node,
		Name:     "n1",
		Hosts:    []string{"db.example.com", "10.0.0.1", "localhost"},
		Lifetime: 48 * time.Hour,
	}))

	if got := Hosts(cert); !slices.Equal(got, []string{"db.example.com", "localhost", "10.0.0.1", "127.0.0.1", "::1"}) {
		t.Errorf("hosts %q", got)
	}
	if cert.NotAfter.After(ca.cert.NotAfter) {
		t.Errorf("the certificate ends at %v, after its CA at %v", cert.NotAfter, ca.cert.NotAfter)
	}

	for _, name := range []string{CAKeyFile, "n1", "n1/" + KeyFile} {
		if mode := must(os.Stat(filepath.Join(ca.dir, name))).Mode(); mode&0o077 != 0 {
			t.Errorf("%s has mode %v", name, mode)
		}
	}

	if _, err := NewAuthority(ca.dir, time.Hour); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second CA in one directory: %v", err)
	}

	for _, host := range []string{"", "10.0.0.256", "10.0.0.1:4700", "https://db", "0.0.0.0", "a..b", "db_1"} {
		if (Request{Role: Node, Name: "n1", Hosts: []string{host}}).Check() == nil {
			t.Errorf("the host %q is accepted", host)
		}
	}

	for _, name := range []string{"", "..", "a/b", "a@b", CAKeyFile, strings.Repeat("n", 65)} {
		if (Request{Role: Node, Name: name}).Check() == nil {
			t.Errorf("the name %q is accepted", name)
		}
	}
}

func TestLoadRejectsInvalidCertificates(t *testing.T) {
	ca := newCA(t)
	replace := func(file, from string) string {
		dir := newCA(t).make(Node, "n1")
		check(os.Rename(filepath.Join(from, file), filepath.Join(dir, file)))
		return dir
	}

	readable := ca.make(Node, "n1")
	check(os.Chmod(filepath.Join(readable, KeyFile), 0o644))
	for want, dir := range map[string]string{
		"chmod 600":                            readable,
		"belongs to client alice":              ca.make(Client, "alice"),
		"belongs to node n2":                   ca.make(Node, "n2"),
		"no such file":                         ca.dir,
		"does not match the first certificate": replace(KeyFile, ca.make(Node, "n3")),
		"unknown authority":                    replace(CAFile, ca.make(Node, "n4")),
	} {
		_, err := Load(Options{Dir: dir, Name: "n1"})
		wantError(t, err, want)
	}
}

// In a mounted secret, each file is a symlink through a directory symlink, which is swapped on
// updates.
func TestReloadFollowsSymlinks(t *testing.T) {
	mount := t.TempDir()
	first := newCA(t).make(Node, "n1")
	second := newCA(t).make(Node, "n1")
	swap := func(to string) {
		check(os.Symlink(to, filepath.Join(mount, "..next")))
		check(os.Rename(filepath.Join(mount, "..next"), filepath.Join(mount, "..data")))
	}

	swap(first)
	for _, name := range []string{CAFile, CertFile, KeyFile} {
		check(os.Symlink(filepath.Join("..data", name), filepath.Join(mount, name)))
	}

	s := must(Load(Options{Dir: mount}))
	if must(s.Reload()) {
		t.Error("the same files count as changed")
	}

	swap(second)
	want := s.peerOf(second).Fingerprint
	if !must(s.Reload()) || Fingerprint(s.Certificate()) != want {
		t.Error("the new files are not in use")
	}

	swap(newCA(t).make(Node, "n2"))
	_, err := s.Reload()
	wantError(t, err, "this node is named n1")
	if Fingerprint(s.Certificate()) != want {
		t.Error("bad files have replaced good ones")
	}
}

func TestVerifyUsesCurrentCAsAndTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t)
		s := must(Load(Options{Dir: ca.make(Node, "n1")}))
		old := s.peerOf(ca.make(Client, "alice"))
		check(ca.Rotate(24 * time.Hour))

		ca = must(OpenAuthority(ca.dir))
		renewed := s.peerOf(ca.make(Client, "alice"))
		wantError(t, renewed.Verify(), "unknown authority")

		must(s.Reload())
		check(errors.Join(old.Verify(), renewed.Verify()))

		wantError(t, ca.DropOld(), "n1 were signed by an old CA: renew")
		ca.make(Node, "n1")
		check(ca.DropOld())

		must(s.Reload())
		wantError(t, old.Verify(), "unknown authority")
		check(renewed.Verify())

		time.Sleep(time.Hour + time.Second)
		wantError(t, renewed.Verify(), "expired")
		_, err := Load(Options{Dir: filepath.Join(ca.dir, "n1")})
		wantError(t, err, "renew it, or correct this machine's clock")
	})
}

func TestExternalCA(t *testing.T) {
	authority := func(name string) *x509.Certificate {
		template := newTemplate(name, time.Hour)
		template.IsCA = true
		template.KeyUsage = x509.KeyUsageCertSign
		return template
	}

	root, rootKey, err := sign(authority("root"), nil, nil)
	check(err)
	middle, middleKey, err := sign(authority("issuing"), root, rootKey)
	check(err)

	both := []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	issue := func(uses []x509.ExtKeyUsage, common string, hosts ...string) string {
		dir := t.TempDir()
		template := newTemplate(common, time.Hour)
		template.DNSNames = hosts
		template.ExtKeyUsage = uses
		cert, key, err := sign(template, middle, middleKey)
		check(errors.Join(err, writeKey(filepath.Join(dir, KeyFile), key),
			writeCerts(filepath.Join(dir, CertFile), cert, middle), writeCerts(filepath.Join(dir, CAFile), root)))
		return dir
	}

	own := issue(both, "", "db.example.com", "db-1.example.com")
	patterns := []string{"db-*.example.com"}
	_, err = Load(Options{Dir: own})
	wantError(t, err, "set node_names")

	_, err = Load(Options{Dir: issue(both[:1], "db-1.example.com"), NodeNames: patterns})
	wantError(t, err, "lacks clientAuth can be used only in public_certs_dir")
	_, err = Load(Options{Dir: issue(both, "*.example.com", "*.example.com"), NodeNames: []string{"*.example.com"}})
	wantError(t, err, "wildcard name does not identify a node")

	s := must(Load(Options{Dir: own, NodeNames: patterns}))
	if s.Name() != "db-1" || len(s.Chain()) != 3 {
		t.Errorf("the node is called %q, and its chain has %d certificates", s.Name(), len(s.Chain()))
	}

	for name, node := range map[string]bool{
		"db-2.example.com":     true,
		"db-2":                 false,
		"db-2.x.example.com":   false,
		"db-2.example.com.org": false,
	} {
		p := s.peerOf(issue(both, name))
		check(p.Verify())
		if p.IsNode("db-2") != node || (p.User() == name) == node || p.IsNode("db-1") || !p.HasExternalCA() {
			t.Errorf("%s stands for the nodes %q and the user %q", name, p.nodes, p.User())
		}
	}
}

func TestPublicCertificate(t *testing.T) {
	own, public := newCA(t), newCA(t)
	issuePublic := func() string {
		return Fingerprint(must(public.Issue(Request{
			Role:     Node,
			Name:     "db",
			Hosts:    []string{"*.example.com"},
			Lifetime: time.Hour,
		})))
	}

	first := issuePublic()
	dir := filepath.Join(public.dir, "db")
	must(own.Issue(Request{Role: Node, Name: "n1", Hosts: []string{"n1.internal"}, Lifetime: time.Hour}))
	s := must(Load(Options{Dir: filepath.Join(own.dir, "n1"), PublicDir: dir}))

	// shown returns the fingerprint of the certificate that a client of the CA accepts for host.
	shown := func(ca *Authority, host string) string {
		near, far := net.Pipe()
		defer near.Close()
		go func() {
			_ = tls.Server(far, s.ClientPort()).Handshake() // The client reports any error.
			_ = far.Close()
		}()
		conn := tls.Client(near, &tls.Config{RootCAs: Pool(ca.trusted), ServerName: host})
		check(conn.Handshake())
		return Fingerprint(conn.ConnectionState().PeerCertificates[0])
	}
	if shown(public, "db.example.com") != first || shown(own, "n1.internal") != Fingerprint(s.Certificate()) {
		t.Error("a client is shown the wrong certificate")
	}

	if !s.Covers("db.example.com") || s.Covers("example.com") || len(s.PublicChain()) != 2 {
		t.Errorf("the public chain has %d certificates, or covers the wrong hosts", len(s.PublicChain()))
	}
	wantError(t, s.peerOf(dir).Verify(), "unknown authority")

	second := issuePublic()
	if !must(s.Reload()) || shown(public, "db.example.com") != second {
		t.Error("the renewed certificate is not in use")
	}
	check(os.Remove(filepath.Join(dir, KeyFile)))

	renewed := s.peerOf(own.make(Node, "n1")).Fingerprint
	_, err := s.Reload()
	wantError(t, err, "public_certs_dir")
	if shown(public, "db.example.com") != second || Fingerprint(s.Certificate()) != renewed {
		t.Error("invalid public files have affected a certificate that is in use")
	}
}

func TestAppendedCAIsKept(t *testing.T) {
	ca := newCA(t)
	public, _, err := sign(newTemplate("Example Root", time.Hour), nil, nil)
	path := filepath.Join(ca.make(Client, "alice"), CAFile)
	check(errors.Join(err, writeCerts(path, ca.cert, public)))
	check(ca.Rotate(time.Hour))

	ca.make(Client, "alice")
	check(ca.DropOld())
	got := must(Read(path))
	if !slices.EqualFunc(got, []*x509.Certificate{ca.cert, public}, (*x509.Certificate).Equal) {
		t.Errorf("ca.crt has %d certificates, want the new CA and the appended one", len(got))
	}
}
