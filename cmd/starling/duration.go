package main

import (
	"time"

	"github.com/spf13/pflag"

	"starling/client"
	"starling/internal/words"
)

// durationVar is like [pflag.FlagSet.DurationVar], but the flag also accepts days, as in "30d" or
// "1d12h". All duration flags should be defined with it.
func durationVar(flags *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	flags.Var((*durationValue)(p), name, usage)
}

// durationValue implements [pflag.Value] using [words.ParseDuration].
type durationValue time.Duration

func (d *durationValue) Type() string { return "duration" }

func (d *durationValue) String() string {
	if *d == 0 {
		return "0" // pflag omits this default from the help text
	}
	return client.FormatDuration(time.Duration(*d))
}

func (d *durationValue) Set(text string) error {
	parsed, err := words.ParseDuration(text)
	if err == nil {
		*d = durationValue(parsed)
	}
	return err
}
