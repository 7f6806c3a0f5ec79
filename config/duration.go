package config

import (
	"time"

	"starling/client"
	"starling/internal/words"
)

// DurationFlag is the value of a command-line flag that accepts the syntax of
// [words.ParseDuration]. Its pointer implements the Value interfaces of the packages flag and
// pflag.
type DurationFlag time.Duration

// Type returns the name that pflag prints in the help text.
func (d *DurationFlag) Type() string { return "duration" }

// String formats the duration without trailing zero units, as in "2h".
func (d *DurationFlag) String() string {
	if *d == 0 {
		return "0" // pflag omits this default from the help text
	}
	return client.FormatDuration(time.Duration(*d))
}

// Set parses text with [words.ParseDuration]. It leaves d unchanged on an error.
func (d *DurationFlag) Set(text string) error {
	parsed, err := words.ParseDuration(text)
	if err == nil {
		*d = DurationFlag(parsed)
	}
	return err
}
