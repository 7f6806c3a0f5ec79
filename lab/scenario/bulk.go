package scenario

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Buckets of the clients that send many operations together.
const (
	// Batched is the bucket of the generated [Scenario.Batches] that do not increment counters.
	Batched = "batched"
	// Redis is the bucket of Redis database 0, which the clients of [Scenario.Pipelines] use.
	Redis = "redis"
	// Scripts is the linearizable bucket of the clients of [Scenario.Scripts], and the prefix of
	// their keys.
	Scripts = "scripts"
	// Accounts and Orders are the linearizable buckets of the clients of [Scenario.Transactions].
	// Accounts is also the prefix of their keys.
	Accounts, Orders = "accounts", "orders"
)

// batchUsers is the number of operations in a batch, and batchKeys is the number of their keys.
// Some operations of a batch therefore write the same key.
const batchUsers, batchKeys = 6, 4

// BatchUsers returns the users of each of the scenario's Batches. Each user adds one call to every
// batch.
func (s Scenario) BatchUsers() (batches [][]*User) {
	for i, c := range s.Batches {
		var users []*User
		for k := range batchUsers {
			u := s.newUser(c, fmt.Sprintf("batch%d.%d", i+1, k+1), uint64(1000+i*batchUsers+k))
			u.keySuffix = fmt.Sprint("-", k%batchKeys)
			users = append(users, u)
		}
		batches = append(batches, users)
	}

	return batches
}

// generateBulk adds batches and pipelines to a third of the scenarios.
func (s *Scenario) generateBulk(rng *rand.Rand) {
	if rng.IntN(3) > 0 {
		return
	}

	level := pick(rng, append(s.levels(), s.levels()[0])...)
	every := pick(rng, 250*ms, time.Second/2)
	for _, w := range []Workload{pick(rng, Own, Plain, Expire), pick(rng, Careful, Plain), Audit} {
		s.Batches = append(s.Batches, Client{w, level, Batched, every})
	}

	if i := slices.IndexFunc(s.Clients, func(c Client) bool { return c.Workload == Count }); i >= 0 {
		s.Batches = append(s.Batches, Client{Count, s.Clients[i].Level, Counters, every})
	}
	s.Pipelines = 2
}
