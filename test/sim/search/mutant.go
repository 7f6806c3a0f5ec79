package main

import (
	"cmp"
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

	"starling/lab/oracle"
	"starling/lab/scenario"
	"starling/tools/check/linear"
)

// seedLimits holds, for each layer, the number of seeds within which a mutant must be detected.
var seedLimits = map[string]int{cores: 5000, nodes: 100, registers: 50, sites: 50}

// A mutant is a bug that is deliberately injected into the production code to check that
// the simulator detects it. See testdata/mutants.edits.
type mutant struct {
	name, layer, description string
	// needs lists regular expressions that select the scenarios able to trigger the bug. A scenario
	// is skipped unless it matches all of them.
	needs []*regexp.Regexp
	// saved is the name of the regression scenario that replaces the generated ones, if it exists.
	saved string
	// isAsserted is true if an assertion must detect the bug too, and not only an oracle.
	isAsserted bool
	// isHidden is true if clients can hardly observe the bug, so only an assertion must detect it.
	isHidden bool
	edits    []*edit
}

func allMutants() (list []mutant) {
	for _, text := range strings.Split(readEmbedded("mutants.edits"), "\n= ")[1:] {
		lines := strings.SplitN(text, "\n", 3)
		words := strings.Fields(lines[0])
		m := mutant{name: words[0], layer: words[1], description: lines[1], saved: words[0] + ".scenario"}
		for _, pattern := range words[2:] {
			switch {
			case strings.HasSuffix(pattern, ".scenario"):
				m.saved = pattern
			case pattern == "+assertion":
				m.isAsserted = true
			case pattern == "+hidden":
				m.isAsserted, m.isHidden = true, true
			default:
				m.needs = append(m.needs, regexp.MustCompile(`\b(`+pattern+`)\b`))
			}
		}
		m.edits = parseEdits(strings.ReplaceAll(lines[2], "PLANTED", fmt.Sprintf("(activeMutant == %q)", m.name)))
		list = append(list, m)
	}

	return list
}

// injectMutants adds all mutants to the overlay, so that one build covers them all. A mutant is
// active only in a process whose MUTANT environment variable names it.
func (o overlay) injectMutants(root string) error {
	for _, m := range allMutants() {
		if err := o.apply(root, m.edits); err != nil {
			return fmt.Errorf("mutant %s: %w: update it in %s/search/testdata/mutants.edits",
				m.name, err, simDir)
		}
		for _, e := range m.edits {
			dir := filepath.Join(root, filepath.Dir(e.file))
			o[filepath.Join(dir, "mutant.go")] = "package " + filepath.Base(dir) +
				`; import "os"; var activeMutant = os.Getenv("MUTANT")`
		}
	}

	return nil
}

// generate returns the scenario of a seed for m. A link has only two sites, because a third would
// relay the changes that a mutant has missed. The mutants that need more have saved scenarios.
func (m mutant) generate(seed uint64) scenario.Scenario {
	if m.layer == sites {
		return m.adapt(scenario.GenerateLink(seed, 2))
	}
	return m.adapt(generate(m.layer, seed))
}

// adapt removes the readers and the maps' TTL from a generated scenario, unless m is a mutant of
// the change feed. Readers repair the keys that they receive, and expiry excuses lost edits, so
// both would hide other bugs. Batches and pipelines likewise remain only for mutants of the bulk
// path, scripts and transactions for their own mutants, shoppers for mutants of updates, documents
// for mutants of indexes, and operations for mutants of the operator's commands. Delimiters remain
// only for their own mutants, because they leave fewer partitions in use. So do zones, because the
// oracles excuse more in slow writes, and quotas, because they reject most writes. Backups remain
// only for their own mutants too.
func (m mutant) adapt(s scenario.Scenario) scenario.Scenario {
	s.Drill = "" // The mutants that need a drill have saved scenarios.
	if !strings.HasPrefix(m.name, "delimiter-") {
		s = s.WithoutDelimiter()
	}
	if !strings.HasPrefix(m.name, "zone-") {
		s.RoundTrips = nil
	}
	if !strings.HasPrefix(m.name, "quota-") {
		s.Quota = 0
	}
	if !strings.HasPrefix(m.name, "backup-") {
		s.Backups = 0
	}

	if s.Link != nil && !strings.HasPrefix(m.name, "operator-") {
		s.ChangeSites(func(site *scenario.Scenario) { site.Operations = nil })
	}
	if !strings.HasPrefix(m.name, "feed-") {
		s.ChangeSites(func(site *scenario.Scenario) { site.Readers, site.MapTTL = nil, 0 })
	}
	if !strings.HasPrefix(m.name, "bulk-") {
		s.Batches, s.Pipelines = nil, 0
	}
	if !strings.HasPrefix(m.name, "script-") {
		s.Scripts = 0
	}
	if strings.HasPrefix(m.name, "transaction-") {
		s.Registers = 0
	} else {
		s.Transactions = 0
	}
	if !strings.HasPrefix(m.name, "update-") {
		s.Shoppers = 0
	}
	if !strings.HasPrefix(m.name, "index-") {
		s.Indexing = scenario.Indexing{}
	}

	return s
}

