package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/certs"
	"starling/internal/words"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// lifetime is the value of --lifetime: a duration, which may be given in days.
type lifetime time.Duration

func lifetimeFlag(cmd *cobra.Command, def time.Duration) *time.Duration {
	cmd.Flags().Var((*lifetime)(&def), "lifetime", "how long it is valid, for example 12h or 30d")
	return &def
}

func (l *lifetime) Type() string   { return "duration" }
func (l *lifetime) String() string { return fmt.Sprintf("%dd", time.Duration(*l)/day) }

func (l *lifetime) Set(text string) error {
	d, err := time.ParseDuration(text)
	if digits, ok := strings.CutSuffix(text, "d"); ok {
		var days uint64
		days, err = strconv.ParseUint(digits, 10, 16)
		d = time.Duration(days) * day
	}
	if err != nil || d < time.Second || d > 10*year {
		return errors.New("1s to 3650d are allowed")
	}
	*l = lifetime(d)
	return nil
}

// expiry says when something ends, in the colour that this deserves.
func expiry(at time.Time) (style, string) {
	switch date, left := at.UTC().Format(time.DateOnly), time.Until(at); {
	case left <= 0:
		return red, date + " (expired)"
	case left < 2*day:
		return amber, fmt.Sprintf("%s (in %s)", date, words.Duration(left))
	default:
		return plain, fmt.Sprintf("%s (in %d days)", date, left.Round(day)/day)
	}
}

func newCertCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Make, list and revoke certificates",
		Long: `Make a small certificate authority (CA), and certificates for nodes and clients.
Each gets a directory with ca.crt, tls.crt and tls.key: copy it to its machine,
and name it with --certs-dir. Keep ca.key off the nodes, because whoever has it
can make an admin. Certificates of any other CA serve too; see docs/security.md.`,
		Example: `  starling cert ca
  starling cert node n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
  starling --certs-dir certs/admin --endpoint 10.0.0.1:4700 status`,
	}
	dir := cmd.PersistentFlags().String("dir", "certs", "`directory` of the CA")
	cmd.AddCommand(newCACommand(a, dir), newCertNodeCommand(a, dir), newCertClientCommand(a, dir), newCertListCommand(a, dir), newCertRevokeCommand(a, dir), newCertRevokedCommand(a))
	return cmd
}

func openCA(dir string) (*certs.Authority, error) {
	ca, err := certs.OpenAuthority(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s holds no CA: make one with starling cert ca, or name its directory with --dir (%w)", dir, err)
	}
	return ca, err
}

func newCACommand(a *app, dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ca",
		Short: "Make the CA and the first admin's certificate",
		Long: `Make the CA, and a certificate for the user "admin", whom every cluster begins with.

To replace the CA while the cluster serves, take three steps. After each, copy the
directories to all nodes and clients; nothing needs a restart but the clients,
once, after the first. Before the third, give them three minutes to reconnect.
  1. starling cert ca --rotate      everybody trusts the old CA and the new one
  2. starling cert node --renew ... and cert client --renew ..., for all of them
  3. starling cert ca --drop-old    nobody trusts the old CA`,
		Example: "  starling cert ca",
		Args:    exactly(),
	}
	life := lifetimeFlag(cmd, 10*year)
	rotate := cmd.Flags().Bool("rotate", false, "sign with a new CA from now on, and trust both")
	dropOld := cmd.Flags().Bool("drop-old", false, "stop trusting the CAs that were rotated out")
	cmd.MarkFlagsMutuallyExclusive("rotate", "drop-old")
	cmd.RunE = func(*cobra.Command, []string) error {
		if !*rotate && !*dropOld {
			return a.createCA(*dir, *life)
		}
		ca, err := openCA(*dir)
		switch {
		case err != nil:
		case *rotate:
			err = ca.Rotate(*life)
		default:
			err = ca.DropOld()
		}
		if err != nil {
			return err
		}
		defer a.note("Every ca.crt below %s has changed. Copy it to all nodes and clients before you go on.", *dir)
		return a.printCerts(filepath.Join(*dir, certs.CAFile))
	}
	return cmd
}

