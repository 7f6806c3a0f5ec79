// Package top finds the busiest buckets, users, keys and partition keys of a cluster. Each node
// records the requests of its own clients, and any node can gather and merge the summaries of all
// members. The same records feed the Prometheus metrics of declared buckets.
//
// Keys and partition keys are ranked by their requests. Buckets and users are ranked by their load,
// which is the sum of each request's cost in package admit multiplied by its duration. A few
// listings therefore outweigh many gets, and an application whose requests are queued outweighs its
// victims.
//
// A node keeps a Space-Saving sketch (Metwally, Agrawal and El Abbadi, 2005) of each ranking for
// each ten seconds of the last minute.
//
// # Invariants
//
//  1. The sketches use at most 4 MiB, for any number of names.
//  2. No figure is ever too high. All figures are exact while no node has more than [MaxRows] names
//     in a ranking.
//  3. A name with 5% of a ranking's weight is in the result, however its requests are spread over
//     the nodes and over time.
//  4. [Recorder.Record] does not allocate once the sketches have grown, and uses no randomness.
package top
