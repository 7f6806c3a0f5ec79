//go:build redis

package e2e

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/waittest"
)

var redisSource = flag.String("redis-source", "", "`directory` with the source of Redis 7.0, whose tests are run")

// redisPage returns docs/build/redis.md as a single line, so that tests can search it for phrases.
func redisPage(t *testing.T) string {
	page, err := os.ReadFile(filepath.Join(root, "docs", "build", "redis.md"))
	noError(t, err)
	return strings.Join(strings.Fields(string(page)), " ")
}

// suiteShim answers, in the suite's own client, the commands with which it tunes Redis's
// internals between tests. An error there would end a whole file.
const suiteShim = `
rename ::redis::__dispatch__ ::redis::send
proc ::redis::__dispatch__ {id name args} {
    switch -nocase -- $name {
        config - function { return {setting 0} }
        memory { return 1 }
    }
    ::redis::send $id $name {*}$args
}
`

// Each of Redis's own tests passes, stops at a command that is not offered, or is named in the
// docs.
func TestRedisSuite(t *testing.T) {
	if *redisSource == "" {
		t.Fatal("set -redis-source to the unpacked source of Redis 7.0")
	}

	const pageName = "docs/design/redis.md"
	dir := t.TempDir()
	page := readPages(t, pageName)[pageName]
	noError(t, os.CopyFS(filepath.Join(dir, "tests"), os.DirFS(filepath.Join(*redisSource, "tests"))))
	client := filepath.Join(dir, "tests", "support", "redis.tcl")

	text, err := os.ReadFile(client)
	noError(t, err)
	noError(t, os.WriteFile(client, append(text, suiteShim...), 0o644))

	failure := regexp.MustCompile(`(?m)^\[err\]: (.*?)(?: in tests/\S+)?\n(.*)`)
	notOffered := regexp.MustCompile(`n command '|does not support`) // the suite cuts off the start of "unknown"
	for unit := range strings.FieldsSeq(
		"protocol keyspace scan type/string type/incr type/set type/hash expire quit other info-command",
	) {
		t.Run(unit, func(t *testing.T) {
			c := startClusterWithRedis(t, 3, "STARLING_MAX_VALUE_BYTES=4MiB", "STARLING_DURABILITY=none")
			cmd := exec.Command("tclsh", "tests/test_helper.tcl", "--single", "unit/"+unit,
				"--host", "127.0.0.1", "--port", strconv.Itoa(c.redisPort(1)), "--baseport", strconv.Itoa(c.base+90),
				"--singledb", "--ignore-encoding", "--ignore-digest", "--durable",
				"--skiptest", "SELECT an out of range DB", // it would leave later tests without a database
				"--tags",
				"-needs:debug -needs:repl -needs:save -needs:config-maxmemory -needs:config-resetstat -needs:reset")

			cmd.Dir, cmd.Env = dir, append(os.Environ(), "TERM=dumb")
			out, err := cmd.CombinedOutput() // it fails if any test has
			if !strings.Contains(string(out), "The End") {
				t.Fatalf("the suite did not finish: %v\n%s", err, tail(out, 2000))
			}

			skipped, documented := 0, 0
			for _, m := range failure.FindAllStringSubmatch(string(out), -1) {
				switch name, reason := m[1], m[2]; {
				case notOffered.MatchString(reason):
					skipped++
				case strings.Contains(page, `"`+name+`"`):
					documented++
				default:
					t.Errorf("the Redis test %q failed, and the difference is not documented: %s", name, reason)
				}
			}

			t.Logf("%d pass, %d need other commands, %d differ as documented",
				strings.Count(string(out), "\n[ok]"), skipped, documented)
		})
	}
}

func TestRedisIncr(t *testing.T) {
	testIncrWhileANodeDies(t, startClusterWithRedis(t, 5), 3000)
}

