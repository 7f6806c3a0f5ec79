// Package clients makes the calls of a scenario's clients over HTTP, and writes down what came of
// them for the oracle. The simulator uses it in virtual time, and "starling lab chaos" on real processes.
//
// It does without Starling's Go client, whose retries would be hidden from the history.
package clients
