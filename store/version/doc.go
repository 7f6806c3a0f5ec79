// Package version is Starling's causality: the dots that name writes, the
// version vectors that say which of them a replica or a client has seen, and the
// sealed tokens in which clients carry theirs. It is pure: no goroutine, clock,
// randomness or I/O.
//
// It follows dotted version vectors (Preguiça, Baquero, Almeida, Fonte and
// Gonçalves, "Dotted Version Vectors: Efficient Causality Tracking for
// Distributed Key-Value Stores", 2010; Almeida and others, "Scalable and
// Accurate Causality Tracking for Eventually Consistent Stores", DAIS 2014)
// and section 4.4 of the Dynamo paper (DeCandia and others, SOSP 2007), whose
// vectors had one entry a node and no dots. Exceptions are those of Malkhi and
// Terry, "Concise Version Vectors in WinFS" (DISC 2005).
//
// # Requirements
//
// An actor never forgets. Whoever mints the dot A:7 must have seen every earlier
// dot of A for that key, for [Vector.With] takes them as seen. A store that may
// have lost a write must take a new actor before it mints again; package object
// shows what is lost otherwise. Sequences rise but need not be dense: one counter
// may serve all keys of a store, and an entry may end at a number that no write
// has. They are multiples of [SeqStep], or [Vector.Gaps] reports writes that do not exist.
//
// # Invariants
//
//  1. A [Vector] is sorted, has no dot twice and no sequence of zero, and equal
//     sets of dots are equal vectors. Values built by this package or accepted
//     by its decoders are such; callers that write literals owe the same.
//  2. Nothing is changed in place. What a function returns may share memory
//     with its arguments.
//  3. [Merge] is the union of the dots that are covered, no more and no less:
//     idempotent, commutative, associative.
//  4. A token never says that a client saw more than it saw. One of a vector that
//     is too large says less, which costs a sibling that could have gone and never
//     a value.
//  5. An encoding is canonical: equal values have equal bytes on every
//     platform, and a decoder accepts no other bytes. The decoders never
//     panic and allocate no more than their input can fill.
//  6. [Sealer.Open] gives back what [Sealer.Seal] was given for the same secret, bucket and
//     key, and otherwise an error: a token cannot be forged, altered or
//     carried over to another key by someone without the secret. It does not
//     hide its content.
//
// # Why there are exceptions
//
// A client's: two clients that have seen nothing put through the actor A and get
// the dots A:1 and A:2, two siblings. The answer of a put bears a context, so that
// its client can write again without reading. A plain A:2 would tell that the
// second client has seen the first one's value, and its next put would supersede a
// value that nobody ever read. So it gets "A:2 except A:1".
//
// A replica's: that next put may reach a replica which has heard of neither. It
// has to note that A:2 is superseded and must not claim A:1, or its next merge
// would destroy that value where it lives. Were A:2 left out instead, it would
// come back beside the write that replaced it. So replicas keep exceptions too. Most
// close when the missing write arrives; one for a number that no write of the key
// has stays, which is why a vector has a bound and not a length.
package version
