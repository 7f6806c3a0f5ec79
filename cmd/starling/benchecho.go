package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"starling/tools/load"
)

// newBenchEchoCommand returns the hidden "bench-echo" command, the baseline for "bench compare".
// The echo server runs as a separate process, as the nodes do.
func newBenchEchoCommand(a *app) *cobra.Command {
	var listen string
	var valueBytes int
	cmd := &cobra.Command{
		Use:    "bench-echo",
		Short:  "Run the bare echo server for bench compare",
		Hidden: true,
		Long: `Respond to every GET with a fixed value and to every PUT with 204. The server prints
its address when it is ready, and runs until it is interrupted.`,
		Example: `  starling bench-echo --listen 127.0.0.1:0 --bytes 1024`,
		Args:    exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if valueBytes < 0 || valueBytes > maxInputBytes {
				return usagef("invalid --bytes %d: must be between 0 and %d", valueBytes, maxInputBytes)
			}

			l, err := net.Listen("tcp", listen)
			if err != nil {
				return fmt.Errorf("--listen %s: %w", listen, err)
			}
			if err := a.printLine(plain, "http://%s", l.Addr()); err != nil {
				return errors.Join(err, l.Close())
			}
			return serveUntil(cancelOnSignal(cmd.Context(), func() {}), l, load.Echo(valueBytes))
		},
	}

	cmd.Flags().StringVar(&listen, "listen", "127.0.0.1:0", "`address` to listen on; port 0 picks a free port")
	cmd.Flags().IntVar(&valueBytes, "bytes", 1024, "size of the GET response body in bytes")
	return cmd
}

// serveUntil serves HTTP until ctx is done, and then gives in-flight requests two seconds to
// finish.
func serveUntil(ctx context.Context, l net.Listener, h http.Handler) error {
	srv := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()

	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()

	err := srv.Shutdown(grace)
	if err != nil {
		err = srv.Close()
	}

	<-served
	return err
}
