package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
	"starling/server"
)

func newUserCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users and what they may do",
		Long: `Manage the people and programs that may use a secure cluster. A new user may do
nothing until it is granted rights. It proves who it is with a token (starling
token), a password, or a certificate (starling cert client).`,
		Example: `  starling user create shop
  starling user grant shop read,write,delete carts
  starling token create shop`,
	}
	cmd.AddCommand(newUserListCommand(a), newUserCreateCommand(a), newUserRemoveCommand(a), newPasswordCommand(a), newRecoverCommand(a),
		granting(a, (*client.Client).Grant, &cobra.Command{
			Use:   "grant NAME RIGHT[,RIGHT...] [BUCKET[/PREFIX]]",
			Short: "Give a user rights",
			Long: `Give a user rights. None implies another, except that admin implies all.

  read, write, delete, list   on the keys of BUCKET that begin with PREFIX. BUCKET
                              may end in *, and * alone is every bucket.
  operate                     status, metrics, hints and repair; no keys or values
  admin                       everything, including users, buckets and members`,
			Example: `  starling user grant alice read,list photos/2026/
  starling user grant shipper write 'logs-*'
  starling user grant prometheus operate`,
		}),
		granting(a, (*client.Client).Revoke, &cobra.Command{
			Use:   "revoke NAME RIGHT[,RIGHT...] [BUCKET[/PREFIX]]",
			Short: "Take rights from a user",
			Long: `Take back grants, exactly as they were given, and show those that remain: another
one may still cover the same keys.`,
			Example: "  starling user revoke alice list photos/2026/",
		}))
	return cmd
}

// notePending names the members that have not confirmed a change.
func (a *app) notePending(s client.Spread) {
	if len(s.Pending) > 0 {
		a.note("Not yet in force at %s, which did not confirm it. A member that is down or cut off learns of it when it is back.", words.List(s.Pending))
	}
}

// revoke makes a call that ends something, and says so.
func (a *app) revoke(ctx context.Context, call func(*client.Client, context.Context, string) (*client.Spread, error), what, done string) error {
	spread, err := ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Spread, error) { return call(c, ctx, what) })
	if err != nil {
		return err
	}
	defer a.notePending(*spread)
	if a.output == outputJSON {
		return a.printJSON(spread)
	}
	return a.printLine(plain, "%s", done)
}

// describeGrants writes grants, which are sorted by scope, as the command line takes them.
func describeGrants(grants []client.Grant) string {
	var b strings.Builder
	for i, g := range grants {
		if i+1 < len(grants) && grants[i+1].Scope() == g.Scope() {
			b.WriteString(string(g.Right) + ",")
		} else {
			b.WriteString(g.String() + "; ")
		}
	}
	return cmp.Or(strings.TrimSuffix(b.String(), "; "), "none")
}

func userTable(users ...client.User) *table {
	t := newTable("USER", "PASSWORD", "GRANTS")
	for _, u := range users {
		password := "no"
		if u.HasPassword {
			password = "yes"
		}
		t.add(plain, u.Name, password, describeGrants(u.Grants))
	}
	return t
}

// changeUser makes a call, and shows what the user is afterwards.
func (a *app) changeUser(ctx context.Context, call func(*client.Client, context.Context) (*client.User, error)) error {
	user, err := ask(ctx, a, call)
	if err != nil {
		return err
	}
	defer a.notePending(user.Spread)
	return a.printEither(user, userTable(*user))
}

func newUserListCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"},
		Short:   "List the users and their grants",
		Example: "  starling user ls",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := ask(cmd.Context(), a, (*client.Client).Users)
			if err != nil {
				return err
			}
			return a.printEither(doc, userTable(doc.Users...))
		},
	}
}

func newUserCreateCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "create NAME", Aliases: []string{"add"},
		Short:   "Add a user without rights; one that exists stays as it is",
		Example: "  starling user create alice",
		Args:    exactly("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeUser(cmd.Context(), func(c *client.Client, ctx context.Context) (*client.User, error) { return c.CreateUser(ctx, args[0]) })
		},
	}
}

func newUserRemoveCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm", "delete"},
		Short:   "Remove a user with its grants, password, tokens, sessions and certificates",
		Example: "  starling user remove alice",
		Args:    exactly("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.revoke(cmd.Context(), (*client.Client).RemoveUser, args[0], "removed the user "+args[0])
		},
	}
}

func newPasswordCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use: "password NAME", Aliases: []string{"passwd"},
		Short: "Set or remove a user's password",
		Long: `Set a password of 12 to 256 bytes, from a prompt or the first line of standard
input. Console sessions of the old password end. Admins may set anybody's, and
users who authenticate with their password may change it.`,
		Example: "  starling user password alice\n  starling --user alice user password alice",
		Args:    exactly("NAME"),
	}
	remove := cmd.Flags().Bool("remove", false, "remove the password instead")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *remove {
			return a.changeUser(cmd.Context(), func(c *client.Client, ctx context.Context) (*client.User, error) {
				return c.RemovePassword(ctx, args[0])
			})
		}
		if _, err := a.authenticated(client.Options{}); err != nil { // the old password is asked for first
			return err
		}
		password, err := a.newPassword()
		if err != nil {
			return err
		}
		return a.changeUser(cmd.Context(), func(c *client.Client, ctx context.Context) (*client.User, error) {
			return c.SetPassword(ctx, args[0], password)
		})
	}
	return cmd
}

