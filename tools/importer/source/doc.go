// Package source reads the keys of other stores, and turns them into Starling's terms: a running
// Riak, and the dumps of Redis, etcd, Consul and DynamoDB. docs/how-to/moving-in.md says what becomes of what.
//
// # Guarantees
//
//  1. Every key of a source comes out as a [Record], with or without values. Whatever is missing
//     from it or has another form is said in its notes.
//  2. No two records with values have the same bucket and key, so they can be written in any order.
//  3. A dump's checksums are verified before its first record.
//  4. Memory does not grow with the number of keys: what must be remembered of them is in a
//     temporary file.
package source
