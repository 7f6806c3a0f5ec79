package datatype

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"starling/store/datatype/jsontree"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
	"starling/store/document"
	"starling/store/object"
)

// This file applies a [Patch] or an [Add] to the plain JSON value of a linearizable key. The
// proposer evaluates it, so it sees the latest value, and can check conditions.

// Bounds limits the result of an increment. A bound refuses only a step in its own direction, so a
// value that is out of bounds can always move towards them. Nil means no bound.
type Bounds struct{ Min, Max *int64 }

// IsSet reports whether b has any bound.
func (b Bounds) IsSet() bool { return b.Min != nil || b.Max != nil }

// Check returns an error if no value is within b.
func (b Bounds) Check() error {
	if b.Min != nil && b.Max != nil && *b.Min > *b.Max {
		return fmt.Errorf("min is %d, which is above the max of %d", *b.Min, *b.Max)
	}
	return nil
}

// A FailedCondition is the operation because of which a patch has changed nothing.
type FailedCondition struct {
	// Index counts the operations of the patch from 0.
	Index int
	// Kind is "test", "test-absent", "min" or "max". Path is a JSON Pointer, which is empty for an
	// [Add].
	Kind, Path string
	// Reason is a clause for users.
	Reason string
}

// Error implements error.
func (f *FailedCondition) Error() string { return f.Reason }

// ParseFailedCondition decodes the [register.Report.Reply] of a rejected patch. It returns nil if
// the reply names no condition.
func ParseFailedCondition(reply []byte) (f *FailedCondition) {
	if json.Unmarshal(reply, &f) != nil {
		return nil
	}
	return f
}

// asPatch returns the body of a patch that increments the whole value.
func (a *Add) asPatch() []byte {
	body := fmt.Appendf(nil, `[{"op":"increment","path":"","delta":%d`, a.Delta)
	if a.Min != nil {
		body = fmt.Appendf(body, `,"min":%d`, *a.Min)
	}
	if a.Max != nil {
		body = fmt.Appendf(body, `,"max":%d`, *a.Max)
	}
	return append(body, "}]"...)
}

// These fields reach the proposer as the metadata of a patch. They are never stored, because a
// patched value keeps its own metadata.
var (
	// anyNumber distinguishes a [Patch] from an [Add], whose result must be an integer.
	anyNumber = object.Field{Name: "any-number"}
	// initialExpiry carries [Patch.IsExpiryInitial].
	initialExpiry = object.Field{Name: "initial-expiry", Value: "true"}
)

func patchMeta(isExpiryInitial bool, others ...object.Field) []object.Field {
	if isExpiryInitial {
		return append(others, initialExpiry)
	}
	return others
}

// A patchEvaluator applies the patch that is the value of its input. It replies with the new value,
// or with the [FailedCondition].
type patchEvaluator struct{}

func (patchEvaluator) Evaluate(patch object.Sibling, d register.Draft) (object.Sibling, register.Report, error) {
	next, failure, err := applyPatch(patch, d.Sibling(), d.MaxBytes)
	switch {
	case failure != nil:
		return next, register.Report{Reply: failure}, register.ErrRejected
	case next.Tombstone:
		return next, register.Report{Reply: []byte("{}")}, err
	}
	return next, register.Report{Reply: next.Value}, err
}

func (patchEvaluator) Keep(r register.Report) []byte { return r.Reply }

// Recall has no reply if the value is gone. That is an error only for a client that needs it.
func (patchEvaluator) Recall(kept, written []byte) (register.Report, error) {
	if len(kept) == 0 {
		kept = written
	}
	return register.Report{Reply: kept}, nil
}

