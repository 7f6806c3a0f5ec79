// Package uring makes durable writes to a file without a blocking system call, by io_uring.
//
// While a thread is in a system call, Go's monitor thread wakes every 20 µs to see whether it
// should hand the processor to another. A log that is synced hundreds of times a second keeps it
// at that for good. Here a thread of the kernel does the write and the sync, and the goroutine
// waits in the network poller, as it would for a socket.
//
// It needs Linux 5.12 and the permission to use io_uring, which containers often lack. So
// every caller needs another way as well.
package uring
