// Package index defines what a secondary index contains, and which documents a query
// selects. It is pure: it uses no goroutine, clock, randomness or I/O. Package store keeps the
// entries, and package listing executes queries. docs/design/indexes.md describes the whole design.
//
// A document is a value that is a JSON object, whatever its content type. For example, with an
// index on "/tags" and "/created", the document
//
//	{"tags": ["go", "db"], "created": 17}
//
// has the two entries ("db", 17) and ("go", 17). Each value in an entry is a [document.Term].
//
// # Invariants
//
//  1. The entries of an object depend only on the object and the [Config]. They depend neither on
//     the time nor on the writes that have led to the object.
//  2. Terms compare as strings in the order of their values, and no term is a prefix of another.
//     Entries therefore sort by their first term, and then by the following terms.
//  3. If [Query.FirstPosition] returns a position for a value of an object, that object has an
//     entry with this position, under one of the query's prefixes and within its span, or it has
//     the entry [Oversized]. The reverse does not hold, so an entry only makes its key a candidate.
package index
