package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/importer/source"
	"starling/ring"
	"starling/server/auth/registry"
	"starling/store/bucket"
)

// maxAddTimeout is the longest timeout that a node accepts for a batch with increments.
const maxAddTimeout = 10 * time.Second

// A Replacer gives keys the values that an export lists, in a bucket of any conflict mode. Unlike
// [Copy], it neither declares the bucket nor adapts values to it. It is safe for concurrent use on
// different keys.
type Replacer struct {
	// Journal, if not nil, lets an import of counters resume without undoing the increments that
	// clients have made in between. Set it before the first call to Replace.
	Journal Journal
	// KeepValues makes Replace leave a key unchanged if it holds a value that the puts do not list.
	// It requires the permission to read. Set it before the first call to Replace.
	KeepValues bool
	// WasEmpty reports that the bucket was found to have no keys at the start.
	WasEmpty bool
	// Position, unless it is nil, returns the position of a key on the ring. Calls to Replace cost
	// the nodes less if their keys are close to each other. It is nil for counters, because a
	// Journal that covered many calls would be slow to save.
	Position func(key string) uint64

	client *client.Client
	bucket target
	// reads and writes are the options of the two kinds of batches.
	reads, writes client.BatchOptions
	// isWriteOnly is set once all reads of a batch were denied. Further attempts would only fill
	// the audit log.
	isWriteOnly atomic.Bool
	// sent holds the keys of all calls to Replace. It is nil if the bucket was not empty at the
	// start, or holds counters.
	sent *sentKeys
}

// NewReplacer returns a Replacer for a bucket. Unless o asks for something else, it reads and
// writes with strict quorums whatever the bucket's properties, so that it sees all its earlier
// writes.
func NewReplacer(ctx context.Context, c *client.Client, name string, o client.BatchOptions) (*Replacer, error) {
	b, err := c.ShowBucket(ctx, name)
	if err != nil {
		return nil, err
	}

	o.Consistency.Level = cmp.Or(o.Consistency.Level, client.Quorum)
	o.Consistency.Strict = o.Consistency.Strict || !o.Consistency.Sloppy && o.Consistency.Level != client.Any
	r := &Replacer{
		client: c,
		bucket: target{BucketReport: BucketReport{Name: name, Mode: b.Properties.Conflicts}, properties: b.Properties},
		reads:  o,
		writes: o,
	}
	switch {
	case r.bucket.Mode == "counter":
		// An increment that an interrupted import left on one owner would otherwise count twice.
		r.reads.Consistency = client.Consistency{Level: client.All, Strict: true}
		r.writes.Timeout = min(o.Timeout, maxAddTimeout)
	case o.Consistency.Level == client.Any:
		r.reads.Consistency.Level = client.One
	}

	r.WasEmpty = isBucketEmpty(ctx, c, name, r.reads)
	enableWriteBack(&r.reads, o.Consistency)
	if r.bucket.Mode == "counter" {
		return r, nil
	}

	stored := ring.WithDelimiter(bucket.StoredName(name, b.Incarnation), b.Properties.PartitionDelimiter)
	r.Position = func(key string) uint64 { return ring.Position(stored, key) }
	if r.WasEmpty {
		r.sent = newSentKeys()
	}
	return r, nil
}

// isBucketEmpty reports whether a listing finds no keys. The listing only saves reads, so it may
// fail, for example because the caller lacks the permission.
func isBucketEmpty(ctx context.Context, c *client.Client, name string, o client.BatchOptions) bool {
	// A listing omits the keys outside the caller's grants.
	s, err := admin.New(c).Session(ctx)
	if err != nil || s.User != "" && !registry.Grants(s.Grants).Allows(admin.RightList, name, "") {
		return false
	}

	page, err := c.Page(ctx, name, &client.KeysOptions{
		Level:   o.Consistency.Level,
		R:       o.Consistency.R,
		Timeout: o.Timeout,
		Limit:   1,
	})
	return err == nil && len(page.Keys) == 0 && page.Next == ""
}

// replacement is the state of one key during a call to Replace.
type replacement struct {
	puts   []client.Op   // the values to store, newest last
	result Result        // applies to all puts of the key
	stored *client.Value // as last read; nil if the caller may not read the key
}

// A Result is the outcome of one put in a call to [Replacer.Replace].
type Result struct {
	// Written is true if the call wrote the key, and false if it left the key unchanged.
	Written bool
	// Kept is true if the key holds another value, and was left unchanged.
	Kept bool
	// Expired is true if the put was skipped because its expiry time has passed.
	Expired bool
	Err     error
}

