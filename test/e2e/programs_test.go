//go:build redis || dynamodb

package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"starling/internal/skiptest"
)

// installOnce runs the shell command setup in the empty directory dir, unless an earlier test run
// has done so. If the command fails, the test is skipped.
func installOnce(t *testing.T, dir, packages, setup string) {
	marker := filepath.Join(dir, "installed")
	if done, _ := os.ReadFile(marker); string(done) == setup {
		return
	}

	noError(t, cmp.Or(os.RemoveAll(dir), os.MkdirAll(dir, 0o755)))
	if err := runIn(t, dir, nil, "sh", "-c", setup); err != nil {
		skiptest.Missing(t, "%s, which could not be installed: %v", packages, err)
	}
	noError(t, os.WriteFile(marker, []byte(setup), 0o644))
}

// runIn runs a program with additional environment variables. An error includes the end of the
// program's output.
func runIn(t *testing.T, dir string, env []string, command ...string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = dir, append(append(os.Environ(), "GOWORK=off"), env...), time.Second

	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, tail(out, 3000))
	}
	return nil
}

// daemon runs a program, with all that it forks, until kill is called or the test ends.
func daemon(t *testing.T, dir string, env []string, command ...string) (output *log, kill func()) {
	output = new(log)
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, append(os.Environ(), env...), output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	noError(t, cmd.Start())

	kill = sync.OnceFunc(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	t.Cleanup(func() {
		kill()
		if t.Failed() {
			t.Logf("%s:\n%s", command[0], tailOf(output.String()))
		}
	})

	return output, kill
}
