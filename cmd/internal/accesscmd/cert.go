package accesscmd

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/certs"
	"starling/internal/words"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// lifetime is the value of the --lifetime flag: a duration between one second and ten years.
type lifetime time.Duration

func lifetimeFlag(cmd *cobra.Command, def time.Duration) *time.Duration {
	cmd.Flags().Var((*lifetime)(&def), "lifetime", "validity period, for example 12h or 30d")
	return &def
}

func (l *lifetime) Type() string { return "duration" }

func (l *lifetime) String() string { return fmt.Sprintf("%dd", time.Duration(*l)/day) }

func (l *lifetime) Set(text string) error {
	d, err := words.ParseDuration(text)
	if err != nil || d < time.Second || d > 10*year {
		return errors.New("must be a duration between 1s and 3650d")
	}
	*l = lifetime(d)
	return nil
}

// formatExpiry formats an expiry time. The style is red if the time has passed, and amber if it is
// less than two days away.
func formatExpiry(at time.Time) (cli.Style, string) {
	switch date, left := at.UTC().Format(time.DateOnly), time.Until(at); {
	case left <= 0:
		return cli.Red, date + " (expired)"
	case left < 2*day:
		return cli.Amber, fmt.Sprintf("%s (in %s)", date, words.Duration(left))
	default:
		return cli.Plain, fmt.Sprintf("%s (in %d days)", date, left.Round(day)/day)
	}
}

func newCertCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Create, list and revoke certificates",
		Long: `Create a small certificate authority (CA) and issue certificates for nodes and
clients. Each node or client gets a directory with ca.crt, tls.crt and tls.key.
Copy that directory to its machine and pass it to --certs-dir.

Do not copy ca.key to the nodes: anyone who has it can issue an admin certificate.
You can also use certificates from another CA; see docs/operate/security.md.`,
		Example: `  starling cert ca
  starling cert node n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
  starling --certs-dir certs/admin --endpoint 10.0.0.1:4700 status`,
	}

	dir := cmd.PersistentFlags().String("dir", "certs", "`directory` of the CA")
	cmd.AddCommand(newCACommand(a, dir), newCertNodeCommand(a, dir), newCertClientCommand(a, dir),
		newCertListCommand(a, dir), newCertRevokeCommand(a, dir), newCertRevokedCommand(a))
	return cmd
}

func openCA(dir string) (*certs.Authority, error) {
	ca, err := certs.OpenAuthority(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf(
			"no CA found in %s: create one with starling cert ca, or set --dir to its directory (%w)",
			dir, err)
	}
	return ca, err
}

func newCACommand(a *cli.App, dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ca",
		Short: "Create the CA and the first admin's certificate",
		Long: `Create the CA and a certificate for "admin", the initial user of every cluster.

You can replace the CA without downtime in three steps. After each step, copy the
directories to all nodes and clients. Restart the clients that read the files only at
startup; the nodes need no restart. Before step 3, wait three minutes for
reconnections.

  1. starling cert ca --rotate      trust both the old and the new CA
  2. starling cert node --renew ... and cert client --renew ..., for all of them
  3. starling cert ca --drop-old    stop trusting the old CA`,
		Example: "  starling cert ca",
		Args:    cli.ExactArgs(),
	}

	validity := lifetimeFlag(cmd, 10*year)
	rotate := cmd.Flags().Bool("rotate", false, "create a new CA for signing, and keep trusting the old one")
	dropOld := cmd.Flags().Bool("drop-old", false, "stop trusting the CAs that were rotated out")
	cmd.MarkFlagsMutuallyExclusive("rotate", "drop-old")

	cmd.RunE = func(*cobra.Command, []string) error {
		if !*rotate && !*dropOld {
			return createCA(a, *dir, *validity)
		}

		ca, err := openCA(*dir)
		switch {
		case err != nil:
		case *rotate:
			err = ca.Rotate(*validity)
		default:
			err = ca.DropOld()
		}

		if err != nil {
			return err
		}
		defer a.Note("Every ca.crt under %s has changed. Copy it to all nodes and clients before you continue.", *dir)
		return printCerts(a, filepath.Join(*dir, certs.CAFile))
	}

	return cmd
}

func createCA(a *cli.App, dir string, validity time.Duration) error {
	ca, err := certs.NewAuthority(dir, validity)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s already contains a CA: choose another --dir, or replace the CA with --rotate", dir)
	}
	if err == nil {
		_, err = ca.Issue(certs.Request{Role: certs.Client, Name: admin.FirstAdmin, Lifetime: year})
	}
	if err != nil {
		return err
	}
	defer a.Note("Keep %s secret and do not copy it to the nodes. Next: starling cert node NAME=HOST ...",
		filepath.Join(dir, certs.CAKeyFile))
	return printCerts(a, filepath.Join(dir, certs.CAFile), filepath.Join(dir, admin.FirstAdmin, certs.CertFile))
}

