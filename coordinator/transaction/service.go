// Package transaction changes or reads several keys of linearizable buckets at one instant. Any
// node coordinates, and keeps no state that the transaction's outcome depends on. Package register
// applies the steps, and docs/design/transactions.md has the protocol and its reasons.
//
// run.go commits a transaction, and read.go reads keys without writing. token.go remembers the
// idempotency keys that callers have chosen. recover.go finishes the attempts of other
// coordinators, and forget.go removes commit records. turns.go orders the requests of one node, and
// holdback.go lets a read take a turn on all nodes.
//
// # Invariants
//
//  1. The anchor depends only on the request, so all attempts of a call meet in its history.
//  2. An attempt sends its commit only after it has an intent on every other key.
//  3. An intent is discarded only if no commit of its attempt was sent, if the only one has failed,
//     or if the anchor has barred the attempt.
//  4. A commit record is removed only after all intents that it lists are gone.
//  5. An attempt that holds an intent never waits for an older attempt.
//
// The design follows Percolator (Peng and Dabek, OSDI 2010), whose primary is our anchor.
package transaction

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/store/codec"
	"starling/store/datatype/register"
	"starling/store/object"
)

// MaxKeys is the largest number of keys in a transaction. The record of its commit also has room
// for a token.
const MaxKeys = 1000

// ErrUnresolved means that a transaction has taken effect, but an index may not show it yet.
var ErrUnresolved = errors.New("coordinator: the transaction was applied, but one of its keys is unavailable")

// Options configures a [Service].
type Options struct {
	// Decide is [paxos.Service.Decide].
	Decide func(context.Context, paxos.Request) (paxos.Decision, error)
	// Enable returns nil once the cluster map requires the feature of transactions. It is called
	// before each transaction that may leave an intent.
	Enable func() error
}

// A Service coordinates transactions. The caller must keep [Service.Run] running.
type Service struct {
	*route.Router
	opts     Options
	finished finishedAttempts
	turns    *turnTable
	// running has the IDs of this node's attempts that may still resolve their intents.
	running sync.Map

	results, restarts, recoveries *prometheus.CounterVec
}

// New returns a service whose background work runs in the tasks of r.
func New(r *route.Router, o Options) *Service {
	counter := func(name, help, label string, values ...string) *prometheus.CounterVec {
		opts := prometheus.CounterOpts{Name: name, Help: help}
		vec := promauto.With(r.Options.Metrics).NewCounterVec(opts, []string{label})
		for _, v := range values {
			vec.WithLabelValues(v)
		}
		return vec
	}

	s := &Service{Router: r, opts: o, finished: newFinishedAttempts(), turns: newTurnTable()}
	s.results = counter("starling_transactions_total",
		"Transactions that this node coordinated, by result: committed, repeated, refused by a condition, read, or "+
			"failed. They include Redis commands with several keys, and linearizable writes with an idempotency "+
			"key that the caller chose.",
		"result", "committed", "repeated", "refused", "read", "failed")
	s.restarts = counter("starling_transaction_restarts_total",
		"Attempts at a transaction that started again, because they yielded to an older one or were aborted.",
		"reason", "yielded", "aborted")
	s.recoveries = counter("starling_transaction_recoveries_total",
		"Times that this node asked for the outcome of an attempt whose coordinator had not finished it, by outcome.",
		"outcome", "committed", "aborted")
	return s
}

// The RPC methods of this package.
var (
	isRunningMethod = rpc.NewMethod(72, "attempt_is_running", rpc.Interactive,
		rpc.Message(func(c *codec.Codec, id *uint64) { c.Fixed(1, id) }),
		rpc.Message(func(c *codec.Codec, isRunning *bool) { c.Flag(1, isRunning) }))
	drainMethod = rpc.NewMethod(73, "finish_transactions", rpc.Bulk,
		rpc.Message(func(c *codec.Codec, bucket *string) { c.Text(1, bucket, codec.MaxName) }), rpc.None)
)

// Handlers returns the RPC handlers that serve other nodes.
func (s *Service) Handlers() []rpc.Handler {
	return []rpc.Handler{
		isRunningMethod.Handle(s.handleIsRunning),
		drainMethod.Handle(s.handleDrain),
		holdBackMethod.Handle(s.handleHoldBack),
	}
}

func refOf(k register.Key) object.Ref { return object.Ref{Bucket: k.Bucket, Key: k.Name} }

// maxConcurrentSteps limits the steps or reads that one transaction has in progress.
const maxConcurrentSteps = 64

// forEach calls do concurrently for the indexes below n, and returns the first error. It starts no
// further call after an error, but lets the others finish. Canceling a step could let it arrive
// after the step that undoes it.
func (s *Service) forEach(n int, do func(i int) error) error {
	var next atomic.Int64
	var failure atomic.Pointer[error]
	work := func() {
		for i := int(next.Add(1)) - 1; i < n && failure.Load() == nil; i = int(next.Add(1)) - 1 {
			if err := do(i); err != nil {
				failure.CompareAndSwap(nil, &err)
			}
		}
	}

	var helpers sync.WaitGroup
	for range min(n, s.Options.Admission.Parallelism(maxConcurrentSteps)) - 1 {
		helpers.Add(1)
		s.Tasks.Spawn(func() {
			defer helpers.Done()
			work()
		})
	}
	work()
	helpers.Wait()

	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}
