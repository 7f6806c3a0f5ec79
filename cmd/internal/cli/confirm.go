package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"starling/client/admin"
	"starling/internal/words"
	"starling/store/bucket"
)

// Confirm states the effect of a destructive command before it runs, and prompts unless yes is
// set. dryRunUse says what the command's --dry-run does, and is empty if there is no such flag.
func (a *App) Confirm(yes bool, effect, dryRunUse string) error {
	switch {
	case yes:
		a.Note("Warning: %s.", effect)
		return nil
	case IsTerminal(a.In) && IsTerminal(a.Err):
		return PromptConfirm(a.In, a.Err, effect)
	case dryRunUse == "":
		return Usagef("--yes is required: %s", effect)
	}

	return Usagef("--yes is required: %s (use --dry-run to %s)", effect, dryRunUse)
}

// errAborted is returned when the user declines a confirmation prompt.
var errAborted = errors.New("aborted; nothing was changed")

// PromptConfirm prints a question, and returns an error unless the user enters "y" or "yes".
func PromptConfirm(in io.Reader, out io.Writer, question string) error {
	if _, err := fmt.Fprintf(out, "%s. Continue? [y/N] ", Printable(question)); err != nil {
		return err
	}

	var response string
	if _, err := fmt.Fscanln(in, &response); err != nil || response != "y" && response != "yes" {
		return errAborted
	}
	return nil
}

// OtherSites names the sites that writes to the given buckets also reach, or returns "" if there
// are none. Without names, it covers all buckets. If the lookup fails, it assumes that there may be
// such a site, and leaves it to the command's own request to report the failure.
func (a *App) OtherSites(ctx context.Context, names ...string) string {
	if slices.ContainsFunc(names, func(name string) bool { return !bucket.ValidName(name) }) {
		return "" // The command will reject the name.
	}

	buckets, err := CallAdmin(ctx, a, (*admin.Client).Buckets)
	if err != nil {
		return "any linked site"
	}

	var links []string
	for _, b := range buckets {
		if len(b.LinkedSites) > 0 && (len(names) == 0 || slices.Contains(names, b.Name)) {
			links = append(links, fmt.Sprintf("%s is linked with %s", b.Name, words.List(b.LinkedSites)))
		}
	}

	if len(links) == 0 {
		return ""
	}
	return "every linked site (" + strings.Join(links, "; ") + ")"
}

// ConfirmWrites is like Confirm for a command whose writes or deletes cross the links of the given
// buckets. A dry run needs no confirmation, but also names the other sites.
func (a *App) ConfirmWrites(ctx context.Context, o ChangeFlags, effect string, buckets ...string) error {
	sites := a.OtherSites(ctx, buckets...)
	if o.DryRun {
		if sites != "" {
			a.Note("Without --dry-run, the changes would also reach %s.", sites)
		}
		return nil
	}

	if sites != "" {
		effect += "; the changes to keys also reach " + sites
	}
	return a.Confirm(o.Yes, effect, "count the keys")
}

// ChangeFlags holds the flags that confirm or preview a change.
type ChangeFlags struct{ Yes, DryRun bool }

// Add registers --yes and --dry-run on cmd.
func (f *ChangeFlags) Add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.Yes, "yes", false, "do not prompt for confirmation; required without a terminal")
	cmd.Flags().BoolVar(&f.DryRun, "dry-run", false, "show the plan without applying it")
}
