// Package admit implements admission control for the clients of a node. It admits only as much work
// as the cluster can finish promptly, and shares that capacity among users, and within a user among
// buckets. Other requests wait in a queue, where they delay only their own [Tenant].
//
// A front end describes a request as [Work], and calls [Ticket.Wait] before it reads the body. The
// request needs a part of each of these limits:
//
//   - The load, which is the total cost of the admitted requests. Its limit follows their latency;
//     see limiter.go.
//   - The numbers of requests and of listings.
//   - Under a memory limit, the window, which limits the memory of large requests. It uses additive
//     increase and multiplicative decrease as in TCP.
//
// The coordinator uses a [Hold] to report the rows that it actually has in memory. Holds count
// against the window until the slowest replica has responded, so a slow replica throttles admission
// before its queues overflow. Holds also have a hard limit, which protects the node when rows are
// suddenly much larger than the estimate. [Buffers] limit the values that the front ends hold, and
// a [Pool] limits waits and feeds. A [Client] tracks a request while it waits for its client.
//
// # Invariants
//
//  1. Only Ticket.Wait blocks, and only for a bounded time. It is never called with a lock held or
//     for a request from another node, so nodes cannot deadlock.
//  2. A tenant that is alone may use all of every limit.
//  3. Once a limit is reached, only a tenant within its share gets more. It takes that from a
//     reserve of an eighth of the limit. The load needs no memory, so only the shares bound it.
//  4. Free capacity goes to the user with the least load, and then to that user's bucket with the
//     least load. The request is admitted regardless of its size.
//  5. The controller has an account only for a tenant with a request in progress.
//  6. A request is evicted only while it waits for its client, and only if a limit has been
//     reached. Stalled requests cannot keep more than half of a user's share from other users, and
//     slow ones no more than the share; see evict.go.
//
// The coordinator may use a nil *Controller, which tracks no memory.
package admit
