// Package table defines the tables of the DynamoDB API: their definitions, their items, and the
// keys under which a bucket stores those. It is pure: it uses no goroutine, clock, randomness or
// I/O. docs/design/tables.md describes the whole design.
//
// A table is a linearizable bucket with a [Definition]. For example, in a table with the partition
// key "user" and the sort key "day", the key "ada/2026-03-02" holds
//
//	{"day":{"S":"2026-03-02"},"steps":{"N":"9000"},"user":{"S":"ada"}}
//
// # Invariants
//
//  1. Every stored value is an item in that JSON form, and its key attributes encode to its key.
//  2. The keys of one partition key share a prefix that ends with [Delimiter], and sort as DynamoDB
//     sorts their sort keys.
//  3. A [Value] is normalized: equal values have equal fields. Values are never modified once they
//     are shared.
package table

import "fmt"

// An InvalidError describes input that DynamoDB rejects with a ValidationException. Programs match
// the beginnings of some messages, so those follow DynamoDB's.
type InvalidError struct {
	Message string
	// IsKeyMismatch is true if an attribute of a key is missing or has the wrong type.
	IsKeyMismatch bool
}

// Error implements error.
func (e *InvalidError) Error() string { return e.Message }

// Invalidf returns an [*InvalidError].
func Invalidf(format string, args ...any) error {
	return &InvalidError{Message: fmt.Sprintf(format, args...)}
}

// BadParameterf is like [Invalidf], and adds the words with which most messages begin.
func BadParameterf(format string, args ...any) error {
	return Invalidf("One or more parameter values were invalid: "+format, args...)
}
