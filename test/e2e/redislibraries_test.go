//go:build redis

package e2e

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/lab/load"
)

// A library is checked by a program in testdata/libraries. The first of its packages is the library
// itself.
type library struct{ name, language, packages string }

var libraries = []library{
	{"redlock", "node", "redlock@4.2.0 ioredis@6.2.0"},
	{"redis-semaphore", "node", "redis-semaphore@6.0.0 ioredis@6.2.0"},
	{"rate-limit-redis", "node", "rate-limit-redis@6.0.2 express-rate-limit@8.7.6 express@5.3.0 ioredis@6.2.0"},
	{"@fastify/rate-limit", "node", "@fastify/rate-limit@11.3.1 fastify@5.12.10 ioredis@6.2.0"},
	{"rate-limiter-flexible", "node", "rate-limiter-flexible@11.10.0 ioredis@6.2.0"},
	{"@keyv/redis", "node", "@keyv/redis@6.3.0 keyv@6.3.0"},
	{"cache-manager", "node", "cache-manager@7.2.12 @keyv/redis@6.3.0 keyv@6.3.0"},
	{"redsync", "go", "github.com/go-redsync/redsync/v4@v4.18.2"},
	{"bsm/redislock", "go", "github.com/bsm/redislock@v0.10.0"},
	{"ulule/limiter", "go", "github.com/ulule/limiter/v3@v3.11.2"},
	{"redis_rate", "go", "github.com/go-redis/redis_rate/v10@v10.0.1"},
	{
		"scs",
		"go",
		"github.com/alexedwards/scs/v2@v2.9.0 github.com/alexedwards/scs/redisstore@v0.0.0-20251002162104-209de6e426de github.com/gomodule/redigo@v1.9.3",
	},
	{"redis-py", "python", "redis-py@7.4.0"},
	{"limits", "python", "limits@5.8.0 redis-py@7.4.0"},
	{"django-redis", "python", "django-redis@6.0.0 django@6.0.3 redis-py@7.4.0"},
}

// install installs the library in its own directory below bin, unless it is already there. It
// returns the directory and the command of the check program. If the installation fails, the test
// is skipped.
func (l library) install(t *testing.T) (dir string, command []string) {
	dir = filepath.Join(root, "bin", ".redis-libraries", l.name)
	var setup string
	var sources []string
	switch l.language {
	case "node":
		setup = "npm install --prefix . --ignore-scripts --no-audit --legacy-peer-deps " + l.packages
		sources = []string{"checks.mjs"}
		command = []string{"node", "checks.mjs"}
	case "go":
		setup = "go mod init check && go get github.com/redis/go-redis/v9@v9.24.1 " + l.packages
		sources = []string{"common.go", path.Base(l.name) + ".go"}
		command = []string{"go", "run", "-mod=mod", "."}
	case "python":
		setup = "micromamba create -y -q -p ./env -c conda-forge " + strings.ReplaceAll(l.packages, "@", "==")
		sources = []string{"checks.py"}
		command = []string{"env/bin/python", "checks.py"}
	}

	installOnce(t, dir, l.packages, setup)
	for _, name := range sources {
		text, err := os.ReadFile(filepath.Join("testdata", "libraries", name))
		noError(t, cmp.Or(err, os.WriteFile(filepath.Join(dir, name), text, 0o644)))
	}

	return dir, command
}

// startLinearizableRedis starts three nodes behind HAProxy, and returns the proxy's address.
func startLinearizableRedis(t *testing.T, env ...string) (*cluster, string) {
	c := startCluster(t, 3, append(env, "REDIS=1")...)
	c.do(200, "PUT", 1, "/v1/buckets/redis", `{"conflicts":"linearizable"}`)
	return c, c.startRedisProxy(t.TempDir())
}