// Replace makes each key hold exactly the values that puts lists for it, and does not write a key
// that already does. Consecutive puts of one key are siblings, newest last. A bucket that does not
// keep siblings gets the newest one.
//
// Each put must have an idempotency key, and firstTry is true if none of these has been used
// before. If an earlier call has stored a put, and a client has overwritten it since, Replace keeps
// the client's value. For a counter, this requires a [Journal].
//
// The results correspond to puts. If the error is not nil, the results are nil and any of the keys
// may have been written.
func (r *Replacer) Replace(ctx context.Context, puts []client.Op, firstTry bool) ([]Result, error) {
	keys, keyOfPut := r.group(puts)
	if err := r.read(ctx, r.skipNewKeys(keys, firstTry), r.reads); err != nil {
		return nil, err
	}
	if r.KeepValues {
		keys = slices.DeleteFunc(keys, r.keepIfDifferent)
	}

	var err error
	if r.bucket.Mode == "counter" {
		err = r.setCounters(ctx, keys)
	} else {
		err = r.setValues(ctx, slices.DeleteFunc(keys, r.isFinished), firstTry)
	}
	if err != nil {
		return nil, err
	}
	return resultsOf(keyOfPut), nil
}

// Predict returns the results that [Replacer.Replace] would have if no write failed. It only reads.
func (r *Replacer) Predict(ctx context.Context, puts []client.Op) ([]Result, error) {
	keys, keyOfPut := r.group(puts)
	if !r.WasEmpty {
		o := r.reads
		o.WriteBack, o.Consistency.W, o.Consistency.PW = "", 0, 0
		if err := r.read(ctx, keys, o); err != nil {
			return nil, err
		}
	}

	for _, k := range keys {
		k.result.Written = !(r.KeepValues && r.keepIfDifferent(k)) && !r.isFinished(k)
	}
	return resultsOf(keyOfPut), nil
}

// group returns the keys of puts, and the key of each put. The key of an expired put is nil.
func (r *Replacer) group(puts []client.Op) (keys, keyOfPut []*replacement) {
	keyOfPut = make([]*replacement, len(puts))
	now := time.Now()
	for i, put := range puts {
		if !put.Expires.IsZero() && !put.Expires.After(now) {
			continue
		}
		if len(keys) == 0 || put.Key != keys[len(keys)-1].puts[0].Key {
			keys = append(keys, &replacement{})
		}

		k := keys[len(keys)-1]
		if r.bucket.Mode != "siblings" {
			k.puts = nil
		}
		k.puts, keyOfPut[i] = append(k.puts, put), k
	}

	return keys, keyOfPut
}

func resultsOf(keyOfPut []*replacement) []Result {
	results := make([]Result, len(keyOfPut))
	for i, k := range keyOfPut {
		if results[i].Expired = k == nil; k != nil {
			results[i] = k.result
		}
	}
	return results
}

// keepIfDifferent marks k as kept if it holds a value that its puts do not list, and reports
// whether it did. A key that only lacks some siblings is not kept, so that an import can resume.
func (r *Replacer) keepIfDifferent(k *replacement) bool {
	if k.result.Err != nil || k.stored == nil || r.Journal != nil && r.Journal.Increment(k.id()) != (Increment{}) {
		return false
	}

	k.result.Kept = len(k.stored.Siblings) > len(k.puts)-len(r.missingPuts(k))
	return k.result.Kept
}

// skipNewKeys returns the keys that must be read before they are written, and marks the others as
// absent. If the bucket was empty, a key that the import has not sent yet can only hold a value
// that a client has written during the import. A blind write replaces that value, with or without
// a read.
func (r *Replacer) skipNewKeys(keys []*replacement, firstTry bool) (toRead []*replacement) {
	for _, k := range keys {
		if r.sent != nil && r.sent.add(k.puts[0].Key) && firstTry && len(k.puts) == 1 {
			k.stored = &client.Value{}
		} else {
			toRead = append(toRead, k)
		}
	}
	return toRead
}

// isFinished reports whether k has failed, or held the right values when it was last read.
func (r *Replacer) isFinished(k *replacement) bool {
	return k.result.Err != nil || k.stored != nil && len(k.stored.Siblings) == len(k.puts) && len(r.missingPuts(k)) == 0
}

// missingPuts returns the puts whose values the key did not hold when it was last read.
func (r *Replacer) missingPuts(k *replacement) (missing []client.Op) {
	rest := slices.Clone(k.stored.Siblings)
	for _, put := range k.puts {
		value := source.Value{Data: put.Data, ContentType: put.ContentType, Meta: put.Meta}
		lifetime := source.Record{Expires: put.Expires}
		if put.Expires.IsZero() {
			lifetime.TTL = cmp.Or(put.TTL, r.bucket.properties.TTL)
		}

		i := slices.IndexFunc(rest, func(s client.Sibling) bool {
			return r.bucket.sameValue(value, s) && sameExpiry(&lifetime, s)
		})
		if i < 0 {
			missing = append(missing, put)
		} else {
			rest = slices.Delete(rest, i, i+1)
		}
	}

	return missing
}

