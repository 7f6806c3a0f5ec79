package clustercmd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/sleep"
	"starling/internal/words"
)

const (
	// maxDifferences is the number of differences after which "link verify" stops.
	maxDifferences = 10_000
	// slowStepInterval is how often "link verify" checks the links while a step is running.
	slowStepInterval = time.Second
	// compareOthersAdvice follows the report of a site that cannot be compared.
	compareOthersAdvice = "To compare only the other sites, run the command with --site for each of them."
)

func newLinkVerifyCommand(a *cli.App) *cobra.Command {
	var site string
	cmd := &cobra.Command{
		Use:   "verify BUCKET",
		Short: "Compare a linked bucket at all of its sites",
		Long: `Compare the versions of all keys at this site with those at every other site, and list
the keys that differ. With --site, compare only with that site. The command changes
nothing, and clients may keep writing to all sites. It fails if the link with a compared
site is paused. If a site is disconnected, the command names it, and fails after a few
attempts. In both cases, compare the other sites with --site, or run the command at a
site that reaches all others.

If no key differs, each compared site has every write that a strict quorum of any of
them had acknowledged when the command began. A write that is on its way is not a
difference. The command waits for it, and lists it as "missing" if the link has passed
it, or as "delayed" if the link has not reached it after 20 seconds.

The exit code is 4 if any key differs. The command stops after about 10,000 of them.
Properties of the bucket that differ between the sites cause only a warning.`,
		Example: `  starling link verify carts
  starling link verify carts -o json | jq -r '.differences[].key'`,
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := verifyLink(cmd.Context(), a, args[0], site)
			if err != nil {
				return err
			}
			if err := printVerification(a, v); err != nil || len(v.Differences) == 0 {
				return err
			}
			return cli.ErrSitesDiffer
		},
	}

	cmd.Flags().StringVar(&site, "site", "", "compare only with this other `site` (default: all sites)")
	return cmd
}

// verifyLink returns the sum of the steps of a verification. It has a cursor if it stopped early.
func verifyLink(ctx context.Context, a *cli.App, bucket, site string) (*admin.LinkVerification, error) {
	ctx, cancel := a.WaitContext(ctx)
	defer cancel()

	c, err := a.DialAdmin(client.Options{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	bar := a.NewProgressBar()
	defer bar.Clear()

	isReported, needsAdvice := map[string]bool{}, site == ""
	reportDisconnected := func(ctx context.Context) {
		links, _ := c.Links(ctx) // The step reports the failure of a node.
		for _, l := range links {
			if l.Bucket != bucket || !isSelected(l, site) || l.State != admin.LinkDisconnected || isReported[l.SiteID] {
				continue
			}

			bar.Clear()
			a.Note("Waiting for site %s, which is disconnected.", l.Site)
			if needsAdvice {
				a.Note(compareOthersAdvice)
			}
			isReported[l.SiteID], needsAdvice = true, false
		}
	}

	sum := &admin.LinkVerification{Differences: []admin.LinkDifference{}}
	for isDone := false; !isDone; isDone = sum.Cursor == "" || len(sum.Differences) >= maxDifferences {
		bar.Draw(fmt.Sprintf("%s, %s",
			words.Count(sum.ComparedKeys, "comparison"), words.Count(len(sum.Differences), "difference")))

		stop := repeatUntilStopped(ctx, slowStepInterval, reportDisconnected)
		step, err := c.VerifyLink(ctx, bucket, site, sum.Cursor)
		stop()

		if needsAdvice && isCausedByOneSite(err) {
			return nil, cli.WithLine(err, compareOthersAdvice)
		}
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

// repeatUntilStopped calls fn in the background after each interval. The function stop cancels the
// current call, and waits for it to return.
func repeatUntilStopped(ctx context.Context, interval time.Duration, fn func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)

	var calls sync.WaitGroup
	calls.Go(func() {
		for sleep.For(ctx, interval) == nil {
			fn(ctx)
		}
	})

	return func() {
		cancel()
		calls.Wait()
	}
}

// isCausedByOneSite reports whether a step has failed because a site is unavailable or paused.
func isCausedByOneSite(err error) bool {
	p, ok := errors.AsType[*client.Problem](err)
	return ok && (p.Type == "/problems/link-unavailable" || p.Type == "/problems/link-paused")
}

func printVerification(a *cli.App, v *admin.LinkVerification) error {
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(v)
	}

	for _, p := range v.DifferingProperties {
		a.Note("Warning: %s.", p)
	}

	if len(v.Differences) == 0 && len(v.DifferingProperties) > 0 {
		return a.PrintLine(cli.Amber, "the keys are equal (%s), but the bucket's properties differ",
			words.Count(v.ComparedKeys, "comparison"))
	}
	if len(v.Differences) == 0 {
		return a.PrintLine(cli.Green, "the sites are equal (%s)", words.Count(v.ComparedKeys, "comparison"))
	}

	t := cli.NewTable("KEY", "WRITE", "AT", "FROM")
	for _, d := range v.Differences {
		key, write, at, from := d.Key, "missing", "this site", d.Site
		if d.KeyEncoding != "" {
			key += " (" + d.KeyEncoding + ")"
		}
		if d.Delayed {
			write = "delayed"
		}
		if d.AtPeer {
			at, from = from, at
		}
		t.Add(cli.Plain, key, write, at, from)
	}

	if v.Cursor != "" {
		defer a.Note("Stopped after %d differences. There may be more.", len(v.Differences))
	}
	return a.PrintTable(t)
}
