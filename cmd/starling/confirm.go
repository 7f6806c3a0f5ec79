package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"starling/client"
	"starling/internal/words"
	"starling/store/bucket"
)

// confirm states the effect of a destructive command before it runs, and prompts unless yes is
// set. dryRunUse says what the command's --dry-run does, and is empty if there is no such flag.
func (a *app) confirm(yes bool, effect, dryRunUse string) error {
	switch {
	case yes:
		a.note("Warning: %s.", effect)
		return nil
	case isTerminal(a.in) && isTerminal(a.err):
		return promptConfirm(a.in, a.err, effect)
	case dryRunUse == "":
		return usagef("--yes is required: %s", effect)
	}

	return usagef("--yes is required: %s (use --dry-run to %s)", effect, dryRunUse)
}

// errAborted is returned when the user declines a confirmation prompt.
var errAborted = errors.New("aborted; nothing was changed")

func promptConfirm(in io.Reader, out io.Writer, question string) error {
	if _, err := fmt.Fprintf(out, "%s. Continue? [y/N] ", printable(question)); err != nil {
		return err
	}

	var response string
	if _, err := fmt.Fscanln(in, &response); err != nil || response != "y" && response != "yes" {
		return errAborted
	}
	return nil
}

// otherSites names the sites that writes to the given buckets also reach, or returns "" if there
// are none. Without names, it covers all buckets. If the lookup fails, it assumes that there may be
// such a site, and leaves it to the command's own request to report the failure.
func (a *app) otherSites(ctx context.Context, names ...string) string {
	if slices.ContainsFunc(names, func(name string) bool { return !bucket.ValidName(name) }) {
		return "" // The command will reject the name.
	}

	buckets, err := callNode(ctx, a, (*client.Client).Buckets)
	if err != nil {
		return "any linked site"
	}

	var links []string
	for _, b := range buckets {
		if b.PeerCluster != "" && (len(names) == 0 || slices.Contains(names, b.Name)) {
			links = append(links, fmt.Sprintf("%s is linked with cluster %s", b.Name, b.PeerCluster))
		}
	}

	if len(links) == 0 {
		return ""
	}
	return "the other site (" + words.List(links) + ")"
}

// confirmWrites is like confirm for a command whose writes or deletes cross the links of the given
// buckets. A dry run needs no confirmation, but also names the other sites.
func (a *app) confirmWrites(ctx context.Context, o changeFlags, effect string, buckets ...string) error {
	sites := a.otherSites(ctx, buckets...)
	if o.dryRun {
		if sites != "" {
			a.note("Without --dry-run, the changes would also reach %s.", sites)
		}
		return nil
	}

	if sites != "" {
		effect += "; the changes to keys also reach " + sites
	}
	return a.confirm(o.yes, effect, "count the keys")
}

// dropEffect describes what dropping a bucket reaches.
func (a *app) dropEffect(ctx context.Context, name string) string {
	effect := "all keys in the bucket " + name + " will be deleted permanently from all nodes of this cluster"
	if sites := a.otherSites(ctx, name); sites != "" {
		effect += "; " + sites + " keeps its keys, but the link ends, and writes that have not crossed it are lost"
	}
	return effect
}
