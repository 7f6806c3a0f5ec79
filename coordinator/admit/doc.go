// Package admit implements admission control for a node with a memory limit. It admits only as many
// large requests as the node can finish in time, so that under overload requests wait in a queue
// instead of failing partway through.
//
// A front end estimates the memory that a request needs and calls [Ticket.Wait] before it reads the
// body. The size of a stored row is unknown until the row has been read, so the estimate uses the
// mean size of recent rows ([Controller.RowBytes]). Requests wait in FIFO order until the bytes in
// use fall below a limit, called the window. The window adapts to the latency of admitted requests,
// using additive increase and multiplicative decrease as in TCP, because the disk or the CPU often
// saturates before memory does.
//
// The coordinator uses a [Hold] to report the rows that it actually has in memory. Holds count
// against the window until the slowest replica has responded, so a slow replica throttles admission
// before its queues overflow. Holds also have a separate hard limit, which protects the node when
// rows are suddenly much larger than the estimate. A read's own rows do not count towards that
// limit, so concurrent reads can together exceed it by the rows of one read.
//
// # Invariants
//
//  1. Only Ticket.Wait blocks, and only for a bounded time. It is never called with a lock
//     held or for a request from another node, so nodes cannot deadlock waiting for memory.
//  2. A request is admitted when it reaches the front of the queue, regardless of its size.
//  3. Small requests and small rows take no lock and never wait. Their memory is bounded by
//     the limit on the number of requests.
//
// A nil *Controller admits every request and tracks no memory.
package admit
