//go:build deployment && linux

package deploy

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"starling/internal/waittest"
)

const (
	root = "../.."
	// waitTimeout bounds every wait.
	waitTimeout = 3 * time.Minute
)

// must and check are for setup steps, whose failure does not indicate a bug in Starling.
func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func read(path string) string { return string(must(os.ReadFile(path))) }

func write(path, text string) string {
	check(os.MkdirAll(filepath.Dir(path), 0o755))
	check(os.WriteFile(path, []byte(text), 0o644))
	return path
}

// artifact returns the only file from make release that matches a pattern.
func artifact(t *testing.T, pattern string) string {
	t.Helper()
	paths := must(filepath.Glob(filepath.Join(root, "dist", pattern)))
	if len(paths) != 1 {
		t.Fatalf("dist/%s matches %q: run make release", pattern, paths)
	}
	return must(filepath.Abs(paths[0]))
}

// tryRun runs a command and returns its standard output, trimmed. The error has both outputs.
func tryRun(argv ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%v: %w\n%s%s", cmd, err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func run(t *testing.T, argv ...string) string {
	t.Helper()
	out, err := tryRun(argv...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// wantFailure runs a command that must fail with the given reason.
func wantFailure(t *testing.T, reason string, argv ...string) {
	t.Helper()
	if _, err := tryRun(argv...); err == nil || !strings.Contains(err.Error(), reason) {
		t.Fatalf("%s: got %v, want an error with %q", argv, err, reason)
	}
}

// await repeats a command until it succeeds and its output matches a regular expression.
func await(t *testing.T, pattern string, argv ...string) {
	t.Helper()
	waittest.NoError(t, fmt.Sprintf("%s prints %s", argv, pattern), func() error {
		if out, err := tryRun(argv...); err != nil || !regexp.MustCompile(pattern).MatchString(out) {
			return fmt.Errorf("error: %v, output:\n%s", err, out)
		}
		return nil
	}, waittest.Within(waitTimeout), waittest.Every(500*time.Millisecond))
}

func wantMatch(t *testing.T, pattern, text string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(text) {
		t.Fatalf("want %q in:\n%s", pattern, text)
	}
}

// process runs in the background, at most until the test ends.
type process struct {
	*exec.Cmd
	log  string
	done chan struct{}
}

func start(t *testing.T, name string, cmd *exec.Cmd) *process {
	p := &process{Cmd: cmd, log: filepath.Join(t.TempDir(), "log"), done: make(chan struct{})}
	log := must(os.Create(p.log))
	defer log.Close()

	cmd.Stdout, cmd.Stderr = log, log
	check(cmd.Start())
	go func() {
		defer close(p.done)
		_ = cmd.Wait() // ProcessState has the outcome
	}()

	t.Cleanup(func() {
		p.stop(0)
		if t.Failed() {
			t.Logf("the log of %s ends:\n%s", name, p.tail())
		}
	})

	return p
}

// stop sends SIGTERM, and SIGKILL after the grace period. It returns the exit code, -1 if it was
// killed.
func (p *process) stop(grace time.Duration) int {
	_ = p.Process.Signal(syscall.SIGTERM) // it may have ended
	defer time.AfterFunc(grace, func() { _ = p.Process.Kill() }).Stop()
	<-p.done
	return p.ProcessState.ExitCode()
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// tail returns as much of the log as a kubelet would keep.
func (p *process) tail() string {
	text := read(p.log)
	return text[max(0, len(text)-2048):]
}
