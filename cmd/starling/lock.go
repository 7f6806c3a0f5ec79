package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
)

// fenceEnv is the environment variable that passes the fencing number to the command. It has no
// STARLING_ prefix, because that prefix is reserved for node settings.
const fenceEnv = "LEASE_FENCE"

// commandError is the failure of a command that ran under a lock. starling exits with the same
// code.
type commandError struct{ *exec.ExitError }

func (e commandError) code() int {
	if status, ok := e.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return e.ExitCode()
}

func newLockCommand(a *app) *cobra.Command {
	var o client.LockOptions
	cmd := &cobra.Command{
		Use:   "lock BUCKET KEY -- COMMAND [ARGUMENT...]",
		Short: "Run a command while holding a lease",
		Long: `Acquire the lease on a key in a linearizable bucket, run a command while renewing the
lease, and release it when the command exits. The exit code is the command's, or 5
if the lease could not be acquired or was lost. --timeout limits how long to wait
for the lease.

If the lease is lost, the command receives SIGTERM, followed by SIGKILL after one
eighth of --ttl. Unless standard input is a terminal, the command's child processes
receive these signals too, including any that are still running when it exits.

If starling itself receives SIGKILL or SIGSTOP, the command keeps running without
the lease. To guard against that, pass $` + fenceEnv + ` to the resource that the
command modifies, and make the resource reject numbers lower than it has seen.`,
		Example: `  starling bucket create locks --conflicts linearizable
  starling lock locks nightly-report --no-wait -- ./report.sh`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 2 || len(args) < 3 {
				return errors.New("starling lock takes BUCKET KEY -- COMMAND, including the two dashes")
			}
			return nil
		},
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		child := exec.Command(args[2], args[3:]...)
		switch {
		case child.Err != nil:
			return usageError{child.Err}
		case o.TTL < time.Second:
			return usagef("invalid --ttl %v: must be at least 1s", o.TTL)
		}
		return a.withLeaseClient(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
			lease, err := c.Lock(ctx, args[0], args[1], &o)
			if err != nil {
				return err
			}
			return a.runLocked(cmd.Context(), lease, child, o.TTL/8)
		})
	}
	f := cmd.Flags()
	durationVar(f, &o.TTL, "ttl", client.DefaultLeaseTTL, "lease duration; other clients wait this long if this process dies")
	f.StringVar(&o.Owner, "owner", "", "owner `name` shown to other clients (default HOST:PID)")
	f.BoolVar(&o.NoWait, "no-wait", false, "fail immediately if the lease is already held")
	return cmd
}

// withLeaseClient checks that bucket is linearizable, as leases require, and calls fn with a
// client. If --timeout is set, the context passed to fn expires after it.
func (a *app) withLeaseClient(ctx context.Context, bucket string, fn func(context.Context, *client.Client) error) error {
	b, err := a.fetchBucket(ctx, bucket)
	if err != nil {
		return err
	}
	if b.Properties.Conflicts != "linearizable" {
		return usagef("bucket %s has conflicts=%s, but leases require a linearizable bucket; create one with: starling bucket create NAME --conflicts linearizable", bucket, b.Properties.Conflicts)
	}
	c, err := a.newClient(client.Options{Endpoints: a.endpoints()}) // uses the ring, so it survives a failure of the endpoint
	if err != nil {
		return err
	}
	defer c.Close()
	if a.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, a.timeout, fmt.Errorf("timed out after %v (--timeout)", a.timeout))
		defer cancel()
	}
	return fn(ctx, c)
}

// runLocked runs child while the lease is held, and then releases the lease.
func (a *app) runLocked(ctx context.Context, lease *client.Lease, child *exec.Cmd, grace time.Duration) error {
	child.Stdin, child.Stdout, child.Stderr = a.in, a.out, a.err
	child.Env = append(os.Environ(), fmt.Sprint(fenceEnv, "=", lease.Fence))
	if !isTerminal(a.in) { // a separate process group could not read from the terminal
		setProcessGroup(child)
	}
	err := supervise(lease.Context(), child, grace)
	if errors.Is(err, client.ErrLeaseLost) {
		return fmt.Errorf("%s was stopped: %w", child.Args[0], err)
	}
	switch err := lease.Unlock(ctx); {
	case errors.Is(err, client.ErrLeaseLost):
		return err
	case err != nil:
		a.note("Failed to release the lease; it will expire on its own: %s", errorText(err))
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return fmt.Errorf("%s: %w", child.Args[0], commandError{exit})
	}
	return err
}

