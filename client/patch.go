package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// TypedMapContentType is the content type of a [TypedMap]. A put with this content type gives the
// fields of a map exactly the listed types.
const TypedMapContentType = "application/vnd.starling.map+json"

// TypedMap is the form of a map that keeps the types of its fields. See [GetOptions.Typed].
type TypedMap struct {
	// Value is the map as plain JSON.
	Value json.RawMessage `json:"value"`
	// Sets and Counters hold the paths of the fields that have these types.
	Sets     []string `json:"sets,omitempty"`
	Counters []string `json:"counters,omitempty"`
}

// A MapOp is one operation of [Client.Patch]. Create it with [SetField], [RemoveField], [AddToSet],
// [RemoveFromSet], [Increment], [Test], [TestThat] or [TestAbsent].
type MapOp struct {
	Op string
	// Path is a JSON Pointer (RFC 6901), such as "/address/city". See [FieldPath].
	Path string
	// Value is encoded with [EncodeJSON].
	Value any
	// Operator is set by [TestThat].
	Operator string
	// Delta, Min and Max belong to an increment. Each holds a [Number], and nil means no bound.
	Delta, Min, Max any
}

// Number is the type of an increment or of its bound. A [json.Number] keeps all its digits, and a
// float stands for its shortest decimal form, such as 0.1.
type Number interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 |
		~float32 | ~float64 | json.Number
}

// SetField writes a field, and creates its parents if necessary.
func SetField(path string, value any) MapOp { return MapOp{Op: "set", Path: path, Value: value} }

// RemoveField removes a field and everything in it. It does nothing if the field is absent.
func RemoveField(path string) MapOp { return MapOp{Op: "remove", Path: path} }

// AddToSet adds a member to a set. It creates the set, or converts a plain array, if necessary.
func AddToSet(path string, member any) MapOp {
	return MapOp{Op: "add-to-set", Path: path, Value: member}
}

// RemoveFromSet removes a member from a set. It does nothing if the member is absent.
func RemoveFromSet(path string, member any) MapOp {
	return MapOp{Op: "remove-from-set", Path: path, Value: member}
}

// Increment adds delta to a counter. It creates the counter, or converts a plain integer, if
// necessary. In a map bucket, delta must be a 64-bit integer. A linearizable bucket adds any number
// exactly, so that 0.1 + 0.2 is 0.3.
func Increment[N Number](path string, delta N) MapOp {
	return MapOp{Op: "increment", Path: path, Delta: delta}
}

// AtLeast returns an increment that must not take its field below n; see [Bounds].
func (op MapOp) AtLeast[N Number](n N) MapOp {
	op.Min = n
	return op
}

// AtMost returns an increment that must not take its field above n; see [Bounds].
func (op MapOp) AtMost[N Number](n N) MapOp {
	op.Max = n
	return op
}

// Test makes a patch in a linearizable bucket fail with [ErrConditionFailed] unless a field equals
// value (RFC 6902, section 4.6).
func Test(path string, value any) MapOp { return MapOp{Op: "test", Path: path, Value: value} }

// TestThat is like [Test], but compares a field exactly as a [Condition] of a filter does, as in
// TestThat("/stock", ">=", 3).
func TestThat(path, operator string, value any) MapOp {
	return MapOp{Op: "test", Path: path, Operator: operator, Value: value}
}

// TestAbsent is like [Test], but requires that the field does not exist.
func TestAbsent(path string) MapOp { return MapOp{Op: "test-absent", Path: path} }

var escapeFieldName = strings.NewReplacer("~", "~0", "/", "~1")

// FieldPath returns the path of a nested field. The names may contain any characters.
func FieldPath(names ...string) string {
	var path strings.Builder
	for _, name := range names {
		path.WriteString("/" + escapeFieldName.Replace(name))
	}
	return path.String()
}

// MarshalJSON implements [json.Marshaler], and always fails. Inside a value or a merge patch, the
// operation would be stored as an object instead of being applied. Use [EncodePatch].
func (MapOp) MarshalJSON() ([]byte, error) {
	return nil, fmt.Errorf("%w: an operation cannot be a part of a value or of a merge patch; "+
		"pass a list of operations to Patch or EncodePatch", ErrInvalid)
}

// EncodePatch returns the JSON text of a list of operations, for a patch in a batch. The error
// wraps [ErrInvalid] if a value cannot be encoded.
func EncodePatch(ops ...MapOp) ([]byte, error) {
	docs := make([]map[string]any, len(ops))
	for i := range ops {
		docs[i] = ops[i].document()
	}

	return encodeJSON("the operations", docs)
}