func newCertNodeCommand(a *cli.App, dir *string) *cobra.Command {
	return newIssueCommand(a, dir, certs.Node, &cobra.Command{
		Use:   "node NAME[=HOST,...] ...",
		Short: "Issue certificates for nodes",
		Long: `Issue a certificate for each node. NAME becomes the node's name. The hosts are the
DNS names and IP addresses that clients use to reach the node, including any
load balancer's. Loopback addresses are always added.

If you give no hosts, a new certificate is issued for the DNS name NAME, and a
renewed certificate keeps its existing hosts.`,
		Example: `  starling cert node n1=10.0.0.1,db1.example.com n2=10.0.0.2,db2.example.com
  starling cert node --renew n1 n2`,
	})
}

func newCertClientCommand(a *cli.App, dir *string) *cobra.Command {
	return newIssueCommand(a, dir, certs.Client, &cobra.Command{
		Use:   "client USER ...",
		Short: "Issue certificates for users",
		Long: `Issue a certificate that authenticates its holder as USER. The user's permissions
are stored in the cluster; see "starling user".`,
		Example: `  starling cert client alice
  starling --certs-dir certs/alice whoami`,
	})
}

// newIssueCommand adds the flags and the implementation to cmd, which issues certificates with the
// given role. The command validates all arguments before it writes any file.
func newIssueCommand(a *cli.App, dir *string, role certs.Role, cmd *cobra.Command) *cobra.Command {
	validity := lifetimeFlag(cmd, year)
	renew := cmd.Flags().Bool("renew", false,
		"replace existing certificates and their keys; the old ones stay valid unless revoked")
	cmd.Args = cli.MinArgs("NAME")

	cmd.RunE = func(_ *cobra.Command, args []string) error {
		ca, err := openCA(*dir)
		if err != nil {
			return err
		}

		requests := make([]certs.Request, len(args))
		files := make([]string, len(args))
		for i, arg := range args {
			r := &requests[i]
			r.Role, r.Name, r.Lifetime = role, arg, *validity
			if name, hosts, ok := strings.Cut(arg, "="); ok && role == certs.Node {
				r.Name = name
				r.Hosts = strings.Split(hosts, ",")
			}

			files[i] = filepath.Join(*dir, r.Name, certs.CertFile)
			if slices.Contains(files[:i], files[i]) {
				return cli.Usagef("%s is listed twice", r.Name)
			}
			if err := prepareCertRequest(r, files[i], *renew); err != nil {
				return cli.AsUsageError(err)
			}
		}

		for _, r := range requests {
			if _, err := ca.Issue(r); err != nil {
				return err
			}
		}

		if *renew {
			defer a.Note(
				"The old certificates stay valid until they expire or you run starling cert revoke --old NAME.")
		}
		defer a.Note("Copy each directory to its machine and pass it to --certs-dir there.")
		return printCerts(a, files...)
	}

	return cmd
}

// prepareCertRequest checks r against the existing certificate in file, if there is one, and fills
// in a node's default hosts.
func prepareCertRequest(r *certs.Request, file string, renew bool) error {
	hosts := []string{r.Name}
	switch old, err := certs.Read(file); {
	case errors.Is(err, fs.ErrNotExist) && renew:
		return fmt.Errorf("cannot renew %s: it does not exist; omit --renew to issue a new certificate", file)
	case err != nil:
	case certs.RoleOf(old[0]) != r.Role:
		return fmt.Errorf("%s already exists and is not a %s certificate: choose another name", file, r.Role)
	case !renew:
		return fmt.Errorf("%s already exists: use --renew to replace it", file)
	default:
		hosts = certs.Hosts(old[0])
	}

	if r.Role == certs.Node && r.Hosts == nil {
		r.Hosts = hosts
	}
	return r.Check()
}

func newCertListCommand(a *cli.App, dir *string) *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List the certificates in a directory and their expiry dates",
		Example: "  starling cert ls --dir /etc/starling/certs",
		Args:    cli.ExactArgs(),
		RunE: func(*cobra.Command, []string) error {
			dirs, err := certs.ListIssued(*dir)
			if err != nil {
				return err
			}

			files := []string{filepath.Join(*dir, certs.CAFile)}
			for _, d := range append(dirs, *dir) {
				if file := filepath.Join(d, certs.CertFile); cli.FileExists(file) {
					files = append(files, file)
				}
			}
			return printCerts(a, files...)
		},
	}
}

// certDoc is the JSON description of a certificate file.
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

	return certDoc{
		filepath.Dir(file), role, c.Subject.CommonName, certs.Hosts(c),
		client.Time{Time: c.NotAfter}, certs.Fingerprint(c),
	}
}

