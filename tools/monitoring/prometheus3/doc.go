// Package prometheus3 tests the rules and the panels in the engine of Prometheus 3. It is a
// module of its own, to keep Prometheus out of Starling's go.mod.
package prometheus3