// supervise runs child, forwards signals to it, and terminates it when ctx is done.
func supervise(ctx context.Context, child *exec.Cmd, grace time.Duration) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT)
	defer signal.Stop(signals)
	defer ignoreSuspend(child)()
	if err := child.Start(); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() { exited <- child.Wait() }()
	for {
		select {
		case err := <-exited:
			terminate(child, grace) // its remaining children must not outlive the lease
			return err
		case s := <-signals:
			sendSignal(child, s.(syscall.Signal))
		case <-ctx.Done():
			terminate(child, grace)
			<-exited
			return context.Cause(ctx)
		}
	}
}

// terminate sends SIGTERM to the command's remaining processes, and SIGKILL if any are still
// running after grace.
func terminate(child *exec.Cmd, grace time.Duration) {
	deadline := time.Now().Add(grace)
	for running := sendSignal(child, syscall.SIGTERM); running; running = sendSignal(child, 0) {
		if time.Now().After(deadline) {
			sendSignal(child, syscall.SIGKILL)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func newLeaseCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{Use: "lease", Short: "List and break leases"}
	cmd.AddCommand(newLeaseListCommand(a), newLeaseBreakCommand(a))
	return cmd
}

type leaseDoc struct {
	Key string `json:"key"`
	*client.Holder
}

func newLeaseListCommand(a *app) *cobra.Command {
	var o client.KeysOptions
	cmd := &cobra.Command{
		Use:   "ls BUCKET",
		Short: "List the leases that are held",
		Long: `List the keys of a linearizable bucket that have a TTL, with their lease owners and
fencing numbers.`,
		Example:           `  starling lease ls locks`,
		Args:              exactArgs("BUCKET"),
		ValidArgsFunction: a.completeBucket,
	}
	cmd.Flags().StringVar(&o.Prefix, "prefix", "", "list only keys that start with this `text`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.withLeaseClient(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
			docs, t := []leaseDoc{}, newTable("KEY", "OWNER", "FENCE", "EXPIRES")
			for key, err := range c.Keys(ctx, args[0], &o) {
				if err != nil {
					return err
				}
				switch h, err := c.Holder(ctx, args[0], key.Name); {
				case err == nil:
					docs = append(docs, leaseDoc{key.Name, h})
					t.add(plain, key.Name, h.Owner, strconv.FormatUint(h.Fence, 10), formatTime(h.Expires.Time))
				case !errors.Is(err, client.ErrNotFound) && !errors.Is(err, client.ErrNoLease):
					return err
				}
			}
			return a.printJSONOrTable(map[string]any{"leases": docs}, t)
		})
	}
	return cmd
}

func newLeaseBreakCommand(a *app) *cobra.Command {
	var fence uint64
	cmd := &cobra.Command{
		Use:   "break BUCKET KEY",
		Short: "Forcibly release a lease",
		Long: `Release a lease that another client holds. The next holder gets a higher fencing
number and may start before the previous holder notices the loss. Noticing takes up
to a quarter of the TTL, or three quarters if the holder cannot reach the cluster.`,
		Example:           `  starling lease break locks nightly-report --fence 4294967552`,
		Args:              exactArgs("BUCKET", "KEY"),
		ValidArgsFunction: a.completeBucket,
	}
	cmd.Flags().Uint64Var(&fence, "fence", 0, "break the lease only if it still has this fencing `number`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.withLeaseClient(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
			h, err := c.Holder(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("fence") && h.Fence != fence {
				return fmt.Errorf("%w by %s with fencing number %d; nothing was changed", client.ErrLocked, h.Owner, h.Fence)
			}
			if err := c.BreakLease(ctx, args[0], args[1], h.Fence); err != nil {
				return err
			}
			if a.output == outputJSON {
				return a.printJSON(leaseDoc{args[1], h})
			}
			return a.printLine(plain, "broke the lease of %s on %s/%s (fence %d)", h.Owner, args[0], args[1], h.Fence)
		})
	}
	return cmd
}
