// Package admit is the admission control of a node that has a memory limit. It admits only as many
// large requests as the node can finish in time, so that overload lengthens a queue instead of
// making admitted requests fail half-way.
//
// A front end estimates what a request will cost and calls [Ticket.Wait] before it reads the body.
// The size of a stored row is unknown until the row has been read, so the estimate uses the mean
// size of recent rows ([Controller.RowBytes]). Requests wait in order of arrival until the bytes in
// use are below the window. The window follows the latency of admitted requests, with additive
// increase and multiplicative decrease as in TCP, because the disk or the CPU often cannot serve
// as many requests as would fit into memory.
//
// The coordinator reports the rows that it really holds as a [Hold]. Holds count against the
// window, and last until the slowest replica has responded, so a slow replica slows admission
// down before its queues overflow. Holds also have a hard limit of their own, which protects the
// node when rows are suddenly much larger than the estimate.
//
// # Invariants
//
//  1. Only Ticket.Wait blocks, and for a bounded time. It is never called with a lock held, and
//     never for a request of another node, so nodes cannot wait for each other's memory.
//  2. A request of any size is admitted when its turn comes.
//  3. Small requests and small rows take no lock and never wait. The limit on the number of
//     requests bounds their memory.
//
// A nil *Controller admits everything and counts nothing.
package admit
