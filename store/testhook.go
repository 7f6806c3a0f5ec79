package store

import (
	"cmp"

	"starling/store/object"
)

// A TestHook intercepts calls to a store, so that tests in other packages can count them, delay
// them or inject errors that cannot be injected through the file system. The hook runs before the
// store takes any lock. If it returns an error, the call has no effect and returns that error. For
// calls that apply to a whole partition, only ref.Partition is set.
type TestHook func(call Call, ref object.Ref) error

// Call is a kind of call that a [TestHook] intercepts.
type Call uint8

const (
	// CallGet identifies a call to [Store.Get].
	CallGet Call = iota
	// CallRoot identifies a call to [Store.Root].
	CallRoot
	// CallScan identifies the start of a scan of a partition's rows.
	CallScan
	// CallDigest identifies the read of one key by [Store.KeyDigests].
	CallDigest
	// CallWrite identifies a put, merge, purge or prune of an object that is not a hint.
	CallWrite
	// CallWriteHint identifies a call to [Hints.Put] or [Hints.Merge].
	CallWriteHint
	// CallWriteRecords identifies a call to [Records.Update] that changes a record. For
	// this call only, the hook runs with the key's lock held.
	CallWriteRecords
	// CallDrop identifies a call to [Store.DropPartition].
	CallDrop
	// CallSync identifies a call to [Store.Sync], or a wait for a write to become durable. The
	// write has already been applied, and ref is zero.
	CallSync
	// CallCheckRecords identifies a call to [Records.CheckComplete].
	CallCheckRecords
)

// intercept calls the test hook, if there is one.
func (e *engine) intercept(call Call, ref object.Ref) error {
	if e.opts.TestHook == nil {
		return nil
	}
	return e.opts.TestHook(call, ref)
}

// interceptedWait implements waitFor when a test hook is set.
func (e *engine) interceptedWait(seq uint64) func() error {
	return func() error { return cmp.Or(e.syncer.wait(seq), e.intercept(CallSync, object.Ref{})) }
}

// interceptedAfterSync is used instead of syncer.after when a test hook is set.
func (e *engine) interceptedAfterSync(callback func(error)) {
	e.syncer.after(func(err error) { callback(cmp.Or(err, e.intercept(CallSync, object.Ref{}))) })
}
