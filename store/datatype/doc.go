// Package datatype defines the operations on a key and the modes of buckets. It is pure: it uses no
// goroutine, clock, randomness or I/O.
//
// A write is an [Op]. The [Type] of the key's bucket defines how the operation must be coordinated
// ([Type.Plan]), how it is applied at the replica that assigns its dot ([Type.Apply]), and how a
// read resolves the key's siblings ([Type.Read]). To add a mode, implement Type and call
// [Register].
//
// Types take no part in replication. Reads, read repair, hints, anti-entropy and transfers all
// merge objects with [object.Merge]. Read is a function of the object and the time, so replicas
// that hold the same object show the same value, whatever the order of their merges. Section 4.4 of
// the Dynamo paper (DeCandia et al., SOSP 2007) describes this way of resolving conflicts.
//
// # The modes
//
//   - siblings: a read returns all live values, and the client resolves them.
//   - lww: the sibling with the latest timestamp wins, even if it is deleted or expired, and the
//     greater dot breaks ties. A put is timestamped after everything that its replica holds. The
//     values that it overwrites are kept for [PreviousRetention], unless its context covers them.
//   - max, min: a read returns the join of all live values that fit the mode. A
//     put folds the values that its context does not cover into its own value and supersedes them.
//     It replaces the values that its context covers, so a value can be corrected. A folded value
//     lives as long as its longest-lived part.
//   - counter: a read returns the sum of the increments that no delete has seen.
//   - map: a JSON object whose fields are plain values, sets, counters or objects. A write removes
//     what it has seen, and nothing else. docs/design/maps.md describes the design.
//   - redis: see package crdt, which has its own rules. A put is a SET.
//
// A merged value expires as a whole. An expired part stays visible while a live part overlaps it in
// time, directly or through other parts (see foldstate.go). So without writes a value stays
// unchanged until it becomes absent, and a part that expired before the others were written does
// not reappear. A put records since when the key has been alive ([object.Sibling.SinceMS]), so a
// chain of renewals counts as one lifetime. An expired value that no such lifetime reaches has
// lapsed. It becomes visible again if a write arrives that renewed the key in time. The store
// therefore keeps it until the purge, a reader's context does not remove it, and a put moves it
// into its history. Maps and counters follow the same rule within their state; see lifetime.go.
//
// Values that do not fit, because they predate the bucket's mode, remain as siblings next to the
// merged value until a put covers them.
//
// Numbers are compared exactly, regardless of notation, so 1, 1.0 and 1e0 are equal. A joined value
// has one canonical text.
//
// # Requirements
//
//   - Apply must run under the key's lock (store.Store.Update), with the dot of an actor that has
//     all of its own writes to the key. The sequence number must be a multiple of version.SeqStep.
//   - A put with a context must be applied at a replica that has, or is first given, the versions
//     that the context covers. Otherwise, in mode lww, the put's timestamp may be earlier than one
//     that the client saw, and a third value that had already lost may beat it.
//   - The context returned to a client must come from [Update.Result] or [Reply], not from
//     [object.Object.ReplyContext].
//
// # Invariants
//
//  1. Read and Apply do not modify their arguments. The sibling that Apply
//     returns shares no memory with the object's values.
//  2. Beyond what its context covers, a put supersedes only siblings that it
//     folded in, and invisible siblings that its mode no longer keeps.
//  3. A value that fits leaves a join only through a put or delete by a client
//     that had read a value containing it, or had written it. A client that
//     corrects a value during concurrent additions may have to repeat the
//     correction, because a value folded elsewhere in the meantime brings it back.
//  4. Two attempts at one put may hold different values, because each replica
//     folds in its own siblings. All attempts take part in joins. Only attempts
//     with equal values are deduplicated for readers.
//  5. Joins are idempotent, commutative and associative. Apart from sorting,
//     parsing takes time and memory linear in the length of the value.
//  6. The join of valid values is valid. A put whose result would exceed the
//     limits is rejected.
//
// # Maps and counters
//
// Both modes store the same state-based CRDT. Any node may apply a write, so a retried operation
// may be applied several times. Each application is a run. A majority of the owners is needed only
// to forget an operation's ID. docs/design/maps.md has the safety argument for these invariants:
//
//  1. A removal takes away the entries and increments that its writer has seen, and the other runs
//     of the same operations (mapremove.go, tally.go). If settling has made that impossible, the
//     removal fails (losers.go).
//  2. While the log notes all runs of an operation, the operation counts once (notes.go).
//  3. A run is folded into a sum only after a majority of the owners has recorded whether it
//     counts. A later run of the same operation therefore loses when it is settled (settle.go).
//  4. Whatever holds an unsettled ID, such as a removed increment, comes with a note in the log.
//  5. Expiry hides data, and only [DropGarbage] and the purge of the key remove it (lifetime.go).
//  6. Only a share's actor extends the share. Until [DropGarbage], only that actor drops it.
package datatype
