// Package importer copies the keys of another store into a cluster, and accounts for every one.
//
// It reads each key before it writes it, and sends only what makes the cluster equal to the source.
// So a copy keeps no state: after an interruption it is simply run again, and a dry run after
// the end verifies it.
//
// # Guarantees
//
//  1. When [Copy] returns nil, each record is in the cluster or has a note that says why not.
//  2. Running it again doubles nothing. Siblings are put with the context of the read, so they
//     replace what was there and not each other. A counter is given the difference to a read of
//     all its owners, which includes the increments of a run that failed halfway.
//  3. A dry run only reads.
//  4. No bucket that is declared or holds keys gets another mode, and no two parts of a source
//     share a bucket.
//
// # Requirements
//
// Only one copy writes to a bucket at a time. Two could both add to a counter, which a third
// would correct.
package importer
