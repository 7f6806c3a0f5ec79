package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"starling/cmd/internal/cli"
)

func TestHelpGroupsCommandsBeforeExitCodes(t *testing.T) {
	help := newCLI(t).run("--help").out
	if strings.Contains(help, "Additional Commands:") {
		t.Errorf("a command has no group:\n%s", help)
	}

	rest := help
	for _, want := range []string{
		"Read and write data:", "\n  put ", "Run a cluster:", "\n  serve ", "\n  version ", "Exit codes:",
	} {
		var found bool
		_, rest, found = strings.Cut(rest, want)
		if !found {
			t.Fatalf("%q is missing or out of order:\n%s", want, help)
		}
	}

	if help := newCLI(t).run("put", "--help").out; strings.Contains(help, "Exit codes:") {
		t.Errorf("a subcommand repeats the exit codes:\n%s", help)
	}
}

func TestDurationFlagsAcceptDays(t *testing.T) {
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}
			if err := f.Value.Set("1d12h"); err != nil {
				t.Errorf("%s --%s rejects the duration 1d12h: %v", cmd.CommandPath(), f.Name, err)
			}
		})

		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}

	check(cli.NewRootCommand(&cli.App{}, commands...))

	f := newFakeNode(t)
	if got := newCLI(t, f.URL).run("put", "b", "k", "v", "--ttl", "1d12h"); got.code != cli.ExitDone {
		t.Fatalf("put --ttl 1d12h returned %+v, want success", got)
	}
	if got := f.last.URL.Query().Get("ttl"); got != "36h0m0s" {
		t.Errorf("ttl = %q, want 36h0m0s", got)
	}
}
