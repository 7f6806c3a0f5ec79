package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/sleep"
	"starling/internal/words"
)

const (
	// maxInvitationBytes limits how much of an invitation file is read.
	maxInvitationBytes = 64 << 10
	// copyPollInterval is the time between two updates of the progress of a copy.
	copyPollInterval = 500 * time.Millisecond
)

// newLinkCommand returns the "link" command group, which manages the replication of buckets to
// other clusters.
func newLinkCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "link",
		Short: "Replicate buckets between two clusters",
		Long: `A link connects a bucket with the bucket of the same name and mode in another
cluster. Each cluster is called a site. Both sites accept writes, also while the link
is down, and each copies the other's changes in the background. Concurrent writes
become siblings or are merged, as they are within one cluster.`,
	}

	cmd.AddCommand(newLinkAddCommand(a), newLinkListCommand(a), newLinkPauseCommand(a),
		newLinkResumeCommand(a), newLinkRemoveCommand(a), newLinkVerifyCommand(a))
	for _, sub := range cmd.Commands() {
		if strings.HasSuffix(sub.Use, "BUCKET") {
			sub.Args = cli.ExactArgs("BUCKET")
			sub.ValidArgsFunction = a.CompleteBucket
		}
	}

	return cmd
}

func newLinkAddCommand(a *cli.App) *cobra.Command {
	var o admin.InviteOptions
	var file string
	var wait bool

	cmd := &cobra.Command{
		Use:   "add BUCKET",
		Short: "Link a bucket with another cluster",
		Long: `Link a bucket with another cluster. Run the command once at each site.

At the first site, it prints an invitation. The invitation contains a secret that
links this bucket once, and expires after 24 hours. At the second site, pass it with
--invitation. The command then shows the progress until that site has copied the
existing keys. The copy continues if you interrupt the command.

The bucket must have the same conflict mode at both sites, and cannot be linearizable.
Both sites may already have keys, unless the bucket has had a link at the other site,
or either site was filled from a backup. The link copies the existing keys itself.
All members of both sites must be up. The command enables the bucket's change feed if
necessary, and is safe to repeat.

Each site must be able to reach the other's client port. The addresses are stored with
the link, so prefer a DNS name or a load balancer in --url. To change the addresses,
the CAs or the credentials later, repeat both commands, with --renew in the first.
The nodes use the proxy in their own HTTP_PROXY, HTTPS_PROXY and NO_PROXY.`,
		Example: `  starling --endpoint east:4700 link add carts > invitation
  starling --endpoint west:4700 link add carts --invitation invitation
  starling link add carts --renew --url https://east.example:4700`,
	}

	f := cmd.Flags()
	f.StringVar(&file, "invitation", "", "accept the invitation in this `file`, or on standard input if it is -")
	f.StringSliceVar(&o.URLs, "url", nil,
		"`URL` at which the other site reaches this one; repeatable (default: the members' advertised addresses)")
	f.BoolVar(&o.Renew, "renew", false,
		"issue a new invitation for an existing link, which stops until the invitation is accepted")
	f.BoolVar(&wait, "wait", true,
		"with --invitation: wait until the existing keys have been copied; disable with --wait=false")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case !f.Changed("invitation"):
			if err := cli.RejectFlags(cmd, "--invitation", "wait"); err != nil {
				return err
			}
			return inviteLink(cmd.Context(), a, args[0], &o)
		case o.Renew:
			return cli.Usagef("--renew cannot be used with --invitation, which also accepts a renewal")
		}

		return acceptLink(cmd.Context(), a, args[0], file, o.URLs, wait)
	}

	return cmd
}

// callLink is like cli.CallAdmin, but by default allows the time that a change to a link may take.
func callLink[T any](
	ctx context.Context, a *cli.App, call func(*admin.Client, context.Context) (T, error),
) (T, error) {
	defer func(given time.Duration) { a.Timeout = given }(a.Timeout)
	a.Timeout = cmp.Or(a.Timeout, admin.LinkTimeout)
	return cli.CallAdmin(ctx, a, call)
}

func inviteLink(ctx context.Context, a *cli.App, bucket string, o *admin.InviteOptions) error {
	invitation, err := callLink(ctx, a, func(c *admin.Client, ctx context.Context) (string, error) {
		return c.InviteLink(ctx, bucket, o)
	})
	if err != nil {
		return err
	}
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(admin.InvitationDocument{Invitation: invitation})
	}

	defer a.Note(
		"Keep the invitation secret. To complete the link, run this at the other site within 24 hours: "+
			"starling link add %s --invitation FILE",
		bucket)

	_, err = fmt.Fprintln(a.Out, invitation)
	return err
}

func readInvitation(a *cli.App, file string) (string, error) {
	in := a.In
	if strings.HasPrefix(file, "starling-link-") && !cli.FileExists(file) {
		return "", cli.Usagef(
			"--invitation takes a file, or - for standard input, because other users can see a command line")
	}

	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", cli.AsUsageError(err)
		}
		defer func() { _ = f.Close() }() // The file is only read.
		in = f
	}

	text, err := io.ReadAll(io.LimitReader(in, maxInvitationBytes))
	return string(text), err
}

