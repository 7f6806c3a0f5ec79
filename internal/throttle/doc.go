// Package throttle makes background work yield to the requests of clients.
//
// A node measures its load as a pressure from 0 (idle) to 1 (saturated); see [Demand]. Each kind of
// background work has a [Class], which turns the pressure into the share that the work may keep.
// The share applies to a rate in bytes per second, which a [Limiter] enforces, or to time, through
// [Class.Rest].
//
// # Invariants
//
//  1. A rate under pressure is at most the configured limit. It never falls below the floor of its
//     class, so the work also finishes on a node that is always busy.
//  2. Within any time T, a Limiter admits at most rate × (T + [Burst]) bytes and one more message.
//  3. A Limiter serves its callers in the order of their arrival.
package throttle