func (a *app) createCA(dir string, life time.Duration) error {
	ca, err := certs.NewAuthority(dir, life)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s holds a CA already: choose another --dir, or replace it with --rotate", dir)
	}
	if err == nil {
		_, err = ca.Issue(certs.Request{Role: certs.Client, Name: client.FirstAdmin, Lifetime: year})
	}
	if err != nil {
		return err
	}
	defer a.note("Keep %s secret, and off the nodes. Next: starling cert node NAME=HOST ...", filepath.Join(dir, certs.CAKeyFile))
	return a.printCerts(filepath.Join(dir, certs.CAFile), filepath.Join(dir, client.FirstAdmin, certs.CertFile))
}

func newCertNodeCommand(a *app, dir *string) *cobra.Command {
	return issuing(a, dir, certs.Node, &cobra.Command{
		Use:   "node NAME[=HOST,...] ...",
		Short: "Make certificates for nodes",
		Long: `Make a certificate for each node. NAME becomes the node's name. The hosts are the
DNS names and IP addresses at which clients reach it, a load balancer's included;
loopback is always added. Without hosts, a new certificate is for the DNS name
NAME, and a renewed one keeps those it had.`,
		Example: `  starling cert node n1=10.0.0.1,db1.example.com n2=10.0.0.2,db2.example.com
  starling cert node --renew n1 n2`,
	})
}

func newCertClientCommand(a *app, dir *string) *cobra.Command {
	return issuing(a, dir, certs.Client, &cobra.Command{
		Use:   "client USER ...",
		Short: "Make certificates for users",
		Long: `Make a certificate that authenticates its holder as USER. What that user may do is
up to the cluster: see starling user.`,
		Example: `  starling cert client alice
  starling --certs-dir certs/alice whoami`,
	})
}

// issuing completes a command that issues certificates. It checks all arguments before it writes anything.
func issuing(a *app, dir *string, role certs.Role, cmd *cobra.Command) *cobra.Command {
	life := lifetimeFlag(cmd, year)
	renew := cmd.Flags().Bool("renew", false, "replace existing certificates and their keys; the old ones stay valid unless revoked")
	cmd.Args = func(cmd *cobra.Command, args []string) error { return exactly("NAME")(cmd, args[:min(len(args), 1)]) }
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		ca, err := openCA(*dir)
		if err != nil {
			return err
		}
		requests, files := make([]certs.Request, len(args)), make([]string, len(args))
		for i, arg := range args {
			r := &requests[i]
			r.Role, r.Name, r.Lifetime = role, arg, *life
			if name, hosts, ok := strings.Cut(arg, "="); ok && role == certs.Node {
				r.Name, r.Hosts = name, strings.Split(hosts, ",")
			}
			if files[i] = filepath.Join(*dir, r.Name, certs.CertFile); slices.Contains(files[:i], files[i]) {
				return usagef("%s is given twice", r.Name)
			}
			if err := completeRequest(r, files[i], *renew); err != nil {
				return usageError{err}
			}
		}
		for _, r := range requests {
			if _, err := ca.Issue(r); err != nil {
				return err
			}
		}
		if *renew {
			defer a.note("The old certificates stay valid until they expire, or until starling cert revoke --old NAME.")
		}
		defer a.note("Copy each directory to its machine, and name it there with --certs-dir.")
		return a.printCerts(files...)
	}
	return cmd
}

