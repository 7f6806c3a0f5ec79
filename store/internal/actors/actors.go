// Package actors assigns dots to a store's writes. No dot is assigned twice, and an actor whose
// writes may have been lost never assigns another dot. See invariants 4, 5 and 7 of package store.
//
// The caller must hold a row's lock while it passes the row's vector, and must report every purge,
// drop and loss. A [Set] is safe for concurrent use once [Set.Inherit] and [Set.StartAt] are done.
package actors

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"starling/internal/invariant"
	"starling/store/internal/base"
	"starling/store/version"
)

// sequenceBlock is the number of sequence numbers that one synced write reserves.
const sequenceBlock = 1 << 16

// These constants limit the number of hint rows and purged rows for which the store remembers the
// last assigned dot.
const (
	maxHintActors = 1 << 16
	maxPurged     = 1 << 16
)

// partitionActor is the actor that currently assigns dots for a partition.
type partitionActor struct {
	actor version.Actor
	// inherited is true if the actor was saved by the last clean shutdown. Such an actor must not
	// assign dots until ConfirmIdentity is called, because the data directory could be an old copy.
	inherited bool
}

// Set assigns dots to writes. Each partition gets an actor on its first write, and each hint row
// gets a separate one. An actor is replaced whenever the store may have lost one of that actor's
// writes.
type Set struct {
	rand    io.Reader
	reserve func(next uint64)
	created atomic.Uint64

	mu          sync.Mutex
	byPartition map[uint32]partitionActor
	hintDots    map[uint64]version.Dot // the last dot assigned in each hint row, by rowID
	purgedDots  map[uint64]version.Dot // the last dot assigned in each purged data row, by rowID
	seed        maphash.Seed
	confirmed   bool
	next        uint64 // the next sequence number to assign
	limit       uint64 // the first sequence number that is not reserved
}

// New returns a set without actors, which reads their IDs from rand. reserve must durably
// reserve all sequence numbers below next.
func New(rand io.Reader, reserve func(next uint64)) *Set {
	return &Set{
		rand:        rand,
		reserve:     reserve,
		byPartition: make(map[uint32]partitionActor),
		hintDots:    make(map[uint64]version.Dot),
		purgedDots:  make(map[uint64]version.Dot),
		seed:        maphash.MakeSeed(),
	}
}

// StartAt sets the first sequence number of this boot. Before any dot is assigned, the caller must
// durably reserve all numbers below limit.
func (s *Set) StartAt(next uint64) (limit uint64) {
	s.next, s.limit = next, next+sequenceBlock
	return s.limit
}

// CreatedCount returns the number of actors that have been created in this boot.
func (s *Set) CreatedCount() uint64 { return s.created.Load() }

// NextDot returns a new dot for a data row of the partition. storedVector is the version vector of
// the stored object, and remoteVector is the causal context that the writer sent. The caller may
// also use the given number of extra dots that follow the result.
func (s *Set) NextDot(
	row []byte, partition uint32, storedVector, remoteVector version.Vector, extra int,
) (version.Dot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t, ok := s.byPartition[partition]
	if !ok || (t.inherited && !s.confirmed) || s.hasLostDataWrites(row, t.actor, storedVector, remoteVector) {
		actor, err := s.newActor(storedVector, remoteVector)
		if err != nil {
			return version.Dot{}, err
		}
		t = partitionActor{actor: actor}
		s.byPartition[partition] = t
	}

	dot := version.Dot{Actor: t.actor, Seq: s.nextSequence()}
	for range extra {
		s.nextSequence()
	}
	return dot, nil
}

// NextHintDot returns a new dot for a hint row. It reuses the row's previous actor only if the row
// still contains the last dot of that actor, which proves that none of the actor's writes were
// lost. The caller must call RecordHintDot after it has written the dot to the row.
func (s *Set) NextHintDot(
	row []byte, partition uint32, storedVector, remoteVector version.Vector,
) (version.Dot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	last, ok := s.hintDots[s.rowID(row)]
	if !ok || storedVector.Max(last.Actor) != last.Seq || HasLostWrites(last.Actor, storedVector, remoteVector) {
		data := version.Vector{{Actor: s.byPartition[partition].actor, Seq: 1}}
		actor, err := s.newActor(storedVector, remoteVector, data)
		if err != nil {
			return version.Dot{}, err
		}
		last.Actor = actor
	}

	if invariant.Enabled && last.Actor == s.byPartition[partition].actor {
		invariant.Failf("actors: a hint shares the actor %v with its partition", last.Actor)
	}
	return version.Dot{Actor: last.Actor, Seq: s.nextSequence()}, nil
}

// RecordHintDot records d as the last dot assigned in a hint row.
func (s *Set) RecordHintDot(row []byte, d version.Dot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	recordDot(s.hintDots, maxHintActors, s.rowID(row), d)
}

// recordDot sets dots[id] to d. If dots already has limit entries, it evicts an arbitrary one.
// Eviction is always safe: it only adds an entry to the version vector of the evicted row.
func recordDot(dots map[uint64]version.Dot, limit int, id uint64, d version.Dot) {
	if _, ok := dots[id]; !ok && len(dots) == limit {
		for other := range dots {
			delete(dots, other)
			break
		}
	}
	dots[id] = d
}

