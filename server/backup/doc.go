// Package backup takes backups of a running cluster, verifies and prunes them, and restores them
// into any cluster. Each of these is a job of one node, which reads from the members and alone
// talks to the target. docs/backup.md has the guarantees and the argument for them; package
// archive has the files.
//
// # Invariants
//
//  1. The places that may hold a write are read in the order in which it moves: hints at members
//     that leave, other hints, the rows of those who keep the partition. Former owners come last,
//     and refuse if they have dropped their copy.
//  2. Copies of a key are merged only if all were read under one placement stamp.
//  3. Nothing is concluded about a partition, or written to it, without a quorum.
//  4. A restore writes under the stamp that it read under, so it undoes no purge; and it writes no
//     dot of the backup.
//  5. Neither a key nor a credential leaves package archive.
//  6. Without a job or a schedule nothing runs, and nothing after [Service.Run] has returned.
package backup
