// Package importer copies the keys of another store into a cluster, and reports the outcome for
// every key ([Copy]). It also writes the keys of an export back to a bucket ([Replacer]).
//
// It reads each key before writing it, and sends only the writes needed to make the cluster match
// the source. After an interruption it can therefore be run again, and a dry run afterwards
// verifies it.
//
// # Guarantees
//
//  1. When [Copy] returns nil, each record is either in the cluster or has a note with the reason.
//  2. Running an import again creates no duplicates. Siblings are written with the context of the
//     read, so they replace the existing values but not each other. A counter is incremented by its
//     difference from a read of all its owners, which includes the increments of an interrupted
//     run.
//  3. A dry run only reads.
//  4. The conflict mode of a bucket that is declared or contains keys is never changed, and no two
//     parts of a source share a bucket.
//  5. An existing index is never changed or dropped, and an existing table keeps its definition.
//  6. With KeepValues, a value that a read has returned is never replaced.
//
// # Requirements
//
// Only one import may write to a bucket at a time. Two concurrent imports could both add to a
// counter, although a third run would correct the value.
package importer
