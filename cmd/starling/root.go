package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"starling/client"
	"starling/internal/safefile"
)

// commandGroups lists the constructors of all commands, grouped by task as "starling --help" shows
// them. Within a group, the help sorts the commands by name.
var commandGroups = []struct {
	title    string
	commands []func(*app) *cobra.Command
}{
	{"Get started:", []func(*app) *cobra.Command{
		newDemoCommand, newLabCommand,
	}},
	{"Read and write data:", []func(*app) *cobra.Command{
		newGetCommand, newWatchCommand, newPutCommand, newPatchCommand, newDeleteCommand, newAddCommand,
		newLsCommand, newBucketCommand, newLockCommand, newLockGuardCommand, newLeaseCommand,
	}},
	{"Back up and migrate data:", []func(*app) *cobra.Command{
		newBackupCommand, newRestoreCommand, newExportCommand, newImportCommand,
	}},
	{"Run a cluster:", []func(*app) *cobra.Command{
		newServeCommand, newConfigCommand, newProbeCommand, newClusterCommand,
		newLinkCommand, newSafeToStopCommand, newLabNodeCommand, newLabClusterCommand, newLabJanitorCommand,
	}},
	{"Monitor and troubleshoot:", []func(*app) *cobra.Command{
		newStatusCommand, newTopCommand, newDoctorCommand, newDiagCommand, newRingCommand,
		newWhereCommand, newExplainCommand, newBenchCommand,
	}},
	{"Check and repair replicas:", []func(*app) *cobra.Command{
		newConvergenceCommand, newHintsCommand, newRepairCommand, newScrubCommand,
	}},
	{"Control access:", []func(*app) *cobra.Command{
		newCertCommand, newUserCommand, newTokenCommand, newWhoamiCommand,
	}},
	{"Other commands:", []func(*app) *cobra.Command{
		newVersionCommand,
	}},
}

// exitCodesHelp is appended to the usage template. Subcommands inherit the template, but only the
// root command prints this section.
const exitCodesHelp = `{{if not .HasParent}}
Durations are written as 500ms, 90s, 2h30m, 30d or 1d12h.

Exit codes:
  0  success
  1  failure, or key not found
  2  invalid command line or request
  3  no node could be reached
  4  the cluster is unhealthy
  5  precondition failed (HTTP 409 or 412), get found siblings, or import or diag left data out
  6  access denied (HTTP 401, 403 or 429)
  7  the cursor of a change feed has expired (HTTP 410)
{{end}}`

const (
	endpointEnv     = "STARLING_ENDPOINT"
	defaultEndpoint = "http://127.0.0.1:4700"

	outputTable = "table"
	outputJSON  = "json"
)

// app holds the I/O streams, the environment and the global flags of one invocation.
type app struct {
	in       io.Reader
	out, err io.Writer
	env      func(string) string

	endpointFlag []string
	output       string
	timeout      time.Duration
	auth         credentialFlags
	// credentials is loaded on first use and then cached, because loading may prompt for a
	// password.
	credentials *client.Options
	// started is set when a command's RunE is called. Any error before that is a usage error.
	started bool
}

// execute runs one command line and returns the exit code.
func execute(ctx context.Context, a *app, args []string) int {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // stops the signal handlers when the command returns

	root := newRootCommand(a)
	root.SetArgs(append([]string{}, escapeNegativeArgs(root, args)...))
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil || errors.As(err, new(commandError)) {
		return exitCode(err)
	}
	if !a.started {
		err = asUsageError(err)
	}

	// A failure here cannot be reported anywhere.
	_, _ = fmt.Fprintf(a.err, "starling: %s\n", errorText(safefile.ExplainAccess(err, "")))
	if hint := connectionHint(err, a.hasCredentials()); hint != "" {
		a.note("%s", hint)
	}

	code := exitCode(err)
	if code == exitUsage {
		_, _ = fmt.Fprintf(a.err, "Run '%s --help' for usage.\n", cmd.CommandPath())
	}
	return code
}

func newRootCommand(a *app) *cobra.Command {
	root := &cobra.Command{
		Use:   "starling",
		Short: "A leaderless, eventually consistent key-value store",
		Long: `Starling is a leaderless, eventually consistent key-value store modeled on Amazon's
Dynamo. This program is its server, its client and its administration tool.`,
		Example: `  starling put carts alice '2 apples'
  starling get carts alice
  starling --endpoint http://10.0.0.1:4700,http://10.0.0.2:4700 status`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}

	root.SetIn(a.in)
	root.SetOut(a.out)
	root.SetErr(a.err)
	root.SetFlagErrorFunc(addFlagErrorHint)
	root.SetGlobalNormalizationFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == "endpoints" {
			name = "endpoint"
		}
		return pflag.NormalizedName(name)
	})

	flags := root.PersistentFlags()
	flags.StringSliceVar(&a.endpointFlag, "endpoint", nil,
		"address of a node, or URL of a proxy; repeatable or comma-separated (default $"+
			endpointEnv+" or "+defaultEndpoint+")")
	flags.StringVarP(&a.output, "output", "o", outputTable, "output `format`: table or json")
	durationVar(flags, &a.timeout, "timeout", 0, "how long to wait for the cluster (default 10s for the whole call)")
	a.auth.add(flags)
	completeFlag(root, "output", outputTable, outputJSON)

	for _, group := range commandGroups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, newCommand := range group.commands {
			cmd := newCommand(a)
			cmd.GroupID = group.title
			root.AddCommand(cmd)
		}
	}

	lastGroup := commandGroups[len(commandGroups)-1].title
	root.SetHelpCommandGroupID(lastGroup)
	root.SetCompletionCommandGroupID(lastGroup)
	root.SetUsageTemplate(root.UsageTemplate() + exitCodesHelp)
	root.InitDefaultCompletionCmd() // before wrapCommands, so that it is wrapped too
	a.wrapCommands(root)
	return root
}

