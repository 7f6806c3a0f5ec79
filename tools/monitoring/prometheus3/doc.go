// Package prometheus3 tests the rules and the panels in the engine of Prometheus 3. It is a
// module of its own: the main one requires the oldest Prometheus that is supported. Tidy it
// with "go mod tidy -e", as the tests of Prometheus itself need more than is resolved here.
package prometheus3
