package sim

import (
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"starling/tools/check/clients"
	"starling/tools/check/scenario"
)

// startBulkClients starts the scenario's clients that send batches and pipelines until the time end. The
// returned function reads the keys of the pipelines, and must be called once the cluster has healed.
func (r *run) startBulkClients(all *sync.WaitGroup, end time.Duration) (finish func()) {
	for _, users := range r.s.BatchUsers() {
		all.Go(func() { r.ledger.RunBatches(r.t.Context(), users, end, r.anyNode) })
	}
	if r.s.Pipelines == 0 {
		return func() {}
	}
	p := &clients.Pipelines{
		Recorder: r.Recorder, RolledBack: r.rolledBack.Load, Keys: r.s.Keys,
		Dial: func() (net.Conn, error) { return r.DialRedis(r.anyNode()) },
	}
	for i := range r.s.Pipelines {
		all.Go(func() { p.Run(r.t.Context(), rand.New(rand.NewPCG(r.s.Seed, uint64(2000+i))), end) })
	}
	return func() { r.eventually("the keys of bucket "+scenario.Redis+" are read", p.ReadAll) }
}
