package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
)

// The layers.
const (
	cores = "cores"
	nodes = "nodes"
	// registers are whole nodes too, with scenarios for a linearizable bucket.
	registers = "registers"
)

const (
	// coresAtOnce is how many scenarios of the cores one process plays. Whole nodes need a
	// process each, because libraries remember things from one run to the next.
	coresAtOnce = 100
	// watchdog ends a process that spins without letting virtual time pass.
	watchdog = 10 * time.Minute
	// crashed is the rule that a process breaks which ends without a result.
	crashed oracle.Rule = "crashed"
)

// processes bounds those that run at once.
var processes = make(chan struct{}, runtime.GOMAXPROCS(0))

// A player plays scenarios on one layer, in processes of their own.
type player struct {
	binary, layer string
	env           []string
	timeline      io.Writer // may be nil
}

// play returns the result of each scenario.
func (p player) play(ctx context.Context, scenarios ...scenario.Scenario) []scenario.Result {
	batches := slices.Collect(slices.Chunk(scenarios, p.batch()))
	results := make([][]scenario.Result, len(batches))
	var all sync.WaitGroup
	for i, batch := range batches {
		processes <- struct{}{}
		all.Go(func() {
			defer func() { <-processes }()
			for len(results[i]) < len(batch) {
				results[i] = append(results[i], p.run(ctx, batch[len(results[i]):])...)
			}
		})
	}
	all.Wait()
	return slices.Concat(results...)
}

func (p player) batch() int {
	if p.layer == cores {
		return coresAtOnce
	}
	return 1
}

// run plays scenarios in one process, up to the first that crashes it.
func (p player) run(ctx context.Context, scenarios []scenario.Scenario) (results []scenario.Result) {
	ctx, cancel := context.WithTimeout(ctx, watchdog)
	defer cancel()
	cmd := exec.CommandContext(ctx, p.binary, "-test.run=^TestPlay$", "-layer="+p.layer, fmt.Sprint("-timeline=", p.timeline != nil))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // it then says where it was
	cmd.Env = append([]string{"GOMAXPROCS=1", "TZ=UTC", "GOGC=off", "GOMEMLIMIT=4GiB"}, p.env...)
	if p.layer == cores {
		cmd.Env = append(cmd.Env, "GOGC=800")
	}
	in, _ := json.Marshal(scenarios) // numbers and strings cannot fail
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &stdout, &stderr
	if p.timeline != nil {
		cmd.Stderr = p.timeline
	}
	err := cmd.Run()
	for line := range bytes.Lines(stdout.Bytes()) {
		var r scenario.Result
		if json.Unmarshal(line, &r) == nil {
			results = append(results, r)
		} else {
			stderr.Write(line)
		}
	}
	if len(results) < len(scenarios) {
		results = append(results, scenario.Result{})
	} else if err == nil {
		return results
	}
	if last := &results[len(results)-1]; len(last.Violations) == 0 {
		lines := strings.Split(stderr.String(), "\n")
		last.Violations = []oracle.Violation{{Rule: crashed, Text: fmt.Sprintf("%v\n%s", err, strings.Join(lines[:min(len(lines), 40)], "\n"))}}
	}
	return results
}

// shrinkSeeds is how many seeds a simpler scenario gets to fail with. Any change to a scenario
// changes the order of all that follows, so one try would keep much that does not matter.
const shrinkSeeds = 4

// shrink simplifies a scenario that breaks a rule.
func (p player) shrink(ctx context.Context, s scenario.Scenario, rule oracle.Rule) scenario.Scenario {
	return scenario.Shrink(s, func(s scenario.Scenario) (scenario.Scenario, bool) {
		for tries := range slices.Chunk(reseeded(s, shrinkSeeds), cap(processes)) {
			for i, r := range p.play(ctx, tries...) {
				if slices.ContainsFunc(r.Violations, func(v oracle.Violation) bool { return v.Rule == rule }) {
					return tries[i], true
				}
			}
		}
		return s, false
	})
}

// reseeded is a scenario with its own seed and the following ones, n in all.
func reseeded(s scenario.Scenario, n int) (list []scenario.Scenario) {
	for range n {
		list = append(list, s)
		s.Seed++
	}
	return list
}
