package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/gossip/state"
	"starling/internal/words"
)

var errTooOld = errors.New("this release cannot run in the cluster")

func newFeaturesCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "features",
		Short: "Show which features are on, and whether this release can run in the cluster",
		Long: `Show the features that earlier releases lack. Each switches on by itself when all
members have it. Some leave data that a release without them would misread: once
one of these has been used, such a release refuses to start.

Before a downgrade, run this command with the older program. The exit code is 5
if it lacks a feature that the cluster requires.`,
		Example: "  starling cluster features",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := ask(cmd.Context(), a, (*client.Client).Cluster)
			if err != nil {
				return err
			}
			if doc.ID == "" {
				return errors.New("the node has not joined a cluster")
			}
			if err := a.printFeatures(doc.Features); err != nil {
				return err
			}
			return checkSupported(doc.Features)
		},
	}
}

func (a *app) printFeatures(features []client.Feature) error {
	if a.output == outputJSON {
		return a.printJSON(append([]client.Feature{}, features...))
	}
	t := newTable("FEATURE", "STATE", "DOWNGRADE")
	for _, f := range features {
		line, status, downgrade := plain, "on", "possible"
		if len(f.Lacking) > 0 {
			line, status = amber, "off: waits for "+words.List(f.Lacking)
		}
		switch {
		case f.Required:
			downgrade = "impossible: it has been used"
		case f.Permanent:
			downgrade = "possible until it is first used"
		}
		t.add(line, f.Name, status, downgrade)
	}
	return a.printTable(t)
}

// checkSupported fails if this build lacks a feature that is required.
func checkSupported(features []client.Feature) error {
	var supported []string
	for f := range state.Supported.All() {
		supported = append(supported, f.String())
	}
	for _, f := range features {
		if f.Required && !slices.Contains(supported, f.Name) {
			return fmt.Errorf("%w: it lacks %s", errTooOld, f.Name)
		}
	}
	return nil
}