// startRealRedis starts redis-server, or the program in REDIS_SERVER, and returns its address.
func (c *cluster) startRealRedis() string {
	port := strconv.Itoa(c.base + 91)
	daemon(c.t, c.t.TempDir(), nil, cmp.Or(os.Getenv("REDIS_SERVER"), "redis-server"),
		"--bind", "127.0.0.1", "--port", port, "--save", "")
	return "127.0.0.1:" + port
}

// dialEmptyRedis connects to a server, and removes its keys and scripts.
func dialEmptyRedis(t *testing.T, address string) (conn net.Conn) {
	waittest.Eventually(t, address+" accepts connections", func() bool {
		conn, _ = net.Dial("tcp", address)
		return conn != nil
	})
	t.Cleanup(func() { _ = conn.Close() })

	for _, command := range [][]string{{"FLUSHALL"}, {"SCRIPT", "FLUSH"}} {
		_, err := load.NewRedisConn(conn, time.Minute).Do(command...)
		noError(t, err)
	}

	noError(t, conn.SetDeadline(time.Time{}))
	return conn
}

func TestRedisLibraries(t *testing.T) {
	c, proxy := startLinearizableRedis(t)
	servers := []struct{ name, address string }{{"a real Redis", c.startRealRedis()}, {"Starling", proxy}}
	for _, l := range libraries {
		t.Run(l.name, func(t *testing.T) {
			pinned := strings.Fields(l.packages)[0]
			listed := l.name + " " + strings.TrimLeft(pinned[strings.LastIndex(pinned, "@"):], "@v")
			if !strings.Contains(redisPage(t), listed) {
				t.Errorf("docs/build/redis.md does not list %s", listed)
			}

			dir, command := l.install(t)
			for _, server := range servers {
				dialEmptyRedis(t, server.address)
				env := []string{"REDIS_ADDRESS=" + server.address}
				if err := runIn(t, dir, env, append(command, l.name)...); err != nil {
					t.Fatalf("on %s: %v", server.name, err)
				}
			}
		})
	}

	for i := 1; i <= c.n; i++ {
		for line := range strings.Lines(string(c.do(200, "GET", i, "/metrics", "").body)) {
			if strings.HasPrefix(line, "starling_redis_refused_commands_total") && !strings.HasSuffix(line, " 0\n") {
				t.Errorf("a library has hidden a refusal at n%d: %s", i, line)
			}
		}
	}

	t.Run("phpredis sees refusals", func(t *testing.T) {
		if err := runIn(t, ".", nil, "php", "--ri", "redis"); err != nil {
			skiptest.Missing(t, "phpredis (Debian: apt-get install php-cli php-redis)")
		}
		noError(t, runIn(t, "testdata/libraries", []string{"REDIS_ADDRESS=" + proxy}, "php", "refusals.php"))
	})
}

// interval is a range of Unix milliseconds that a contending client has printed.
type interval struct{ from, to int64 }

// intervalsIn returns the non-empty intervals in a client's output, sorted by their ends.
func intervalsIn(output *log) (all []interval) {
	for line := range strings.Lines(output.String()) {
		var i interval
		if _, err := fmt.Sscanf(line, "interval %d %d", &i.from, &i.to); err == nil && i.from <= i.to {
			all = append(all, i)
		}
	}

	slices.SortFunc(all, func(a, b interval) int { return cmp.Compare(a.to, b.to) })
	return all
}

