package coordinator

import (
	"context"
	"errors"
	"fmt"

	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// A bucket that has reached its quota accepts only the writes that do not grow it. This file
// decides which writes those are. It compares values, as the quota counts them. At the limit on
// bookkeeping, it compares whole rows. See docs/design/quotas.md.

func valueBytes(siblings []object.Sibling) int64 { return store.LiveBytes("", siblings) }

// entryGrowth returns the bytes that the index entries of a key gain if next replaces old.
func (c *Coordinator) entryGrowth(ref object.Ref, old, next object.Object) int64 {
	indexes := c.Replica.Indexes()
	return indexes.EntryBytes(ref, next) - indexes.EntryBytes(ref, old)
}

// checkQuota returns an error that wraps [store.ErrOverQuota] if the bucket has reached its quota,
// and would grow if s replaced the siblings of o that supersedes covers.
func (a *attempt) checkQuota(o object.Object, supersedes version.Vector, s object.Sibling) error {
	if a.asFallback || a.isSecondRound {
		return nil
	}

	isDelete := s.Tombstone || a.req.Deletes()

	switch err := a.c.opts.CheckQuota(a.ref.Bucket); {
	case err == nil:
	case errors.Is(err, store.ErrTooMuchBookkeeping):
		removesValue := isDelete && len(a.typ.Read(o, a.target.NowMS).Live) > 0
		if !removesValue && a.storesMore(o, supersedes, s) {
			return err
		}
	case isDelete:
	case !a.typ.MergesValues() && !o.Vector.Descends(a.req.Context):
		// This replica has missed the value that the write replaces, so it cannot compare the
		// sizes. It covers the context afterwards, so the exception applies only once.
	case a.growsKey(o, supersedes, s):
		return err
	}

	return nil
}

// numberSlack is how much a row may grow only because its numbers have become longer.
const numberSlack = 8

// storesMore reports whether a write adds to the bucket at all, if only metadata. Its arguments are
// as for checkQuota.
func (a *attempt) storesMore(old object.Object, supersedes version.Vector, s object.Sibling) bool {
	next, err := old.Update(supersedes, s, object.Limits{})
	if err != nil {
		return false // The store returns the same error.
	}

	growth := int64(next.Size()-old.Size()) + a.c.entryGrowth(a.ref, old, next)
	return growth > numberSlack || a.leavesRecord() || a.growsKey(old, supersedes, s)
}

// leavesRecord reports whether the write will be settled into an idempotency record.
func (a *attempt) leavesRecord() bool { return a.plan.Protocol == datatype.Logged && a.plan.Repeatable }

// growsKey reports whether a write other than a delete counts as growth. Its arguments are as for
// checkQuota.
func (a *attempt) growsKey(old object.Object, supersedes version.Vector, s object.Sibling) bool {
	next, err := old.Update(supersedes, s, object.Limits{})
	if err != nil {
		return false // The store returns the same error.
	}

	before, after := old.Siblings, next.Siblings
	if a.typ.MergesValues() { // The stored form also records the edits.
		before, after = a.typ.Read(old, a.target.NowMS).Live, a.typ.Read(next, a.target.NowMS).Live
	}
	return valueBytes(after)-valueBytes(before)+a.c.entryGrowth(a.ref, old, next) > 0
}

// findRejectedRetry reports whether err has rejected the retry of a write that another node has
// applied. If so, it sets a.prior. Without a quota, this node would simply store the write again.
func (a *attempt) findRejectedRetry(ctx context.Context, err error) bool {
	if !errors.Is(err, store.ErrOverQuota) || a.req.Kind != object.AttemptRetry {
		return false
	}

	seen := a.searchReplicas(ctx)
	_, isApplied := seen.FindOp(a.req.ID)
	if isApplied {
		a.prior = seen
	}
	return isApplied
}

// checkValueOfPut applies [Coordinator.valueCheck] to a put. The owner that computes the value of
// any other write, or of a map, applies it to that value.
func (c *Coordinator) checkValueOfPut(req *Write) error {
	if put, isPut := req.Op.(*datatype.Put); !isPut || put.IsItem {
		return nil
	}

	check := c.valueCheck(object.Ref{Bucket: req.Bucket, Key: req.Key})
	if check == nil || c.Replica.Properties(req.Bucket).Mode.Type().MergesValues() {
		return nil
	}
	return check(object.Sibling{Tombstone: true}, req.Sibling())
}

// valueCheck returns the function that refuses a value which is no item of its table, or has too
// many index entries. It returns nil if the bucket has neither rule.
func (c *Coordinator) valueCheck(ref object.Ref) func(old, next object.Sibling) error {
	if schema := c.Replica.Schema(ref.Bucket); schema != nil {
		return func(_, next object.Sibling) error {
			if next.Tombstone {
				return nil
			}
			if err := schema.CheckStored(ref.Key, next.Value); err != nil {
				return fmt.Errorf("%w: the bucket is a table, and the value is not one of its items: %v",
					datatype.ErrModeMismatch, err)
			}
			return nil
		}
	}

	if !c.Replica.Indexes().Exist(ref.Bucket) {
		return nil
	}
	return func(old, next object.Sibling) error {
		return c.Replica.Indexes().CheckWrite(ref, object.Object{Siblings: []object.Sibling{old}}, next)
	}
}

// growthCheck returns the [register.Call.CheckGrowth] of a call, which is nil below the quota.
func (c *Coordinator) growthCheck(ref object.Ref, k *register.Call) register.GrowthCheck {
	if k.Reads() || k.IgnoresQuota {
		return nil
	}

	err := c.opts.CheckQuota(ref.Bucket)
	if err == nil {
		return nil
	}

	return func(old, next object.Object, extendsHistory bool) error {
		growth := valueBytes(next.Siblings) - valueBytes(old.Siblings) + c.entryGrowth(ref, old, next)
		removesValue := valueBytes(old.Siblings) > 0 && valueBytes(next.Siblings) == 0

		if growth > 0 || extendsHistory && !removesValue && errors.Is(err, store.ErrTooMuchBookkeeping) {
			return err
		}
		return nil
	}
}
