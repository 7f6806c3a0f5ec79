// Package linear exercises a linearizable bucket over HTTP and checks the resulting history with
// porcupine. It works with both the simulator and real processes, and does not depend on how
// Starling implements consensus.
//
// A call and all its retries form one operation, so a retry that is applied a second time appears
// as a violation. An operation with an unknown outcome may take effect at any later time, or never.
// Versions must increase. A value with a TTL may disappear at any moment, but must not reappear.
//
// [Transactions] checks in the same way that requests on several keys are strictly serializable.
package linear
