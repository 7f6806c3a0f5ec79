package client

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Level is a named consistency level. The empty Level selects the server's default, which is
// normally [Quorum].
type Level string

// The consistency levels determine how many replicas must respond to a read or acknowledge a write.
// Any applies only to writes, and is satisfied by a hint on any node.
const (
	One    Level = "one"
	Two    Level = "two"
	Three  Level = "three"
	Quorum Level = "quorum"
	All    Level = "all"
	Any    Level = "any"
)

// Consistency specifies how many replicas must respond to a request. A non-zero count overrides
// Level. See the Dynamo paper, section 4.5.
type Consistency struct {
	Level Level
	// R and W are the numbers of replicas that must respond to a read and acknowledge a write, from
	// 1 to the replication factor.
	R, W int
	// PR and PW are like R and W, but count only the key's owners and not fallback nodes.
	PR, PW int
	// Strict forbids fallbacks (sloppy=false), and Sloppy allows them
	// (sloppy=true). With neither, the bucket's property applies. Setting both is
	// an [ErrInvalid].
	Strict, Sloppy bool
}

// forRead returns c without the fields that apply only to writes.
func (c Consistency) forRead() Consistency {
	c.W, c.PW = 0, 0
	return c
}

// forWrite returns c without the fields that apply only to reads.
func (c Consistency) forWrite() Consistency {
	c.R, c.PR = 0, 0
	return c
}

// GetOptions configures [Client.Get]. Nil or the zero value selects a quorum read.
type GetOptions struct {
	// Consistency is the consistency of the read. W and PW are ignored.
	Consistency Consistency
	// Timeout is the server-side timeout. Zero selects the server's default.
	Timeout time.Duration
	// Context, if set, requires the result to be at least as recent as this causal context. If no
	// reachable replica is that recent, the read fails with a [*Problem] of status 412.
	Context string
	// Resolve overrides [Options.Resolve] for this call.
	Resolve Resolver
	// Typed requests the typed form of a map; see [TypedMap]. Other values are not affected.
	Typed bool
}

// NoContext is the causal context that covers no writes. A put with this context supersedes
// nothing, so its value becomes a sibling of any existing values.
const NoContext = "none"

// PutOptions configures [Client.Put]. Nil or the zero value selects a quorum write that replaces
// the current value.
type PutOptions struct {
	// Consistency is the consistency of the write. R and PR are ignored.
	Consistency Consistency
	// Timeout is the server-side timeout. Zero selects the server's default.
	Timeout time.Duration
	// Context identifies the values that the write supersedes. Pass the Context of an earlier
	// [Value] or [WriteResult], or [NoContext]. If it is empty, the write replaces all existing
	// values, whether or not the caller has read them.
	Context string
	// IfMatch and IfNoneMatch make the write conditional in a "linearizable" bucket. The key must
	// have, or must not have, the given ETag. "*" matches any value. In such a bucket, Context is
	// also a condition: the key must not have changed since it was read. If a condition fails, the
	// error is [ErrConditionFailed].
	IfMatch, IfNoneMatch string
	// ContentType is stored with the value. The default is application/octet-stream.
	ContentType string
	// Meta is metadata that is stored with the value. Names must be valid HTTP header tokens and
	// are case-insensitive. Get returns them in lower case.
	Meta map[string]string
	// TTL, if not zero, is the time to live of the value.
	TTL time.Duration
	// Expires, if not zero, is the time at which the value expires. It cannot be combined with TTL.
	Expires time.Time
	// IdempotencyKey identifies the put. Two puts with the same idempotency key, value and context
	// are applied once. If it is empty, the client generates a random key and uses it for all
	// attempts of this call.
	//
	// If IdempotencyKey is set and Context is empty, the server must assume that the put may be a
	// retry of one that has since been overwritten. It then reads from all owners first. While an
	// owner is down, a value written in the last minute may survive as a sibling.
	IdempotencyKey string
	// Receipt requests per-replica details in [WriteResult.Receipt].
	Receipt bool
}

// DeleteOptions configures [Client.Delete]. If Context is empty, the server reads the key at the
// given consistency and deletes the values that it finds.
type DeleteOptions struct {
	// Consistency is the consistency of the delete. R and PR apply to the read that precedes a
	// delete without a Context, and are ignored otherwise.
	Consistency Consistency
	// Timeout is the server-side timeout. Zero selects the server's default.
	Timeout time.Duration
	// Context identifies the values that the delete supersedes.
	Context string
	// IfMatch makes the delete conditional. See [PutOptions].
	IfMatch string
	// IdempotencyKey identifies the delete. If it is empty, a random key is generated.
	IdempotencyKey string
}

