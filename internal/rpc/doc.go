// Package rpc carries requests between the nodes of a cluster over their own wire
// protocol. It knows no message: what is asked, and how it is described, belongs to the
// package that asks.
//
//	var readMethod = rpc.NewMethod(3, "read", rpc.Interactive, rpc.Message(codeReadRequest), rpc.Message(codeReadReply))
//
//	reply, err := readMethod.Call(ctx, peers, to, request)                // on one node
//	transport.SetHandlers(readMethod.Handle(func(ctx context.Context, q ReadRequest) (ReadReply, error) { … })) // on the other
//
// The frames, deadlines, bounds and connections are those of the internal package wire,
// whose comment has the layout and its invariants.
//
// # Guarantees
//
//   - [Transport] keeps one connection to each address for requests that somebody waits
//     for, and one for bulk, so that a page never delays a quorum ([Class]).
//   - Calls to a peer that hangs end within BusyDeadAfter, and those after them fail at
//     once until it can be dialled again. Only [Ping] waits for that.
//   - [Transport.Serve] may listen before the node can serve: what has no handler yet
//     answers [ErrNotReady].
//
// # Requirements
//
//   - A cluster ID that, once set, stays ([Transport.SetCluster]).
//   - Handlers that end when their context does.
//   - Objects and slices in requests are not changed while a call runs, and decoded
//     objects, which share memory with the frame they came in, are not changed at all.
//   - Methods and errors are declared when packages are initialized.
//
// # Invariants
//
//  1. The error of a call wraps [ErrUnknown] if and only if the request may have had an
//     effect. Everything else had none. What the peer itself answers says which
//     ([RemoteError]); a [Detail] says it itself, whatever it wraps.
//  2. errors.Is finds the same sentinel on the caller's side that the handler wrapped on
//     its own, if that is registered ([RegisterErrors]).
//  3. A node without a cluster, on either side, gets no further than a [Greeting]; nodes
//     of two clusters get no further than the preface.
//  4. A request for a node goes to that node or to none: an address that another node has
//     taken over is [ErrUnreachable].
//  5. Messages are canonical: fields in ascending order, zero values left out, shortest
//     integers. A decoder refuses anything else, skips fields that it does not know (they
//     can only come last) and allocates no more than a small multiple of what it reads, if
//     each element of a list insists on something. Golden files beside the packages hold
//     the bytes of every message.
//  6. A handler's panic is one failed request, not a failed node.
//  7. A node that stops answers what it runs and refuses the rest: none of its callers is
//     left with [ErrUnknown], as long as what runs ends within DrainTimeout.
//
// # Versions
//
// A field is never given another meaning, and no number of a method or an error is given
// anew. A message that an older node must not misread waits for a feature (state.Features).
// A change of the framing raises wire.MaxVersion; MinVersion follows a release later, so that
// a cluster can be upgraded node by node.
package rpc
