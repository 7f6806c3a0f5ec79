package store

import (
	"cmp"

	"starling/store/object"
)

// A TestHook lets the tests of other packages fail, count or interleave single calls of a store,
// where the file system cannot do so. It is called before the store takes any lock for the call. If it
// returns an error, the call has no effect and returns that error. For calls that concern a whole
// partition only ref.Partition is set.
type TestHook func(call Call, ref object.Ref) error

// Call is a kind of call that a [TestHook] intercepts.
type Call uint8

const (
	// CallGet is [Store.Get].
	CallGet Call = iota
	// CallRoot is [Store.Root].
	CallRoot
	// CallScan is the start of any scan of a partition's rows.
	CallScan
	// CallDigest is each key that [Store.KeyDigests] reads.
	CallDigest
	// CallWrite is any put, merge, purge or prune of an object that is not a hint.
	CallWrite
	// CallWriteHint is [Store.PutHint] or [Store.MergeHint].
	CallWriteHint
	// CallWriteOperations is a [Store.UpdateOperations] that changes a record. Unlike the others, it
	// is intercepted under the key's lock.
	CallWriteOperations
	// CallDrop is [Store.DropPartition].
	CallDrop
	// CallSync is [Store.Sync], or a wait for a write to become durable. The write has already been
	// applied, and ref is zero.
	CallSync
)

// intercept calls the test hook, if there is one.
func (s *Store) intercept(call Call, ref object.Ref) error {
	if s.opts.TestHook == nil {
		return nil
	}
	return s.opts.TestHook(call, ref)
}

// interceptedWait is the result of waitFor in a store with a test hook.
func (s *Store) interceptedWait(seq uint64) func() error {
	return func() error { return cmp.Or(s.syncer.wait(seq), s.intercept(CallSync, object.Ref{})) }
}

// interceptedThen replaces syncer.after in a store with a test hook.
func (s *Store) interceptedThen(then func(error)) {
	s.syncer.after(func(err error) { then(cmp.Or(err, s.intercept(CallSync, object.Ref{}))) })
}