// setValues writes keys that are not counters.
//
// It starts with a blind write, because the nodes recognize a blind write that is sent again even
// if the key has changed in between. That is not enough for a key with siblings. Nor is it always
// enough for a key that had a value: a retried blind write leaves values in place if it cannot tell
// that they are older. Such keys are read again, and completed by further writes.
func (r *Replacer) setValues(ctx context.Context, keys []*replacement, firstTry bool) error {
	err := r.write(ctx, keys, firstTry, func(k *replacement) client.Op { return k.puts[0] })
	if err != nil {
		return err
	}

	keys = slices.DeleteFunc(keys, func(k *replacement) bool {
		return k.result.Err != nil || k.stored == nil || len(k.stored.Siblings) == 0 && len(k.puts) == 1
	})

	unchanged, err := r.reread(ctx, keys)
	if err != nil {
		return err
	}

	pending := map[*replacement][]client.Op{}
	for _, k := range keys {
		k.result.Written = !unchanged[k]
		// A blind write to a map replaces every acknowledged value, so any difference is a client's
		// edit.
		if k.stored != nil && !r.isFinished(k) && r.bucket.Mode != "map" {
			pending[k] = r.planCompletion(k, unchanged[k])
		}
	}

	// Siblings are written one after the other, so that their timestamps keep their order.
	for i := 0; len(keys) > 0 && err == nil; i++ {
		keys = slices.DeleteFunc(keys, func(k *replacement) bool {
			return k.result.Err != nil || len(pending[k]) <= i
		})
		err = r.write(ctx, keys, false, func(k *replacement) client.Op { return pending[k][i] })
	}

	return err
}

// planCompletion returns the puts that a key still needs after its blind write. isUnchanged is true
// if that write had no effect, because an earlier call had already stored it.
func (r *Replacer) planCompletion(k *replacement, isUnchanged bool) []client.Op {
	puts := r.missingPuts(k)
	held := len(k.stored.Siblings)
	hasOnlyOwnValues := held > 0 && held == len(k.puts)-len(puts)
	switch {
	case hasOnlyOwnValues:
	case isUnchanged: // a client has written the key since the earlier call
		return nil
	default:
		puts = slices.Clone(k.puts)
	}

	// A put's context is part of its identity. With an empty one, a sibling is stored once even if
	// both an interrupted call and its successor send it.
	for i := range puts {
		puts[i].Context = client.NoContext
	}

	if !hasOnlyOwnValues {
		puts[0].Context = cmp.Or(k.stored.Context, client.NoContext)
	}
	return puts
}

// read updates the field stored of each key. The permission to read is needed only for counters,
// siblings and KeepValues. Other keys are then written without a comparison.
func (r *Replacer) read(ctx context.Context, keys []*replacement, o client.BatchOptions) error {
	needsRead := func(k *replacement) bool { return r.KeepValues || len(k.puts) > 1 || r.bucket.Mode == "counter" }
	if r.isWriteOnly.Load() {
		keys = slices.DeleteFunc(slices.Clone(keys), func(k *replacement) bool {
			return k.stored == nil && !needsRead(k)
		})
	}

	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.puts[0].Key
	}

	held, errs, err := r.bucket.read(ctx, r.client, names, o)
	denied := 0
	for i := range held {
		k := keys[i]
		if p, ok := errors.AsType[*client.Problem](errs[i]); ok && p.Status == http.StatusForbidden && !needsRead(k) {
			k.stored = nil
			denied++
		} else {
			k.stored = &held[i]
			k.result.Err = cmp.Or(k.result.Err, errs[i])
		}
	}

	if denied > 0 && denied == len(keys) {
		r.isWriteOnly.Store(true)
	}
	return err
}

// reread reads keys again, and returns those that have not been written since the previous read.
func (r *Replacer) reread(ctx context.Context, keys []*replacement) (unchanged map[*replacement]bool, err error) {
	before := make([]string, len(keys))
	for i, k := range keys {
		before[i] = k.stored.Context
	}

	err = r.read(ctx, keys, r.reads)
	unchanged = map[*replacement]bool{}
	for i, k := range keys {
		unchanged[k] = k.stored != nil && k.stored.Context == before[i]
	}
	return unchanged, err
}

// write sends one operation for each key, and records the outcomes in the keys' results.
func (r *Replacer) write(
	ctx context.Context, keys []*replacement, firstTry bool, opFor func(*replacement) client.Op,
) error {
	ops := make([]client.Op, len(keys))
	for i, k := range keys {
		ops[i] = opFor(k)
	}

	o := r.writes
	o.FirstTry, o.TransientKeys = firstTry, true // Writing the same value again does no harm.
	for len(ops) > 0 {
		n := batchLen(ops)
		results, err := r.client.Batch(ctx, r.bucket.Name, ops[:n], &o)
		if err != nil {
			return err
		}
		for i, result := range results {
			keys[i].result = Result{Written: result.Err == nil, Err: explainRejectedExpiry(result.Err)}
		}
		ops, keys = ops[n:], keys[n:]
	}

	return nil
}

// explainRejectedExpiry adds the remedy if a node is too old for the expiry of a write. Sending a
// TTL instead would not be safe: the nodes would not recognize it as a retry of an increment.
func explainRejectedExpiry(err error) error {
	p, ok := errors.AsType[*client.Problem](err)
	if !ok || !strings.Contains(p.Detail, "expires_at is not allowed") &&
		!strings.Contains(p.Detail, `unknown field "default_expiry"`) {
		return err
	}
	return fmt.Errorf("%w; the node runs an earlier release, which cannot keep this expiry: "+
		"upgrade the nodes, and run the import again", err)
}
