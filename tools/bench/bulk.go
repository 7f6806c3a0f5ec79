package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"starling/client"
	"starling/lab"
	"starling/lab/load"
	"starling/tools/harness"
)

// bulkRun holds a cluster with default settings, whose keys look like sessions.
type bulkRun struct {
	*harness.Bench
	keys, valueBytes int
	// calls is the number of calls in a job that measures single requests.
	calls int
	// exitedCPU is the CPU time of the processes that have exited during the current job.
	exitedCPU time.Duration
	// sample holds a key for each call. The keys are spread evenly over the input.
	sample []string
}

// A bulkJob is a job whose cost grows with the data.
type bulkJob struct {
	name string
	// needs names the jobs that must run first, apart from the import.
	needs []string
	keys  int
	run   func(context.Context) error
}

// bulk measures the jobs whose cost grows with the data, on an otherwise idle cluster.
func bulk(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	r := &bulkRun{Bench: b}
	f.IntVar(&r.keys, "keys", 1_000_000, "number of keys")
	f.IntVar(&r.valueBytes, "value-bytes", 200, "size of a value in bytes")
	f.IntVar(&r.calls, "calls", 50_000, "number of calls in the jobs get and update")

	var names []string
	for _, job := range r.jobs() {
		names = append(names, job.name)
	}
	chosen := choiceList(f, "jobs", names, "the jobs to measure, besides those that they need")

	return func(ctx context.Context) error {
		if r.keys < 100 || min(r.valueBytes, r.calls) < 1 {
			return errors.New("-keys must be at least 100, and -value-bytes and -calls at least 1")
		}

		selected := []string{"import"}
		for _, name := range *chosen {
			selected = append(append(selected, name), r.jobs()[slices.Index(names, name)].needs...)
		}

		if err := r.start(ctx); err != nil {
			return err
		}

		r.Row("JOB\tKEYS\tSECONDS\tCPU SECONDS\tKEYS/S\tPEAK MiB OF n1\t")
		for _, job := range r.jobs() {
			if !slices.Contains(selected, job.name) {
				continue
			}
			if err := r.measure(ctx, job); err != nil {
				return fmt.Errorf("%s: %w", job.name, err)
			}
		}

		return nil
	}
}

func (r *bulkRun) jobs() []bulkJob {
	target := r.BackupTarget()
	backUp := r.commandJob("backup", "create", target)
	return []bulkJob{
		{"import", nil, r.keys, r.commandJob("import", "sessions", "all.ndjson")},
		{"get", nil, r.calls, r.requests(getSession)},
		{"update", nil, r.calls, r.requests(updateSession)},
		{"export", nil, r.keys, r.commandJob("export", "sessions")},
		{"backup", nil, r.keys, backUp},
		{"change", nil, r.keys / 100, r.commandJob("import", "sessions", "some.ndjson", "--overwrite")},
		{"next-backup", []string{"backup", "change"}, r.keys, backUp},
		{"join", nil, r.keys, r.join},
		{"restart", nil, r.keys, r.restart},
		{"restore", []string{"backup"}, r.keys, r.commandJob("restore", target, "--bucket", "sessions=copy", "--yes")},
		{"delete", nil, r.keys / 16, r.commandJob("delete", "sessions", "--prefix", "session:0", "--yes")},
	}
}

// start writes the input files and starts three nodes.
func (r *bulkRun) start(ctx context.Context) error {
	err := errors.Join(r.writeLines("all.ndjson", r.keys), r.writeLines("some.ndjson", r.keys/100))
	if err != nil {
		return err
	}

	err = r.StartNodes(ctx, 3, harness.Durability("sync"), "STARLING_BACKUP_TARGETS="+r.BackupTarget())
	if err != nil {
		return err
	}
	return awaitSettled(ctx, r.Bench)
}

