// Package memory keeps the process within its memory limit.
//
// The first line of defence is the budget in package config, which bounds the caches and the
// requests in progress. That budget cannot cover everything, because a node does not know how large
// a stored value is until it has read it: a few hundred small requests can each load several MiB.
//
// A [Guard] is the second line. It gives the Go runtime a soft limit, so that garbage is collected
// before the process reaches the hard limit. It also reports when the memory that survived the last
// collection approaches the soft limit. The node then rejects new requests and delays reads from its
// store until the requests in progress have finished.
package memory
