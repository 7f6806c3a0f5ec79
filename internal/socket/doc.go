// Package socket makes the TCP connections of a node. They behave like those of package net,
// and on Linux they take less CPU time.
//
// Go treats every system call as one that may block: it wakes its monitor thread, which hands
// the processor to another thread if the call takes some 20 µs. Calls on these sockets never
// block, but a write often takes that long, and the handovers cost more than they save. So
// small reads and writes bypass the scheduler. Waiting, deadlines and closing remain the
// network poller's business.
package socket