// completeRequest holds a request against the certificate that it would replace, and gives a node its default hosts.
func completeRequest(r *certs.Request, file string, renew bool) error {
	hosts := []string{r.Name}
	switch old, err := certs.Read(file); {
	case errors.Is(err, fs.ErrNotExist) && renew:
		return fmt.Errorf("there is no %s to renew: leave out --renew to make a new one", file)
	case err != nil:
	case certs.RoleOf(old[0]) != r.Role:
		return fmt.Errorf("%s exists, and is not that of a %s: choose another name", file, r.Role)
	case !renew:
		return fmt.Errorf("%s exists: use --renew to replace it", file)
	default:
		hosts = certs.Hosts(old[0])
	}
	if r.Role == certs.Node && r.Hosts == nil {
		r.Hosts = hosts
	}
	return r.Check()
}

func newCertListCommand(a *app, dir *string) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"},
		Short:   "List the certificates in a directory, and when they expire",
		Example: "  starling cert ls --dir /etc/starling/certs",
		Args:    exactly(),
		RunE: func(*cobra.Command, []string) error {
			dirs, err := certs.Issued(*dir)
			if err != nil {
				return err
			}
			files := []string{filepath.Join(*dir, certs.CAFile)}
			for _, d := range append(dirs, *dir) {
				if file := filepath.Join(d, certs.CertFile); exists(file) {
					files = append(files, file)
				}
			}
			return a.printCerts(files...)
		},
	}
}

// certDoc describes a certificate in a file.
type certDoc struct {
	Dir         string      `json:"dir"`
	Role        string      `json:"role"`
	Name        string      `json:"name"`
	Hosts       []string    `json:"hosts,omitempty"`
	Expires     client.Time `json:"expires"`
	Fingerprint string      `json:"fingerprint"`
}

func describeCert(file string, c *x509.Certificate) certDoc {
	role := cmp.Or(strings.TrimPrefix(string(certs.RoleOf(c)), "starling "), "-")
	if c.IsCA {
		role = "ca"
	}
	return certDoc{filepath.Dir(file), role, c.Subject.CommonName, certs.Hosts(c), client.Time{Time: c.NotAfter}, certs.Fingerprint(c)}
}

func (a *app) printCerts(files ...string) error {
	var docs []certDoc
	t := newTable("DIRECTORY", "ROLE", "NAME", "EXPIRES", "HOSTS")
	for _, file := range files {
		all, err := certs.Read(file)
		if err != nil {
			return err
		}
		for _, c := range all {
			doc := describeCert(file, c)
			colour, expires := expiry(c.NotAfter)
			t.add(colour, doc.Dir, doc.Role, doc.Name, expires, strings.Join(doc.Hosts, " "))
			docs = append(docs, doc)
		}
	}
	return a.printEither(map[string]any{"certificates": docs}, t)
}

func newCertRevokeCommand(a *app, dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke NAME|FILE|FINGERPRINT",
		Short: "Have the cluster refuse certificates for good",
		Long: `Have the cluster refuse a client's or a node's certificates, on open connections
too. This cannot be undone. NAME is a directory below --dir, and stands for its
certificate and all that it has replaced. Fingerprints are in the audit log, and
in starling cert ls -o json.

To replace a certificate without a pause: renew it, deploy it, and revoke --old.`,
		Example: "  starling cert revoke alice\n  starling cert revoke --old n2",
		Args:    exactly("CERTIFICATE"),
	}
	old := cmd.Flags().Bool("old", false, "revoke only the certificates that NAME's present one has replaced")
	yes := cmd.Flags().Bool("yes", false, "revoke a node's present certificate, which cuts it off")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args[0]) == 64 && strings.Trim(args[0], "0123456789abcdef") == "" {
			return a.revokeCerts(cmd.Context(), args)
		}
		found, err := findCerts(*dir, args[0], *old)
		if err != nil {
			return usageError{err}
		}
		node := certs.RoleOf(found[0]) == certs.Node
		if node && !*old && !*yes {
			return usagef("this cuts %s off until it gets a new certificate: say --yes, or renew that first and revoke --old", found[0].Subject.CommonName)
		}
		var fingerprints []string
		for _, c := range found {
			fingerprints = append(fingerprints, certs.Fingerprint(c))
		}
		if err = a.revokeCerts(cmd.Context(), fingerprints); err == nil && node {
			a.note(`A node knows the gossip key: run starling cluster keys rotate. See "A node that was taken over" in docs/security.md.`)
		}
		return err
	}
	return cmd
}