// RecordPurge records that a data row is being purged, so that the missing writes are not later
// mistaken for data loss. storedVector is the version vector of the purged object.
func (s *Set) RecordPurge(row []byte, partition uint32, storedVector version.Vector) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.byPartition[partition]
	d := version.Dot{Actor: t.actor, Seq: storedVector.Max(t.actor)}
	id := s.rowID(row)
	if last := s.purgedDots[id]; d.Seq > 0 && (last.Actor != d.Actor || last.Seq < d.Seq) {
		recordDot(s.purgedDots, maxPurged, id, d)
	}
}

// DropHint retires the actor of a hint row.
func (s *Set) DropHint(row []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.hintDots, s.rowID(row))
}

// rowID returns a hash that identifies a row. The hash is seeded, so clients cannot force
// collisions. If two hint rows collide by chance, they only keep replacing each other's actors. If
// a data row collides with a purged one, hasLostDataWrites could miss a lost write. The probability
// is at most 2^-48 per loss.
func (s *Set) rowID(row []byte) uint64 { return maphash.Bytes(s.seed, row) }

// HasLostWrites reports whether remoteVector includes a write by actor that is missing from
// storedVector, the version vector of the stored object.
func HasLostWrites(actor version.Actor, storedVector, remoteVector version.Vector) bool {
	return !storedVector.ForActor(actor).Descends(remoteVector.ForActor(actor))
}

// hasLostDataWrites is like HasLostWrites, but for a data row, which may have been purged. Writes
// from before the purge do not count as lost, because they were deleted or superseded, and any
// object that still covers them records that.
func (s *Set) hasLostDataWrites(row []byte, actor version.Actor, storedVector, remoteVector version.Vector) bool {
	if !HasLostWrites(actor, storedVector, remoteVector) {
		return false
	}

	last := s.purgedDots[s.rowID(row)]
	return last.Actor != actor || remoteVector.Max(actor) > last.Seq
}

// Observe checks remoteVector, the version vector of an object from another replica. If it includes
// a write by the partition's actor that this store has lost, Observe retires the actor.
func (s *Set) Observe(row []byte, partition uint32, storedVector, remoteVector version.Vector) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t, ok := s.byPartition[partition]; ok && s.hasLostDataWrites(row, t.actor, storedVector, remoteVector) {
		invariant.Rare("store: a merge shows that an actor has lost writes")
		delete(s.byPartition, partition)
	}
}

// Drop retires the actor of a partition.
func (s *Set) Drop(partition uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byPartition, partition)
}

// ListActive returns the actors that may assign dots to keys of the partition, in no particular
// order.
func (s *Set) ListActive(partition uint32) []version.Actor {
	s.mu.Lock()
	defer s.mu.Unlock()

	list := make([]version.Actor, 0, 1+len(s.hintDots))
	if t, ok := s.byPartition[partition]; ok {
		list = append(list, t.actor)
	}

	for _, d := range s.hintDots {
		list = append(list, d.Actor)
	}
	return list
}

// Confirm allows inherited actors to assign dots.
func (s *Set) Confirm() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.confirmed = true
}

// newActor generates a random actor that occurs in none of the vectors. A chance collision is
// negligible. The check protects against a random source that repeats itself.
func (s *Set) newActor(vectors ...version.Vector) (version.Actor, error) {
	var b [8]byte
	for {
		if _, err := io.ReadFull(s.rand, b[:]); err != nil {
			return 0, fmt.Errorf("store: generating an actor ID: %w", err)
		}
		actor := version.Actor(binary.BigEndian.Uint64(b[:]))
		known := slices.ContainsFunc(vectors, func(v version.Vector) bool { return v.Max(actor) > 0 })
		if actor != 0 && !known {
			s.created.Add(1)
			return actor, nil
		}
	}
}

// nextSequence returns the next sequence number, which is an internal counter multiplied by
// [version.SeqStep]. When the reserved block is used up, it durably reserves another block first.
func (s *Set) nextSequence() uint64 {
	if s.next == s.limit {
		s.reserve(s.limit + sequenceBlock)
		s.limit += sequenceBlock
	}

	if invariant.Enabled && s.next >= s.limit {
		invariant.Failf("actors: the sequence number %d is not reserved on disk", s.next)
	}
	s.next++
	return (s.next - 1) * version.SeqStep
}

// ReservedLimit returns the first sequence number that is not reserved.
func (s *Set) ReservedLimit() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.limit
}

const partitionActorBytes = 4 + 8

// Encode serializes the actors that may be reused after a clean shutdown. It omits inherited actors
// that were never confirmed, because another copy of the data directory may have used them since.
func (s *Set) Encode() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	b := make([]byte, 0, len(s.byPartition)*partitionActorBytes)
	for p, t := range s.byPartition {
		if t.inherited && !s.confirmed {
			continue
		}
		b = binary.BigEndian.AppendUint32(b, p)
		b = binary.BigEndian.AppendUint64(b, uint64(t.actor))
	}

	return b
}

// Inherit loads the actors that the last clean shutdown saved.
func (s *Set) Inherit(b []byte) error {
	if len(b)%partitionActorBytes != 0 {
		return fmt.Errorf("%w: saved actor list has an invalid length of %d bytes", base.ErrCorrupt, len(b))
	}

	for ; len(b) > 0; b = b[partitionActorBytes:] {
		actor := version.Actor(binary.BigEndian.Uint64(b[4:]))
		s.byPartition[binary.BigEndian.Uint32(b)] = partitionActor{actor: actor, inherited: true}
	}
	return nil
}