// wrapCommands wraps the RunE of cmd and all its subcommands so that the global flags are validated
// first. A command that only groups subcommands prints its help.
func (a *app) wrapCommands(cmd *cobra.Command) {
	if !cmd.Runnable() {
		cmd.Args = cobra.ArbitraryArgs
		cmd.RunE = runGroup
	}

	if run := cmd.RunE; run != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			a.started = true
			if err := a.checkGlobalFlags(); err != nil {
				return err
			}
			return run(cmd, args)
		}
	}

	for _, sub := range cmd.Commands() {
		a.wrapCommands(sub)
	}
}

func runGroup(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cmd.Help()
	}

	text := fmt.Sprintf("unknown command %q for %q", args[0], cmd.CommandPath())
	if cmd.SuggestionsMinimumDistance <= 0 {
		cmd.SuggestionsMinimumDistance = 2
	}

	if args[0] == "tour" {
		text += `; did you mean "starling lab tour"?`
	} else if s := cmd.SuggestionsFor(args[0]); len(s) > 0 {
		text += "; did you mean " + strings.Join(s, " or ") + "?"
	} else if isSubcommand(cmd.Root(), args[0]) {
		text += fmt.Sprintf(`; did you mean "starling %s"?`, args[0])
	}
	return usagef("%s", text)
}

// isSubcommand reports whether parent has a subcommand with the given name.
func isSubcommand(parent *cobra.Command, name string) bool {
	return slices.ContainsFunc(parent.Commands(), func(c *cobra.Command) bool { return c.Name() == name })
}

func (a *app) checkGlobalFlags() error {
	if a.output != outputTable && a.output != outputJSON {
		return usagef("invalid -o %s: must be table or json", a.output)
	}
	if a.timeout < 0 {
		return usagef("invalid --timeout %v: must be positive", a.timeout)
	}

	for _, e := range a.endpoints() {
		if _, err := client.ParseEndpoint(e); err != nil {
			return asUsageError(err)
		}
	}
	return nil
}

// endpoints returns the addresses of the nodes to contact. They come from --endpoint, then from
// $STARLING_ENDPOINT, and default to the local node.
func (a *app) endpoints() []string {
	if len(a.endpointFlag) > 0 {
		return a.endpointFlag
	}

	var list []string
	for e := range strings.SplitSeq(a.env(endpointEnv), ",") {
		e = strings.TrimSpace(e)
		if e != "" {
			list = append(list, e)
		}
	}

	switch {
	case len(list) > 0:
		return list
	case a.hasCredentials():
		return []string{strings.Replace(defaultEndpoint, "http", "https", 1)}
	default:
		return []string{defaultEndpoint}
	}
}

// exactArgs returns a validator that requires exactly the named positional arguments, and uses the
// names in its errors.
func exactArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		usage := cmd.CommandPath() + " takes " + strings.Join(names, " ")
		switch {
		case len(args) > 0 && len(args) < len(names) && names[1] == "KEY" && strings.Contains(args[0], "/"):
			bucket, key, _ := strings.Cut(args[0], "/") // the tour's prompt uses the form BUCKET/KEY
			return fmt.Errorf("give %q and %q as two arguments: %s", bucket, key, usage)
		case len(args) < len(names):
			return fmt.Errorf("%s is missing: %s", names[len(args)], usage)
		case len(args) > len(names) && len(names) == 0:
			return fmt.Errorf("unexpected argument %q: %s takes no arguments", args[0], cmd.CommandPath())
		case len(args) > len(names):
			return fmt.Errorf("unexpected argument %q: %s", args[len(names)], usage)
		}

		return nil
	}
}

// optionalArg returns a validator that accepts at most one positional argument.
func optionalArg(name string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 {
			return fmt.Errorf("unexpected argument %q: %s takes %s", args[1], cmd.CommandPath(), name)
		}
		return nil
	}
}

// completeFlag registers a fixed list of values for shell completion of a flag.
func completeFlag(cmd *cobra.Command, flag string, values ...string) {
	err := cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
	if err != nil {
		panic(err) // programming error: the flag is not defined
	}
}
