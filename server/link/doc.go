// Package link replicates buckets between two clusters, which are called sites. Each site follows
// the other's change feed over HTTP, fetches the objects that it lacks, and merges them into its
// own replicas. The package also carries the requests with which the sites agree on purging a
// tombstone. docs/design/links.md has the safety argument. Section 4.6 of the Dynamo paper
// (DeCandia et al., 2007) stretches one ring over several data centers instead.
//
// # Guarantees
//
//   - Once writes stop and the link is up, both sites hold equal objects, apart from those that one
//     of them has already purged or pruned.
//   - No client request waits for the other site.
//   - A link's credential gives access to nothing but the peer operations of that link.
//
// # Invariants
//
//  1. An object is merged only under a view that this node held before it checked the link and
//     requested the object. Objects from the feed are only compared.
//  2. An object is sent only from a stable read that began after its request had been
//     authenticated.
//  3. A cursor is adopted only after all keys that precede it are on a majority of this site's
//     owners. It is used only while this site has lost no further data.
//  4. No object is skipped. A shard stops at an object that it cannot merge, and reports the error.
//  5. Two buckets are paired only if at least one of them has never had a link before. If one
//     bucket has had a link, the other must be empty. If either was restored from the backup of
//     another bucket, one of the two must be empty.
//  6. Safety does not depend on which node pulls a shard, or on how many do.
//  7. A member that has confirmed a pause neither merges nor sends objects until the link is
//     resumed.
package link
