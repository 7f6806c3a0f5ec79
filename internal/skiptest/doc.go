// Package skiptest is the only place where tests are skipped, so that no skip goes unnoticed.
// Package test/lint rejects calls of Skip anywhere else.
//
// A test that belongs to another make target is not skipped: it has a build tag.
package skiptest
