package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"starling/tools/lab"
	"starling/tools/lab/demo"
)

// newDemoCommand runs a scratch cluster with a prompt.
func newDemoCommand(a *app) *cobra.Command {
	var nodes, rate int
	var sample bool
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a cluster to play with, until Ctrl-C",
		Long: `Run a cluster to try things out. At its prompt, or with the buttons of its console,
you can read and write, kill, pause and cut off nodes, and follow a request from
node to node. Each node is a process on free loopback ports, with its data in a
temporary directory. Nothing is left behind. It needs bash.

Commands can be piped in. The cluster runs on at the end of the input, until
"quit" or a signal.`,
		Example: "  starling demo\n  starling demo --nodes 3 --sample --load 20",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if nodes < 1 || nodes > lab.MaxNodes {
				return usagef("--nodes %d: 1 to %d", nodes, lab.MaxNodes)
			}
			if rate < 0 || rate > demo.MaxRate {
				return usagef("--load %d: 0 to %d", rate, demo.MaxRate)
			}
			var first []string
			if sample {
				first = append(first, "sample")
			}
			if rate > 0 {
				first = append(first, fmt.Sprint("load ", rate))
			}
			return withConsole(cmd.Context(), func(ctx context.Context, console *demo.Console) error {
				d, err := demo.Start(ctx, lab.Options{Nodes: nodes})
				if err != nil {
					return err
				}
				console.Attach(d)
				for i, endpoint := range d.Endpoints() {
					fmt.Fprintf(a.out, "n%d  %s\n", i+1, endpoint)
				}
				fmt.Fprintf(a.out, demoWelcome, console.URL, d.Endpoints()[0])
				return errors.Join(a.converse(ctx, d, first), d.Close())
			})
		},
	}
	cmd.Flags().IntVar(&nodes, "nodes", 5, "number of nodes, at most 9")
	cmd.Flags().BoolVar(&sample, "sample", false, "begin with some carts, a set and a counter")
	cmd.Flags().IntVar(&rate, "load", 0, "send so many `requests` a second in the background")
	return cmd
}

const demoWelcome = `
The console, with buttons that break things: %s
From another terminal: curl -X PUT -d world %s/v1/buckets/demo/keys/hello

Or type here: "put demo/hello world", then "kill n1", then "get demo/hello".
"help" lists the commands, and Ctrl-C ends the demo.

`

// withConsole serves the lab's console while use runs. A signal is the usual way to end that.
func withConsole(ctx context.Context, use func(context.Context, *demo.Console) error) error {
	ctx = endAtSignal(ctx, func() {})
	console, err := demo.OpenConsole()
	if err != nil {
		return err
	}
	if err = use(ctx, console); errors.Is(context.Cause(ctx), errSignal) {
		err = nil
	}
	return errors.Join(err, console.Close())
}

// converse carries out some first commands, and then those of the input.
func (a *app) converse(ctx context.Context, d *demo.Demo, first []string) error {
	p := demo.NewPrompt(a.in, a.out)
	for _, line := range first {
		p.Show(d.Run(ctx, line))
	}
	for {
		switch line, err := p.Read(ctx, "> "); {
		case errors.Is(err, io.EOF):
			<-ctx.Done()
			return nil
		case err != nil || line == "quit":
			return err
		case line != "":
			p.Show(d.Run(ctx, line))
		}
	}
}
