package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/server"
)

func newUserCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users and their permissions",
		Long: `Manage the users of a secure cluster, both people and applications. A new user has
no permissions until you grant some. Users authenticate with a token ("starling
token"), a password, or a certificate ("starling cert client").`,
		Example: `  starling user create shop
  starling user grant shop read,write,delete carts
  starling token create shop`,
	}

	cmd.AddCommand(newUserListCommand(a), newUserCreateCommand(a),
		newUserRemoveCommand(a), newPasswordCommand(a), newRecoverCommand(a),
		newGrantCommand(a, (*admin.Client).Grant, &cobra.Command{
			Use:   "grant NAME RIGHT[,RIGHT...] [BUCKET[/PREFIX]]",
			Short: "Grant rights to a user",
			Long: `Grant rights to a user. admin includes all other rights; otherwise no right implies
another.

  read, write, delete, list  apply to the keys in BUCKET that start with PREFIX.
                             BUCKET may end in *, and * matches every bucket.
  script                     run Redis scripts on those keys; each command in a
                             script also needs its own rights
  operate                    status, metrics, hints and repair; no keys or values
  backup                     take and list backups; no restoring or pruning
  admin                      everything, including users, buckets and members`,
			Example: `  starling user grant alice read,list photos/2026/
  starling user grant shipper write 'logs-*'
  starling user grant prometheus operate`,
		}),
		newGrantCommand(a, (*admin.Client).Revoke, &cobra.Command{
			Use:   "revoke NAME RIGHT[,RIGHT...] [BUCKET[/PREFIX]]",
			Short: "Revoke rights from a user",
			Long: `Revoke grants, which must be specified exactly as they were granted. The remaining
grants are shown, because one of them may still cover the same keys.`,
			Example: "  starling user revoke alice list photos/2026/",
		}))

	return cmd
}

// revoke removes the user, token or certificate id by invoking call, and prints message on success.
func revoke(
	ctx context.Context,
	a *cli.App,
	call func(*admin.Client, context.Context, string) (*admin.Propagation, error),
	id, message string,
) error {
	propagation, err := cli.CallAdminWith(ctx, a, call, id)
	if err != nil {
		return err
	}
	return a.PrintJSONOrLine(propagation, cli.Plain, "%s", message)
}

func userTable(users ...admin.User) *cli.Table {
	t := cli.NewTable("USER", "PASSWORD", "GRANTS")
	for _, u := range users {
		password := "no"
		if u.HasPassword {
			password = "yes"
		}
		t.Add(cli.Plain, u.Name, password, cli.FormatGrants(u.Grants))
	}

	return t
}

// changeUser invokes call and prints the updated user.
func changeUser(
	ctx context.Context, a *cli.App, call func(*admin.Client, context.Context) (*admin.User, error),
) error {
	user, err := cli.CallAdmin(ctx, a, call)
	if err != nil {
		return err
	}
	defer a.NotePending(user.Propagation)
	return a.PrintJSONOrTable(user, userTable(*user))
}

func newUserListCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List the users and their grants",
		Example: "  starling user ls",
		Args:    cli.ExactArgs(),
		RunE: cli.RunAdmin(a, (*admin.Client).Users, func(a *cli.App, doc *admin.UsersDocument) error {
			return a.PrintJSONOrTable(doc, userTable(doc.Users...))
		}),
	}
}

func newUserCreateCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "create NAME",
		Aliases: []string{"add"},
		Short:   "Create a user with no rights, unless it already exists",
		Example: "  starling user create alice",
		Args:    cli.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return changeUser(cmd.Context(), a, func(c *admin.Client, ctx context.Context) (*admin.User, error) {
				return c.CreateUser(ctx, args[0])
			})
		},
	}
}

func newUserRemoveCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "remove NAME",
		Aliases: []string{"rm", "delete"},
		Short:   "Remove a user with its grants, password, tokens, sessions and certificates",
		Example: "  starling user remove alice",
		Args:    cli.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return revoke(cmd.Context(), a, (*admin.Client).RemoveUser, args[0], "removed the user "+args[0])
		},
	}
}

func newPasswordCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "password NAME",
		Aliases: []string{"passwd"},
		Short:   "Set or remove a user's password",
		Long: `Set a password of 12 to 256 bytes, read from a prompt or from the first line of
standard input. Console sessions opened with the old password are closed. Admins can
set any user's password. Other users can change their own if they authenticate
with it.`,
		Example: "  starling user password alice\n  starling --user alice user password alice",
		Args:    cli.ExactArgs("NAME"),
	}

	remove := cmd.Flags().Bool("remove", false, "remove the password instead")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *remove {
			return changeUser(cmd.Context(), a, func(c *admin.Client, ctx context.Context) (*admin.User, error) {
				return c.RemovePassword(ctx, args[0])
			})
		}

		// Prompt for the current password before the new one.
		if _, err := a.WithCredentials(client.Options{}); err != nil {
			return err
		}

		password, err := a.ReadNewPassword()
		if err != nil {
			return err
		}

		return changeUser(cmd.Context(), a, func(c *admin.Client, ctx context.Context) (*admin.User, error) {
			return c.SetPassword(ctx, args[0], password)
		})
	}

	return cmd
}

// newGrantCommand adds argument checking and the implementation to cmd, which grants or revokes
// rights by invoking call.
func newGrantCommand(
	a *cli.App,
	call func(*admin.Client, context.Context, string, ...admin.Grant) (*admin.User, error),
	cmd *cobra.Command,
) *cobra.Command {
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 {
			return nil
		}
		return cli.ExactArgs("NAME", "RIGHTS", "[BUCKET[/PREFIX]]")(cmd, args)
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var grants []admin.Grant
		bucket, prefix, _ := strings.Cut(strings.Join(args[2:], ""), "/")
		for right := range strings.SplitSeq(args[1], ",") {
			grants = append(grants, admin.Grant{
				Right:  admin.Right(right),
				Bucket: bucket,
				Prefix: prefix,
			})
		}
		return changeUser(cmd.Context(), a, func(c *admin.Client, ctx context.Context) (*admin.User, error) {
			return call(c, ctx, args[0], grants...)
		})
	}

	return cmd
}

func newRecoverCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover NAME",
		Short: "Regain admin access through a node's data directory",
		Long: `Make NAME an admin, creating the user if necessary, and print a token that is valid
for one day. No credentials are needed: run the command on a node's machine as the
owner of its data directory. The node may be running.

Use this if all admin credentials are lost, or to create the first admin of a cluster
whose certificates come from another CA.`,
		Example: "  export STARLING_TOKEN=$(starling user recover alice --data-dir /var/lib/starling)",
		Args:    cli.ExactArgs("NAME"),
	}

	dir := cmd.Flags().String("data-dir", "",
		"the node's data `directory` (default $STARLING_DATA_DIR or ./starling-data)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), cmp.Or(a.Timeout, 5*time.Second))
		defer cancel()

		token, done, err := server.Recover(ctx, cmp.Or(*dir, a.Env("STARLING_DATA_DIR"), "./starling-data"), args[0])
		if err != nil {
			return err
		}

		defer a.Note(
			"%s remains an admin, and keeps any earlier credentials, until you run starling user revoke "+
				"or starling user remove.",
			token.User)

		if !done {
			defer a.Note(
				"The node has not applied the change yet. " +
					"The token will work once the node is running with certificates; if it already is, check its log.")
		}
		return printToken(a, token)
	}

	return cmd
}

// printToken prints only the token to standard output, so that it can be captured in a variable or
// a file. The details go to standard error.
func printToken(a *cli.App, token *admin.Token) error {
	defer a.NotePending(token.Propagation)
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(token)
	}

	_, expires := formatExpiry(token.Expires.Time)
	defer a.Note("This token for %s is shown only once. Its ID is %s, and it expires on %s.",
		token.User, token.ID, expires)
	if token.IsAccessKey {
		return cmp.Or(a.PrintLine(cli.Plain, "AWS_ACCESS_KEY_ID=%s", token.ID),
			a.PrintLine(cli.Plain, "AWS_SECRET_ACCESS_KEY=%s", token.Secret))
	}
	return a.PrintLine(cli.Plain, "%s", token.Secret)
}

func newTokenCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create, list and revoke bearer tokens and access keys",
		Long: `A token carries its user's rights until it expires or is revoked. Send it in the header
"Authorization: Bearer TOKEN", or pass it to this program in $STARLING_TOKEN. To
rotate a token, create a new one, deploy it, and then revoke the old one.`,
		Example: "  starling token create shop --lifetime 30d",
	}

	cmd.AddCommand(newTokenCreateCommand(a), newTokenListCommand(a), &cobra.Command{
		Use:   "revoke ID",
		Short: "Revoke a token and close its console sessions",
		Long: `Revoke a token and close the console sessions that were opened with it. "starling
token ls" shows the IDs. You can also pass the token itself; only its ID is sent.

The exit code is 4 if the revocation is in effect, but has not reached every member.`,
		Example: "  starling token revoke 3f9c2a7e51d04b86",
		Args:    cli.ExactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return revoke(cmd.Context(), a, (*admin.Client).RevokeToken, args[0], "revoked the token")
		},
	})

	return cmd
}

func newTokenCreateCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create USER",
		Short: "Create a token and print it; it is shown only once",
		Example: `  (umask 077; starling token create prometheus --note 'scrapes all nodes' >token)
  (umask 077; starling token create shop --access-key >shop.env)`,
		Args: cli.ExactArgs("USER"),
	}

	validity := lifetimeFlag(cmd, 90*day)
	note := cmd.Flags().String("note", "", "description of the token's purpose")
	isAccessKey := cmd.Flags().Bool("access-key", false, "create an access key, with which AWS SDKs sign requests")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		token, err := cli.CallAdmin(cmd.Context(), a,
			func(c *admin.Client, ctx context.Context) (*admin.Token, error) {
				if *isAccessKey {
					return c.CreateAccessKey(ctx, args[0], *validity, *note)
				}
				return c.CreateToken(ctx, args[0], *validity, *note)
			})
		if err != nil {
			return err
		}
		return printToken(a, token)
	}

	return cmd
}

func newTokenListCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List tokens that have not been revoked",
		Example: "  starling token ls",
		Args:    cli.ExactArgs(),
		RunE: cli.RunAdmin(a, (*admin.Client).Tokens, func(a *cli.App, doc *admin.TokensDocument) error {
			t := cli.NewTable("ID", "USER", "CREATED", "EXPIRES", "NOTE")
			for _, token := range doc.Tokens {
				colour, expires := formatExpiry(token.Expires.Time)
				if token.IsAccessKey {
					token.Note = strings.TrimSpace("(access key) " + token.Note)
				}
				t.Add(colour, token.ID, token.User, token.Created.UTC().Format(time.DateOnly), expires, token.Note)
			}
			return a.PrintJSONOrTable(doc, t)
		}),
	}
}

func newWhoamiCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "whoami",
		Short: "Show your identity and permissions",
		Long: `Show the user that you are authenticated as, your permissions, and how long ago the
node last synchronized its users and revocations with a majority of the members.`,
		Example: "  starling --certs-dir certs/admin whoami",
		Args:    cli.ExactArgs(),
		RunE: cli.RunAdmin(a, (*admin.Client).Session, func(a *cli.App, s *admin.Session) error {
			t := cli.NewTable("USER", "METHOD", "SECURITY", "AS OF", "GRANTS")
			t.Add(cli.Plain, cmp.Or(s.User, "(anonymous)"), cmp.Or(s.Method, "none"), s.Security,
				fmt.Sprint(time.Duration(s.AgeSeconds)*time.Second, " ago"), cli.FormatGrants(s.Grants))
			return a.PrintJSONOrTable(s, t)
		}),
	}
}