// scenarios returns the first n scenarios that can trigger the mutant.
func (m mutant) scenarios(n int) (list []scenario.Scenario) {
	if s, err := loadScenario(filepath.Join(regressionDir, m.saved)); err == nil {
		return withConsecutiveSeeds(s, n)
	}
	if m.saved != m.name+".scenario" { // The file was named explicitly, but is missing or invalid.
		return nil
	}

	for seed := uint64(1); len(list) < n && seed < 1e5; seed++ {
		s := m.generate(seed)
		text := s.String()
		if !slices.ContainsFunc(m.needs, func(p *regexp.Regexp) bool { return !p.MatchString(text) }) {
			list = append(list, s)
		}
	}
	return list
}

// A detection is the result of the search for one mutant.
type detection struct {
	tried int
	// seed is the first seed for which an oracle has reported a violation, and rule is its rule.
	seed uint64
	rule oracle.Rule
	// isAsserted is true if an assertion has failed, whatever the oracles have reported.
	isAsserted bool
}

// detect runs scenarios until an oracle, an assertion or both have detected the mutant, as it
// requires. Only scenarios that pass without the mutant count.
func (m mutant) detect(ctx context.Context, binary string) (d detection) {
	clean := runner{binary: binary, layer: m.layer}
	mutated := runner{binary: binary, layer: m.layer, env: []string{"MUTANT=" + m.name}}
	for batch := range slices.Chunk(m.scenarios(seedLimits[m.layer]), max(1, mutated.batchSize()/5)) {
		for i, r := range mutated.runAll(ctx, batch...) {
			d.tried++

			next := d.with(batch[i].Seed, r.Violations)
			if next != d && len(clean.runAll(ctx, batch[i])[0].Violations) == 0 {
				d = next
			}
			if m.isHidden && d.isAsserted && d.rule == "" {
				d.seed, d.rule = batch[i].Seed, scenario.Assertion
			}
			if d.rule != "" && (d.isAsserted || !m.isAsserted) {
				return d
			}
		}
	}

	return d
}

// with returns d after a run that had the given violations.
func (d detection) with(seed uint64, violations []oracle.Violation) detection {
	if len(violations) > 0 && violations[0].Rule == scenario.Assertion {
		d.isAsserted, violations = true, violations[1:]
	}

	if len(violations) > 0 && d.rule == "" {
		if rule := violations[0].Rule; rule != crashed && rule != linear.Undecided {
			d.seed, d.rule = seed, rule
		}
	}
	return d
}

// detectAll prints how many seeds it takes to detect each mutant in list.
func detectAll(ctx context.Context, binary string, list []mutant) error {
	rows := make([]string, len(list))
	escaped := make([]error, len(list))
	var all sync.WaitGroup
	for i, m := range list {
		all.Go(func() {
			d := m.detect(ctx, binary)
			by := cmp.Or(d.rule, "ESCAPED")

			switch {
			case d.rule == "":
				escaped[i] = fmt.Errorf("no oracle detected mutant %s within %d seeds", m.name, d.tried)
			case d.rule == scenario.Assertion:
			case d.isAsserted:
				by += " + assertion"
			case m.isAsserted:
				escaped[i] = fmt.Errorf("no assertion detected mutant %s within %d seeds", m.name, d.tried)
			}
			rows[i] = fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\n", m.name, m.layer, d.tried, d.seed, by, m.description)
		})
	}

	all.Wait()
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\nmutant\tlayer\ttried\tseed\tcaught as\tbug\n", strings.Join(rows, ""))
	return errors.Join(append(escaped, table.Flush())...)
}