func acceptLink(ctx context.Context, a *cli.App, bucket, file string, urls []string, wait bool) error {
	invitation, err := readInvitation(a, file)
	if err != nil {
		return err
	}

	l, err := callLink(ctx, a, func(c *admin.Client, ctx context.Context) (*admin.Link, error) {
		return c.AcceptLink(ctx, bucket, invitation, urls)
	})
	if err == nil && wait {
		a.Note("Linked bucket %s with cluster %s. Waiting until this site has its keys.", bucket, l.PeerCluster)
		l, err = awaitCopy(ctx, a, l)
	}
	if err != nil {
		return err
	}

	return printLink(a, l)
}

// awaitCopy shows the progress of a link until it follows the other site. The link retries after
// every failure, so awaitCopy only reports failures and keeps waiting.
func awaitCopy(ctx context.Context, a *cli.App, l *admin.Link) (*admin.Link, error) {
	ctx, cancel := a.WaitContext(ctx)
	defer cancel()

	bar := a.NewProgressBar()
	reported := ""
	defer bar.Clear()

	for l.State != admin.LinkFollowing {
		bar.Draw(copyProgressLine(*l))
		if sleep.For(ctx, copyPollInterval) != nil {
			return nil, fmt.Errorf(
				"stopped waiting while the link is %s; it continues in the background, "+
					"and starling link ls shows its progress",
				l.State)
		}

		links, err := cli.CallAdmin(ctx, a, (*admin.Client).Links)
		i := slices.IndexFunc(links, func(other admin.Link) bool { return other.ID == l.ID })
		var failure string
		switch {
		case err != nil:
			failure = cli.ErrorText(err)
		case i < 0: // This node may not have learned of the link yet.
			failure = "the link has been removed, or the node does not know of it yet"
		case links[i].State == admin.LinkPaused:
			return &links[i], nil
		default:
			l, failure = &links[i], links[i].Error
		}

		if failure != "" && failure != reported && ctx.Err() == nil {
			bar.Clear()
			a.Note("Still waiting: %s", cli.Printable(failure))
			reported = failure
		}
	}

	return l, nil
}

// copyProgressLine formats the progress of a copy. The total is an estimate, so the bar never
// reaches 100%.
func copyProgressLine(l admin.Link) string {
	if l.TotalKeys == 0 {
		return formatCopied(l)
	}
	return cli.RenderBar(formatCopied(l), min(0.99, float64(l.ComparedKeys)/float64(l.TotalKeys)))
}

func formatCopied(l admin.Link) string {
	if l.TotalKeys < max(1, l.ComparedKeys) {
		return words.Count(l.ComparedKeys, "key") + " compared"
	}
	return fmt.Sprintf("%d of about %s compared", l.ComparedKeys, words.Count(l.TotalKeys, "key"))
}

func newLinkListCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "ls",
		Short: "List the links with their state and lag",
		Long: `List the links of this cluster. Each site reports the changes that it receives, so
run the command at both sites to see both directions. A link is in one of these states:

  waiting       the invitation has not been accepted
  copying       all keys are being compared, and those that differ are copied
  following     changes are copied as they happen
  blocked       a key cannot be read at the other site, or stored at this one
  disconnected  the other site cannot be reached
  paused        the link is paused at this site; peer-paused: at the other site
  rejected      the other site has removed or renewed the link, or dropped the bucket

LAG is the age of the oldest change that this site may lack. KEYS estimates the changes
that are waiting, and is ? while the other site cannot report them. Only admins see the
buckets and the errors. Properties that differ between the sites follow the table.`,
		Example: `  starling link ls
  starling link ls -o json | jq '.links[] | {bucket, lag_seconds}'`,
		Args: cli.ExactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			links, err := cli.CallAdmin(cmd.Context(), a, (*admin.Client).Links)
			switch {
			case err != nil:
				return err
			case a.Output == cli.OutputJSON:
				return a.PrintJSON(admin.LinksDocument{Links: links})
			case len(links) == 0:
				a.Note("No bucket is linked. See starling link add --help.")
				return nil
			}

			return printLinks(a, links...)
		},
	}
}

func printLink(a *cli.App, l *admin.Link) error {
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(l)
	}
	return printLinks(a, *l)
}

func printLinks(a *cli.App, links ...admin.Link) error {
	t := cli.NewTable("BUCKET", "STATE", "LAG", "KEYS", "ID", "OTHER SITE")
	var details cli.Lines
	for _, l := range links {
		lag := formatLag(l)
		keys := "?"
		name := cmp.Or(l.Bucket, l.ID)

		if isConnected(l) {
			keys = strconv.FormatInt(l.LagKeys, 10)
		} else if l.State == admin.LinkWaiting {
			lag, keys = "-", "-"
		}

		t.Add(linkStyle(l), cli.OrDash(l.Bucket), string(l.State), lag, keys, l.ID,
			joinOrDash(l.PeerURLs))
		if l.State == admin.LinkCopying {
			details.Add(cli.Plain, "%s: %s", name, copyProgressLine(l))
		}
		if l.InvitationExpired {
			details.Add(cli.Amber, "%s: %s", name, summarizeLink(l))
		} else if l.Inviting && l.State != admin.LinkWaiting {
			details.Add(cli.Amber, "%s: the other site has not accepted the renewal yet", name)
		}
		for _, p := range l.DifferingProperties {
			details.Add(cli.Amber, "%s: %s", name, p)
		}
		if l.Error != "" {
			details.Add(cli.Amber, "%s: %s", name, l.Error)
		}
	}

	if err := a.PrintTable(t); err != nil {
		return err
	}
	return a.PrintLines(details)
}

