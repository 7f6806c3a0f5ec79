// Package memory keeps the process within its memory limit.
//
// The first line of defence is the budget in package config, which bounds the caches and the
// requests in progress, and which package admit enforces for large values.
//
// A [Guard] is the last resort. It gives the Go runtime a soft limit, so that garbage is collected
// before the process reaches the hard limit. It also reports when the memory that survived the last
// collection approaches the soft limit. The node then rejects new requests until those in progress
// have finished.
package memory
