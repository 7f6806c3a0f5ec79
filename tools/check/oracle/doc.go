// Package oracle judges what the clients of a cluster saw. It is pure, and imports nothing
// of Starling: it knows neither dots nor vectors, only which answer each writer had seen.
//
// Every put writes a value of its own, the ID of its [Call], so a read names the writes
// that it shows. For each read the oracle works out the acknowledged writes that it owes:
//
//   - a strict read, every strict write that was acknowledged before it began;
//   - a read with a context, the writes that its session has made or seen;
//   - a final read, all of them.
//
// A value that is owed must be shown, unless it may have been replaced by a chain of writes
// that ends in a value that is shown, a delete or an expiry. A value that an owed write
// surely replaced must not be. Between "may" and "surely" lies what docs/design/consistency.md
// leaves open; each such case is a named function in check.go.
package oracle
