package store

import (
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// OnChange sets the function that is called after an update or a merge has changed a key. The
// change is then visible to reads, but may not be durable. fn runs under the key's lock, so it must
// be fast and must not call the store.
//
// fn is not called for changes that cannot affect a key's values: hints, Paxos promises, purging,
// pruning, and dropping expired values, partitions or buckets.
func (s *Store) OnChange(fn func(object.Ref)) { s.onChange.Store(&fn) }

// OnStateChange is like [Store.OnChange], but only for maps and counters. fn also receives the
// key's version vector from before the change, which it may retain.
func (s *Store) OnStateChange(fn func(ref object.Ref, before version.Vector)) {
	s.onStateChange.Store(&fn)
}

// reportChange calls the functions of [Store.OnChange] and [Store.OnStateChange] for a row that has
// been set to next.
func (s *Store) reportChange(r *row, next object.Object) {
	if r.isHint() {
		return
	}

	if fn := s.onChange.Load(); fn != nil && !isPromiseOnly(r.old.Object, next) {
		(*fn)(r.ref)
	}
	if fn := s.onStateChange.Load(); fn != nil && slices.ContainsFunc(next.Siblings, object.Sibling.HoldsState) {
		(*fn)(r.ref, r.old.Vector)
	}
}

// isPromiseOnly reports whether next is a register with the same accepted proposal as old.
func isPromiseOnly(old, next object.Object) bool {
	return next.IsRegister() &&
		slices.EqualFunc(old.Siblings, next.Siblings, func(a, b object.Sibling) bool { return a.Dot == b.Dot })
}
