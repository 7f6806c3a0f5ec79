package lab

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"starling/tools/fault"
	"starling/tools/load"
)

// An Experiment injects one fault into a single node, so that [Measure] can observe the effect. It needs
// no rig, or starts its nodes on a rig itself, so it works on any local cluster.
type Experiment struct {
	Kind fault.Kind
	// How says how the fault is carried out, as a predicate of the node.
	How string
	// Finding is what the other nodes call it.
	Finding string
	steps   func(victim) steps
}

// steps make a fault and repair it. All but strike and repair may be nil. Those two run
// while clients are served, prepare before and tidy after that; tidy also runs after a
// step that failed.
type steps struct{ prepare, strike, repair, tidy func(context.Context) error }

// Experiments lists the faults that are measured, in the order in which they are injected.
var Experiments = []Experiment{
	{fault.Crash, "is killed, and started again", "NodeDown", byMethod(fault.Crash)},
	{fault.Restart, "is told to stop, and started again", "NodeStopped", byMethod(fault.Restart)},
	{fault.Pause, "is suspended, with all connections open", "NodeDown", byMethod(fault.Pause)},
	{fault.Starve, "is suspended seven eighths of the time", "ProcessStandstill", freezing},
	{fault.Slow, "responds to other nodes 300 ms late", "NodeSlow", byRestart("STARLING_TEST_REPLICA_DELAY=300ms")},
	{fault.Ahead, "has its clock an hour ahead", "ClockSkew", byRestart("STARLING_TEST_CLOCK_OFFSET=1h")},
	{fault.Full, "has less free disk space than it must leave", "DiskFull", full},
	{fault.Descriptors, "has its limit of open files lowered", "FileDescriptorsLow", descriptors},
	{fault.Cut, "is cut off from one other node", "PeerUnreachable", cutOff},
	{fault.Restore, "is started on an earlier copy of its data directory", "DataDirectoryOutdated", restored},
	{fault.Flip, "has bytes of its tables overwritten", "CorruptionDetected", damaged},
}

// FindExperiment returns the experiment for the fault with this name.
func FindExperiment(name string) (Experiment, error) {
	var known []fault.Kind
	for _, e := range Experiments {
		if string(e.Kind) == name {
			return e, nil
		}
		known = append(known, e.Kind)
	}
	return Experiment{}, fmt.Errorf("the fault %q cannot be measured: choose from %v", name, known)
}

// Strike makes the fault at a node, and returns what repairs it. The cluster must be under
// load: some faults act only once a request meets them.
func (e Experiment) Strike(ctx context.Context, c *Cluster, node int) (repair func(context.Context) error, err error) {
	s := e.steps(victim{c, node})
	tidy := func(ctx context.Context) error {
		if s.tidy == nil {
			return nil
		}
		return s.tidy(context.WithoutCancel(ctx))
	}
	if s.prepare != nil {
		s.strike = inTurn(s.prepare, s.strike)
	}
	if err := s.strike(ctx); err != nil {
		return nil, errors.Join(err, tidy(ctx))
	}
	return func(ctx context.Context) error { return errors.Join(s.repair(ctx), tidy(ctx)) }, nil
}

// victim is the node of a cluster that is struck.
type victim struct {
	*Cluster
	node int
}

func (v victim) verb(verb string, settings ...string) func(context.Context) error {
	return func(ctx context.Context) error { return v.Node(ctx, verb, v.node, settings...) }
}

// restart has the node stop and start with these settings.
func (v victim) restart(settings ...string) func(context.Context) error {
	return inTurn(v.verb("stop"), v.verb("start", settings...))
}

