package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"starling/config"
	"starling/internal/memory"
	"starling/internal/socket"
	"starling/server"
)

// newServeCommand runs one node until a signal.
func newServeCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a node",
		Long: `Run one node until SIGTERM or SIGINT. It then stops gracefully: it reports that it
is not ready, keeps serving for drain_delay, and gives running requests up to
shutdown_grace to finish. A second signal ends it at once, with exit code 1.
SIGHUP reopens the audit log, and never stops the node.

To listen beyond loopback, a node needs --certs-dir (see starling cert) or, on a
network that you trust completely, --insecure.

How a node with an empty data directory starts:
  with --join       it waits until a member answers, and joins its cluster. If all
                    addresses belong to new nodes, this one included, these create a
                    cluster together: the first nodes can share one command line.
  and --replace     it takes the place of a dead member.
  without --join    it creates a cluster, but only on loopback or with --bootstrap:
                    an empty directory may mean that a disk is not mounted.

With a directory that was used before, the node is the same member again, even
under another address. A node that has left the cluster (starling cluster leave)
exits with code 0. Settings come from flags, STARLING_ variables, the file named
by --config, and defaults, in this order; "starling config show" lists them.`,
		Example: `  starling serve --data-dir /var/lib/starling
  starling serve --certs-dir certs/n1 --http :4700 --rpc :4701 --gossip :4702 --join db1:4701,db2:4701,db3:4701
  starling serve --certs-dir certs/n3 --http :4700 --rpc :4701 --gossip :4702 --join db1:4701 --replace n3`,
		Args: exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := config.Load(cmd.Flags(), os.Environ())
			if err == nil {
				err = cfg.CheckExposure()
			}
			if err != nil {
				return usageError{err}
			}
			return a.serve(cmd.Context(), cfg, server.Machine{Listen: socket.Listen, Dial: socket.Dial})
		},
	}
	config.Register(cmd.Flags())
	return cmd
}

func (a *app) serve(ctx context.Context, cfg config.Config, machine server.Machine) error {
	log := newLogger(a.err, cfg)
	if len(cfg.Ignored) > 0 {
		log.Warn("variables that are no settings are ignored", "names", cfg.Ignored)
	}
	if cfg.MemoryLimit > 0 {
		guard := memory.Limit(cfg.MemoryLimit)
		machine.LowMemory = guard.Low
		log.Info("memory budget", "memory_limit_mib", cfg.MemoryLimit>>20, "go_runtime_mib", guard.RuntimeLimit>>20,
			"cache_mib", cfg.CacheBytes>>20, "client_requests_mib", cfg.MaxInflightBytes>>20, "peer_requests_mib", cfg.PeerBytes>>20,
			"max_inflight", cfg.MaxInflight, "max_connections", cfg.MaxConnections)
	} else if cfg.HugePages {
		// The collector lets the heap grow to twice what is in use.
		if err := useHugePages(2*cfg.CacheBytes + 128<<20); err != nil {
			log.Debug("not asking for huge pages", "reason", err)
		}
	}
	// Before the store opens, which can take long: systemd does not restart what SIGHUP has ended.
	hangups := catchHangups()
	n, err := server.New(server.Options{Config: cfg, Machine: machine, Version: version(), Logger: log})
	if err != nil {
		return err
	}
	defer onEach(hangups, func() {
		if err := n.ReopenAudit(); err != nil {
			log.Error("the audit log stays in its old file", "err", err)
		}
	})()
	ctx = endAtSignal(ctx, func() {
		log.Info("stopping gracefully; a second signal ends the process at once",
			"requests_end_within", cfg.DrainDelay+cfg.ShutdownGrace)
	})
	log.Info("listening", "http", n.HTTPAddr(), "rpc", n.RPCAddr(), "version", version())
	err = n.Run(ctx)
	if err != nil {
		return fmt.Errorf("the node stopped: %w", err)
	}
	log.Info("stopped")
	return nil
}

func newLogger(w io.Writer, cfg config.Config) *slog.Logger {
	opts := &slog.HandlerOptions{Level: cfg.LogLevel}
	if cfg.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	return slog.New(slog.NewTextHandler(w, opts))
}
