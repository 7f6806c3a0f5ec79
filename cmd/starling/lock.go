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

// fenceEnv does not begin with STARLING_, which is for the settings of a node.
const fenceEnv = "LEASE_FENCE"

// commandError is the failure of a command that ran under a lock. Its exit code becomes ours.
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
		Long: `Wait for the lease on a key of a linearizable bucket, run a command while renewing
it, and give it up when the command ends. The exit code is the command's, or 5 if
the lease was not to be had or was lost. --timeout bounds the wait.

If the lease is lost the command gets SIGTERM, and after an eighth of --ttl SIGKILL.
Unless standard input is a terminal, so do its children, also when it ends before
them.

If this process itself gets SIGKILL or SIGSTOP, the command runs on without the
lease. To be safe from that, pass $` + fenceEnv + ` on to what the command changes,
and have that refuse lower numbers than it has seen.`,
		Example: `  starling bucket create locks --conflicts linearizable
  starling lock locks nightly-report --no-wait -- ./report.sh`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 2 || len(args) < 3 {
				return errors.New("starling lock takes BUCKET KEY -- COMMAND, with the two dashes")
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
			return usagef("--ttl %v: it must be at least 1s", o.TTL)
		}
		return a.withLeases(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
			lease, err := c.Lock(ctx, args[0], args[1], &o)
			if err != nil {
				return err
			}
			return a.runLocked(cmd.Context(), lease, child, o.TTL/8)
		})
	}
	f := cmd.Flags()
	f.DurationVar(&o.TTL, "ttl", client.DefaultLeaseTTL, "how long others must wait if this process vanishes")
	f.StringVar(&o.Owner, "owner", "", "`name` that others see (default HOST:PID)")
	f.BoolVar(&o.NoWait, "no-wait", false, "fail if somebody else holds the lease")
	return cmd
}

// withLeases calls use if the bucket can hold leases. Its context ends after --timeout, if that is given.
func (a *app) withLeases(ctx context.Context, bucket string, use func(context.Context, *client.Client) error) error {
	b, err := a.bucket(ctx, bucket)
	if err != nil {
		return err
	}
	if b.Properties.Conflicts != "linearizable" {
		return usagef("the bucket %s has conflicts=%s, and leases need one made by: starling bucket create NAME --conflicts linearizable", bucket, b.Properties.Conflicts)
	}
	c, err := a.newClient(client.Options{Endpoints: a.endpoints()}) // with the ring, to outlive the node that was named
	if err != nil {
		return err
	}
	defer c.Close()
	if a.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, a.timeout, fmt.Errorf("gave up after --timeout %v", a.timeout))
		defer cancel()
	}
	return use(ctx, c)
}

// runLocked runs a command and gives the lease up.
func (a *app) runLocked(ctx context.Context, lease *client.Lease, child *exec.Cmd, grace time.Duration) error {
	child.Stdin, child.Stdout, child.Stderr = a.in, a.out, a.err
	child.Env = append(os.Environ(), fmt.Sprint(fenceEnv, "=", lease.Fence))
	if !isTerminal(a.in) { // a group of its own could not read from that
		ownGroup(child)
	}
	err := supervise(lease.Context(), child, grace)
	if errors.Is(err, client.ErrLeaseLost) {
		return fmt.Errorf("%s was stopped: %w", child.Args[0], err)
	}
	switch err := lease.Unlock(ctx); {
	case errors.Is(err, client.ErrLeaseLost):
		return err
	case err != nil:
		a.note("The lease could not be given up, and will expire: %s", message(err))
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return fmt.Errorf("%s: %w", child.Args[0], commandError{exit})
	}
	return err
}

// supervise runs a command, passes signals on to it, and stops it when ctx ends.
func supervise(ctx context.Context, child *exec.Cmd, grace time.Duration) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT)
	defer signal.Stop(signals)
	defer refuseSuspension(child)()
	if err := child.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- child.Wait() }()
	for {
		select {
		case err := <-ended:
			terminate(child, grace) // what it has left behind must not outlast the lease
			return err
		case s := <-signals:
			sendSignal(child, s.(syscall.Signal))
		case <-ctx.Done():
			terminate(child, grace)
			<-ended
			return context.Cause(ctx)
		}
	}
}

// terminate gives what still runs of a command some time to end, and then kills it.
func terminate(child *exec.Cmd, grace time.Duration) {
	deadline := time.Now().Add(grace)
	for runs := sendSignal(child, syscall.SIGTERM); runs; runs = sendSignal(child, 0) {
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
		Use:               "ls BUCKET",
		Short:             "List the leases that are held",
		Long:              `List the keys of a linearizable bucket that have a TTL, with their owners and fencing numbers.`,
		Example:           `  starling lease ls locks`,
		Args:              exactly("BUCKET"),
		ValidArgsFunction: a.completeBucket,
	}
	cmd.Flags().StringVar(&o.Prefix, "prefix", "", "only keys that begin with this `text`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.withLeases(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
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
			return a.printEither(map[string]any{"leases": docs}, t)
		})
	}
	return cmd
}

func newLeaseBreakCommand(a *app) *cobra.Command {
	var fence uint64
	cmd := &cobra.Command{
		Use:   "break BUCKET KEY",
		Short: "Take a lease away from its holder",
		Long: `End a lease now. The next holder gets a higher fencing number, and may begin before
the old one has noticed: that takes up to a quarter of its TTL, or three quarters
if it cannot reach the cluster.`,
		Example:           `  starling lease break locks nightly-report --fence 4294967552`,
		Args:              exactly("BUCKET", "KEY"),
		ValidArgsFunction: a.completeBucket,
	}
	cmd.Flags().Uint64Var(&fence, "fence", 0, "only if the lease still has this fencing `number`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.withLeases(cmd.Context(), args[0], func(ctx context.Context, c *client.Client) error {
			h, err := c.Holder(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("fence") && h.Fence != fence {
				return fmt.Errorf("%w by %s, with the fencing number %d: nothing was changed", client.ErrLocked, h.Owner, h.Fence)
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