// applyPatch returns the value that a patch makes of old, which may be a tombstone, or the failed
// condition. The error wraps [ErrModeMismatch], [ErrRange] or [object.ErrTooLarge].
func applyPatch(patch, old object.Sibling, maxBytes int) (_ object.Sibling, failure []byte, _ error) {
	p, err := parsePatch(patch.Value, Linearizable)
	if err != nil {
		return old, nil, err
	}

	if err := checkSetWork(p.ops, len(old.Value)+len(patch.Value)); err != nil {
		return old, nil, err
	}

	doc, err := parseStoredJSON(old)
	if err != nil {
		return old, nil, err
	}

	if p.merge != nil && (doc != nil || !onlyRemovesFields(*p.merge)) {
		doc = mergeJSON(doc, *p.merge)
	}
	for i := range p.ops {
		p.ops[i].needsInteger = len(p.ops[i].path) == 0 && !slices.Contains(patch.Meta, anyNumber)
		doc, err = p.ops[i].applyBelow(doc, 0)
		if failed, ok := err.(*FailedCondition); ok {
			failed.Index = i
			failure, _ = json.Marshal(failed) // Strings and numbers cause no error.
			return old, failure, nil
		} else if err != nil {
			return old, nil, err
		}
	}

	if doc == nil {
		return object.Sibling{Tombstone: true}, nil, nil
	}

	next := object.Sibling{Value: doc.Append(nil), ContentType: old.ContentType, Meta: old.Meta}
	if old.Tombstone || old.ContentType == "" {
		next.ContentType = jsonType
	}

	next.ExpiresMS, next.IsExpiryDefault = patch.ExpiresMS, patch.IsExpiryDefault
	if keepsExpiry(patch, old) {
		next.ExpiresMS, next.IsExpiryDefault = old.ExpiresMS, old.IsExpiryDefault
	}
	return next, nil, checkPatchedSize(next.Value, len(old.Value), min(cmp.Or(maxBytes, MaxMapBytes), MaxMapBytes))
}

// keepsExpiry reports whether the patch leaves the expiry of old as it is.
func keepsExpiry(patch, old object.Sibling) bool {
	switch {
	case old.Tombstone:
		return false
	case slices.Contains(patch.Meta, initialExpiry):
		return true
	case patch.ExpiresMS != 0 && !patch.IsExpiryDefault:
		return false
	}

	// The bucket's TTL, or its absence, replaces only an expiry that came from that TTL. A key
	// without any expiry stays so, because a Redis client may have sent PERSIST.
	return !old.IsExpiryDefault
}

// maxSetWork limits the bytes that the set operations of one patch may have to compare, because the
// key's other writes wait for the patch.
const maxSetWork = 64 << 20

// checkSetWork assumes that each set operation and each comparison reads size bytes.
func checkSetWork(ops []mapOp, size int) error {
	n := 0
	for i := range ops {
		if ops[i].verb == opAddToSet || ops[i].verb == opRemoveFromSet || ops[i].operator != "" {
			n++
		}
	}

	if limit := maxSetWork / size; n > limit {
		return modeMismatchf(
			"the patch has %d set operations and comparisons, but the limit is %d for a value of this size", n, limit)
	}
	return nil
}

// parseStoredJSON returns nil for a key without a value.
func parseStoredJSON(s object.Sibling) (*jsontree.Value, error) {
	if s.Tombstone {
		return nil, nil
	}
	if redisvalue.IsDocument(s.ContentType) {
		return nil, modeMismatchf("the key holds a value of type %s; replace or delete it first", s.ContentType)
	}

	v, err := jsontree.Parse(s.Value, MaxMapDepth)
	if err != nil {
		return nil, modeMismatchf("the key's value cannot be edited, because %w; replace or delete it first", err)
	}
	return &v, nil
}

// checkPatchedSize rejects a value that a patch has made too large, or too large to be patched
// again.
func checkPatchedSize(value []byte, oldBytes, maxBytes int) error {
	if len(value) > max(oldBytes, maxBytes) {
		return fmt.Errorf("%w: %d bytes after the patch, the limit is %d", object.ErrTooLarge, len(value), maxBytes)
	}
	if n := jsontree.CountValues(value); n > jsontree.MaxValues {
		return fmt.Errorf("%w: %d JSON values after the patch, the limit is %d",
			object.ErrTooLarge, n, jsontree.MaxValues)
	}
	return nil
}

// In the following functions, a nil value is absent. They may modify the values that they receive.