// writeLines writes an input file with new values for the first n keys of a fixed random sequence.
func (r *bulkRun) writeLines(name string, n int) error {
	f, err := os.Create(filepath.Join(r.Home, name))
	if err != nil {
		return err
	}

	w := bufio.NewWriter(f)
	keys, values := rand.NewChaCha8([32]byte{}), rand.NewChaCha8([32]byte([]byte(fmt.Sprintf("%32d", n))))
	key, value := make([]byte, 12), make([]byte, (r.valueBytes+1)/2)
	for i := range n {
		_, _ = keys.Read(key) // ChaCha8 never fails, and Flush reports the errors of w.
		_, _ = values.Read(value)
		fmt.Fprintf(w, `{"key":"session:%x","value":"%x"}`+"\n", key, value)

		if n == r.keys && i%max(n/r.calls, 1) == 0 {
			r.sample = append(r.sample, fmt.Sprintf("session:%x", key))
		}
	}
	return errors.Join(w.Flush(), f.Close())
}

// requests returns a function that makes r.calls calls for the sampled keys, 32 at a time.
func (r *bulkRun) requests(call func(context.Context, *client.Client, string) error) func(context.Context) error {
	return func(ctx context.Context) error {
		c := r.Dial(ctx)
		return load.ForEach(ctx, r.calls, 32, func(ctx context.Context, i int) error {
			return call(ctx, c, r.sample[i%len(r.sample)])
		})
	}
}

func getSession(ctx context.Context, c *client.Client, key string) error {
	_, err := c.Get(ctx, "sessions", key, nil)
	return err
}

// updateSession reads a value and writes it back with its context.
func updateSession(ctx context.Context, c *client.Client, key string) error {
	v, err := c.Get(ctx, "sessions", key, nil)
	if err == nil {
		_, err = c.Put(ctx, "sessions", key, v.Data, &client.PutOptions{Context: v.Context})
	}
	return err
}

// commandJob returns a function that runs the starling command against n1, and discards its output.
func (r *bulkRun) commandJob(args ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		cmd := r.Command(ctx, args...)
		cmd.Dir = r.Home
		if err := cmd.Run(); err != nil {
			return err
		}

		r.exitedCPU += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		return nil
	}
}

func awaitSettled(ctx context.Context, b *harness.Bench) error {
	return b.Command(ctx, "status", "--watch", "--until-settled", "--timeout", "1h").Run()
}

func (r *bulkRun) join(ctx context.Context) error {
	if _, err := r.Call(ctx, nil, "add"); err != nil {
		return err
	}
	r.Endpoints = append(r.Endpoints, r.Endpoint(4))
	return awaitSettled(ctx, r.Bench)
}

func (r *bulkRun) restart(ctx context.Context) error {
	// The node's counter of CPU time starts again from zero, so carry its value over.
	before, err := r.Scrape(ctx, r.Endpoint(3))
	if err != nil {
		return err
	}
	r.exitedCPU += time.Duration(before.Sum("process_cpu_seconds_total") * float64(time.Second))

	if err := errors.Join(r.Node(ctx, "kill", 3), r.Node(ctx, "start", 3)); err != nil {
		return err
	}
	return awaitSettled(ctx, r.Bench)
}

// measure runs a job and reports its cost. The CPU time is summed over the nodes and the commands,
// and includes the compactions that follow the job.
func (r *bulkRun) measure(ctx context.Context, job bulkJob) error {
	lab.Logf("%s", job.name)
	r.exitedCPU = 0
	var seconds float64
	s, err := r.Measure(ctx, harness.ReplicaLag, func() error {
		began := time.Now()
		if err := job.run(ctx); err != nil {
			return err
		}
		seconds = time.Since(began).Seconds()
		return r.AwaitCompactions(ctx)
	})
	if err != nil {
		return err
	}

	peak, _ := r.PeakMiB(1)
	r.Row("%s\t%d\t%.1f\t%.1f\t%.0f\t%d\t", job.name, job.keys, seconds,
		s.Increase("process_cpu_seconds_total")+r.exitedCPU.Seconds(), float64(job.keys)/seconds, peak)
	return nil
}
