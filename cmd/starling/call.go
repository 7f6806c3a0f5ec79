package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"starling/client"
)

const (
	defaultTimeout = client.DefaultTimeout
	// answerSlack is how much longer than the cluster's own deadline a
	// command waits for the answer.
	answerSlack = time.Second
	// callAttempts is how often a request is sent, at least.
	callAttempts = 3
	// bulkTimeout is the deadline of a batch where --timeout gives none, and
	// bulkAttempts how often its operations are sent.
	bulkTimeout  = 10 * time.Second
	bulkAttempts = 12
)

// levels ends with that of writes alone.
var levels = []string{"one", "two", "three", "quorum", "all", "any"}

// quorumFlags are the flags that say how many replicas a request needs.
type quorumFlags struct {
	level        string
	r, w, pr, pw int
	sloppy       bool
}

// add defines the flags: those of reads, those of writes, or both.
func (q *quorumFlags) add(cmd *cobra.Command, reads, writes bool) {
	f := cmd.Flags()
	allowed := levelsOf(writes)
	f.StringVar(&q.level, "consistency", "", "consistency `level`: "+strings.Join(allowed, ", ")+" (default quorum)")
	if reads {
		f.IntVar(&q.r, "r", 0, "replicas that must answer the read; wins over --consistency")
		f.IntVar(&q.pr, "pr", 0, "owners, not counting fallbacks, that must answer the read")
	}
	if writes {
		f.IntVar(&q.w, "w", 0, "replicas that must acknowledge the write; wins over --consistency")
		f.IntVar(&q.pw, "pw", 0, "owners, not counting fallbacks, that must acknowledge the write")
	}
	f.BoolVar(&q.sloppy, "sloppy", false, "let fallbacks stand in for owners that are down; --sloppy=false forbids it (default the bucket's)")
	complete(cmd, "consistency", allowed...)
}

// consistency checks what was given.
func (q *quorumFlags) consistency(f *pflag.FlagSet, writes bool) (client.Consistency, error) {
	c := client.Consistency{Level: client.Level(q.level), R: q.r, W: q.w, PR: q.pr, PW: q.pw}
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
			return c, usagef("--%s %d: 1 up to the number of replicas is allowed", name, n)
		}
	}
	return c, nil
}

// levelsOf are the levels of writes, or of reads.
func levelsOf(writes bool) []string {
	if writes {
		return levels
	}
	return levels[:len(levels)-1]
}

func checkLevel(level string, writes bool) error {
	allowed := levelsOf(writes)
	if slices.Contains(allowed, level) {
		return nil
	}
	return usagef("--consistency %s: %s are allowed here", level, strings.Join(allowed, ", "))
}

// dial makes the client of one command, which needs no ring. The endpoints of the
// command line come before those of o.
func (a *app) dial(o client.Options) (*client.Client, error) {
	o.Endpoints, o.DisableRing = slices.Concat(a.endpoints(), o.Endpoints), true
	if o.Attempts == 0 {
		o.Attempts = max(callAttempts, len(o.Endpoints))
	}
	return a.newClient(o)
}

// dialBulk makes the client of a command that sends many batches, and their options. It is
// patient enough to outlast the failure of a node.
func (a *app) dialBulk(consistency client.Consistency) (*client.Client, client.BatchOptions, error) {
	timeout := cmp.Or(a.timeout, bulkTimeout)
	c, err := a.newClient(client.Options{Endpoints: a.endpoints(), Attempts: bulkAttempts, AttemptTimeout: timeout, Timeout: bulkAttempts * timeout})
	return c, client.BatchOptions{Consistency: consistency, Timeout: timeout}, err
}

// within bounds a command by --timeout, with time for the answer that says
// that the time was over.
func (a *app) within(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.timeout > 0 {
		return context.WithTimeout(ctx, a.timeout+answerSlack)
	}
	return context.WithTimeout(ctx, defaultTimeout)
}

// ask makes one call of the client: a method, or a function like one.
func ask[T any](ctx context.Context, a *app, call func(*client.Client, context.Context) (T, error)) (answer T, err error) {
	c, err := a.dial(client.Options{})
	if err != nil {
		return answer, err
	}
	defer c.Close()
	ctx, cancel := a.within(ctx)
	defer cancel()
	return call(c, ctx)
}

// memberAnswer is what one member said, or why it did not.
type memberAnswer[T any] struct {
	member client.Member
	doc    *T
	err    error
}

// askMembers asks some members the same, several at once.
func askMembers[T any](ctx context.Context, a *app, members []client.Member, call func(*client.Client, context.Context, string) (*T, error)) ([]memberAnswer[T], error) {
	c, err := a.dial(client.Options{Attempts: 1})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := a.within(ctx)
	defer cancel()
	answers := make([]memberAnswer[T], len(members))
	eachMember(members, func(i int, m client.Member) {
		answers[i].member = m
		answers[i].doc, answers[i].err = call(c, ctx, m.HTTP)
	})
	return answers, nil
}