func printCerts(a *cli.App, files ...string) error {
	var docs []certDoc
	t := cli.NewTable("DIRECTORY", "ROLE", "NAME", "EXPIRES", "HOSTS")
	for _, file := range files {
		all, err := certs.Read(file)
		if err != nil {
			return err
		}

		for _, c := range all {
			doc := describeCert(file, c)
			colour, expires := formatExpiry(c.NotAfter)
			t.Add(colour, doc.Dir, doc.Role, doc.Name, expires, strings.Join(doc.Hosts, " "))
			docs = append(docs, doc)
		}
	}

	return a.PrintJSONOrTable(map[string]any{"certificates": docs}, t)
}

func newCertRevokeCommand(a *cli.App, dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke NAME|FILE|FINGERPRINT",
		Short: "Revoke certificates permanently",
		Long: `Revoke a client's or a node's certificates. The cluster then rejects them, even on
connections that are already open. This cannot be undone.

NAME is a subdirectory of --dir. It selects the current certificate in that
directory and all earlier ones that it replaced. You can find fingerprints in the
audit log and in the output of "starling cert ls -o json".

To replace a certificate without downtime, renew it, deploy the new one, and then
run this command with --old.`,
		Example: "  starling cert revoke alice\n  starling cert revoke --old n2",
		Args:    cli.ExactArgs("CERTIFICATE"),
	}

	old := cmd.Flags().Bool("old", false, "revoke only NAME's earlier certificates, not the current one")
	yes := cmd.Flags().Bool("yes", false, "confirm revoking a node's current certificate, which disconnects the node")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args[0]) == 64 && strings.Trim(args[0], "0123456789abcdef") == "" {
			return revokeCerts(cmd.Context(), a, args)
		}

		found, err := findCerts(*dir, args[0], *old)
		if err != nil {
			return cli.AsUsageError(err)
		}

		isNode := certs.RoleOf(found[0]) == certs.Node
		if isNode && !*old && !*yes {
			return cli.Usagef(
				"this disconnects %s until it gets a new certificate: "+
					"confirm with --yes, or renew the certificate first and revoke with --old",
				found[0].Subject.CommonName)
		}

		var fingerprints []string
		for _, c := range found {
			fingerprints = append(fingerprints, certs.Fingerprint(c))
		}

		if err = revokeCerts(cmd.Context(), a, fingerprints); err == nil && isNode {
			a.Note(
				`The node still has the gossip key: run starling cluster keys rotate. ` +
					`See "Responding to a compromised node" in docs/operate/security.md.`)
		}
		return err
	}

	return cmd
}

// findCerts resolves the argument of "cert revoke", a directory or a file, to one or more
// certificates.
func findCerts(dir, arg string, onlyOld bool) ([]*x509.Certificate, error) {
	for _, sub := range []string{filepath.Join(dir, arg), arg} {
		current, err := certs.Read(filepath.Join(sub, certs.CertFile))
		if err != nil {
			continue
		}

		found, err := certs.ListReplaced(sub)
		if !onlyOld {
			found = append(found, current[0])
		} else if err == nil && len(found) == 0 {
			err = fmt.Errorf("%s has no old certificates that are still valid", sub)
		}
		return found, err
	}

	switch chain, err := certs.Read(arg); {
	case onlyOld:
		return nil, fmt.Errorf("--old requires the name of a directory under %s, but got %q", dir, arg)
	case err != nil:
		return nil, fmt.Errorf(
			"%q is not a directory under %s, a certificate file, or a fingerprint of 64 hex digits",
			arg, dir)
	case chain[0].IsCA:
		return nil, fmt.Errorf(
			"%s is a CA certificate and cannot be revoked; to replace it, see starling cert ca --help", arg)
	default:
		return chain[:1], nil
	}
}

// revokeCerts revokes all certificates, even if some members do not confirm that.
func revokeCerts(ctx context.Context, a *cli.App, fingerprints []string) (incomplete error) {
	for _, f := range fingerprints {
		err := revoke(ctx, a, (*admin.Client).RevokeCertificate, f, "revoked the certificate "+f)
		if p, ok := errors.AsType[*client.Problem](err); ok && p.Revocation != nil {
			incomplete = err
		} else if err != nil {
			return err
		}
	}
	return incomplete
}

func newCertRevokedCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "revoked",
		Short:   "List revoked certificates",
		Example: "  starling --certs-dir certs/admin cert revoked",
		Args:    cli.ExactArgs(),
		RunE: cli.RunAdmin(a, (*admin.Client).Revocations, func(a *cli.App, doc *admin.RevocationsDocument) error {
			t := cli.NewTable("FINGERPRINT", "REVOKED")
			for _, r := range doc.Revocations {
				t.Add(cli.Plain, r.Fingerprint, cli.FormatTime(r.Revoked.Truncate(time.Second)))
			}
			return a.PrintJSONOrTable(doc, t)
		}),
	}
}