// The maximum lengths of bucket names and keys, in bytes. Nodes enforce these limits. The client
// checks them too, to fail without a round trip.
const (
	MaxBucketBytes = 255
	MaxKeyBytes    = 1280
)

// call describes one request. Every attempt is built from the same call.
type call struct {
	op      string
	method  string
	bucket  string // Empty unless the request is for a single key.
	key     string
	path    string // The unescaped path.
	rawPath string // The escaped path, as sent.
	query   string
	pinned  *endpoint // The node to send to, or nil for any node.
	// listedBucket and prefix select the keys of a listing or a prefix delete.
	listedBucket, prefix string
	// accessesKeys is set if the request reads or writes keys, as opposed to managing the cluster.
	accessesKeys bool
	header       http.Header
	body         []byte
	write        bool
	freshKeys    bool // The request's idempotency keys have never been sent before.
	// keyLifetime is the preference for the idempotency keys, or "" if the client has generated
	// them.
	keyLifetime string
	// Start of the first attempt that may have been applied, by [Client.now], or 0.
	began   time.Duration
	timeout time.Duration // The server-side timeout, or 0 for the server's default.
	wait    time.Duration // How long the server may hold the request, in addition to timeout.
	// rotation, if not nil, replaces the client's counter that spreads calls over the endpoints.
	rotation *uint64
	// No attempt starts after this time, by [Client.now]. Zero means no limit.
	retryUntil time.Duration
	// The request is not idempotent, so it is not repeated once it may have been applied.
	atMostOnce bool
	// precedesPut is set for the read of an update; see [response.isAbsent].
	precedesPut bool

	// cluster is the ID of the only cluster that may execute the request, or "" while it is
	// unknown.
	cluster clusterID
	// The client has already reconnected once after its certificate was rejected.
	reconnected atomic.Bool

	// operations is 1 for a request for one key, a small range or a small query, the size of a
	// batch, and otherwise 0.
	operations int
	// hasEdits is set if the request has a patch or an increment.
	hasEdits bool
	// isQuery is set for a query or a count. Like the URL of a range read, its body is no upload.
	isQuery bool
	// isUpload is set if the duration of the request depends mostly on the size of its body.
	isUpload bool
	// wasOffered is set once an attempt could have shared a request. Only the first may.
	wasOffered bool
	// refusals counts the attempts that missed their window, and minWindow is the window that the
	// next attempt needs because of them.
	refusals  int
	minWindow time.Duration
	// unknownUntil is when the windows of all attempts with an unknown outcome have ended.
	unknownUntil windowEnd
	// stamp is the stamp of those attempts, which every further attempt repeats. It is 0 as long as
	// began is. See [attempt].
	stamp int64

	// downloadCtx, if not nil, replaces the call's context once a response has begun to arrive.
	downloadCtx context.Context
	// onFailure, if not nil, is called after each failed attempt. It may change the call.
	onFailure func(out outcome, took time.Duration)
}

// newCall validates the bucket and key, and builds a request for that key.
func newCall(op, method, bucket, key string) (*call, error) {
	if err := checkNames(bucket, key); err != nil {
		return nil, err
	}

	prefix := "/v1/buckets/" + bucket + "/keys/"
	return &call{
		op:           op,
		accessesKeys: true,
		operations:   1,
		method:       method,
		bucket:       bucket,
		key:          key,
		path:         prefix + key,
		rawPath:      prefix + EscapeKey(key),
		header:       make(http.Header, 4),
		write:        method != http.MethodGet,
	}, nil
}

// checkNames returns an error if the bucket name or key is invalid.
func checkNames(bucket, key string) error {
	if err := checkBucket(bucket); err != nil {
		return err
	}
	if len(key) == 0 || len(key) > MaxKeyBytes {
		return fmt.Errorf("%w: key is %d bytes long; must be 1 to %d", ErrInvalid, len(key), MaxKeyBytes)
	}
	return nil
}

func checkBucket(bucket string) error { return checkName("bucket", bucket) }

// checkName checks the name of a bucket or an index. Both follow the same rules.
func checkName(kind, name string) error {
	if len(name) == 0 || len(name) > MaxBucketBytes {
		return fmt.Errorf("%w: %s name is %d bytes long; must be 1 to %d",
			ErrInvalid, kind, len(name), MaxBucketBytes)
	}

	for i := range len(name) {
		if c := name[i]; !isAlphanumeric(c) && c != '.' && c != '_' && c != '-' {
			return fmt.Errorf("%w: %s name contains %q; allowed characters are A-Z a-z 0-9 . _ -",
				ErrInvalid, kind, c)
		}
	}
	return nil
}

