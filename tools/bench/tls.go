package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"starling/client"
	"starling/tools/lab"
)

// tlsCost compares a secure cluster with an insecure one in alternating trials. The secure cluster
// uses TLS for clients and between nodes, and checks a token and its grants on every request.
func tlsCost(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 21)
	return func(ctx context.Context) error {
		secure := b.newSideCluster()
		warm := standardTraffic(opUpdate)
		stop, err := secure.startSecureNodes(ctx)
		defer stop()
		if err != nil {
			return err
		}

		startErr := b.startNodes(ctx, 3, "STARLING_DURABILITY=sync")
		if err := errors.Join(startErr, b.fill(ctx, warm), secure.fill(ctx, warm)); err != nil {
			return err
		}

		warmUp := rounds{count: 1 + int(r.warmUp/time.Second), length: time.Second}
		if _, err := warmUp.driveAlternately(ctx, contender{secure, warm}, contender{b, warm}); err != nil {
			return err
		}

		b.row("\tCLUSTER\t%sSECURE OVER PLAIN (QUARTILES)\t", trialHeadings)
		for _, op := range operations {
			lab.Logf("measuring: %s", op)
			trials, err := r.driveAlternately(ctx, contender{secure, standardTraffic(op)},
				contender{b, standardTraffic(op)})
			if err != nil {
				return err
			}

			ratio, text := speedup(trials[0], trials[1])
			b.row("%s\tplain\t%v\t", op, medianOf(trials[1]))
			b.row("%s\tsecure\t%v%s\t", op, medianOf(trials[0]), text)
			if ratio < 0.85 {
				b.recordMiss("%s: %.2f of the plain throughput, wanted 0.85", op, ratio)
			}
		}

		return nil
	}
}

// startSecureNodes starts three nodes with certificates and stores a token for them in b. The
// caller must call stop, even after an error.
func (b *bench) startSecureNodes(ctx context.Context) (stop func(), err error) {
	var nodes []*exec.Cmd
	stop = func() {
		for _, n := range nodes {
			_, _ = n.Process.Kill(), n.Wait() // its data is thrown away
		}
	}

	binary, err := filepath.Abs("bin/starling")
	if err := errors.Join(err, os.Mkdir(b.home, 0o700)); err != nil {
		return stop, err
	}

	starling := func(format string, args ...any) *exec.Cmd {
		cmd := exec.CommandContext(ctx, binary, strings.Fields(fmt.Sprintf(format, args...))...)
		cmd.Dir = b.home
		return cmd
	}

	if err := errors.Join(starling("cert ca").Run(), starling("cert node n1 n2 n3").Run()); err != nil {
		return stop, fmt.Errorf("making certificates: %w", err)
	}

	addr := func(node, port int) string { return fmt.Sprint("127.0.0.1:", b.base+10*node+port) }
	for i := 1; i <= 3; i++ {
		n := starling(
			"serve --certs-dir certs/n%d --data-dir n%[1]d --durability sync --log-level error --http %s --rpc "+
				"%s --gossip %s --join %s",
			i, addr(i, 0), addr(i, 1), addr(i, 2), addr(1, 1))
		n.Stderr = os.Stderr
		if err := n.Start(); err != nil {
			return stop, err
		}
		nodes, b.Endpoints = append(nodes, n), append(b.Endpoints, "https://"+addr(i, 0))
	}

	if b.access.TLS, err = client.LoadTLS(filepath.Join(b.home, "certs", client.FirstAdmin)); err != nil {
		return stop, err
	}
	return stop, b.getToken(ctx)
}

// getToken waits for the nodes to be ready, and creates a user and a token with the permissions
// that the benchmark needs.
func (b *bench) getToken(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	admin, err := b.dial()
	if err != nil {
		return err
	}
	defer admin.Close()

	for _, e := range b.Endpoints {
		err := lab.Until(ctx, time.Second/4, func(ctx context.Context) error {
			_, err := admin.Ready(ctx, e)
			return err
		})
		if err != nil {
			return err
		}
	}

	_, userErr := admin.CreateUser(ctx, "bench")
	_, grantErr := admin.Grant(ctx, "bench", client.ParseGrant("operate"),
		client.ParseGrant("read bytes-*"), client.ParseGrant("write bytes-*"))
	token, err := admin.CreateToken(ctx, "bench", 24*time.Hour, "")
	if err := errors.Join(userErr, grantErr, err); err != nil {
		return err
	}

	b.access.Token = token.Secret
	return nil
}

// dial returns a client that has the cluster's credentials, if any are needed.
func (b *bench) dial() (*client.Client, error) {
	o := b.access
	o.Endpoints, o.Timeout = b.Endpoints, time.Minute
	return client.New(o)
}

// scrape reads the metrics of a node.
func (b *bench) scrape(ctx context.Context, endpoint string) (lab.Metrics, error) {
	if b.access.TLS == nil {
		return lab.Scrape(ctx, endpoint)
	}

	c, err := b.dial()
	if err != nil {
		return nil, err
	}
	defer c.Close()

	text, err := c.Fetch(ctx, endpoint, "/metrics")
	if err != nil {
		return nil, err
	}
	return lab.ParseMetrics(string(text))
}
