package client

import (
	"context"
	"iter"
	"net/url"
	"strings"
)

// A Handle gives access to one bucket, provided that the bucket has a certain conflict mode. A call
// to any other bucket, such as an undeclared bucket, fails with a [*Problem] of status 400
// before it reads or writes anything. Each method is like the method of [Client] with its name. A
// Handle is safe for concurrent use.
type Handle struct {
	c          *Client
	name, mode string
}

// Bucket returns a handle that requires the named bucket to have the conflict mode, such as
// "linearizable" or "map". It sends no request.
func (c *Client) Bucket(name, mode string) Handle { return Handle{c, name, mode} }

// handleKey is the key under which a context carries the [Handle] of its call.
type handleKey struct{}

func (h Handle) bind(ctx context.Context) context.Context {
	return context.WithValue(ctx, handleKey{}, h)
}

// requireModeOf adds the mode that the handle of ctx requires, if k accesses that handle's bucket.
func (k *call) requireModeOf(ctx context.Context) {
	h, ok := ctx.Value(handleKey{}).(Handle)
	if !ok || !strings.HasPrefix(k.path, "/v1/buckets/"+h.name+"/") || strings.Contains("&"+k.query, "&conflicts=") {
		return
	}
	k.query = strings.TrimPrefix(k.query+"&conflicts="+url.QueryEscape(h.mode), "&")
}

// Get is like [Client.Get].
func (h Handle) Get(ctx context.Context, key string, o *GetOptions) (*Value, error) {
	return h.c.Get(h.bind(ctx), h.name, key, o)
}

// Put is like [Client.Put].
func (h Handle) Put(ctx context.Context, key string, data []byte, o *PutOptions) (*WriteResult, error) {
	return h.c.Put(h.bind(ctx), h.name, key, data, o)
}

// Delete is like [Client.Delete].
func (h Handle) Delete(ctx context.Context, key string, o *DeleteOptions) (*WriteResult, error) {
	return h.c.Delete(h.bind(ctx), h.name, key, o)
}

// Update is like [Client.UpdateWith].
func (h Handle) Update(
	ctx context.Context, key string, o *UpdateOptions, fn func(current *Value) ([]byte, error),
) (*WriteResult, error) {
	return h.c.UpdateWith(h.bind(ctx), h.name, key, o, fn)
}

// Add is like [Client.Add].
func (h Handle) Add(ctx context.Context, key string, delta int64, o *AddOptions) (*AddResult, error) {
	return h.c.Add(h.bind(ctx), h.name, key, delta, o)
}

// Patch is like [Client.PatchWith].
func (h Handle) Patch(ctx context.Context, key string, o *PatchOptions, ops ...MapOp) (*PatchResult, error) {
	return h.c.PatchWith(h.bind(ctx), h.name, key, o, ops...)
}

// Batch is like [Client.Batch].
func (h Handle) Batch(ctx context.Context, ops []Op, o *BatchOptions) ([]Result, error) {
	return h.c.Batch(h.bind(ctx), h.name, ops, o)
}

// Transact calls [Client.Transact].
func (h Handle) Transact(ctx context.Context, ops []Op, o *TransactOptions) (*TransactResult, error) {
	return h.c.Transact(h.bind(ctx), h.name, ops, o)
}

// Keys is like [Client.Keys].
func (h Handle) Keys(ctx context.Context, o *KeysOptions) iter.Seq2[Key, error] {
	return h.c.Keys(h.bind(ctx), h.name, o)
}

// Page is like [Client.Page].
func (h Handle) Page(ctx context.Context, o *KeysOptions) (*Page, error) {
	return h.c.Page(h.bind(ctx), h.name, o)
}

// Scan is like [Client.Scan].
func (h Handle) Scan(ctx context.Context, o *ScanOptions) iter.Seq2[Key, error] {
	return h.c.Scan(h.bind(ctx), h.name, o)
}

// Query is like [Client.Query].
func (h Handle) Query(ctx context.Context, index string, o *QueryOptions) iter.Seq2[Key, error] {
	return h.c.Query(h.bind(ctx), h.name, index, o)
}

// QueryPage is like [Client.QueryPage].
func (h Handle) QueryPage(ctx context.Context, index string, o *QueryOptions) (*Page, error) {
	return h.c.QueryPage(h.bind(ctx), h.name, index, o)
}

// Count is like [Client.Count].
func (h Handle) Count(ctx context.Context, index string, o *QueryOptions) (*IndexCount, error) {
	return h.c.Count(h.bind(ctx), h.name, index, o)
}

// Changes is like [Client.Changes].
func (h Handle) Changes(ctx context.Context, o *ChangesOptions) iter.Seq2[FeedEvent, error] {
	return h.c.Changes(h.bind(ctx), h.name, o)
}

// Watch is like [Client.Watch].
func (h Handle) Watch(ctx context.Context, key string, o *WatchOptions) iter.Seq2[KeyChange, error] {
	return h.c.Watch(h.bind(ctx), h.name, key, o)
}

// DeletePrefix is like [Client.DeletePrefix].
func (h Handle) DeletePrefix(ctx context.Context, prefix string, o *DeletePrefixOptions) (DeletedKeys, error) {
	return h.c.DeletePrefix(h.bind(ctx), h.name, prefix, o)
}
