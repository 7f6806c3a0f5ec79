package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// maxDifferences is the number of differences after which "link verify" stops.
const maxDifferences = 10_000

func newLinkVerifyCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "verify BUCKET",
		Short: "Compare a linked bucket at both sites",
		Long: `Compare the versions of all keys at both sites, and list the keys that differ. Run the
command at either site. It changes nothing, and clients may keep writing to both sites.

If no key differs, each site has every write that a strict quorum of the other site
had acknowledged when the command began. A write that is on its way is not a
difference. The command waits for it, and lists it as "missing" if the link has passed
it, or as "delayed" if the link has not reached it after 20 seconds.

The exit code is 4 if any key differs. The command stops after about 10,000 of them.
Properties of the bucket that differ between the sites cause only a warning.`,
		Example: `  starling link verify carts
  starling link verify carts -o json | jq -r '.differences[].key'`,
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := a.verifyLink(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			if err := a.printVerification(v); err != nil || len(v.Differences) == 0 {
				return err
			}
			return errSitesDiffer
		},
	}
}

// verifyLink returns the sum of the steps of a verification. It has a cursor if it stopped early.
func (a *app) verifyLink(ctx context.Context, bucket string) (*client.LinkVerification, error) {
	ctx, cancel := a.waitContext(ctx)
	defer cancel()

	c, err := a.dial(client.Options{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	bar := a.newProgressBar()
	defer bar.clear()

	sum := &client.LinkVerification{Differences: []client.LinkDifference{}}
	for isDone := false; !isDone; isDone = sum.Cursor == "" || len(sum.Differences) >= maxDifferences {
		bar.draw(fmt.Sprintf("%s, %s",
			words.Count(sum.ComparedKeys, "comparison"), words.Count(len(sum.Differences), "difference")))
		step, err := c.VerifyLink(ctx, bucket, sum.Cursor)
		if err != nil {
			return nil, err
		}
		sum.Cursor = step.Cursor
		sum.DifferingProperties = step.DifferingProperties
		sum.ComparedKeys = sum.ComparedKeys + step.ComparedKeys
		sum.Differences = append(sum.Differences, step.Differences...)
	}

	return sum, nil
}

func (a *app) printVerification(v *client.LinkVerification) error {
	if a.output == outputJSON {
		return a.printJSON(v)
	}

	for _, p := range v.DifferingProperties {
		a.note("Warning: %s.", p)
	}

	if len(v.Differences) == 0 && len(v.DifferingProperties) > 0 {
		return a.printLine(amber, "the keys are equal (%s), but the bucket's properties differ",
			words.Count(v.ComparedKeys, "comparison"))
	}
	if len(v.Differences) == 0 {
		return a.printLine(green, "the sites are equal (%s)", words.Count(v.ComparedKeys, "comparison"))
	}

	t := newTable("KEY", "WRITE", "AT")
	for _, d := range v.Differences {
		key, write, site := d.Key, "missing", "this site"
		if d.KeyEncoding != "" {
			key += " (" + d.KeyEncoding + ")"
		}
		if d.Delayed {
			write = "delayed"
		}
		if d.AtPeer {
			site = "the other site"
		}
		t.add(plain, key, write, site)
	}

	if v.Cursor != "" {
		defer a.note("Stopped after %d differences. There may be more.", len(v.Differences))
	}
	return a.printTable(t)
}
