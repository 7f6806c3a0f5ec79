package cli_test

import (
	"slices"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clustercmd"
	"starling/cmd/internal/datacmd"
)

// A word that begins like a negative number is an argument, unless it is the value of a flag.
func TestEscapeNegativeArgs(t *testing.T) {
	for given, want := range map[string]string{
		"put b k -5":                     "put -- b k -5",
		"put b k -.5e3":                  "put -- b k -.5e3",
		"put b -5 v":                     "put -- b -5 v",
		"put b k -5 --ttl 1h -o json":    "put --ttl 1h -o json -- b k -5",
		"put --json b k -ojson -5":       "put --json -ojson -- b k -5",
		"--endpoints x put b k -5":       "put --endpoints x -- b k -5",
		"--endpoint=x put b k -5":        "put --endpoint=x -- b k -5",
		"add b k -1 --sloppy":            "add --sloppy -- b k -1",
		"get b -5":                       "get -- b -5",
		"put b k -":                      "put b k -",
		"put b k v --context -5AbC":      "put b k v --context -5AbC",
		"put b k -5 --context -5AbC":     "put --context -5AbC -- b k -5",
		"put b k -- -5":                  "put b k -- -5",
		"put b k -x":                     "put b k -x",
		"cluster leave -5 --yes":         "cluster leave --yes -- -5",
		"repair start --partition -1":    "repair start --partition -1",
		"repair start --partition -1 -2": "repair start --partition -1 -- -2",
		"-5":                             "-5",
		"nonsense -5":                    "nonsense -5",
		"put b k -5 --context":           "put --context -- b k -5",
	} {
		root := cli.NewRootCommand(&cli.App{}, datacmd.Commands, clustercmd.Commands)
		if got := strings.Join(cli.EscapeNegativeArgs(root, strings.Fields(given)), " "); got != want {
			t.Errorf("%s: %s, want %s", given, got, want)
		}
	}

	root := cli.NewRootCommand(&cli.App{}, datacmd.Commands, clustercmd.Commands)
	got := cli.EscapeNegativeArgs(root, []string{"put", "b", "k", "-5 apples"})
	if !slices.Equal(got, []string{"put", "--", "b", "k", "-5 apples"}) {
		t.Errorf("EscapeNegativeArgs returned %q, want -- inserted after put", got)
	}
}
