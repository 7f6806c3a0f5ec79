package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"starling/lab/clients"
	"starling/tools/check/linear"
)

// startBulkClients starts the scenario's clients that send batches and Redis commands until the
// time end. The returned function reads the keys of the pipelines, and must be called once the
// cluster has healed.
func (r *run) startBulkClients(all *sync.WaitGroup, end time.Duration) (finish func()) {
	for _, users := range r.s.BatchUsers() {
		all.Go(func() { r.ledger.RunBatches(r.t.Context(), users, end, r.anyNode) })
	}

	for i := range r.s.Pipelines {
		rng := rand.New(rand.NewPCG(r.s.Seed, uint64(4000+i)))
		all.Go(func() { r.ledger.RunSets(r.t.Context(), rng, end, r.anyNode, r.DialRedis) })
	}

	finishPlain := r.startPipelines(all, end, r.s.Pipelines, false)
	finishScripts := r.startPipelines(all, end, r.s.Scripts, true)
	checkEdits := r.startEdits(all, end)
	finishTransactions := r.startTransactions(all, end)
	return func() {
		finishTransactions()
		finishPlain()
		finishScripts()
		checkEdits()
	}
}

// startEdits starts a client of conditional edits for each client of scripts.
func (r *run) startEdits(all *sync.WaitGroup, end time.Duration) (check func()) {
	edits := &linear.Edits{Options: linear.Options{
		Recorder:    r.Recorder,
		HTTP:        r.http,
		Keys:        r.s.Keys,
		NeedsStamps: r.s.HistoryLimit > 0,
		AnyNode:     func() string { return r.URL(r.anyNode()) },
	}}

	for i := range r.s.Scripts {
		all.Go(func() {
			ctx, cancel := context.WithTimeout(r.t.Context(), end-r.now())
			defer cancel()
			edits.Run(ctx, rand.New(rand.NewPCG(r.s.Seed, uint64(3000+i))))
		})
	}

	return func() {
		for _, v := range edits.Check() {
			r.Violatef(v.Rule, "%s", v.Text)
		}
	}
}

func (r *run) startPipelines(all *sync.WaitGroup, end time.Duration, count int, useScripts bool) (finish func()) {
	if count == 0 {
		return func() {}
	}

	p := &clients.Pipelines{
		Recorder:   r.Recorder,
		RolledBack: r.rolledBack.Load,
		Keys:       r.s.Keys,
		UseScripts: useScripts,
		Dial:       func() (net.Conn, error) { return r.DialRedis(r.anyNode()) },
	}

	for i := range count {
		all.Go(func() { p.Run(r.t.Context(), rand.New(rand.NewPCG(r.s.Seed, uint64(2000+i))), end) })
	}
	return func() { r.eventually("the keys of the Redis clients are read", p.ReadAll) }
}