// setParams validates its arguments, and sets the query string and the server-side timeout.
func (k *call) setParams(c Consistency, timeout, ttl time.Duration) error {
	if timeout < 0 || ttl < 0 {
		return fmt.Errorf("%w: timeout and TTL must not be negative", ErrInvalid)
	}

	q := url.Values{}
	if c.Level != "" {
		q.Set("consistency", string(c.Level))
	}

	for _, n := range []struct {
		name  string
		value int
	}{{"r", c.R}, {"w", c.W}, {"pr", c.PR}, {"pw", c.PW}} {
		if n.value < 0 {
			return fmt.Errorf("%w: %s is %d; a replica count must be at least 1",
				ErrInvalid, n.name, n.value)
		}
		if n.value > 0 {
			q.Set(n.name, strconv.Itoa(n.value))
		}
	}

	if c.Strict && c.Sloppy {
		return fmt.Errorf("%w: Strict and Sloppy are both set; set at most one", ErrInvalid)
	}
	if c.Strict || c.Sloppy {
		q.Set("sloppy", strconv.FormatBool(c.Sloppy))
	}
	if timeout > 0 {
		q.Set("timeout", timeout.String())
	}
	if ttl > 0 {
		q.Set("ttl", ttl.String())
	}

	k.query = q.Encode()
	k.timeout = timeout
	return nil
}

// setGuards sets the options of an increment or a patch that depend on whether the key exists. It
// must follow [call.setParams].
func (k *call) setGuards(ifMatch string, initialTTL time.Duration) error {
	if initialTTL < 0 {
		return fmt.Errorf("%w: InitialTTL must not be negative", ErrInvalid)
	}

	if initialTTL > 0 {
		k.addParam("initial_ttl=" + url.QueryEscape(initialTTL.String()))
	}
	k.setHeader("If-Match", ifMatch)
	return nil
}

// addParam appends an escaped name=value pair to the query string.
func (k *call) addParam(pair string) { k.query = strings.TrimPrefix(k.query+"&"+pair, "&") }

// setHeader sets a request header, unless value is empty.
func (k *call) setHeader(name, value string) {
	if value != "" {
		k.header.Set(name, value)
	}
}

// setIdempotencyKey sets the call's idempotency key, generating one if key is empty.
func (k *call) setIdempotencyKey(key string) {
	if key == "" {
		key = newIdempotencyKey()
		k.freshKeys = true
	} else {
		k.keyLifetime = durableKey
	}
	k.header.Set("Idempotency-Key", key)
}

// The preferences that tell a linearizable bucket for how long to remember an idempotency key.
const durableKey, transientKey = "idempotency=durable", "idempotency=transient"

// newIdempotencyKey returns a random 128-bit key, which makes collisions between clients
// negligible.
func newIdempotencyKey() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails: it ends the process instead
	return hex.EncodeToString(b[:])
}

// checkHeader rejects headers that net/http would reject later. By then the request would count as
// an attempt with an unknown outcome.
func (k *call) checkHeader() error {
	for name, values := range k.header {
		for _, value := range values {
			if err := checkField(name, value); err != nil {
				return err
			}
		}
	}

	return nil
}

func checkField(name, value string) error {
	if !isToken(name) {
		return fmt.Errorf("%w: %q is not a valid header name", ErrInvalid, name)
	}
	if strings.ContainsFunc(value, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }) {
		return fmt.Errorf("%w: header %s contains a control character", ErrInvalid, name)
	}
	return nil
}

// setMeta sets the headers for the metadata of a put. Proxies such as nginx drop a header whose
// name has an underscore, so such entries share one header.
func (k *call) setMeta(meta map[string]string) error {
	others := url.Values{}
	for name, value := range meta {
		if err := checkField(headerMeta+name, value); err != nil {
			return err
		}

		if strings.ContainsFunc(name, func(r rune) bool { return r != '-' && !isAlphanumeric(byte(r)) }) {
			others.Set(name, value)
		} else {
			k.header.Set(headerMeta+name, value)
		}
	}

	k.setHeader("Starling-Meta", others.Encode())
	return nil
}

func isAlphanumeric(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
}

func isToken(s string) bool {
	for i := range len(s) {
		if !isAlphanumeric(s[i]) && !strings.ContainsRune("!#$%&'*+-.^_`|~", rune(s[i])) {
			return false
		}
	}
	return s != ""
}

