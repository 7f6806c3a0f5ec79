// Package memory keeps the process within its memory limit.
//
// Memory use is primarily limited by the budget in package config, which sizes the caches and
// limits in-flight requests. Package admit enforces that budget for large values.
//
// A [Guard] is the last resort. It sets a soft limit in the Go runtime, so that garbage is
// collected before the process reaches the hard limit. It also reports when the live heap
// approaches the soft limit. The node then rejects new requests until in-flight requests have
// finished.
//
// [SizeHeadroom] keeps the garbage collector from doubling the memory of memtables and caches.
//
// An [IdleCollector] keeps the heap of a mostly idle process small, with or without a limit.
package memory