// isConnected reports whether the other site is responding, so that the number of waiting keys is
// known.
func isConnected(l admin.Link) bool {
	return l.State == admin.LinkFollowing || l.State == admin.LinkCopying || l.State == admin.LinkBlocked
}

func formatLag(l admin.Link) string {
	if l.LagSeconds < 100 {
		return fmt.Sprintf("%.1f s", l.LagSeconds)
	}
	return words.Duration(time.Duration(l.LagSeconds * float64(time.Second)))
}

func linkStyle(l admin.Link) cli.Style {
	if l.State == admin.LinkFollowing {
		return cli.Green
	}
	return cli.Amber
}

// summarizeLink describes a link for "starling status".
func summarizeLink(l admin.Link) string {
	switch {
	case l.InvitationExpired:
		return "the invitation has expired"
	case l.State == admin.LinkWaiting:
		return "waiting for the other site to accept the invitation"
	case l.State == admin.LinkCopying:
		return "copying, " + formatCopied(l)
	case isConnected(l):
		return fmt.Sprintf("%s, %s and %s behind", l.State, formatLag(l), words.Count(l.LagKeys, "key"))
	}

	return fmt.Sprintf("%s, %s behind", l.State, formatLag(l))
}

func newLinkPauseCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "pause BUCKET",
		Short: "Stop a link in both directions",
		Long: `Stop a link in both directions. Both sites keep serving the bucket, but do not purge its
deleted keys. Nothing is lost: the link catches up when it is resumed at this site.
The deletes and writes that were made during the pause then cross it too.

The command succeeds once every member of this site has stopped pulling. Otherwise it
names the members that have not confirmed, and fails. The link stays paused, and it is
safe to repeat the command.`,
		Example: `  starling link pause carts`,
		RunE:    changeLink(a, (*admin.Client).PauseLink),
	}
}

func newLinkResumeCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "resume BUCKET",
		Short:   "Resume a link that was paused at this site",
		Example: `  starling link resume carts`,
		RunE:    changeLink(a, (*admin.Client).ResumeLink),
	}
}

// changeLink returns the RunE of a command that applies change to the link of its argument.
func changeLink(
	a *cli.App, change func(*admin.Client, context.Context, string) (*admin.Link, error),
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		l, err := callLink(cmd.Context(), a, func(c *admin.Client, ctx context.Context) (*admin.Link, error) {
			return change(c, ctx, args[0])
		})
		if err != nil {
			return err
		}
		if l.State == admin.LinkPeerPaused {
			defer a.Note(
				"The other site has paused this link, and it stays paused until it is resumed there.")
		}
		if a.Output == cli.OutputJSON {
			return a.PrintJSON(l)
		}

		if l.State == admin.LinkPeerPaused {
			return a.PrintLine(cli.Amber, "the link of bucket %s is still paused", args[0])
		}
		return a.PrintLine(cli.Plain, "%sd the link of bucket %s", cmd.Name(), args[0])
	}
}

func newLinkRemoveCommand(a *cli.App) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "remove BUCKET",
		Short: "Remove a link permanently",
		Long: `Remove this site's half of a link. The bucket keeps its keys, and its deleted keys are
purged again. The other site need not be reachable. If it still exists, run the
command there too.

This cannot be undone. Writes that have not crossed the link stay where they are, and
the two buckets can be linked again only after one of them has been dropped. To stop a
link for a while, use "starling link pause".

Withdrawing an invitation also counts as removing a link. To revoke an invitation and
issue another, use "starling link add --renew" instead.`,
		Example: `  starling link remove carts --yes`,
		RunE: func(cmd *cobra.Command, args []string) error {
			effect := "bucket " + args[0] + " will stop replicating in both directions; both sites keep their keys, " +
				"but this bucket can then be linked only with a new, empty bucket"
			if err := a.Confirm(yes, effect, ""); err != nil {
				return err
			}

			doc, err := callLink(cmd.Context(), a, func(
				c *admin.Client, ctx context.Context,
			) (map[string]string, error) {
				return map[string]string{"bucket": args[0]}, c.RemoveLink(ctx, args[0])
			})
			if err != nil {
				return err
			}
			if a.Output == cli.OutputJSON {
				return a.PrintJSON(doc)
			}

			return a.PrintLine(cli.Plain, "removed the link of bucket %s at this site", args[0])
		},
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation; required without a terminal")
	return cmd
}
