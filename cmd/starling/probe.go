package main

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/config"
	"starling/internal/certs"
)

// probePause is between two tries of probe --wait.
const probePause = 250 * time.Millisecond

func newProbeCommand(a *app) *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "probe",
		Short: "Say whether the node on this machine is ready",
		Long: `Ask the node on this machine whether it is ready for clients. It is found by its
settings, which are read as by starling serve, and no credentials are needed.
This is for health checks of containers, and for scripts that restart a node.

The exit code is 0 if it is ready, 1 if it is not, and 3 if it does not answer.`,
		Example: "  starling probe\n  starling probe --config /etc/starling/starling.yaml --wait 1m",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := config.Load(cmd.Flags(), os.Environ())
			if err != nil {
				return usageError{err}
			}
			doc, err := a.probe(cmd.Context(), cfg, wait)
			if err != nil {
				return err
			}
			if a.output == outputJSON {
				return a.printJSON(doc)
			}
			return a.printLine(green, "%s is ready, and runs %s", doc.Node, doc.Version)
		},
	}
	config.Register(cmd.Flags())
	cmd.Flags().DurationVar(&wait, "wait", 0, "how long to keep asking until it is ready")
	return cmd
}

func (a *app) probe(ctx context.Context, cfg config.Config, wait time.Duration) (*client.Probe, error) {
	host, port, _ := net.SplitHostPort(cfg.HTTP) // Load has checked it
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	address := net.JoinHostPort(host, port)
	o := client.Options{Endpoints: []string{address}, DisableRing: true, Attempts: 1, Timeout: a.timeout}
	if cfg.Security != certs.Off {
		// The certificate need not name this address. Nothing secret is sent or received.
		o.TLS = &tls.Config{InsecureSkipVerify: true}
	}
	c, err := client.New(o)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for deadline := time.Now().Add(wait); ; time.Sleep(probePause) {
		if doc, err := c.Ready(ctx, address); err == nil || ctx.Err() != nil || !time.Now().Before(deadline) {
			return doc, err
		}
	}
}
