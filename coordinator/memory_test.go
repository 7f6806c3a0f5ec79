package coordinator

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"

	"starling/store"
	"starling/store/datatype"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// memStore is a replica in memory: pure objects under a lock, one actor.
type memStore struct {
	*memHints
	unused
	mu      sync.Mutex
	actor   version.Actor
	seq     uint64
	objects map[object.Ref]object.Object
	records map[tryID][]byte // of operations
	wait    func() error     // what Wait of the next writes does
	fail    error            // what all writes answer
	spare   bool             // records of operations are written even so
	recalls bool             // it knows the hashes of its objects
	reads   int              // of objects, by Get, and by MergeOver without the right base
}

func newMemStore(actor version.Actor) *memStore {
	return &memStore{memHints: &memHints{actors: 1000 * actor, rows: map[hintRow]object.Object{}}, actor: actor, objects: map[object.Ref]object.Object{}, records: map[tryID][]byte{}, wait: func() error { return nil }}
}

// unused is what a coordinator does not ask of a store.
type unused struct{ replica.Store }

func (s *memStore) Get(ref object.Ref) (object.Object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	return s.objects[ref], nil
}

func (s *memStore) Recalls(ref object.Ref, hash uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.recalls && s.objects[ref].Hash(ref.Bucket, ref.Key) == hash
}

func (s *memStore) Update(ref object.Ref, op object.OpID, make store.Maker) (object.Written, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fail != nil {
		return object.Written{}, s.fail
	}
	o := s.objects[ref]
	if d, known := o.Knows(op); known {
		return object.Written{Object: o, Dot: d, Wait: s.wait}, nil
	}
	s.seq += version.SeqStep
	dot := version.Dot{Actor: s.actor, Seq: s.seq}
	c, sib, err := make(o, dot)
	if err != nil {
		return object.Written{}, err
	}
	sib.Dot, sib.Op = dot, op
	base := o.Bare()
	o, err = o.Update(c, sib, object.Limits{})
	if err != nil {
		return object.Written{}, err
	}
	s.objects[ref] = o
	return object.Written{Object: o, Base: base, Dot: sib.Dot, Changed: true, Wait: s.wait}, nil
}

func (s *memStore) Merge(ref object.Ref, in object.Object) (object.Written, error) {
	return s.merge(ref, in, nil)
}

func (s *memStore) MergeOver(ref object.Ref, in, base object.Object) (object.Written, error) {
	return s.merge(ref, in, &base)
}

func (s *memStore) merge(ref object.Ref, in object.Object, base *object.Object) (object.Written, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fail != nil {
		return object.Written{}, s.fail
	}
	if base != nil && !s.objects[ref].Equal(*base) {
		s.reads++
	}
	merged := object.Merge(s.objects[ref], in)
	changed := !merged.Equal(s.objects[ref])
	s.objects[ref] = merged
	return object.Written{Object: merged, Changed: changed, Wait: s.wait}, nil
}

func (s *memStore) UpdateOperations(ref object.Ref, ops []uint64, change func(i int, record []byte) []byte) (func() error, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed := map[tryID][]byte{}
	for i, op := range ops {
		id := tryID{ref, datatype.Tag(op)}
		if record := change(i, s.records[id]); record != nil {
			changed[id] = record
		}
	}
	if s.fail != nil && !s.spare && len(changed) > 0 {
		return nil, s.fail
	}
	maps.Copy(s.records, changed)
	return s.wait, nil
}

var errFull = errors.New("store: disk full")

func (s *memStore) LeafOf(object.Ref) (leaf int, node merkle.Node, err error) { return 0, node, nil }

func (s *memStore) Root(partition uint32) (root merkle.Node, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ref, o := range s.objects {
		if ref.Partition == partition && !o.Absent() {
			root = root.Plus(merkle.Node{Sum: o.Hash(ref.Bucket, ref.Key), Keys: 1})
		}
	}
	return root, nil
}

// DropPartition drops all that there is.
func (s *memStore) DropPartition(uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.objects)
	return nil
}

// setFull has all writes fail, but for records of operations if there is room to spare.
func (s *memStore) setFull(err error, spare bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fail, s.spare = err, spare
}

func (s *memStore) PruneOperations(partition uint32, stale func(ref object.Ref, op uint64, record []byte) bool) error {
	s.mu.Lock()
	records := maps.Clone(s.records)
	s.mu.Unlock()
	for id, record := range records {
		if id.ref.Partition == partition && stale(id.ref, uint64(id.op), record) {
			s.mu.Lock()
			delete(s.records, id)
			s.mu.Unlock()
		}
	}
	return nil
}

func (s *memStore) ScanOperations(partition uint32, after object.Operation) iter.Seq2[object.Operation, error] {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ops []object.Operation
	for id, record := range s.records {
		op := object.Operation{Ref: id.ref, Tag: uint64(id.op), Record: record}
		if id.ref.Partition == partition && (after.Ref == (object.Ref{}) || byName(after, op) < 0) {
			ops = append(ops, op)
		}
	}
	slices.SortFunc(ops, byName)
	return func(yield func(object.Operation, error) bool) {
		for _, op := range ops {
			if !yield(op, nil) {
				return
			}
		}
	}
}

func byName(a, b object.Operation) int {
	return cmp.Or(cmp.Compare(a.Ref.Bucket, b.Ref.Bucket), cmp.Compare(a.Ref.Key, b.Ref.Key), cmp.Compare(a.Tag, b.Tag))
}

// memHints keeps hints in memory, each under an actor of its own.
type memHints struct {
	mu     sync.Mutex
	actors version.Actor
	rows   map[hintRow]object.Object
	full   bool
}

type hintRow struct {
	target [16]byte
	ref    object.Ref
}

func (h *memHints) PutHint(target [16]byte, ref object.Ref, c version.Vector, sib object.Sibling) (object.Written, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.full {
		return object.Written{}, store.ErrHintsFull
	}
	row := hintRow{target, ref}
	for _, have := range h.rows[row].Siblings {
		if have.Op == sib.Op {
			return object.Written{Object: h.rows[row], Dot: have.Dot, Wait: func() error { return nil }}, nil
		}
	}
	h.actors++
	sib.Dot = version.Dot{Actor: h.actors, Seq: version.SeqStep}
	o, err := h.rows[row].Update(c, sib, object.Limits{})
	if err != nil {
		return object.Written{}, err
	}
	h.rows[row] = o
	return object.Written{Object: o, Dot: sib.Dot, Changed: true, Wait: func() error { return nil }}, nil
}

func (h *memHints) MergeHint(target [16]byte, ref object.Ref, o object.Object) (object.Written, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.full {
		return object.Written{}, store.ErrHintsFull
	}
	row := hintRow{target, ref}
	h.rows[row] = object.Merge(h.rows[row], o)
	return object.Written{Object: h.rows[row], Changed: true, Wait: func() error { return nil }}, nil
}

func (h *memHints) HintTotals() []object.HintTotals { return nil }

func (h *memHints) setFull(full bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.full = full
}

func (h *memHints) Hinted(ref object.Ref) (hints []object.Hint, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for row, o := range h.rows {
		if row.ref == ref {
			hints = append(hints, object.Hint{Target: row.target, Ref: ref, Object: o})
		}
	}
	return hints, nil
}