// Six clients of each library contend for one key, while each node in turn is killed, paused and
// partitioned. Every library must make progress during and after each fault.
func TestRedisLocksDuringFaults(t *testing.T) {
	c, proxy := startLinearizableRedis(t, "LAB=1")
	checks := map[string]func(*testing.T, []interval){
		"redsync":               checkOneHolder,
		"redis-py":              checkOneHolder,
		"rate-limiter-flexible": checkWindows,
	}

	outputs := map[string]*log{}
	for _, l := range libraries {
		if checks[l.name] != nil {
			dir, command := l.install(t)
			outputs[l.name], _ = daemon(t, dir, []string{"GOWORK=off", "REDIS_ADDRESS=" + proxy},
				append(command, "contend")...)
		}
	}

	awaitProgress := func(phase string) {
		for name, output := range outputs {
			goal := len(intervalsIn(output)) + 10
			waittest.Eventually(t, name+" makes progress after "+phase, func() bool {
				return len(intervalsIn(output)) >= goal
			})
		}
	}

	awaitProgress("the start")
	for node := 1; node <= 3; node++ {
		phases := fmt.Sprintf("kill %d;start %[1]d;pause %[1]d;resume %[1]d;cut %[1]d %d;cut %[1]d %[3]d;heal",
			node, node%3+1, (node+1)%3+1)
		for phase := range strings.SplitSeq(phases, ";") {
			c.run(strings.Fields(phase)...)
			awaitProgress(phase)
		}
	}

	for name, check := range checks {
		t.Run(name, func(t *testing.T) { check(t, intervalsIn(outputs[name])) })
	}
}

func checkOneHolder(t *testing.T, holds []interval) {
	for i := 1; i < len(holds); i++ {
		if holds[i].from < holds[i-1].to {
			t.Errorf("two clients held the lock, during %v and %v", holds[i-1], holds[i])
		}
	}
	t.Logf("the lock was held %d times", len(holds))
}

// checkWindows checks the admitted requests, each given as the possible times at which its window
// ends. The client's timeout is less than half a window, so the intervals of different windows
// cannot overlap.
func checkWindows(t *testing.T, admitted []interval) {
	const limit, windowMS = 100, 6000
	var ends []interval
	var counts []int
	for _, request := range admitted {
		if last := len(ends) - 1; last >= 0 && request.from <= ends[last].to {
			ends[last].from = max(ends[last].from, request.from)
			counts[last]++
			continue
		} else if last >= 0 && request.to-ends[last].from < windowMS {
			t.Errorf("a window that ends during %v began before the previous one ended during %v", request, ends[last])
		}
		ends, counts = append(ends, request), append(counts, 1)
	}

	t.Logf("admitted in each window: %v", counts)
	if slices.Max(counts) != limit {
		t.Errorf("the fullest window admitted %d requests, want %d", slices.Max(counts), limit)
	}
}

// Like ioredis and go-redis, each client sends a command again if its connection breaks. No
// increment counts twice while a node restarts, and a frozen node loses its clients.
func TestRedisPlannedStopsRepeatNothing(t *testing.T) {
	c, proxy := startLinearizableRedis(t, "STARLING_DRAIN_DELAY=4s")

	var counts [9]atomic.Int64
	var mayRepeat, isDone atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer isDone.Store(true)

	// increment uses one connection until it breaks.
	increment := func(i int) {
		nc, err := net.Dial("tcp", proxy)
		if err != nil {
			return
		}
		conn := load.NewRedisConn(nc, time.Hour)
		defer conn.Close()

		for !isDone.Load() {
			reply, err := conn.Do("INCR", fmt.Sprint("count:", i))
			if err != nil {
				return
			}
			if want := counts[i].Add(1); fmt.Sprint(reply) != fmt.Sprint(want) && !mayRepeat.Load() {
				t.Errorf("increment %d of client %d returned %v", want, i, reply)
				mayRepeat.Store(true)
			}
		}
	}

	for i := range counts {
		clients.Go(func() {
			for !isDone.Load() {
				increment(i)
			}
		})
	}

	awaitProgress := func(phase string) {
		for i := range counts {
			goal := counts[i].Load() + 100
			waittest.Eventually(t, "each client continues after "+phase, func() bool { return counts[i].Load() > goal })
		}
	}

	awaitProgress("the start")
	for _, phase := range []string{"stop 1", "start 1", "pause 2", "resume 2"} {
		mayRepeat.Store(mayRepeat.Load() || phase == "pause 2")
		c.run(strings.Fields(phase)...)
		awaitProgress(phase)
	}
}
