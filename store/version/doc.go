// Package version implements causality tracking. A dot identifies a write, a version vector records
// which dots a replica or client has seen, and a sealed token carries a client's vector between
// requests. The package uses no goroutines, clocks, randomness or I/O.
//
// It is based on dotted version vectors (Preguiça, Baquero, Almeida, Fonte and Gonçalves, "Dotted
// Version Vectors: Efficient Causality Tracking for Distributed Key-Value Stores", 2010; Almeida et
// al., "Scalable and Accurate Causality Tracking for Eventually Consistent Stores", DAIS 2014) and
// on section 4.4 of the Dynamo paper (DeCandia et al., SOSP 2007), whose vectors had one entry per
// node and no dots. Exceptions follow Malkhi and Terry, "Concise Version Vectors in WinFS" (DISC
// 2005).
//
// # Requirements
//
// An actor must never lose its own writes. The store that assigns the dot A:7 must have seen every
// earlier dot of A for that key, because [Vector.With] marks them all as seen. A store that may
// have lost a write must switch to a new actor before it assigns another dot. Package object
// describes the data loss that would otherwise occur.
//
// Sequence numbers must increase, but need not be consecutive. One counter may serve all keys of a
// store, and a vector entry may end at a number that no write has. Sequence numbers must be
// multiples of [SeqStep], or [Vector.Gaps] will report writes that do not exist.
//
// # Invariants
//
//  1. A [Vector] is sorted and has no duplicate dots and no zero sequence numbers. Equal sets of
//     dots have equal vectors. This holds for all vectors that this package builds or decodes, and
//     callers that write vector literals must ensure it too.
//  2. No function modifies its arguments. A result may share memory with the arguments.
//  3. [Merge] returns exactly the union of the covered dots, so it is idempotent, commutative and
//     associative.
//  4. A token never covers a write that the client has not seen. If a vector is too large for a
//     token, the token covers fewer writes. That may leave an extra sibling, but never loses a
//     value.
//  5. Encodings are canonical: equal values have equal bytes on every platform, and the decoders
//     accept no other bytes. The decoders never panic, and their allocations are bounded by the
//     size of their input.
//  6. [Sealer.Open] returns the vector that was passed to [Sealer.Seal] if the secret, bucket and
//     key match, and an error otherwise. Without the secret, a token cannot be forged, altered or
//     reused for another key. It reveals only the size of its context.
//
// # Why vectors have exceptions
//
// Clients need exceptions. Suppose that two clients write a key without a context through actor A,
// creating the siblings A:1 and A:2. The response to a put includes a context, so that the client
// can write again without reading. A plain A:2 would imply that the second client had seen the
// first client's value, and its next put would supersede a value that was never read. The second
// client therefore receives "A:2 except A:1".
//
// Replicas need them too. That client's next put may reach a replica that has neither write. The
// replica must record that A:2 is superseded, or A:2 would later reappear next to the write that
// replaced it. But it must not cover A:1, or its next merge would delete that value from the other
// replicas. Most exceptions disappear when the missing write arrives. An exception for a sequence
// number that no write to the key has remains forever, so a vector's length is limited but not
// fixed.
package version