// findCerts returns the certificates that an argument of revoke stands for, at least one.
func findCerts(dir, arg string, onlyOld bool) ([]*x509.Certificate, error) {
	for _, sub := range []string{filepath.Join(dir, arg), arg} {
		present, err := certs.Read(filepath.Join(sub, certs.CertFile))
		if err != nil {
			continue
		}
		found, err := certs.Replaced(sub)
		if !onlyOld {
			found = append(found, present[0])
		} else if err == nil && len(found) == 0 {
			err = fmt.Errorf("the certificate in %s has replaced none that is still valid", sub)
		}
		return found, err
	}
	switch chain, err := certs.Read(arg); {
	case onlyOld:
		return nil, fmt.Errorf("--old takes the name of a directory below %s, and %q is none", dir, arg)
	case err != nil:
		return nil, fmt.Errorf("%q is not a directory below %s, a certificate file, or a fingerprint of 64 hex digits", arg, dir)
	case chain[0].IsCA:
		return nil, fmt.Errorf("%s is a CA, which is not revoked but replaced: see starling cert ca --help", arg)
	default:
		return chain[:1], nil
	}
}

func (a *app) revokeCerts(ctx context.Context, fingerprints []string) error {
	for _, f := range fingerprints {
		if err := a.revoke(ctx, (*client.Client).RevokeCertificate, f, "revoked the certificate "+f); err != nil {
			return err
		}
	}
	return nil
}

func newCertRevokedCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:     "revoked",
		Short:   "List the certificates that the cluster refuses",
		Example: "  starling --certs-dir certs/admin cert revoked",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := ask(cmd.Context(), a, (*client.Client).Revocations)
			if err != nil {
				return err
			}
			t := newTable("FINGERPRINT", "REVOKED")
			for _, r := range doc.Revocations {
				t.add(plain, r.Fingerprint, formatTime(r.Revoked.Truncate(time.Second)))
			}
			return a.printEither(doc, t)
		},
	}
}

func newKeysCommand(a *app) *cobra.Command {
	show := func(call func(*client.Client, context.Context) (*client.Keyring, error)) func(*cobra.Command, []string) error {
		return func(cmd *cobra.Command, _ []string) error {
			doc, err := ask(cmd.Context(), a, call)
			if err != nil {
				return err
			}
			t := newTable("KEY", "USE", "SINCE")
			for _, key := range doc.Keys {
				use := "accepted"
				if key.Primary {
					use = "encrypts"
				}
				t.add(plain, key.ID, use, formatTime(key.Created.Truncate(time.Second)))
			}
			defer a.notePending(doc.Spread)
			return a.printEither(doc, t)
		}
	}
	cmd := &cobra.Command{
		Use:   "keys",
		Short: "List or rotate the keys that encrypt gossip",
		Long: `List the keys that encrypt gossip. The nodes make these themselves, and pass them on
over mutual TLS: nobody ever sees or copies one.`,
		Example: "  starling cluster keys\n  starling cluster keys rotate",
		Args:    exactly(),
		RunE:    show((*client.Client).GossipKeys),
	}
	cmd.AddCommand(&cobra.Command{
		Use:   "rotate",
		Short: "Replace the gossip key while the cluster serves",
		Long: `Have all members accept a new key, then encrypt with it, then refuse the old one. A
member that is down fetches the new key when it returns. If this is interrupted,
run it again.`,
		Example: "  starling cluster keys rotate",
		Args:    exactly(),
		RunE:    show((*client.Client).RotateGossipKey),
	})
	return cmd
}
