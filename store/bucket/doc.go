// Package bucket implements the bucket registry, which records the properties of each bucket and
// which of its incarnations have been dropped. The package does no I/O. Nodes can merge their
// registries in any order and reach the same result.
//
// Dropping a bucket starts a new, empty incarnation with the same name. Each incarnation stores its
// objects under a distinct name, so an object that arrives late, for example from a node that was
// down, is recognized as belonging to a dropped incarnation.
//
// If a drop and a declaration are concurrent, the drop wins, because records are ordered by
// incarnation first. Within an incarnation, the greater record supplies the mode and the [Link].
// Every other property has its own version, so concurrent changes to different properties all hold.
//
// # Requirements
//
//   - A node that changes the registry must start from its latest registry, create the new record
//     with [Registry.Declare] or [Registry.Drop], and persist the result before sending it to other
//     nodes. [CheckTransition] verifies part of this.
//   - A record with a new incarnation must be [Prepared] on a majority of the owners of every
//     partition before it is added to a registry.
//   - Writer IDs must be unique: two nodes never change records under the same ID.
//   - A registry must not be modified once it is shared.
//   - A bucket's record may be removed only as described at [Registry.Purge].
//
// # Invariants
//
//  1. Until a bucket is purged, its incarnation never decreases. Neither does the version of any
//     property within an incarnation.
//  2. [Merge] is idempotent, commutative and associative. For each name, it keeps the greater of
//     two records under a total order, except for records that one side has purged. Within an
//     incarnation, it also keeps the latest value of each property and of [Record.FeedRestart],
//     whichever record holds it. The merged properties are always a valid combination.
//  3. [StoredName] is injective, and [ParseStoredName] is its inverse.
//  4. A record is removed only when no node holds or would accept data for the bucket, because old
//     objects could otherwise reappear. A removed record never returns.
//  5. The encoding is canonical: equal registries encode to equal bytes. [Decode] accepts no other
//     bytes, never panics, and returns only registries that pass [Registry.Validate].
//  6. Unknown record fields are preserved, merged and encoded with their record. A declaration
//     keeps them, and a drop discards them.
//  7. Everything that input can grow is bounded by one of the Max constants. Registries that are
//     each within [MaxRecords] can be merged as long as the result has at most [MaxMerged] records,
//     so that the two sides of a network partition can always merge again.
package bucket
