// Package skiptest skips tests and records each skip so that it is noticed. All skips must go
// through this package: test/lint rejects calls to Skip anywhere else.
//
// Tests that belong to a different make target use a build tag instead of being skipped.
package skiptest