func (op *MapOp) document() map[string]any {
	fields := map[string]any{"op": op.Op, "path": op.Path}
	switch op.Op {
	case "remove", "test-absent":
	case "increment":
		fields["delta"] = op.Delta
	default:
		fields["value"] = op.Value
	}

	if op.Operator != "" {
		fields["operator"] = op.Operator
	}
	if op.Min != nil {
		fields["min"] = op.Min
	}
	if op.Max != nil {
		fields["max"] = op.Max
	}
	return fields
}

// PatchOptions configures [Client.PatchWith] and [Client.PatchJSON]. Nil or the zero value selects
// a quorum write.
type PatchOptions struct {
	// Consistency is the consistency of the write and of the read that precedes it.
	Consistency Consistency
	// Timeout is the server-side timeout. Zero selects Options.AttemptTimeout, capped at 10 s.
	Timeout time.Duration
	// Context, if set, limits removals to what the read that returned it has seen. Otherwise they
	// apply to what a read quorum holds.
	Context string
	// TTL, if not zero, makes the map expire this long after the patch. Otherwise the map keeps
	// an expiry that a client has set, and only other maps get the bucket's default.
	TTL time.Duration
	// InitialTTL replaces TTL in a linearizable bucket. It applies only if the call creates the
	// key. An existing key keeps its expiry.
	InitialTTL time.Duration
	// IfMatch requires that a key in a linearizable bucket has this ETag. With "*", the key must
	// exist. Otherwise the call changes nothing, and fails with [ErrConditionFailed].
	IfMatch string
	// IdempotencyKey identifies the patch. Patches with the same key count once within 30 minutes,
	// and must be identical. If it is empty, the client generates a key for this call.
	IdempotencyKey string
	// SingleAttempt sends no idempotency key, and does not retry a patch that may have been
	// applied.
	SingleAttempt bool
	// Typed requests the typed form in [PatchResult.Data]; see [TypedMap].
	Typed bool
	// Minimal leaves the Data and Context of the result empty, which is much faster for a large
	// map.
	Minimal bool
}

// PatchResult is the result of a successful [Client.Patch].
type PatchResult struct {
	WriteResult
	// Data is the map after the patch, as JSON. While owners are down, it may lack other edits.
	Data []byte
}

// String returns the map after the patch, as JSON.
func (r *PatchResult) String() string { return string(r.Data) }

// Patch applies operations to a key in a bucket whose conflict mode is "map" or "linearizable", in
// order and atomically. It creates the key if necessary. Like [Client.Add], it retries at other
// nodes, and takes effect once. If [MaybeApplied] is true for the returned error, the outcome is
// unknown.
func (c *Client) Patch(ctx context.Context, bucket, key string, ops ...MapOp) (*PatchResult, error) {
	return c.PatchWith(ctx, bucket, key, nil, ops...)
}

// PatchWith is like [Client.Patch], but takes options.
func (c *Client) PatchWith(
	ctx context.Context, bucket, key string, o *PatchOptions, ops ...MapOp,
) (*PatchResult, error) {
	body, err := EncodePatch(ops...)
	if err != nil {
		return nil, err
	}
	return c.PatchJSON(ctx, bucket, key, body, o)
}

// PatchJSON is like [Client.PatchWith], but takes JSON text: either a JSON Merge Patch (RFC 7396),
// or an array of operations.
func (c *Client) PatchJSON(
	ctx context.Context, bucket, key string, body []byte, o *PatchOptions,
) (*PatchResult, error) {
	if o == nil {
		o = &PatchOptions{}
	}
	if o.SingleAttempt && o.IdempotencyKey != "" {
		return nil, fmt.Errorf("%w: SingleAttempt and IdempotencyKey are both set; set at most one", ErrInvalid)
	}

	k, err := newCall("patch", http.MethodPatch, bucket, key)
	if err != nil {
		return nil, err
	}

	timeout, until := c.addTimeouts(o.Timeout)
	if err := k.setParams(o.Consistency, timeout, o.TTL); err != nil {
		return nil, err
	}
	if err := k.setGuards(o.IfMatch, o.InitialTTL); err != nil {
		return nil, err
	}

	k.body, k.hasEdits = body, true
	k.retryUntil = until
	k.atMostOnce = o.SingleAttempt
	k.header.Set("Content-Type", "application/json")
	k.setHeader(headerContext, o.Context)
	if o.Typed {
		k.header.Set("Accept", TypedMapContentType)
	}
	if o.Minimal {
		k.header.Set("Prefer", "return=minimal")
	}
	if !o.SingleAttempt {
		k.setIdempotencyKey(o.IdempotencyKey)
	}

	a, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}
	return &PatchResult{WriteResult: *a.writeResult(), Data: a.body}, nil
}
