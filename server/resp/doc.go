// Package resp serves the Redis protocol, in versions RESP2 and RESP3. Like package httpapi, it is
// an adapter over the coordinator, and the two share the node's limits. Each Redis database maps to
// a bucket with conflicts=redis, or to several buckets selected by key prefix. Package redisvalue
// defines the effect of commands on a key, and docs/build/redis.md is the user documentation.
//
// # Invariants
//
//   - A command accesses only the keys that its entry in the command table declares, and only in
//     the declared ways. The guard authorizes all of these accesses before the command runs, and
//     again for each page of a listing. Authorization decisions are never cached.
//   - Each command gets exactly one reply, and a connection's commands appear to run one at a
//     time, in order. Only commands on different keys run concurrently, and in a linearizable
//     bucket only if it has multi=batch; see pipeline.go.
//   - A failed write that may have been applied returns UNCERTAIN, which no client retries. Any
//     other error means that nothing was written, except for an error that a script raises.
//   - A command that Redis would run never fails with ERR, unless clients use it to detect a
//     feature. EXEC replies with an array wherever Redis would.
//   - A transaction runs only if MULTI, all its commands and each WATCH before it were accepted.
//     No key is accessed after a rejected SELECT. Clients pipeline the following commands without
//     waiting for the rejection.
//   - Scripts and transactions use the same handlers as other commands. docs/design/scripts.md
//     lists their invariants.
//   - Memory is checked against the per-command and node-wide limits before it is allocated.
//
// The last invariant is why this package has its own protocol parser. tidwall/redcon buffers a
// whole command before the caller can reject it, and does not support RESP3.
package resp