// Get reads a key. If the key has no value, it returns a [*NotFoundError], which matches
// [ErrNotFound]. If the key has siblings and no resolver is configured, it returns a
// [*SiblingsError]. Any other error is an [*Error] or wraps [ErrInvalid].
func (c *Client) Get(ctx context.Context, bucket, key string, o *GetOptions) (*Value, error) {
	return c.get(ctx, bucket, key, o, false)
}

func (c *Client) get(ctx context.Context, bucket, key string, o *GetOptions, precedesPut bool) (*Value, error) {
	k, err := newGetCall("get", bucket, key, o)
	if err != nil {
		return nil, err
	}

	k.precedesPut = precedesPut
	a, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}

	resolve := c.opts.Resolve
	if o != nil && o.Resolve != nil {
		resolve = o.Resolve
	}
	v, err := a.value(resolve)
	if err != nil {
		return nil, fmt.Errorf("client: get %s/%q: %w", bucket, key, err)
	}
	return v, nil
}

func newGetCall(op, bucket, key string, o *GetOptions) (*call, error) {
	k, err := newCall(op, http.MethodGet, bucket, key)
	if err != nil {
		return nil, err
	}
	if o == nil {
		o = &GetOptions{}
	}

	if err := k.setParams(o.Consistency.forRead(), o.Timeout, 0); err != nil {
		return nil, err
	}

	k.header.Set("Accept", acceptSiblings)
	if o.Typed {
		k.header.Set("Accept", TypedMapContentType+", "+acceptSiblings)
	}

	k.setHeader(headerContext, o.Context)
	return k, nil
}

// Put writes a value. If it fails, use [MaybeApplied] to find out whether the write may still have
// taken effect.
func (c *Client) Put(ctx context.Context, bucket, key string, data []byte, o *PutOptions) (*WriteResult, error) {
	if o == nil {
		o = &PutOptions{}
	}

	k, err := newCall("put", http.MethodPut, bucket, key)
	if err != nil {
		return nil, err
	}

	if err := k.setParams(o.Consistency.forWrite(), o.Timeout, o.TTL); err != nil {
		return nil, err
	}
	if !o.Expires.IsZero() {
		k.addParam("expires_at=" + url.QueryEscape(o.Expires.UTC().Format(time.RFC3339Nano)))
	}

	k.body = data
	k.header.Set("Content-Type", "application/octet-stream")
	k.setHeader("Content-Type", o.ContentType)
	k.setHeader("If-Match", o.IfMatch)
	k.setHeader("If-None-Match", o.IfNoneMatch)
	k.setHeader(headerContext, o.Context)
	k.setIdempotencyKey(o.IdempotencyKey)
	if err := k.setMeta(o.Meta); err != nil {
		return nil, err
	}
	if o.Receipt {
		k.header.Set("Prefer", "return=representation")
	}

	a, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}

	w := a.writeResult()
	if o.Receipt {
		w.Receipt = a.receipt()
	}
	return w, nil
}

// Delete deletes a key. Deleting a key that does not exist is not an error.
func (c *Client) Delete(ctx context.Context, bucket, key string, o *DeleteOptions) (*WriteResult, error) {
	if o == nil {
		o = &DeleteOptions{}
	}

	k, err := newCall("delete", http.MethodDelete, bucket, key)
	if err != nil {
		return nil, err
	}

	consistency := o.Consistency
	if o.Context != "" {
		consistency = consistency.forWrite()
	}
	if err := k.setParams(consistency, o.Timeout, 0); err != nil {
		return nil, err
	}

	k.setHeader(headerContext, o.Context)
	k.setHeader("If-Match", o.IfMatch)
	k.setIdempotencyKey(o.IdempotencyKey)

	a, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}
	return a.writeResult(), nil
}

// doJSON executes a call whose body is JSON or nil, and returns the body of the response. It also
// decodes that body into result, unless result is nil.
func (c *Client) doJSON(ctx context.Context, k *call, result any) ([]byte, error) {
	k.header = make(http.Header)
	if k.body != nil {
		k.header.Set("Content-Type", "application/json")
	}

	a, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}

	if result != nil {
		if err := json.Unmarshal(a.body, result); err != nil {
			return nil, fmt.Errorf("client: %s: response is not from a Starling node: %w", k.op, err)
		}
	}
	return a.body, nil
}

// callJSON executes a call and decodes its JSON response.
func callJSON[T any](ctx context.Context, c *Client, k *call) (*T, error) {
	doc := new(T)
	if _, err := c.doJSON(ctx, k, doc); err != nil {
		return nil, err
	}
	return doc, nil
}
