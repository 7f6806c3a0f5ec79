package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"starling/client"
)

const (
	defaultTimeout = client.DefaultTimeout
	// responseSlack is how long a command keeps waiting for a response after the deadline that it
	// gave the cluster has passed.
	responseSlack = time.Second
	// callAttempts is the minimum number of attempts that a command allows for a request.
	callAttempts = 3
	// bulkTimeout is the default timeout of one batch request, and bulkAttempts is the maximum
	// number of times that its operations are sent.
	bulkTimeout  = 10 * time.Second
	bulkAttempts = 12
)

// consistencyLevels lists all consistency levels. The last one, "any", is valid only for writes.
var consistencyLevels = []string{"one", "two", "three", "quorum", "all", "any"}

// quorumFlags holds the flags that set how many replicas must respond to a request.
type quorumFlags struct {
	level        string
	r, w, pr, pw int
	sloppy       bool
}

// add registers the read flags, the write flags or both on cmd.
func (q *quorumFlags) add(cmd *cobra.Command, reads, writes bool) {
	f := cmd.Flags()
	allowed := allowedLevels(writes)
	f.StringVar(&q.level, "consistency", "", "consistency `level`: "+strings.Join(allowed, ", ")+" (default quorum)")
	if reads {
		f.IntVar(&q.r, "r", 0, "number of replicas that must respond to the read; overrides --consistency")
		f.IntVar(&q.pr, "pr", 0, "number of owners (excluding fallbacks) that must respond to the read")
	}
	if writes {
		f.IntVar(&q.w, "w", 0, "number of replicas that must acknowledge the write; overrides --consistency")
		f.IntVar(&q.pw, "pw", 0, "number of owners (excluding fallbacks) that must acknowledge the write")
	}

	f.BoolVar(&q.sloppy, "sloppy", false,
		"use fallback nodes when owners are down; disable with --sloppy=false (default: the bucket's setting)")
	completeFlag(cmd, "consistency", allowed...)
}

// consistency validates the flags and converts them to client options.
func (q *quorumFlags) consistency(f *pflag.FlagSet, writes bool) (client.Consistency, error) {
	c := client.Consistency{
		Level: client.Level(q.level),
		R:     q.r,
		W:     q.w,
		PR:    q.pr,
		PW:    q.pw,
	}

	if f.Changed("sloppy") {
		c.Strict, c.Sloppy = !q.sloppy, q.sloppy
	}
	if q.level != "" {
		if err := checkLevel(q.level, writes); err != nil {
			return c, err
		}
	}

	for name, n := range map[string]int{"r": q.r, "w": q.w, "pr": q.pr, "pw": q.pw} {
		if f.Lookup(name) != nil && f.Changed(name) && n < 1 {
			return c, usagef("invalid --%s %d: must be between 1 and the number of replicas", name, n)
		}
	}

	return c, nil
}

// allowedLevels returns the consistency levels that are valid for writes or for reads.
func allowedLevels(writes bool) []string {
	if writes {
		return consistencyLevels
	}
	return consistencyLevels[:len(consistencyLevels)-1]
}

func checkLevel(level string, writes bool) error {
	allowed := allowedLevels(writes)
	if slices.Contains(allowed, level) {
		return nil
	}
	return usagef("invalid --consistency %s: valid levels are %s", level, strings.Join(allowed, ", "))
}

// dial creates a client for a single command. The client does not fetch the ring. It uses the
// endpoints from the command line, and those in o only while these fail.
func (a *app) dial(o client.Options) (*client.Client, error) {
	o.Fallbacks = o.Endpoints
	o.Endpoints = a.endpoints()
	o.DisableRing = true
	if o.Attempts == 0 {
		o.Attempts = max(callAttempts, len(o.Endpoints)+len(o.Fallbacks))
	}
	return a.newClient(o)
}

// dialBulk creates a client and batch options for a command that sends many batches. The client
// retries for long enough to survive a node failure.
func (a *app) dialBulk(consistency client.Consistency) (*client.Client, client.BatchOptions, error) {
	timeout := cmp.Or(a.timeout, bulkTimeout)
	c, err := a.newClient(client.Options{
		Endpoints:      a.endpoints(),
		Attempts:       bulkAttempts,
		AttemptTimeout: timeout,
		Timeout:        bulkAttempts * timeout,
	})
	return c, client.BatchOptions{Consistency: consistency, Timeout: timeout}, err
}

// withTimeout derives a context that expires after --timeout. It adds responseSlack so that the
// cluster's own timeout error has time to arrive.
func (a *app) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.timeout > 0 {
		return context.WithTimeout(ctx, a.timeout+responseSlack)
	}
	return context.WithTimeout(ctx, defaultTimeout)
}

// callNode creates a client, runs call with the command's timeout, and closes the client. The
// signature of call matches method expressions such as (*client.Client).Cluster.
func callNode[T any](
	ctx context.Context, a *app, call func(*client.Client, context.Context) (T, error),
) (result T, err error) {
	c, err := a.dial(client.Options{})
	if err != nil {
		return result, err
	}
	defer c.Close()

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	return call(c, ctx)
}

// memberResponse holds one member's response to a request, or the error if the request failed.
type memberResponse[T any] struct {
	member client.Member
	doc    *T
	err    error
}

// callMembers sends the same request to each of the members concurrently; see callMember. The
// responses are in the same order as members.
func callMembers[T any](
	ctx context.Context,
	a *app,
	members []client.Member,
	call func(*client.Client, context.Context, string) (*T, error),
) ([]memberResponse[T], error) {
	c, err := a.dial(client.Options{Attempts: len(a.endpoints())})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()

	responses := make([]memberResponse[T], len(members))
	forEachMember(members, func(i int, m client.Member) {
		responses[i].member = m
		responses[i].doc, responses[i].err = callMember(ctx, c, m, func(address string) (*T, error) {
			return call(c, ctx, address)
		})
	})

	return responses, nil
}

// callMember sends an idempotent request to a member through an endpoint, because the endpoints may
// be the only addresses that this machine can reach. If the endpoint cannot relay the request,
// callMember tries the member's own address, after checking that the member is the node that
// responds there.
func callMember[T any](
	ctx context.Context, c *client.Client, m client.Member, call func(address string) (T, error),
) (T, error) {
	doc, relayErr := call(client.Relayed(m.ID))
	if relayErr == nil || !isRelayFailure(relayErr) {
		return doc, relayErr
	}

	err := checkAddress(ctx, c, m)
	if err == nil {
		doc, err = call(m.HTTP)
	}
	if p, ok := errors.AsType[*client.Problem](relayErr); err != nil && ok && p.Type == problemUnreachable {
		err = fmt.Errorf("%w (%s)", err, strings.TrimSuffix(p.Detail, "."))
	}
	return doc, err
}

var errWrongNode = errors.New("another node responds at the member's HTTP address")

// checkAddress returns nil if m is the node at its HTTP address. Another node may have taken that
// address, or the address may be meant for another network and lead elsewhere from this machine.
func checkAddress(ctx context.Context, c *client.Client, m client.Member) error {
	node, err := c.Node(ctx, m.HTTP)
	if err == nil && node.ID != m.ID {
		return errWrongNode
	}
	return err
}

const problemUnreachable = "/problems/unreachable"

// isRelayFailure reports whether a relayed request might succeed at the member's own address.
func isRelayFailure(err error) bool {
	p, ok := errors.AsType[*client.Problem](err)
	// The type "precondition" means that the response is too large.
	return !ok ||
		slices.Contains([]string{problemUnreachable, "/problems/overloaded", "/problems/precondition"}, p.Type)
}
