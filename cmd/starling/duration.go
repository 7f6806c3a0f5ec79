package main

import (
	"time"

	"github.com/spf13/pflag"

	"starling/config"
)

// durationVar is like [pflag.FlagSet.DurationVar], but the flag also accepts days, as in "30d" or
// "1d12h". All duration flags should be defined with it.
func durationVar(flags *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	flags.Var((*config.DurationFlag)(p), name, usage)
}
