// Package prometheus2 checks the queries of the rules and panels with the parser of Prometheus
// 2.42, the oldest release that they support. Do not upgrade that dependency. This is a module of
// its own, to keep Prometheus out of Starling's go.mod.
package prometheus2