// granting completes a command that gives or takes grants.
func granting(a *app, call func(*client.Client, context.Context, string, ...client.Grant) (*client.User, error), cmd *cobra.Command) *cobra.Command {
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 {
			return nil
		}
		return exactly("NAME", "RIGHTS", "[BUCKET[/PREFIX]]")(cmd, args)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var grants []client.Grant
		bucket, prefix, _ := strings.Cut(strings.Join(args[2:], ""), "/")
		for right := range strings.SplitSeq(args[1], ",") {
			grants = append(grants, client.Grant{Right: client.Right(right), Bucket: bucket, Prefix: prefix})
		}
		return a.changeUser(cmd.Context(), func(c *client.Client, ctx context.Context) (*client.User, error) {
			return call(c, ctx, args[0], grants...)
		})
	}
	return cmd
}

func newRecoverCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover NAME",
		Short: "Make an admin by way of a node's disk, without credentials",
		Long: `Make NAME an admin, creating it if need be, and print a token for it that lasts a
day. Run it on a node's machine, as the owner of its data directory; the node may
be running. Use it when all admins' credentials are lost, and for the first admin
of a cluster whose certificates come from another CA.`,
		Example: "  export STARLING_TOKEN=$(starling user recover alice --data-dir /var/lib/starling)",
		Args:    exactly("NAME"),
	}
	dir := cmd.Flags().String("data-dir", "", "the node's data `directory` (default $STARLING_DATA_DIR or ./starling-data)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), cmp.Or(a.timeout, 5*time.Second))
		defer cancel()
		token, done, err := server.Recover(ctx, cmp.Or(*dir, a.env("STARLING_DATA_DIR"), "./starling-data"), args[0])
		if err != nil {
			return err
		}
		defer a.note("%s stays an admin, with any credentials that it had before, until starling user revoke or remove.", token.User)
		if !done {
			defer a.note("The node has not taken it yet. The token works once the node runs with certificates; if it does already, see its log.")
		}
		return a.printToken(token)
	}
	return cmd
}

// printToken puts the token alone on standard output, for a variable or a file.
func (a *app) printToken(token *client.Token) error {
	defer a.notePending(token.Spread)
	if a.output == outputJSON {
		return a.printJSON(token)
	}
	_, expires := expiry(token.Expires.Time)
	defer a.note("This token of %s is shown only once. Its ID is %s, and it expires on %s.", token.User, token.ID, expires)
	return a.printLine(plain, "%s", token.Secret)
}

func newTokenCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Make, list and revoke bearer tokens",
		Long: `A token has the rights of its user until it expires or is revoked. Send it as
"Authorization: Bearer TOKEN", or give it to this program in $STARLING_TOKEN. To
rotate one, create another, deploy that, and revoke the first.`,
		Example: "  starling token create shop --lifetime 30d",
	}
	cmd.AddCommand(newTokenCreateCommand(a), newTokenListCommand(a), &cobra.Command{
		Use:   "revoke ID",
		Short: "End a token, and the console sessions opened with it",
		Long: `End a token, and the console sessions opened with it. starling token ls shows the
IDs. You can also give the token itself, of which only the ID is sent.`,
		Example: "  starling token revoke 3f9c2a7e51d04b86",
		Args:    exactly("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.revoke(cmd.Context(), (*client.Client).RevokeToken, args[0], "revoked the token")
		},
	})
	return cmd
}

func newTokenCreateCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "create USER",
		Short:   "Make a token and print it, this once",
		Example: "  (umask 077; starling token create prometheus --note 'scrapes all nodes' >token)",
		Args:    exactly("USER"),
	}
	life := lifetimeFlag(cmd, 90*day)
	note := cmd.Flags().String("note", "", "what the token is for")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		token, err := ask(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.Token, error) {
			return c.CreateToken(ctx, args[0], *life, *note)
		})
		if err != nil {
			return err
		}
		return a.printToken(token)
	}
	return cmd
}

func newTokenListCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"},
		Short:   "List the tokens that are not revoked",
		Example: "  starling token ls",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := ask(cmd.Context(), a, (*client.Client).Tokens)
			if err != nil {
				return err
			}
			t := newTable("ID", "USER", "CREATED", "EXPIRES", "NOTE")
			for _, token := range doc.Tokens {
				colour, expires := expiry(token.Expires.Time)
				t.add(colour, token.ID, token.User, token.Created.UTC().Format(time.DateOnly), expires, token.Note)
			}
			return a.printEither(doc, t)
		},
	}
}

func newWhoamiCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "whoami",
		Short: "Show who a node takes you for, and what you may do",
		Long: `Show who a node takes you for, what you may do, and how long ago the node last
compared its users and revocations with a majority of the members.`,
		Example: "  starling --certs-dir certs/admin whoami",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := ask(cmd.Context(), a, (*client.Client).Session)
			if err != nil {
				return err
			}
			t := newTable("USER", "METHOD", "SECURITY", "AS OF", "GRANTS")
			t.add(plain, cmp.Or(s.User, "(anybody)"), cmp.Or(s.Method, "none"), s.Security, fmt.Sprint(time.Duration(s.AgeSeconds)*time.Second, " ago"), describeGrants(s.Grants))
			return a.printEither(s, t)
		},
	}
}
