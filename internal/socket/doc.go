// Package socket creates a node's TCP connections. They behave like connections from package net,
// but use less CPU time on Linux.
//
// The Go runtime assumes that any system call may block. It wakes its monitor thread, which hands
// the processor to another thread if the call takes more than about 20 µs. Calls on these sockets
// never block, but a write often takes that long, and the handoffs cost more than they save. Small
// reads and writes therefore bypass the scheduler. The network poller still handles waiting,
// deadlines and closing.
package socket
