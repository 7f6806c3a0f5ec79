//go:build lab || record || clients

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"starling/internal/waittest"
	"starling/lab"
	"starling/lab/demo"
)

// labBinary returns the absolute path of bin/starling.
func labBinary(t *testing.T) string {
	t.Helper()
	binary, err := filepath.Abs(filepath.Join(root, "bin", "starling"))
	if err != nil {
		t.Fatal(err)
	}
	return binary
}

// labCommand prepares starling to keep all its files in dir.
func labCommand(t *testing.T, dir, input string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), labBinary(t), args...)
	cmd.Dir = dir
	cmd.Stdin = strings.NewReader(input)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "HOME="+dir, "XDG_CONFIG_HOME=")
	return cmd
}

func wantOutput(t *testing.T, cmd *exec.Cmd, pattern string) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil || !regexp.MustCompile("(?s)"+pattern).Match(out) {
		t.Fatalf("%v: %v, want %s:\n%s", cmd, err, pattern, out)
	}
}

func startDemo(t *testing.T, o lab.Options) *demo.Demo {
	t.Helper()
	o.Binary = labBinary(t)
	d, err := demo.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return d
}

// visitDemo opens a demo's console, for as long as t runs.
func (b *browser) visitDemo(t *testing.T, d *demo.Demo) {
	t.Helper()
	console, err := demo.OpenConsole()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = console.Close() })

	console.Attach(d)
	b.emulate(desktop, "light")
	b.visit(console.URL)
	b.waitFor("the panel", text(".lab-map", "n1"))
}

func TestLabLeavesNothingBehind(t *testing.T) {
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		dir := t.TempDir()
		cmd := labCommand(t, dir, "pause n2\n", "demo", "--nodes", "2", "--sample", "--load", "5")
		cmd.Env = append(cmd.Env, "STARLING_JOIN=127.0.0.1:1") // must not reach the nodes
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}

		var output string
		for lines := bufio.NewScanner(out); !strings.Contains(output, "> pause n2\n  ") && lines.Scan(); {
			output += lines.Text() + "\n"
		}

		if !strings.Contains(output, "a counter") || !strings.Contains(output, "n2 is frozen") {
			t.Fatalf("the demo says:\n%s", output)
		}
		if err := cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil && signal == syscall.SIGINT {
			t.Error(err)
		}

		waittest.Eventually(t, fmt.Sprint("no file and no listener after ", signal), func() bool {
			for _, addr := range regexp.MustCompile(`127\.0\.0\.1:\d+`).FindAllString(output, -1) {
				if conn, err := net.Dial("tcp", addr); err == nil {
					_ = conn.Close()
					return false
				}
			}
			left, err := os.ReadDir(dir)
			return err == nil && len(left) == 0
		})
	}
}

const labGuide = "docs/start/lab.md"

// The demo accepts the lines that the guide tells the reader to type.
func TestLabPage(t *testing.T) { runLabGuide(t, labGuide) }

func runLabGuide(t *testing.T, page string) {
	var input string
	for _, m := range regexp.MustCompile(`(?m)^> (.*\n)`).FindAllStringSubmatch(readPages(t, page)[page], -1) {
		input += m[1]
	}
	wantOutput(t, labCommand(t, t.TempDir(), input+"quit\n", "demo", "--sample", "--load", "20"),
		`> copies carts family.*milk, bread, eggs.*> heal`)
	wantOutput(t, labCommand(t, t.TempDir(), "", "lab", "tour", "--list"), "(?i)siblings")
}

func TestLabChaos(t *testing.T) {
	dir := t.TempDir()
	out := labCommand(t, dir, "",
		"lab", "chaos", "--duration=15s", "--nodes=3", "--faults=cut,kill", "--rate=40", "--seed=1", "--keep=kept")
	wantOutput(t, out, `healed.* [1-9]\d* failed calls?\.\nCLEAN`) // Ineffective faults would also be CLEAN.
	wantOutput(t, labCommand(t, dir, "", "lab", "check", "kept"), "\nCLEAN")
}

func TestLabPartitionsLocalCluster(t *testing.T) {
	c := startCluster(t, 3)
	reads := func(i, status int) {
		t.Helper()
		waittest.Eventually(t, fmt.Sprintf("n%d answers a read of all replicas with %d", i, status), func() bool {
			a, err := c.try("GET", i, keys+"k?pr=3", "")
			return err == nil && a.StatusCode == status
		})
	}
	c.wantCommandRejected("two nodes must be different", "cut", "1", "n1")
	c.wantCommandRejected("ends all cuts", "heal", "1", "2")

	out, err := c.script([]string{"STARLING_MAX_INFLIGHT=77"}, "cut", "1", "2")
	if err == nil || !strings.Contains(out, "other settings") {
		t.Errorf("a cut that would change a node's settings: %v, %q", err, out)
	}

	c.run("cut", "1", "2")
	if out := c.run("cut", "1", "2"); out != "" {
		t.Errorf("a second cut says %q", out)
	}

	c.run("stop", "2")
	c.run("start", "2")
	reads(3, 404)
	reads(1, 503)
	reads(2, 503)
	c.run("heal")
	reads(1, 404)
	reads(2, 404)
}

func TestLabButtons(t *testing.T) {
	d := startDemo(t, lab.Options{Nodes: 5})
	b := newBrowser(t)
	b.visitDemo(t, d)

	press := func(command, selector, shows string) {
		t.Helper()
		b.click(fmt.Sprintf("#lab button[title=%q]", command))
		b.waitFor("the result of "+command, text(selector, shows))
	}

	press("kill n1", "#headline", "n1 is down") // as reported by another node
	press("pause n4", ".lab-map", "paused")
	press("cut n5", ".lab-map", "cut off")
	press("put demo hello world", ".lab-way", "client → n2")
	b.inspect("lab")
	press("resume n4", "#lab pre", "n4 is running")
	press("heal n5", "#lab pre", "Healed")
	press("start n1", "#lab pre", "n1 is running")
	press("load 20", "#lab pre", "20 requests")
	press("follow", ".lab-way", "a client's")
	b.wantNoConsoleErrors("502", "503")
}

// Each side of a 3|2 split makes an edit of its own, and both sides receive the same call.
func TestLabCountsAreExactAfterASplit(t *testing.T) {
	c := startCluster(t, 5)
	var counts []count
	for _, mode := range countModes {
		c.declare(mode, `{"conflicts":"`+mode+`"}`)
		for i := range 20 {
			k := count{c, mode, fmt.Sprint("k", i)}
			k.add(1, 1, "before", "?consistency=all")
			counts = append(counts, k)
		}
	}

	for _, a := range []string{"1", "2", "3"} {
		c.run("cut", a, "4")
		c.run("cut", a, "5")
	}

	for i, size := range []int{3, 3, 3, 2, 2} {
		waittest.Eventually(t, fmt.Sprintf("n%d to detect the split", i+1), func() bool {
			a, err := c.try("GET", i+1, "/v1/cluster", "")
			return err == nil && strings.Count(string(a.body), `"alive":true`) == size
		})
	}

	for i, k := range counts {
		large, small := 1+i%3, 4+i%2
		k.add(large, 10, "large side", "")
		k.add(small, 100, "small side", "")
		k.add(large, 1000, "both sides", "")
		k.add(small, 1000, "both sides", "")
		k.add(small, 1, "before", "")
	}

	c.run("heal")
	c.awaitNoHints()
	for _, k := range counts {
		k.await(1111)
	}
}
