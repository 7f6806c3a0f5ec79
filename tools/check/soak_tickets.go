package main

import (
	"context"
	"strconv"
	"sync"
	"time"

	"starling/internal/sleep"
)

const (
	ticketBucket, ticketKey = "tickets", "next"
	// ticketCallers is the number of callers for each library, and for each node.
	ticketCallers = 2
)

// ticketApp draws numbers from one linearizable key. A library sends all calls for a key to the
// same node, so further callers use one node each.
type ticketApp struct {
	*soakBench

	mu         sync.Mutex
	increments tally
	issued     map[int64]bool
	highest    int64
}

// run draws tickets until loaded is done.
func (a *ticketApp) run(ctx, loaded context.Context) {
	a.issued = map[int64]bool{}

	var callers sync.WaitGroup
	for range ticketCallers {
		for _, l := range a.libraries {
			callers.Go(func() { a.drawTickets(ctx, loaded, l, 0) })
		}
		for i, c := range a.nodeClients {
			callers.Go(func() { a.drawTickets(ctx, loaded, goLibrary{c}, i+1) })
		}
	}

	callers.Wait()
}

// drawTickets calls l at the start of each second, so that all callers contend. The argument node
// is the only node that l uses, or 0.
func (a *ticketApp) drawTickets(ctx, loaded context.Context, l library, node int) {
	c := libraryCall{Op: callAdd, Bucket: ticketBucket, Mode: linearizableMode, Key: ticketKey, Delta: 1}

	for sleep.For(loaded, time.Until(time.Now().Truncate(time.Second).Add(time.Second))) == nil {
		a.mu.Lock()
		floor := a.highest
		a.mu.Unlock()

		began := time.Now()
		r := l.call(ctx, c)
		a.recordTicket(r, floor)

		if !a.isFaulty(node) {
			a.recordLatency(linearizableCalls, time.Since(began))
		}
		a.recordStep(ticketBucket, atNode(node, r.err()))
	}
}

// recordTicket checks that a ticket is unique, and above the tickets that preceded its call.
func (a *ticketApp) recordTicket(r callResult, floor int64) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.increments.record(r, 1)
	if r.err() != nil {
		return
	}

	ticket, err := strconv.ParseInt(r.Text, 10, 64)
	switch {
	case err != nil || ticket <= floor:
		a.recordViolation("a ticket is %s %q, although ticket %d was issued before", r.Outcome, r.Text, floor)
	case a.issued[ticket]:
		a.recordViolation("ticket %d was issued twice", ticket)
	}

	a.issued[ticket] = true
	a.highest = max(a.highest, ticket)
}

// audit compares the key with the increments. The load must have ended.
func (a *ticketApp) audit(ctx context.Context) error {
	v, err := a.client.Get(ctx, ticketBucket, ticketKey, nil)
	if err != nil {
		return err
	}

	count, err := strconv.ParseInt(string(v.Data), 10, 64)
	if err != nil || count < a.highest || !a.increments.allows(count) {
		a.recordViolation("the busy key is %q, but its increments were %+v, and the highest ticket is %d",
			v.Data, a.increments, a.highest)
	}

	a.Note("the busy key is %d, after %d acknowledged increments and %d with an unknown outcome",
		count, a.increments.acknowledged, a.increments.unknown)
	return nil
}