// mergeJSON applies a JSON Merge Patch (RFC 7396, section 2).
func mergeJSON(target *jsontree.Value, patch jsontree.Value) *jsontree.Value {
	switch {
	case patch.IsNull():
		return nil
	case patch.Kind != jsontree.Object:
		return &patch
	case target == nil || target.Kind != jsontree.Object:
		target = &jsontree.Value{Kind: jsontree.Object}
	}

	// Both lists are sorted, so one pass merges them.
	old, merged := target.Items, make([]jsontree.Value, 0, len(target.Items)+len(patch.Items))
	for _, field := range patch.Items {
		for len(old) > 0 && old[0].Name < field.Name {
			merged, old = append(merged, old[0]), old[1:]
		}

		var before *jsontree.Value
		if len(old) > 0 && old[0].Name == field.Name {
			before, old = &old[0], old[1:]
		}
		if after := mergeJSON(before, field); after != nil {
			after.Name = field.Name
			merged = append(merged, *after)
		}
	}

	target.Items = append(merged, old...)
	return target
}

// applyBelow applies op to v, which is the value at the first depth names of the operation's path,
// and returns the new value.
func (op *mapOp) applyBelow(v *jsontree.Value, depth int) (*jsontree.Value, error) {
	isRemoval := op.verb == opRemove || op.verb == opRemoveFromSet
	switch {
	case op.isTest():
		return v, op.test(v)
	case depth == len(op.path):
		return op.applyTo(v)
	case v != nil && v.Kind == jsontree.Array:
		return nil, errPathIntoArray(op.pointerTo(depth))
	case isRemoval && (v == nil || v.Kind != jsontree.Object):
		return v, nil
	case v == nil:
		v = &jsontree.Value{Kind: jsontree.Object}
	case v.Kind != jsontree.Object:
		return nil, modeMismatchf("%s needs an object at %.80q, but it holds another value; remove it first",
			op.verb, op.pointerTo(depth))
	}

	var field *jsontree.Value
	i, exists := v.Search(op.path[depth])
	if exists {
		field = &v.Items[i]
	}

	field, err := op.applyBelow(field, depth+1)
	switch {
	case err != nil:
		return nil, err
	case field == nil && exists:
		v.Items = slices.Delete(v.Items, i, i+1)
	case field != nil:
		if field.Name = op.path[depth]; exists {
			v.Items[i] = *field
		} else {
			v.Items = slices.Insert(v.Items, i, *field)
		}
	}
	return v, nil
}

func (op *mapOp) pointerTo(depth int) (pointer string) {
	for _, name := range op.path[:depth] {
		pointer = jsontree.ChildPointer(pointer, name)
	}
	return pointer
}

func (op *mapOp) fail(kind, format string, args ...any) *FailedCondition {
	f := &FailedCondition{Kind: kind, Path: op.pointerTo(len(op.path))}
	subject := "the value"
	if f.Path != "" {
		subject = fmt.Sprintf("%.80q", f.Path)
	}

	f.Reason = subject + " " + fmt.Sprintf(format, args...)
	return f
}

// test checks a condition on the whole value. As in RFC 6902, section 4.6, the path may lead into
// arrays, and numbers are compared by value.
func (op *mapOp) test(whole *jsontree.Value) error {
	if op.operator != "" {
		return op.compare(whole)
	}

	v := whole
	for _, name := range op.path {
		if v != nil && v.Kind == jsontree.Array && name != "-" && strings.Trim(name, "0123456789") != "" {
			return op.testElements(whole)
		}
		v = childOf(v, name)
	}

	switch {
	case op.verb == opTestAbsent && v != nil:
		return op.fail(op.verb, "exists")
	case op.verb == opTest && v == nil:
		return op.fail(op.verb, "does not exist")
	case op.verb == opTest && textOf(*v).text != textOf(op.operand).text:
		return op.fail(op.verb, "differs from the expected value")
	}
	return nil
}

// testElements checks a test whose path names a field of all elements of an array, as a filter
// would. By RFC 6902, such a field is always absent.
func (op mapOp) testElements(whole *jsontree.Value) (err error) {
	if op.operator = "="; op.verb == opTestAbsent {
		op.operator, op.operand = "exists", jsontree.Value{Text: "false"}
	}
	if op.comparison, err = parseComparison(op.pointerTo(len(op.path)), op.operator, op.operand); err != nil {
		return op.fail(op.verb, "lies in an array, and cannot be compared: %v", err)
	}
	return op.compare(whole)
}

