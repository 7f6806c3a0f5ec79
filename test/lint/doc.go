// Package lint has no code of its own. Its tests check the shape of the repository:
//
//  1. No import runs upwards between the top-level folders, even in tests.
//  2. Pure packages use no goroutine, clock, randomness, lock or I/O.
//  3. Each of the main libraries is used in one place.
//  4. The top level holds the agreed entries and no others.
//  5. Links in the documentation lead somewhere, and the functions, metrics and make targets that
//     it names exist.
//  6. The Makefile covers every module and build tag, and no test is skipped unnoticed.
//  7. Every benchmark and check runs in CI or in the nightly run.
//  8. Go code fits in 120 columns, and comments and Markdown prose fit in 100.
//  9. The summary pages stay within their limits on words.
//  10. The modules of the Python and TypeScript clients have no import cycles.
//
// A new package needs no change here, unless it is pure.
package lint
