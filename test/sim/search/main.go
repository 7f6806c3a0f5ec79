// Search drives the simulator: it builds package sim with a seeded runtime, plays scenarios on
// all processors, shrinks those that fail, and checks that planted mistakes are caught. It is
// run by make sim, from the top of the repository. docs/design/simulation.md is its manual.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"starling/config"
	"starling/tools/check/scenario"
)

const (
	simDir  = "test/sim"
	keptDir = simDir + "/testdata"
	outDir  = "bin/sim"
	// One in replayEvery scenarios of a search is played twice.
	replayEvery = 10
)

var (
	from          = flag.Uint64("from", 1, "the first `seed` of a search")
	coreSeeds     = flag.Uint("cores", 5000, "how many `seeds` the cores get")
	nodeSeeds     = flag.Uint("nodes", 100, "how many `seeds` whole nodes get")
	keptSeeds     = flag.Uint("kept", 2, "how many `seeds` each scenario in "+keptDir+" gets")
	registerSeeds = flag.Uint("registers", 0, "search only linearizable buckets, with so many `seeds`, and hunt only their canaries")
	hunted        = flag.String("canaries", ".", "hunt the canaries whose names match this `pattern`; none if it is empty")
	shrinks       = flag.Bool("shrink", true, "shrink the first scenario of a search that fails")

	seed   = flag.String("seed", "", "do not search: play this `number`, or the scenario in this file, and print its timeline")
	layer  = flag.String("layer", nodes, "with -seed: cores, nodes or registers")
	mutant = flag.String("canary", "", "with -seed: the `name` of a canary to plant")
	seeds  = flag.Uint("seeds", 0, "with -seed: search that scenario with so many `seeds`, instead of printing a timeline")

	product = flag.String("product", "", "do not search: build starling with the canaries into this `file`")

	month = flag.String("month", "", "do not search: run a cluster that is `idle` or busy for a month")
	days  = flag.Uint("days", 30, "with -month: how long a month is")
)

func main() {
	flag.Parse()
	do := searchAll
	switch {
	case *product != "":
		do = buildProduct
	case *seed != "":
		do = replay
	case *seeds > 0 || *mutant != "":
		do = func(context.Context) error {
			return errors.New("SEEDS and CANARY need a SEED; a search takes SIMFLAGS='-cores N -nodes N -canaries PATTERN'")
		}
	case *month != "":
		do = runMonth
	}
	if err := do(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// build makes the program that plays scenarios, with the canaries or as the product is.
func build(ctx context.Context, planted bool) (binary string, err error) {
	o, err := seededRuntime(ctx)
	if err != nil {
		return "", err
	}
	if binary = filepath.Join(outDir, "player"); planted {
		binary = filepath.Join(outDir, "player-with-canaries")
		if err := o.plant("."); err != nil {
			return "", err
		}
	}
	fmt.Fprintf(os.Stderr, "building %s; the first time that takes minutes\n", binary)
	return binary, o.build(ctx, binary, "test", "-c", "-tags", "seeded,search", "-vet=off", "./"+simDir)
}

// buildProduct makes starling itself with the canaries, for the lab.
func buildProduct(ctx context.Context) error {
	o := overlay{}
	if err := errors.Join(checkCanary(), o.plant(".")); err != nil {
		return err
	}
	return o.build(ctx, *product, "build", "-buildvcs=false", "./cmd/starling")
}

func checkCanary() error {
	if *mutant != "" && !slices.ContainsFunc(canaries(), func(c canary) bool { return c.name == *mutant }) {
		return fmt.Errorf("there is no canary %q in %s/search/testdata/canaries.edits", *mutant, simDir)
	}
	return nil
}

// load draws the scenario of a seed, or reads that of a file.
func load(name string) (scenario.Scenario, error) {
	if n, err := strconv.ParseUint(name, 10, 64); err == nil {
		return draw(*layer, n), nil
	}
	text, err := os.ReadFile(name)
	if err != nil {
		return scenario.Scenario{}, fmt.Errorf("a seed is a number, or a file with a scenario: %w", err)
	}
	s, err := scenario.Parse(string(text))
	if err = cmp.Or(err, checkSettings(s.Settings)); err != nil {
		return s, fmt.Errorf("%s: %w", name, err)
	}
	return s, nil
}

// checkSettings reads them as flags, among which an unknown name is an error.
func checkSettings(settings []string) error {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Register(flags)
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		if flags.Set(strings.ReplaceAll(name, "_", "-"), value) != nil {
			return fmt.Errorf("there is no setting %s; see docs/reference/configuration.md", name)
		}
	}
	_, err := config.Load(flags, nil)
	return err
}

func draw(layer string, seed uint64) scenario.Scenario {
	if layer == registers {
		return scenario.DrawRegisters(seed)
	}
	return scenario.Draw(seed)
}

func drawn(layer string, n uint) (list []scenario.Scenario) {
	for i := range uint64(n) {
		list = append(list, draw(layer, *from+i))
	}
	return list
}

// kept are the scenarios that once failed.
func kept() (list []scenario.Scenario, err error) {
	files, _ := filepath.Glob(keptDir + "/*.scenario") // the pattern is well formed
	for _, file := range files {
		s, err := load(file)
		if err != nil {
			return nil, err
		}
		list = append(list, reseeded(s, int(*keptSeeds))...)
	}
	return list, nil
}

func searchAll(ctx context.Context) error {
	began := time.Now()
	pattern, err := regexp.Compile(cmp.Or(*hunted, "^$"))
	if err != nil {
		return fmt.Errorf("-canaries: %w", err)
	}
	prey := slices.DeleteFunc(canaries(), func(c canary) bool {
		return !pattern.MatchString(c.name) || (c.layer == registers) != (*registerSeeds > 0)
	})
	if len(prey) == 0 && *hunted != "" {
		return fmt.Errorf("no canary in %s/search/testdata/canaries.edits matches %q", simDir, *hunted)
	}
	old, err := kept()
	if err != nil {
		return err
	}
	binary, err := build(ctx, false)
	if err != nil {
		return err
	}
	if *registerSeeds > 0 {
		err = search(ctx, registers, player{binary: binary, layer: registers}, drawn(registers, *registerSeeds))
	} else {
		err = errors.Join(
			search(ctx, "cores", player{binary: binary, layer: cores}, slices.Concat(drawn(cores, *coreSeeds), old)),
			search(ctx, "whole nodes", player{binary: binary, layer: nodes}, drawn(nodes, *nodeSeeds)),
			search(ctx, "kept scenarios", player{binary: binary, layer: nodes}, old),
		)
	}
	if err == nil && len(prey) > 0 {
		if binary, err = build(ctx, true); err == nil {
			err = huntAll(ctx, binary, prey)
		}
	}
	fmt.Printf("\n%v in all\n", time.Since(began).Round(time.Second))
	return err
}

// search plays scenarios, and prints what happened in them and what was found.
func search(ctx context.Context, title string, p player, scenarios []scenario.Scenario) error {
	if len(scenarios) == 0 {
		return nil
	}
	began := time.Now()
	counts := map[string]int{}
	var results []scenario.Result
	var errs []error
	for some := range slices.Chunk(scenarios, 25*p.batch()*cap(processes)) {
		if len(results) > 0 {
			fmt.Fprintf(os.Stderr, "%s: %d of %d seeds\n", title, len(results), len(scenarios))
		}
		for i, r := range p.play(ctx, some...) {
			for what, n := range r.Counts {
				counts[what] += n
			}
			if results = append(results, r); len(r.Violations) > 0 {
				errs = append(errs, report(ctx, p, some[i], r, len(errs) == 0 && *shrinks))
			}
		}
	}
	failed := len(errs)
	// The padding moves everything in memory, as another machine would.
	again := player{binary: p.binary, layer: p.layer, env: append(slices.Clip(p.env), "PADDING="+strings.Repeat("x", 99))}
	replays := again.play(ctx, scenarios[:1+(len(scenarios)-1)/replayEvery]...)
	for i, r := range replays {
		if r.Digest != results[i].Digest {
			errs = append(errs, fmt.Errorf("%s: seed %d does not replay: something depends on the real machine", title, scenarios[i].Seed))
		}
	}
	var tally []string
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		tally = append(tally, fmt.Sprint(what, " ", counts[what]))
	}
	fmt.Printf("\n%s: %d seeds, %d failed, %d played twice, %v\n  %s\n", title, len(results), failed, len(replays), time.Since(began).Round(time.Second), strings.Join(tally, ", "))
	return errors.Join(errs...)
}

