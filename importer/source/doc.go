// Package source reads the keys of other stores and converts them to Starling's data model. It
// supports a running Riak cluster and dumps of Redis, etcd, Consul and DynamoDB.
// docs/operate/moving-in.md describes the conversions.
//
// # Guarantees
//
//  1. Every key of a source produces a [Record], with or without values. The record's notes
//     describe anything that was omitted or converted.
//  2. No two records with values have the same bucket and key, so they can be written in any order.
//  3. A dump's checksums are verified before its first record is emitted.
//  4. Memory use does not grow with the number of keys. Per-key state is kept in a temporary file.
package source