// Users of three real applications stay signed in, and keep what they saved, while one node
// behind the proxy is killed and then another is paused. Each application stores ?save= for
// the user of a cookie, and answers with what is stored.
func TestRedisApps(t *testing.T) {
	dir := t.TempDir()
	noError(t, os.CopyFS(dir, os.DirFS("testdata/redis")))
	out, err := exec.Command("npm", "install", "--prefix", dir, "--ignore-scripts", "--no-audit").CombinedOutput()
	if err != nil {
		t.Fatalf("npm install: %v\n%s", err, out)
	}

	c := startClusterWithRedis(t, 5)
	proxy := c.startRedisProxy(dir)
	var apps []*webApp
	start := func(name string, command ...string) {
		port := strconv.Itoa(c.base + 91 + len(apps))
		a := &webApp{name: name, url: "http://127.0.0.1:" + port + "/"}
		if name == "PHP" {
			command = append(command, "-S", "127.0.0.1:"+port, "app.php")
		}
		daemon(t, dir, []string{"PORT=" + port, "REDIS_ADDRESS=" + proxy, "PHP_CLI_SERVER_WORKERS=4"}, command...)
		waittest.Eventually(t, name+" serves", func() bool { _, ok := a.visit(c.http, ""); return ok })
		apps = append(apps, a)
	}

	start("Express", "node", "app.mjs")
	// Express has one connection. Kill the node at its other end.
	victim := c.maxRedisConnections(0)
	start("PHP", "php")
	start("Django", cmp.Or(os.Getenv("PYTHON"), "python3"), "app.py")

	var over atomic.Bool
	var users sync.WaitGroup
	defer users.Wait()
	defer over.Store(true)

	for _, a := range apps {
		for range usersPerApp {
			users.Go(func() { a.browse(t, &over) })
		}
	}

	phase := func(name string) {
		for _, a := range apps {
			goal := a.served.Load() + 40*usersPerApp
			waittest.Eventually(t, a.name+" to keep serving", func() bool { return a.served.Load() >= goal })
		}

		for _, a := range apps {
			failed := a.failed.Swap(0)
			t.Logf("%-10s %-8s %5d served, %d failed", name, a.name, a.served.Swap(0), failed)
			if faulty := name == "kill" || name == "pause"; failed > usersPerApp || failed > 0 && !faulty {
				t.Errorf("%s: more requests of %s failed than were in flight", name, a.name)
			}
		}
	}

	phase("healthy")
	fault := func(begin, end string, node int) {
		for _, verb := range []string{begin, end} {
			c.run(verb, strconv.Itoa(node))
			phase(verb)
		}
	}

	fault("kill", "start", victim)
	fault("pause", "resume", c.maxRedisConnections(victim))
}

// maxRedisConnections returns the node that has the most Redis connections, ignoring the node
// except.
func (c *cluster) maxRedisConnections(except int) int {
	gauge := regexp.MustCompile(`\nstarling_redis_connections (\d+)`)
	counts := make([]int, c.n+1)
	for i := 1; i <= c.n; i++ {
		counts[i], _ = strconv.Atoi(string(gauge.FindSubmatch(c.do(200, "GET", i, "/metrics", "").body)[1]))
	}
	counts[0], counts[except] = -1, -1
	return slices.Index(counts, slices.Max(counts))
}

// startRedisProxy runs HAProxy as the docs configure it, and returns its address.
func (c *cluster) startRedisProxy(dir string) string {
	address := fmt.Sprint("127.0.0.1:", c.base+90)
	page, err := os.ReadFile(filepath.Join(root, "docs", "operate", "proxies.md"))
	noError(c.t, err)

	_, config, _ := strings.Cut(string(page), "```haproxy\n")
	config, _, _ = strings.Cut(config, "    server ")
	config = strings.Replace(config, "127.0.0.1:6379", address, 1)
	for i := 1; i <= c.n; i++ {
		config += fmt.Sprintf("    server n%d %s port %d\n", i, c.redisAddress(i), c.base+10*i)
	}

	noError(c.t, os.WriteFile(filepath.Join(dir, "haproxy.cfg"), []byte(config), 0o644))
	daemon(c.t, dir, nil, "haproxy", "-n", "1000", "-f", "haproxy.cfg")
	return address
}

const usersPerApp = 8

type webApp struct {
	name, url      string
	served, failed atomic.Int64
}

func (a *webApp) visit(browser *http.Client, query string) (body string, ok bool) {
	resp, err := browser.Get(a.url + query)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return string(b), err == nil && resp.StatusCode == http.StatusOK
}

// browse simulates one user, who saves a higher number with every fourth request.
func (a *webApp) browse(t *testing.T, over *atomic.Bool) {
	jar, _ := cookiejar.New(nil) // it never fails
	browser := &http.Client{Jar: jar, Timeout: 30 * time.Second}
	for i, saved := 1, 0; !over.Load(); i++ {
		time.Sleep(50 * time.Millisecond) // reading the page
		query := ""
		if i%4 == 1 {
			query = fmt.Sprint("?save=", i)
		}

		body, ok := a.visit(browser, query)
		if !ok {
			a.failed.Add(1)
			continue
		}

		a.served.Add(1)
		if query != "" {
			saved = i
		}
		if n, _ := strconv.Atoi(body); n < saved {
			t.Errorf("a user of %s who had saved %d finds %q", a.name, saved, body)
		}
	}
}