// report prints a failure and saves its scenario. The error says how to replay it.
func report(ctx context.Context, p player, s scenario.Scenario, r scenario.Result, shrink bool) error {
	v, first := r.Violations[0], s.Seed
	fmt.Printf("\n%s, seed %d: %v\n", p.layer, first, v)
	if shrink {
		s = p.shrink(ctx, s, v.Rule)
		fmt.Printf("shrunk to:\n%v", s)
	}
	file := filepath.Join(outDir, fmt.Sprintf("%s-%d.scenario", p.layer, first))
	if err := os.WriteFile(file, []byte(s.String()), 0o644); err != nil {
		return err
	}
	command := fmt.Sprintf("make sim SEED=%s LAYER=%s %s", file, p.layer, strings.Join(p.env, " "))
	return fmt.Errorf("seed %d, %s: %s", first, v.Rule, strings.TrimSpace(command))
}

func replay(ctx context.Context) error {
	s, err := load(*seed)
	switch err := errors.Join(err, checkCanary()); {
	case err != nil:
		return err
	case bounds[*layer] == 0:
		return fmt.Errorf("the layer is %s, %s or %s, not %q", cores, nodes, registers, *layer)
	}
	p := player{layer: *layer}
	if p.binary, err = build(ctx, *mutant != ""); err != nil {
		return err
	}
	if *mutant != "" {
		p.env = []string{"CANARY=" + *mutant}
	}
	if *seeds > 0 {
		return search(ctx, *seed, p, reseeded(s, int(*seeds)))
	}
	fmt.Println(s)
	p.timeline = os.Stdout
	r := p.play(ctx, s)[0]
	fmt.Printf("\n%d calls were answered, %d failed", r.Counts["calls answered"], r.Counts["calls failed"])
	if fmt.Printf("\n%d violations, digest %016x\n", len(r.Violations), r.Digest); len(r.Violations) > 0 {
		return errors.New(r.Violations[0].String())
	}
	return nil
}

func runMonth(ctx context.Context) error {
	binary, err := build(ctx, false)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, binary, "-test.run=^TestMonth$", "-test.v", "-month="+*month, fmt.Sprint("-days=", *days))
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{"GOMAXPROCS=1", "GOGC=400"}, os.Stdout, os.Stderr
	return cmd.Run()
}