// compare checks a test with an operator on the whole value v, as a filter would.
func (op *mapOp) compare(v *jsontree.Value) error {
	var doc document.Document
	if v != nil {
		doc = v.Append(nil)
	}

	switch {
	case op.comparison.Holds(doc):
		return nil
	case !doc.Has(op.comparison.Field):
		return op.fail(op.verb, "does not exist")
	case op.operator == "exists":
		return op.fail(op.verb, "exists")
	}
	return op.fail(op.verb, "does not satisfy %s %.64s", op.operator, op.operand.Append(nil))
}

func childOf(v *jsontree.Value, name string) *jsontree.Value {
	if v == nil {
		return nil
	}

	i, exists := v.Search(name)
	if v.Kind == jsontree.Array {
		i, _ = strconv.Atoi(name)
		exists = strconv.Itoa(i) == name && 0 <= i && i < len(v.Items)
	}
	if !exists {
		return nil
	}
	return &v.Items[i]
}

// applyTo applies an edit to the value at its path.
func (op *mapOp) applyTo(v *jsontree.Value) (*jsontree.Value, error) {
	switch {
	case op.verb == opSet:
		return &op.operand, nil
	case op.verb == opRemove, op.verb == opRemoveFromSet && v == nil:
		return nil, nil
	case op.verb == opIncrement:
		return op.increment(v)
	case v == nil:
		v = &jsontree.Value{Kind: jsontree.Array}
	case v.Kind != jsontree.Array:
		return nil, modeMismatchf("%s needs an array at %.80q, but it holds another value",
			op.verb, op.pointerTo(len(op.path)))
	}

	member := textOf(op.operand).text
	isMember := func(item jsontree.Value) bool {
		if item.Kind != op.operand.Kind || item.Kind == jsontree.String { // This avoids formatting most items.
			return item.Kind == op.operand.Kind && item.Text == op.operand.Text
		}
		return textOf(item).text == member
	}

	if op.verb == opRemoveFromSet {
		v.Items = slices.DeleteFunc(v.Items, isMember)
	} else if !slices.ContainsFunc(v.Items, isMember) {
		v.Items = append(v.Items, op.operand)
	}
	return v, nil
}

// DecimalsAdvice tells a user whose [Add] has met a decimal what to send instead.
const DecimalsAdvice = `in a linearizable bucket, a patch that increments the path "" adds decimals`

// increment adds exactly. The sum of two 64-bit integers must be one too, because many programs
// could not read it back.
func (op *mapOp) increment(v *jsontree.Value) (*jsontree.Value, error) {
	v = cmp.Or(v, &jsontree.Value{Text: "0"})
	before, isNumber := decimalOf(*v)
	_, wasInt := intOf(*v)
	_, addsInt := intOf(op.operand)

	switch {
	case !isNumber:
		return nil, modeMismatchf("increment needs a number at %.80q, but it holds another value",
			op.pointerTo(len(op.path)))
	case op.needsInteger && !wasInt:
		return nil, modeMismatchf("add needs a 64-bit integer, and not %.64s; %s", v.Text, DecimalsAdvice)
	}

	delta, _ := decimalOf(op.operand)
	total, ok := before.Add(delta)
	after := &jsontree.Value{Text: total.String()}
	_, isInt := intOf(*after)

	switch {
	case !ok:
		return nil, fmt.Errorf("%w: it would have over %d digits", ErrRange, jsontree.MaxSumDigits)
	case delta.Sign() < 0 && op.min != nil && total.Compare(*op.min) < 0:
		return nil, op.fail("min", "would be %s, which is below the min of %.64s", total, op.min)
	case delta.Sign() > 0 && op.max != nil && total.Compare(*op.max) > 0:
		return nil, op.fail("max", "would be %s, which is above the max of %.64s", total, op.max)
	case wasInt && addsInt && !isInt:
		return nil, fmt.Errorf("%w: it would be %s", ErrRange, total)
	}
	return after, nil
}
