// Package wire implements the framing protocol between two Starling nodes. It multiplexes calls
// with deadlines over one TCP connection. Payloads are opaque to this package; package rpc encodes
// the messages.
//
// # The stream
//
// The client sends its [Preface], and the server responds with its own. Both check the magic, the
// version range and the cluster ID, and close the connection on a mismatch. The client's preface
// also names the node that it expects to reach, so that a node can detect that it has taken over
// the address of another cluster's member. After the prefaces, both sides send frames:
//
//	offset  0  crc32c    uint32  Castagnoli checksum of the rest of the frame
//	        4  length    uint32  payload bytes, at most MaxPayload
//	        8  id        uint64  request ID; 0 for ping, pong and goaway
//	       16  kind      uint8   request, response, error, cancel, ping, pong, goaway
//	       17  method    uint8   method number of a request
//	       18  level     uint16  congestion level of a request's sender (see package throttle)
//	       20  budget    uint32  microseconds until a request's deadline; 0 = no deadline
//	       24  clock     uint64  microseconds on the connection's clock (see clock.go)
//	       32  payload
//
// All integers are little-endian. Frames of an unknown kind are skipped.
//
// # Invariants
//
//  1. A call ends in exactly one of three ways: with a reply, with an error that guarantees
//     that the request had no effect, or with an error that wraps [ErrLost]. In the last case
//     the request may have run, may be running, or may run later.
//  2. A request that was never passed to the socket, or that the peer rejected, is never
//     reported as lost. A request that was passed to the socket is reported as rejected only if
//     the peer rejected it.
//  3. All queues are bounded. There are limits on the frames waiting to be written, the calls
//     waiting for a reply, and the number and size of running requests, both per peer and in
//     total. Requests beyond a limit are rejected. Each connection has a reserved share that
//     other connections cannot use up (see load).
//  4. A frame's declared length causes an allocation of at most firstChunkBytes until the
//     payload actually arrives.
//  5. A request whose deadline has passed is not started. Time spent in the sender's queue, on
//     the network and in the server's socket buffer counts, so a handler's deadline is never
//     later than its caller's.
//  6. A handler or caller owns the payload that it receives. The memory is never reused.
//  7. A caller never waits beyond its context or deadline, even if the socket blocks.
//  8. [Server.Serve] and [Pool.Close] return only after all their goroutines have exited. A
//     reply that is still deferred at that point is dropped.
//
// # Liveness
//
// Each side sends a ping after reading nothing for PingInterval. It closes the connection after
// reading nothing for LivenessTimeout, or when a write has made no progress for that long. Any
// received bytes reset the timer, so a large frame on a slow link is not mistaken for a dead peer.
// Above 128 connections both intervals grow in proportion to the number of connections, to limit
// the cost of pings in a large cluster.
//
// While calls are pending, the client is in busy mode and uses the shorter intervals
// BusyPingInterval and BusyLivenessTimeout. A peer with a slow handler is not declared dead,
// because its reader goroutine responds to pings immediately. A peer that is stopped, swapped out
// or disconnected without a TCP reset is detected within BusyLivenessTimeout. A cancelled call
// keeps the connection in busy mode until data arrives from the peer. After a peer has been
// declared dead, [Pool.Get] fails immediately until a new dial succeeds. Only [Pool.Probe] waits
// for that dial.
//
// Only time during which this process was running counts, so a process that was paused does not
// declare its peers dead when it resumes (see livenessMonitor).
//
// A server that is shutting down sends goaway, rejects new requests and finishes the running ones.
// The client then opens a new connection for new calls, and closes the old one after its last
// reply.
//
// # Coalescing
//
// System calls dominate the cost of a small call, so writes are batched. Senders add frames to a
// queue, and the first sender starts a flusher goroutine. The flusher yields the processor so that
// other senders can queue their frames, and then writes all queued frames with one system call.
package wire
