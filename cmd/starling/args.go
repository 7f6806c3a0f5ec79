package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// signed is an argument that can only be meant as it stands: no flag begins with
// a digit.
var signed = regexp.MustCompile(`^-\.?[0-9]`)

// keepSigned gives a command line that means the same, with the arguments behind
// --, if one of them begins like a negative number: -5 is a value, or a key.
func keepSigned(root *cobra.Command, args []string) []string {
	cmd, given, err := root.Find(args)
	if err != nil || cmd == root || slices.Contains(args, "--") {
		return args
	}
	var flags, rest []string
	found := false
	for i := 0; i < len(given); i++ {
		arg := given[i]
		switch {
		case signed.MatchString(arg):
			found = true
			rest = append(rest, arg)
		case len(arg) < 2 || arg[0] != '-':
			rest = append(rest, arg)
		default:
			flags = append(flags, arg)
			if i+1 < len(given) && takesNext(cmd, arg) {
				i++
				flags = append(flags, given[i])
			}
		}
	}
	if !found {
		return args
	}
	path := strings.Fields(cmd.CommandPath())[1:]
	return slices.Concat(path, flags, []string{"--"}, rest)
}

// takesNext reports whether the argument behind a flag is its value.
func takesNext(cmd *cobra.Command, flag string) bool {
	for _, known := range []*pflag.FlagSet{cmd.Flags(), cmd.InheritedFlags()} {
		var f *pflag.Flag
		if name, long := strings.CutPrefix(flag, "--"); long {
			f = known.Lookup(name) // none has a = in it
		} else if len(flag) == 2 {
			f = known.ShorthandLookup(flag[1:])
		}
		if f != nil {
			return f.NoOptDefVal == ""
		}
	}
	return false
}

// explainDash says what to do with an argument that was taken for a flag.
func explainDash(_ *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if errors.As(err, &unknown) {
		if name := unknown.GetSpecifiedName(); name == "token" || name == "password" {
			return fmt.Errorf("%w; other users can see arguments, so use --token-file, $%s or $%s", err, tokenEnv, passwordEnv)
		}
		return fmt.Errorf("%w; if it is no flag, put the arguments behind \" -- \"", err)
	}
	return err
}

// refuseFlags is a usage error if one of some flags was given, which are only for another use of the command.
func refuseFlags(cmd *cobra.Command, use string, names ...string) error {
	if i := slices.IndexFunc(names, cmd.Flags().Changed); i >= 0 {
		return usagef("--%s is only for %s", names[i], use)
	}
	return nil
}
