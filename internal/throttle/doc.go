// Package throttle lets background work use the capacity that clients leave free, and slows the
// work down when their latency rises.
//
// A node measures a pressure from 0 (no delay) to 1 (saturated); see [Congestion]. Each kind of
// background work has a [Class], which maps the pressure to the fraction of full speed at which the
// work may run. That share is applied either to a rate in bytes per second, which a [Limiter]
// enforces, or to running time, through [Class.PauseAfter].
//
// # Invariants
//
//  1. The rate never exceeds the configured limit. It never falls below the floor of its class,
//     so the work finishes even on a node that is always busy.
//  2. In any interval T, a Limiter admits at most rate × (T + [Burst]) bytes plus one message.
//  3. A Limiter serves its callers in FIFO order.
package throttle