func inTurn(all ...func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, f := range all {
			if err := f(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

func atOnce(all ...func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		errs := make([]error, len(all))
		var wg sync.WaitGroup
		for i, f := range all {
			wg.Go(func() { errs[i] = f(ctx) })
		}
		wg.Wait()
		return errors.Join(errs...)
	}
}

// awaitMetric waits until a metric of the node is not 0 any more, and calls try meanwhile:
// from then on the fault acts.
func (v victim) awaitMetric(ctx context.Context, name string, try func()) error {
	return settle(ctx, 20*time.Second, func(ctx context.Context) error {
		m, err := Scrape(ctx, v.Endpoints[v.node-1])
		if err != nil || m.Sum(name) > 0 {
			return err
		}
		try()
		return fmt.Errorf("the fault does not act: %s of n%d is 0", name, v.node)
	})
}

// byMethod carries out a fault as [Cluster.Begin] does.
func byMethod(kind fault.Kind) func(victim) steps {
	return func(v victim) steps { return v.beginAndEnd(Fault{Kind: kind, Nodes: []int{v.node}}) }
}

func (v victim) beginAndEnd(f Fault) steps {
	return steps{
		strike: func(ctx context.Context) error { return v.Begin(ctx, f) },
		repair: func(ctx context.Context) error { return v.End(ctx, f) },
	}
}

func byRestart(setting string) func(victim) steps {
	return func(v victim) steps { return steps{strike: v.restart(setting), repair: v.restart()} }
}

// freezing suspends the process for 0.7 s at a time: too briefly for its peers to give it up.
func freezing(v victim) steps {
	const cycle = `trap 'kill -CONT "$pid"; exit 0' TERM; pid=$(cat "$0")
		while kill -STOP "$pid"; do sleep 0.7; kill -CONT "$pid"; sleep 0.1; done`
	freezer := exec.Command("sh", "-c", cycle, filepath.Join(v.Dir(v.node), "pid"))
	thaw := func(context.Context) error {
		if freezer.Process == nil || freezer.ProcessState != nil {
			return nil
		}
		return errors.Join(freezer.Process.Signal(syscall.SIGTERM), freezer.Wait())
	}
	// The restart ends the finding, which would otherwise linger and hide that of the next fault.
	return steps{strike: func(context.Context) error { return freezer.Start() }, repair: inTurn(thaw, v.restart()), tidy: thaw}
}

func full(v victim) steps {
	return steps{
		strike: inTurn(v.restart("STARLING_FREE_FLOOR_BYTES=1TiB"), func(ctx context.Context) error {
			return v.awaitMetric(ctx, "starling_store_disk_full", func() {})
		}),
		repair: v.restart(),
	}
}

// damaged has the node notice the damage by reading: when it stops it writes its tables, and
// when it starts it has none in memory. It repairs the damage itself, from the other owners.
func damaged(v victim) steps {
	const bucket, clients, keys = "damaged", 16, 128
	return steps{
		prepare: func(ctx context.Context) error {
			rows, err := load.NewClients(load.ClientOptions{Endpoints: v.Endpoints, Bucket: bucket, Clients: clients, KeysEach: keys, ValueBytes: 1024})
			if err != nil {
				return err
			}
			defer rows.Close()
			return rows.Fill(ctx)
		},
		strike: inTurn(v.verb("stop"), func(context.Context) error {
			return damage(filepath.Join(v.Dir(v.node), "data"))
		}, v.verb("start"), func(ctx context.Context) error {
			next := 0
			return v.awaitMetric(ctx, "starling_store_corruption_events_total", func() {
				for range keys {
					key := load.KeyName(next%clients, next/clients%keys)
					next++
					// What it answers does not matter here.
					_, _ = Do(ctx, http.MethodGet, fmt.Sprintf("%s/v1/buckets/%s/keys/%s?consistency=one", v.Endpoints[v.node-1], bucket, key), "")
				}
			})
		}),
		repair: func(context.Context) error { return nil },
	}
}

// damage overwrites bytes in the tables of a data directory: in some blocks of the first
// half of each, where rows are. It leaves small tables alone.
func damage(dir string) error {
	const least, places = 16 << 10, 4
	damaged := 0
	err := filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".sst" {
			return err
		}
		info, err := entry.Info()
		if err != nil || info.Size() < least {
			return err
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		damaged++
		for i := range int64(places) {
			_, werr := f.WriteAt(make([]byte, 64), info.Size()*(i+1)/(2*places+1))
			err = errors.Join(err, werr)
		}
		return errors.Join(err, f.Close())
	})
	if err == nil && damaged == 0 {
		err = fmt.Errorf("%s has no table of %d bytes", dir, least)
	}
	return err
}

// descriptors lowers the limit of the running process below what it has open: it can open no
// file and take no connection any more. That is prlimit's work, of util-linux; where there is
// none the error is [exec.ErrNotFound].
func descriptors(v victim) steps {
	return steps{
		strike: func(ctx context.Context) error {
			pid, err := os.ReadFile(filepath.Join(v.Dir(v.node), "pid"))
			if err != nil {
				return err
			}
			out, err := exec.CommandContext(ctx, "prlimit", "--nofile=3:", "--pid", strings.TrimSpace(string(pid))).CombinedOutput()
			if err != nil {
				return fmt.Errorf("prlimit: %w %s", err, out)
			}
			return nil
		},
		repair: v.restart(),
	}
}

// cutOff takes the node after the victim for the other one.
func cutOff(v victim) steps {
	other := victim{v.Cluster, v.node%len(v.Endpoints) + 1}
	s := v.beginAndEnd(Fault{Kind: fault.Cut, Nodes: []int{v.node, other.node}})
	s.prepare = atOnce(v.restart(Rigged), other.restart(Rigged))
	s.tidy = inTurn(s.repair, atOnce(v.restart(), other.restart()))
	return s
}

// restored has the node away from its own directory until that is back: it refuses to
// serve from a copy that lacks what it has acknowledged since.
func restored(v victim) steps {
	data := filepath.Join(v.Dir(v.node), "data")
	earlier, own := data+".earlier", data+".own"
	return steps{
		prepare: inTurn(v.verb("stop"), func(context.Context) error { return os.CopyFS(earlier, os.DirFS(data)) }, v.verb("start")),
		strike: inTurn(v.verb("kill"), func(ctx context.Context) error {
			if err := errors.Join(os.Rename(data, own), os.Rename(earlier, data)); err != nil {
				return err
			}
			if err := v.verb("start")(ctx); err == nil || !strings.Contains(err.Error(), "It is an older copy") {
				return fmt.Errorf("the node does not refuse an earlier copy of its data: %v", err)
			}
			return nil
		}),
		repair: inTurn(func(context.Context) error {
			return errors.Join(os.RemoveAll(data), os.Rename(own, data))
		}, v.verb("start")),
	}
}
