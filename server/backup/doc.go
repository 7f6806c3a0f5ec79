// Package backup creates, verifies and prunes backups of a running cluster, and restores them into
// any cluster. Each operation runs as a job on one node, which reads from the other members and is
// the only node that accesses the target. docs/design/backup.md states and justifies the
// guarantees. Package archive implements the file format.
//
// # Invariants
//
//  1. The locations of a write are read in the order in which the write moves between them:
//     hints on leaving members, then other hints, then the rows of the partition's replicas.
//     Former owners are read last, and reject the read if they have dropped their replica.
//  2. Replicas of a key are merged only if they were all read under the same placement hash.
//  3. A job needs a quorum to treat a partition as fully read, or to write to it.
//  4. A restore writes under the placement hash that it read under, so it cannot undo a purge.
//     It never writes the dots that are stored in the backup.
//  5. A restore counts every key of the selected buckets exactly once in its summary. It counts a
//     key as restored or merged only after a quorum has stored the result.
//  6. Encryption keys and credentials never leave package archive.
//  7. No goroutine runs without a job or a schedule, or after [Service.Run] has returned.
//  8. A manifest has an instant only if its last pass has compared every partition with the
//     snapshots of that instant, and has read all of them from the same members.
package backup
