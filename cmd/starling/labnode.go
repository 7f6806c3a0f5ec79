package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"

	"github.com/spf13/cobra"

	"starling/config"
	"starling/internal/socket"
	"starling/server"
	"starling/tools/lab/rig"
)

// newLabNodeCommand is serve on a machine that fails on request. It is the only way to get one.
func newLabNodeCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "lab-node FAULTS",
		Short:   "Run a node of a local cluster, with the faults that a file lists",
		Example: "  LAB=1 deploy/local/cluster.sh up   # runs starling lab-node",
		Hidden:  true,
		Args:    exactly("FAULTS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := config.Load(cmd.Flags(), os.Environ())
			if err != nil {
				return usageError{err}
			}
			for _, addr := range []string{cfg.HTTP, cfg.RPC, cfg.Gossip, cfg.Redis} {
				if at, _ := netip.ParseAddrPort(addr); addr != "" && !at.Addr().IsLoopback() {
					return usagef("%s: a node of the lab listens on loopback only; use starling serve", addr)
				}
			}
			ctx, stop := context.WithCancelCause(cmd.Context())
			defer stop(nil)
			m := &rig.Machine{File: args[0], Connect: socket.Dial, Abandoned: stop}
			if _, err := fmt.Sscanf(cfg.Name, "n%d", &m.Node); err != nil {
				return usagef("--name %s: the nodes of the lab are n1 to n9", cfg.Name)
			}
			// The script gives node I the ten ports from base + 10*I on.
			base := portOf(cfg.HTTP) - 10*m.Node
			m.NodeAt = func(addr string) int { return (portOf(addr) - base) / 10 }
			if _, err := rig.Read(m.File); err != nil {
				return err
			}
			packets, err := m.ListenGossip(cfg.Gossip, newLogger(a.err, cfg))
			if err != nil {
				return err
			}
			machine := server.Machine{Listen: socket.Listen, Dial: m.Dial, Gossip: packets, FS: m.Disk(), Now: m.Now}
			if err := a.serve(ctx, cfg, machine); err != nil {
				return err
			}
			return context.Cause(ctx)
		},
	}
	config.Register(cmd.Flags())
	return cmd
}

// portOf is the port of an ip:port, and 0 for anything else.
func portOf(addr string) int {
	at, _ := netip.ParseAddrPort(addr)
	return int(at.Port())
}
