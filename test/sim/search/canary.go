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

// bounds are the numbers of seeds within which a canary must be caught.
var bounds = map[string]int{cores: 5000, nodes: 100, registers: 50}

// A canary is a mistake that is planted in the product; see testdata/canaries.edits.
type canary struct {
	name, layer, what string
	// needs are patterns. Seeds whose scenario does not match all of them are passed over.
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

// plant plants all canaries, so that one build serves for them. Each wakes up only in a
// process that has its name in the variable CANARY.
func (o overlay) plant(root string) error {
	for _, c := range canaries() {
		if err := o.apply(root, c.edits); err != nil {
			return fmt.Errorf("canary %s: %w: adapt it in %s/search/testdata/canaries.edits", c.name, err, simDir)
		}
		for _, e := range c.edits {
			dir := filepath.Join(root, filepath.Dir(e.file))
			o[filepath.Join(dir, "canary.go")] = "package " + filepath.Base(dir) + `; import "os"; var canary = os.Getenv("CANARY")`
		}
	}
	return nil
}

// scenarios are the first n that the canary can show in.
func (c canary) scenarios(n int) (list []scenario.Scenario) {
	if s, err := load(filepath.Join(keptDir, c.name+".scenario")); err == nil {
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

// hunt plays scenarios until an oracle catches the canary, in one that is clean without it.
func (c canary) hunt(ctx context.Context, binary string) (tried int, seed uint64, by oracle.Rule) {
	clean := player{binary: binary, layer: c.layer}
	planted := player{binary: binary, layer: c.layer, env: []string{"CANARY=" + c.name}}
	for batch := range slices.Chunk(c.scenarios(bounds[c.layer]), max(1, planted.batch()/5)) {
		for i, r := range planted.play(ctx, batch...) {
			tried++
			if len(r.Violations) > 0 && r.Violations[0].Rule != crashed && r.Violations[0].Rule != linear.Undecided && len(clean.play(ctx, batch[i])[0].Violations) == 0 {
				return tried, batch[i].Seed, r.Violations[0].Rule
			}
		}
	}
	return tried, 0, ""
}

// huntAll prints how soon each of some canaries is caught.
func huntAll(ctx context.Context, binary string, list []canary) error {
	rows, escaped := make([]string, len(list)), make([]error, len(list))
	var all sync.WaitGroup
	for i, c := range list {
		all.Go(func() {
			tried, seed, by := c.hunt(ctx, binary)
			if by == "" {
				by, escaped[i] = "ESCAPED", fmt.Errorf("the canary %s was not caught within %d seeds", c.name, tried)
			}
			rows[i] = fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\n", c.name, c.layer, tried, seed, by, c.what)
		})
	}
	all.Wait()
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\ncanary\tlayer\ttried\tseed\tcaught as\tthe mistake\n", strings.Join(rows, ""))
	return errors.Join(append(escaped, table.Flush())...)
}
