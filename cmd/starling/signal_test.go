package main

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"starling/cmd/internal/cli"
)

// runAsCommandEnv is the environment variable that makes the test binary run as starling.
const runAsCommandEnv = "TEST_AS_STARLING"

func TestMain(m *testing.M) {
	if os.Getenv(runAsCommandEnv) != "" {
		main()
	}
	os.Exit(m.Run())
}

// After the first signal, a node keeps serving for the configured delay and then exits cleanly. A
// second signal ends it immediately. SIGHUP never ends it: logrotate sends that even to a node
// without an audit log.
func TestSignals(t *testing.T) {
	for _, tc := range []struct {
		delay  string
		second bool
		code   int
	}{{"1h", true, cli.ExitFailed}, {"1ms", false, cli.ExitDone}} {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()

		cmd := exec.CommandContext(ctx, os.Args[0], "serve", "--data-dir", t.TempDir(),
			"--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0",
			"--drain-delay", tc.delay, "--shutdown-grace", "7s")

		cmd.Env = append(os.Environ(), runAsCommandEnv+"=1")
		stderr, err := cmd.StderrPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		var log strings.Builder
		stopping := ""
		for lines := bufio.NewScanner(stderr); lines.Scan(); {
			log.WriteString(lines.Text() + "\n")
			switch {
			case strings.Contains(lines.Text(), "listening"):
				err = errors.Join(cmd.Process.Signal(syscall.SIGHUP), cmd.Process.Signal(syscall.SIGTERM))
			case strings.Contains(lines.Text(), "shutting down gracefully") && tc.second:
				stopping = lines.Text()
				err = cmd.Process.Signal(syscall.SIGINT)
			}

			if err != nil {
				t.Fatal(err)
			}
		}

		_ = cmd.Wait() // The exit code is checked instead.
		if code := cmd.ProcessState.ExitCode(); code != tc.code {
			t.Errorf("delay %s: exit code %d, want %d\n%s", tc.delay, code, tc.code, log.String())
		}
		if tc.second && !strings.Contains(stopping, "requests_end_within=1h0m7s") {
			t.Errorf("the first signal was answered %q", stopping)
		}
		if clean := strings.Contains(log.String(), "msg=stopped"); clean == tc.second {
			t.Errorf("delay %s: clean shutdown is %v\n%s", tc.delay, clean, log.String())
		}
	}
}
