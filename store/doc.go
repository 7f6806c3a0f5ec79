// Package store implements a node's local storage. It keeps the objects of the node's partitions in
// a Pebble database in one directory. Reading, merging and writing a key is one atomic step, which
// also updates the Merkle leaves used by anti-entropy. An actor whose writes may have been lost
// never assigns another dot.
//
// # Components
//
// [Store] reads and writes objects. [Meta], [Hints], [Records], [Journals], [Indexes], [Meters]
// and [LostKeys] each own one other kind of data, and [Repairer] repairs damage to all of them.
// They share the engine, which owns Pebble. Locks are acquired in the order Journals.mu, stripe
// locks, Meta.mu.
//
// Journals, Indexes and Meters are followers: they learn of every change of a data row through one
// interface, and add their own rows to the same batch. See followers.go.
//
// The packages under internal know nothing of these types: [keys] defines the key space, [actors]
// assigns dots, [cache] avoids reads, [disk] guards the files, and [base] has the shared errors.
//
// # Files
//
//   - Opening and closing: store.go, options.go.
//   - Converting the directory of an earlier release: convert.go, convertread.go, convertwrite.go.
//   - The engine: engine.go, gate.go, durable.go, syncer.go, level0.go, writedelay.go,
//     loadthrottle.go.
//   - Reads and writes: read.go, write.go, bulk.go, partition.go, replaced.go, promises.go,
//     onchange.go, followers.go.
//   - Reading for backups: view.go, hashes.go, snapshot.go.
//   - Using the caches: caches.go, heap_cgo.go, heap_nocgo.go.
//   - Deleting data: purge.go, postdated.go, persist.go, expire.go, duefloor.go, bucketdrop.go.
//   - Reclaiming disk space: garbage.go, reclaim.go, flushcost.go.
//   - Metadata: meta.go.
//   - Hints: hints.go, hintrepair.go.
//   - Idempotency records: idempotency.go.
//   - Journals of change feeds: journal.go, journalset.go, journalstate.go, timers.go.
//   - Secondary indexes: indexes.go, indexentries.go, indexbuild.go, indexscan.go, indexcount.go,
//     indexlayout.go, indexstatus.go.
//   - The sizes of buckets with quotas: meters.go, measures.go, metercount.go.
//   - Finding and repairing damage: scrub.go, losses.go, damagescan.go, repair.go.
//   - Data that a repair could not recover: lostkeys.go, setaside.go, reread.go, unreadable.go.
//   - Sizes, metrics and test hooks: usage.go, metrics.go, testhook.go.
//
// # Guarantees
//
//   - A write is visible when Update, Merge or Apply returns. With [Sync] durability, it survives a
//     machine crash once its Wait has returned nil. This also applies to hints and to writes that
//     changed nothing. For registers, and for buckets with a journal, it applies under every
//     durability setting.
//   - A hint is kept until Hints.Drop deletes it, and Hints.Drop does not delete a hint that has
//     changed since its delivery. Hints never exceed their size limits: a hint that does not fit is
//     rejected.
//   - No dot is assigned twice, even across crashes, restores and copies of the directory. A new
//     dot is never covered by a version vector that the store has returned for that key, even if
//     the key has been purged since.
//   - A purge deletes exactly the requested version of an object, or nothing. If a put comes first,
//     the put is kept and the purge reports that it did not delete the key.
//   - An unreadable row is reported as an error, never as an absent key.
//   - A lasting read error is handled like a checksum mismatch. Rows that no replica can replace
//     stay on disk, and [Repairer.RereadLostKeys] restores them if the error passes.
//   - Open detects a log or manifest that is missing, replaced, damaged, or shorter than its
//     recorded position, before anything is deleted. It restores a manifest from its mirror, and
//     reports a bad log through [Store.LogLoss]. A crash or a power failure is never mistaken for
//     such a loss.
//   - [Convert] does not modify the old store until the new one is complete and durable. After a
//     crash at any point, the next call either starts over or finishes the replacement.
//   - A failed log write terminates the process (see [Options.OnFatal]), but a full disk does not.
//     On a full disk, new values fail with [ErrDiskFull] until space is available. Deletes fail
//     only below a smaller reserve, reads continue, and no restart is needed.
//   - The disk space of deleted values is reclaimed within a minute, even on an idle store or after
//     a restart, unless they are a small fraction of the surrounding data. The space of expired
//     values is reclaimed after DropExpired is called. A [Snapshot] delays both until it ends.
//   - A snapshot returns the rows of its moment, or fails with [ErrSnapshotEnded].
//
// # Requirements
//
// Callers must ensure the following:
//
//   - Each Ref names the partition that its key hashes to. Objects passed to or returned by the
//     store are not modified afterwards.
//   - The store does not count towards any quorum while [Store.LogLoss] reports a loss.
//   - [Store.Persist] is called before other replicas purge a tombstone.
//   - [Store.ConfirmIdentity] is called once a peer has confirmed that it has seen no later boot of
//     this store.
//   - The partitions listed by [Repairer.Damaged] are passed to [Repairer.ScanDamage] and then to
//     [Repairer.Repair], along with their unreadable keys fetched from other replicas.
//   - Hints.Drop is called with the hash of an object that is durable at its destination. A crash
//     can undo an unsynced hint deletion, so a caller that relies on the absence of hints, such as
//     the tombstone purge, must sync a later write first.
//   - Purge and Prune are called only after the caller has established two facts that the store
//     cannot check. First, no copy of the object in any row, hint or in-flight message contains a
//     write that the object does not mark as superseded. Second, everything deleted with the row is
//     dead. Identical copies of the object may still exist anywhere.
//   - DropExpired is called with a time that has passed on every clock used for reads, because a
//     dropped value is also dropped by every later merge.
//   - DropBucket is called only for a name that no replica writes to any more. A bucket that is
//     recreated gets a different stored name.
//   - Every iteration is completed or exited. An unfinished loop blocks Close.
//   - The function passed to Update depends only on the object and dot that it receives, and
//     retains neither. It runs under the key's lock. The context that it returns covers only writes
//     that its sibling supersedes or contains.
//
// # Invariants
//
//  1. A key's stripe lock is held from reading the old object until the batch with the new object
//     is in the memtable. Writes to a key are therefore serialized, and each object is merged with
//     its predecessor.
//  2. A single batch contains the data row, the leaf delta newHash - oldHash, and, for a new key,
//     the index row. Likewise, a single batch contains all deletions for a purged key, or for a
//     group of keys of a dropped bucket. After any crash, a partition's leaves therefore equal the
//     sums over its data rows, and its index rows list exactly its keys.
//  3. The log holds batches in the order of their Pebble sequence numbers, and syncing one batch
//     syncs all earlier ones. The sync horizon never exceeds the last batch known to be synced, and
//     each stripe records its last commit. Commits do not request a sync: the syncer performs one
//     for all waiters. Wait may therefore return immediately if the horizon has reached its commit
//     or, for a write that changed nothing, the stripe's last commit. Otherwise it returns after
//     the next sync, which covers the object because the object was already in the log.
//  4. A partition has at most one actor at a time. The actor survives a restart only after a clean
//     shutdown, and is then used only after ConfirmIdentity. It is retired when the partition is
//     dropped, when rows of the partition are found damaged, and when a client or replica has seen
//     one of its writes that the stored object lacks. So when an actor assigns a dot for a key, the
//     stored object covers all of the actor's earlier dots for that key, except purged ones. Keys
//     of a dropped bucket receive no more dots.
//  5. Sequence numbers increase for the lifetime of a directory, because each block of them is
//     reserved on disk before it is used. No dot is therefore covered by an older version vector
//     (see below).
//  6. The clean-shutdown marker and the saved actors are removed in the same durable step that
//     increments the boot counter, before any request is served.
//  7. Each hint row has its own actor, which is not used for any other row. The actor is reused
//     only within the same boot, and only while the row contains its last dot. Hints.Drop retires
//     it under the key's lock. The reason is that a vector entry covers all of an actor's earlier
//     writes to the key. After a hint is delivered and deleted, only the owner has its siblings. A
//     new hint under the same actor would cover those siblings without containing them, and its
//     delivery would destroy them.
//  8. A single batch contains a hint row, or its deletion, and the change to its target's totals.
//     After any crash the totals therefore match the rows, and can be loaded without reading the
//     rows. Space for a hint is reserved under a lock before its batch is committed, and released
//     after its deletion is committed, so concurrent writers cannot exceed the limits.
//  9. A retried put is recognized if the object lists its operation as a sibling or as replaced, or
//     if the store's table of recently superseded siblings has it. It does not matter which replica
//     assigned the dot. The original dot is returned only if the row covers it.
//  10. When Close returns, all goroutines and operations of the store have finished. Pebble is
//     never used after it is closed.
//  11. The batch that changes an object also updates its purge candidate row and its partition's
//     counts. After any crash, exactly the objects that can be purged or trimmed now or at a future
//     time have a candidate row, the row holds that time, and the counts are exact. The one
//     exception is the first promise of a register, which may be neither listed nor counted until
//     the next listing, as long as a slot on disk names it (see promises.go). An object that never
//     expires, has no garbage and has a short vector needs no candidate row and no extra read. For
//     data rows and hints that expire, the same batch maintains an expiry row, ordered by time. An
//     expiry row may outlive a dropped partition. It may also be lost with a damaged sstable, in
//     which case the value remains until it is purged.
//  12. A batch is registered with its partition before it is committed. It is marked complete, with
//     its leaf delta, after it becomes visible and before the key's lock is released. A root is
//     computed from the leaves at a moment when no batch is in flight, and later deltas are added
//     to it. The root in memory therefore reflects all completed batches, which include all writes
//     that have returned.
//  13. Hint writes are counted per partition in the same way, so a hint is counted before
//     Hints.Drop can delete it.
//  14. A stripe's row cache either returns the same result as Pebble or misses. It misses from the
//     start of a commit that changes data rows until it has received the result, and it accepts a
//     row from a reader only if no commit overlapped the read. The same applies to tags: each tag
//     matches the current object of a row, or no row at all. A merge that relies on a tag writes
//     the same rows as a merge that reads the key, except that ModifiedMS and By in
//     [object.Replaced] may differ. Tags are ignored while damage is known or suspected.
//  15. The key filter never excludes a key that has a data row. It is consulted only after all
//     index rows have been read without error, and never during a commit to the key's stripe.
//  16. In a bucket with a journal, the batch that changes an object also holds its journal entry
//     and its timers. The exceptions are changes that no reader can see, and transferred objects,
//     which add only timers. An entry is readable only once all earlier entries have been
//     committed. A journal's trim position is advanced before its entries are deleted, and both are
//     in one synced batch.
//  17. Code that holds several stripe locks takes them in ascending order. A batch of [Store.Apply]
//     changes at most one row of each stripe, so the invariants above hold for each row as if the
//     row had a batch of its own.
//  18. The batch that changes or deletes a data row also updates its entries in every secondary
//     index. A ready index therefore has exactly the entries of its bucket's rows. Code that cannot
//     know the old objects, such as a repair, first replaces the affected indexes with new builds.
//     (An index row is unrelated: it lists a key under its Merkle leaf.)
//  19. The batch that changes a data row or an idempotency record also adds the difference in size
//     to its meter. In every partition that a meter has counted, its sum therefore equals the size
//     of its rows, after any crash too. Code that cannot know the old sizes first restarts the
//     counts.
//
// # Actors and purged keys
//
// A purge deletes the dots that the partition's actor A assigned for the key, up to some dot A:m. A
// is not retired. Its next dot is A:n with n > m, because sequence numbers increase across purges,
// drops and restarts. (This is invariant 5: m was assigned, so its block is reserved on disk, even
// if a crash undoes the deletion.) Correctness requires two properties:
//
//   - No node mistakes A:n for an old write. No earlier vector covers A:n, so the purged object
//     cannot supersede it, even if another replica sends that object back.
//   - A:n destroys no live write. The new vector covers all of A's writes to the key up to n. The
//     writes after the purge are in the row. The writes before it were all covered by the purged
//     object (invariant 4), in which they were superseded or dead. Merging the two objects
//     therefore removes only dead writes.
//
// The new vector does not include the other actors of the purged vector. Any of them that belonged
// to this store have been retired.
//
// The old object can come back in a merge, or as the context of a put. It then covers A:m while the
// row does not, which looks like data loss (see actors.Set.Observe and hasLostWrites). Retiring A
// is always safe, but adds an entry to the vector of every key that is written afterwards. This
// would happen whenever one owner has purged a key before another, and whenever a client writes
// with the context from a 404 response. The store therefore remembers A:m for a bounded number of
// purged rows until it is closed. A context that covers at most A:m is then not treated as data
// loss, but one that covers A:m+1 is. Prune is simpler: the row keeps all its siblings, and the
// writes that its vector no longer covers are superseded on all replicas.
//
// # References
//
// Package keys and meta.go describe the on-disk layout. Versioning follows Preguiça et al., "Dotted
// Version Vectors: Logical Clocks for Optimistic Replication" (2010). In the Dynamo paper (DeCandia
// et al., 2007), section 4.4 covers the replica's part of a put, and section 4.7 covers Merkle
// trees.
package store
