package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// compare runs "starling bench compare" to measure the throughput of a three-node cluster relative
// to a bare net/http echo server. The nodes sync every write. It then measures the cost of each
// kind of request.
func compare(b *bench, f *flag.FlagSet) func(context.Context) error {
	more := f.String("flags", "", "flags for starling bench compare, as one string: \"--rounds 3 --records 1000\"")
	r := defineRounds(f, 5)
	longTrial := durationVar(f, new(time.Duration), "long-turn", 15*time.Second,
		"length of a trial at half load; a shorter trial may not include a memtable flush")
	return func(ctx context.Context) error {
		if err := r.prepare(ctx, standardTraffic(opUpdate), b); err != nil {
			return err
		}

		const binary, valueBytes = "bin/starling", "1024"
		echo := exec.CommandContext(ctx, binary, "bench-echo", "--listen", "127.0.0.1:0", "--bytes", valueBytes)
		echo.Stderr = os.Stderr
		out, err := echo.StdoutPipe()
		if err != nil {
			return err
		}
		if err := echo.Start(); err != nil {
			return err
		}

		defer func() {
			_ = echo.Process.Kill()
			_ = echo.Wait() // it was killed
		}()

		address, err := bufio.NewReader(out).ReadString('\n')
		if err != nil {
			return fmt.Errorf("read the echo server's address: %w", err)
		}

		args := []string{
			"bench", "compare", "--endpoints", strings.Join(b.Endpoints, ","),
			"--echo", strings.TrimSpace(address), "--connections", "32", "--value-bytes", valueBytes,
		}

		measure := exec.CommandContext(ctx, binary, append(args, strings.Fields(*more)...)...)
		measure.Stdout = os.Stdout
		measure.Stderr = os.Stderr
		measure.Cancel = func() error { return measure.Process.Signal(syscall.SIGTERM) }
		return errors.Join(measure.Run(), b.costs(ctx, r, *longTrial))
	}
}

// tailGoal is the limit for the ratio of p99 to median latency at half load.
const tailGoal = 5

// costs measures each operation at full load, and at fixed fractions of that rate.
func (b *bench) costs(ctx context.Context, r *rounds, longTrial time.Duration) error {
	b.row("\tLOAD\t%s", trialHeadings)
	for _, op := range operations {
		var full float64
		for _, percent := range []float64{100, 75, 50, 25} {
			t := standardTraffic(op)
			r := *r
			if percent == 50 {
				r.length = longTrial
			}

			t.rate = full * percent / 100
			trials, err := r.driveAlternately(ctx, contender{b, t})
			if err != nil {
				return err
			}

			m := medianOf(trials[0])
			full = cmp.Or(full, m.perSecond)
			b.row("%s\t%.0f %%\t%v", op, percent, m)
			if percent == 50 && m.p99 >= tailGoal*m.p50 {
				b.recordMiss("%s at half load: p99 is %.1f times p50, wanted less than %d",
					op, m.p99/m.p50, tailGoal)
			}
		}
	}

	return nil
}
