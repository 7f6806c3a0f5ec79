// Package resp serves the Redis protocol, RESP2 and RESP3. Like package httpapi it is an adapter
// over the coordinator, and shares that package's limits. Each database is a bucket with
// conflicts=redis, or several that share its keys by prefix. Package crdt defines what the
// commands do to a key, and docs/redis.md describes the whole for users.
//
// # Invariants
//
//  1. A command touches only the keys that its row in the table of commands declares, and
//     only in the ways declared there. The guard is asked about all of that before it runs,
//     and again for each page of a listing. No verdict is kept.
//  2. A connection's commands run one at a time, in order, and each gets one reply.
//  3. A write that may have been applied fails with UNCERTAIN, which no client retries.
//     Any other error means that nothing was written.
//  4. Nothing runs between a refused MULTI and its EXEC, and no key is touched after a
//     refused SELECT: clients send those commands without waiting for the refusal.
//  5. Memory is bounded before it is allocated: per command, and for all of them together.
//
// The last is why the package reads the protocol itself: tidwall/redcon buffers a whole
// command before its caller can refuse it, and has no RESP3.
package resp
