// Package varint reads binary encodings that consist of varints, fixed-size integers and byte
// strings. Counters, maps, Redis values, registers and feed cursors are encoded this way, with the
// append functions of encoding/binary.
//
// # Invariants
//
//  1. A [Reader] keeps its first error and returns zeros afterwards, so a decoder needs to check
//     for an error only once, at the end.
//  2. Only the shortest encoding of a varint is accepted, so that equal values have equal bytes.
//  3. An element count never exceeds what the remaining input can hold, so that a short input
//     cannot cause a large allocation.
package varint
