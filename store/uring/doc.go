// Package uring uses io_uring to make durable writes to a file without a blocking system call.
//
// While a thread is in a system call, the Go runtime's monitor thread wakes every 20 µs to check
// whether it should hand the processor to another thread. A log that is synced hundreds of times
// per second keeps the monitor thread permanently busy. With io_uring, a kernel thread performs the
// write and the sync, and the goroutine waits in the network poller as it would for a socket.
//
// The package requires Linux 5.12 or later and permission to use io_uring, which containers often
// lack. Callers must therefore provide a fallback.
package uring
