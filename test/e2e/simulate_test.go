package e2e

import (
	"bytes"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"starling/test/sim"
)

// simulated is a cluster whose nodes run in this process in virtual time, so waiting takes no real
// time. It supports the cluster.sh subcommands that act on nodes.
type simulated struct {
	*sim.Cluster
	logs map[int]*log
}

// log collects a node's log output.
type log struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *log) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// simulate runs a test against n simulated nodes. Use it to test how nodes interact, when real
// processes, sockets and disks do not matter. env holds additional STARLING_ settings for every
// node.
func simulate(t *testing.T, n int, env []string, test func(t *testing.T, c *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &simulated{logs: make(map[int]*log)}
		defer func() {
			for i := 1; t.Failed() && i <= len(s.logs); i++ {
				t.Logf("n%d:\n%s", i, tailOf(s.logs[i].String()))
			}
		}()

		s.Cluster = sim.New(t, sim.Options{
			Nodes:    n,
			Settings: env,
			Log: func(node int) *slog.Logger {
				if s.logs[node] == nil {
					s.logs[node] = new(log)
				}
				return slog.New(slog.NewTextHandler(s.logs[node], nil))
			},
		})
		defer s.StopAll()

		test(t, &cluster{t: t, n: n, http: s.Client(), sim: s})
	})
}

// run simulates one cluster.sh subcommand.
func (s *simulated) run(settings []string, verb string, node ...string) error {
	if verb == "add" {
		s.Add(settings...)
		return nil
	}

	i, err := strconv.Atoi(node[0])
	if err != nil {
		return err
	}

	switch verb {
	case "kill":
		s.Kill(i)
	case "stop":
		s.Stop(i)
	case "start":
		s.Start(i, settings...)
	case "wipe":
		s.Wipe(i)
	case "replace":
		s.Start(i, append(settings, fmt.Sprint("STARLING_REPLACE=n", i))...)
	default:
		return fmt.Errorf("%s is for processes", verb)
	}

	return nil
}
