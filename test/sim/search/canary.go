package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"

	"starling/tools/check/linear"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
)

// seedLimits holds, for each layer, the number of seeds within which a mutant must be detected.
var seedLimits = map[string]int{cores: 5000, nodes: 100, registers: 50}

// A canary is a mutant: a bug that is deliberately injected into the production code to check that
// the simulator detects it. See testdata/canaries.edits.
type canary struct {
	name, layer, what string
	// needs lists regular expressions that select the scenarios able to trigger the bug. A scenario
	// is skipped unless it matches all of them.
	needs []*regexp.Regexp
	edits []*edit
}

func canaries() (list []canary) {
	for _, text := range strings.Split(embedded("canaries.edits"), "\n= ")[1:] {
		lines := strings.SplitN(text, "\n", 3)
		words := strings.Fields(lines[0])
		c := canary{name: words[0], layer: words[1], what: lines[1]}
		for _, pattern := range words[2:] {
			c.needs = append(c.needs, regexp.MustCompile(`\b(`+pattern+`)\b`))
		}
		c.edits = parseEdits(strings.ReplaceAll(lines[2], "PLANTED", fmt.Sprintf("(canary == %q)", c.name)))
		list = append(list, c)
	}
	return list
}

// injectMutants adds all mutants to the overlay, so that one build covers them all. A mutant is
// active only in a process whose CANARY environment variable names it.
func (o overlay) injectMutants(root string) error {
	for _, c := range canaries() {
		if err := o.apply(root, c.edits); err != nil {
			return fmt.Errorf("mutant %s: %w: update it in %s/search/testdata/canaries.edits", c.name, err, simDir)
		}
		for _, e := range c.edits {
			dir := filepath.Join(root, filepath.Dir(e.file))
			o[filepath.Join(dir, "canary.go")] = "package " + filepath.Base(dir) + `; import "os"; var canary = os.Getenv("CANARY")`
		}
	}
	return nil
}

// scenarios returns the first n scenarios that can trigger the mutant.
func (c canary) scenarios(n int) (list []scenario.Scenario) {
	if s, err := load(filepath.Join(regressionDir, c.name+".scenario")); err == nil {
		return reseeded(s, n)
	}
	for seed := uint64(1); len(list) < n && seed < 1e5; seed++ {
		s := draw(c.layer, seed)
		if text := s.String(); !slices.ContainsFunc(c.needs, func(p *regexp.Regexp) bool { return !p.MatchString(text) }) {
			list = append(list, s)
		}
	}
	return list
}

// detect runs scenarios until one fails with the mutant and passes without it.
func (c canary) detect(ctx context.Context, binary string) (tried int, seed uint64, by oracle.Rule) {
	clean := player{binary: binary, layer: c.layer}
	planted := player{binary: binary, layer: c.layer, env: []string{"CANARY=" + c.name}}
	for batch := range slices.Chunk(c.scenarios(seedLimits[c.layer]), max(1, planted.batch()/5)) {
		for i, r := range planted.play(ctx, batch...) {
			tried++
			if len(r.Violations) > 0 && r.Violations[0].Rule != crashed && r.Violations[0].Rule != linear.Undecided && len(clean.play(ctx, batch[i])[0].Violations) == 0 {
				return tried, batch[i].Seed, r.Violations[0].Rule
			}
		}
	}
	return tried, 0, ""
}

// detectAll prints how many seeds it takes to detect each mutant in list.
func detectAll(ctx context.Context, binary string, list []canary) error {
	rows, escaped := make([]string, len(list)), make([]error, len(list))
	var all sync.WaitGroup
	for i, c := range list {
		all.Go(func() {
			tried, seed, by := c.detect(ctx, binary)
			if by == "" {
				by, escaped[i] = "ESCAPED", fmt.Errorf("mutant %s was not detected within %d seeds", c.name, tried)
			}
			rows[i] = fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\n", c.name, c.layer, tried, seed, by, c.what)
		})
	}
	all.Wait()
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\ncanary\tlayer\ttried\tseed\tcaught as\tbug\n", strings.Join(rows, ""))
	return errors.Join(append(escaped, table.Flush())...)
}
