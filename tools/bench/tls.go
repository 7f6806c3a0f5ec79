package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/tools/lab"
)

// tlsCost compares a secure cluster with an insecure one in alternating trials. The secure cluster
// uses TLS for clients and between nodes, and checks a token and its grants on every request.
func tlsCost(b *bench, f *flag.FlagSet) func(context.Context) error {
	r := defineRounds(f, 21)
	return func(ctx context.Context) error {
		secure := b.newSideCluster()
		warm := standardTraffic(opUpdate)
		if err := secure.startSecureNodes(ctx); err != nil {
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

// startSecureNodes starts three nodes with certificates, and stores a token for them in b.
func (b *bench) startSecureNodes(ctx context.Context) (err error) {
	if err := b.issueCertificates(ctx); err != nil {
		return err
	}
	if err := b.startNodes(ctx, 3, "STARLING_DURABILITY=sync"); err != nil {
		return err
	}

	b.access.Token, err = b.createUser(ctx, "bench",
		admin.ParseGrant("operate"), admin.ParseGrant("read bytes-*"), admin.ParseGrant("write bytes-*"))
	return err
}

// issueCertificates makes the cluster secure, and b its administrator. It must be called before the
// first node starts.
func (b *bench) issueCertificates(ctx context.Context) (err error) {
	certs := filepath.Dir(b.adminCerts())
	nodes := []string{"cert", "node", "--dir", certs}
	for i := 1; i <= maxNodes; i++ {
		nodes = append(nodes, fmt.Sprint("n", i))
	}

	err = errors.Join(
		os.MkdirAll(filepath.Dir(certs), 0o700),
		b.command(ctx, "cert", "ca", "--dir", certs).Run(),
		b.command(ctx, nodes...).Run())
	if err != nil {
		return fmt.Errorf("issue certificates: %w", err)
	}

	b.access.TLS, err = client.LoadTLS(b.adminCerts())
	return err
}

// adminCerts returns the directory of the first administrator's certificate.
func (b *bench) adminCerts() string {
	return filepath.Join(filepath.Dir(b.Dir(1)), lab.CertsDirName, admin.FirstAdmin)
}

// createUser creates a user with the given grants, and returns a token for that user.
func (b *bench) createUser(ctx context.Context, name string, grants ...admin.Grant) (token string, err error) {
	c, err := b.dial()
	if err != nil {
		return "", err
	}
	defer c.Close()

	_, userErr := admin.New(c).CreateUser(ctx, name)
	_, grantErr := admin.New(c).Grant(ctx, name, grants...)
	created, err := admin.New(c).CreateToken(ctx, name, 7*24*time.Hour, "")
	if err := errors.Join(userErr, grantErr, err); err != nil {
		return "", err
	}
	return created.Secret, nil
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

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	text, err := admin.New(c).Fetch(ctx, endpoint, "/metrics")
	if err != nil {
		return nil, err
	}
	return lab.ParseMetrics(string(text))
}
