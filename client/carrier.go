package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"
)

// maxSharedResultBytes is the size of a result above which its bucket's calls stop sharing
// requests, because such a result delays the others.
const maxSharedResultBytes = 64 << 10

const problemBadBody = "/problems/bad-body"

// A carrier is a request that carries several calls. It is sent once, and never retried.
type carrier struct {
	c       *Client
	kind    shareKind
	attempt *attempt
	// shares is indexed like the operations. An entry is nil once it has its result.
	shares []*share
	// window is the value of headerAttempt.
	window string
	// interested is the number of calls that have neither a result nor stopped waiting.
	interested atomic.Int32
}

func (c *Client) newCarrier(kind shareKind, shares []*share) *carrier {
	r := &carrier{c: c, kind: kind, shares: shares}
	r.attempt = c.newAttempt(context.Background(), kind.endpoint, shares[0].attempt.limit)
	r.interested.Store(int32(len(shares)))

	// No write may be ordered after the end of its own window. The request has only one stamp,
	// which each call must repeat if it retries.
	earliest := slices.MinFunc(shares, func(a, b *share) int { return cmp.Compare(a.windowEnd, b.windowEnd) })
	r.window = earliest.window
	for _, s := range shares {
		s.carrier = r
		s.attempt.stamp.Store(earliest.attempt.stamp.Load())
	}

	// The calls need only one connection, so the request keeps one of their slots.
	for _, s := range shares {
		if r.attempt.hasSlot.Load() {
			c.releaseSlot(s.attempt)
		} else {
			r.attempt.hasSlot.Store(s.attempt.hasSlot.Swap(false))
		}
	}
	return r
}

// endWait records that the call of s waits no longer, and reports whether it was the last to wait.
// A call counts once, even if it is both cancelled and given its result.
func (r *carrier) endWait(s *share) (wasLast bool) {
	return !s.hasEndedWait.Swap(true) && r.interested.Add(-1) == 0
}

func (r *carrier) run() {
	defer r.c.endRequest(r.kind)

	maybeApplied, err := r.roundTrip()
	r.attempt.finish()
	r.c.releaseSlot(r.attempt)
	if r.c.ctx.Err() != nil { // The request has outlasted Close.
		r.c.closeIdleConnections()
	}

	for _, s := range r.shares {
		if s == nil {
			continue
		}
		if maybeApplied {
			s.err = fmt.Errorf("a shared request ended without a result: %w", cmp.Or(err, errMalformedResponse))
		}
		close(s.done)
	}
}

// roundTrip sends the request and delivers its results. maybeApplied concerns the writes that are
// left without a result.
func (r *carrier) roundTrip() (maybeApplied bool, _ error) {
	c, t, k := r.c, r.attempt, r.newCall()
	resp, generation, err := c.open(k, t)
	if err != nil {
		return k.write && t.conn.Load() != nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		a, _ := c.readResponse(resp, generation) // The status is enough.
		out := c.classifyResponse(k, t.endpoint, a)
		if !out.retryable { // For example, a proxy does not allow batches.
			c.pauseSharing(r.kind.bucketAccess)
		}
		return out.maybeApplied || k.write && out.err == nil, out.err
	}

	c.recordUpload(k, t.latency)
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, int(c.opts.MaxResponseBytes))
	for lines.Scan() {
		if err := r.deliver(lines.Bytes(), resp.Header, generation); err != nil {
			c.pauseSharing(r.kind.bucketAccess)
			return k.write, err
		}
	}

	return k.write, lines.Err()
}

func (r *carrier) newCall() *call {
	k := &call{
		method:       http.MethodPost,
		path:         "/v1/buckets/" + r.kind.bucket + "/batch",
		query:        r.kind.query,
		header:       http.Header{"Accept": {"application/x-ndjson"}, "Content-Type": {"application/json"}},
		body:         []byte(`{"operations":[`),
		accessesKeys: true,
		operations:   len(r.shares),
		write:        r.kind.write,
		freshKeys:    r.kind.write,
	}
	k.cluster.id.Store(&r.kind.cluster)
	k.setHeader("Prefer", r.kind.prefer)
	k.setHeader(headerAttempt, r.window)

	for _, s := range r.shares {
		k.body = append(append(k.body, s.operation...), ',')
	}
	k.body = append(k.body[:len(k.body)-1], "]}"...)
	return k
}

// deliver passes one line of the response to its call. shared is the header of the response.
func (r *carrier) deliver(line []byte, shared http.Header, generation uint64) error {
	var result StreamedResult
	if err := json.Unmarshal(line, &result); err != nil {
		return errors.Join(errMalformedResponse, err)
	}
	if result.Status == 0 || result.Index < 0 || result.Index >= len(r.shares) || r.shares[result.Index] == nil {
		return errMalformedResponse
	}

	if result.tooLarge() || len(line) > maxSharedResultBytes {
		r.c.pauseSharing(r.kind.bucketAccess)
	}

	// A batch reports an invalid argument, such as a TTL, with another problem than a single
	// request does. Such a call goes alone too.
	isInvalid := result.Problem != nil && result.Problem.Type == problemBadBody

	s := r.shares[result.Index]
	if !result.tooLarge() && !isInvalid {
		a, err := result.asResponse(s.method, line, shared)
		if err != nil {
			return err
		}
		a.generation, s.resp = generation, a
	}

	r.shares[result.Index] = nil
	r.endWait(s)
	close(s.done)
	return nil
}

// isExpressible reports whether an operation of a batch can have the effect and the ID of k.
func isExpressible(k *call) bool {
	for name, values := range k.header {
		switch value := values[0]; {
		case value != strings.TrimSpace(value) || !utf8.ValidString(value):
			return false
		case name == "Accept" && value == acceptSiblings, name == "Prefer" && value == "return=minimal":
		case name == "If-Match" && value == "*": // The writes of a lease name an ETag, and must not wait.
		case name != "Content-Type" && name != "Idempotency-Key" && name != headerContext:
			return false
		}
	}

	return k.method != http.MethodPatch || len(bytes.TrimSpace(k.body)) == len(k.body) && json.Valid(k.body)
}

// encodeOperation returns the operation that is equivalent to k. params are the parameters of k
// that apply only to its key.
func encodeOperation(k *call, params []string) []byte {
	optional := func(name string) *string {
		if values := k.header[name]; values != nil {
			return &values[0]
		}
		return nil
	}

	doc := OpDocument{Op: OpKind(k.op), Context: optional(headerContext), IdempotencyKey: optional("Idempotency-Key")}
	doc.Key, doc.KeyBase64 = textOrBase64([]byte(k.key))
	doc.IfMatch = optional("If-Match")
	if k.method == http.MethodPut {
		doc.Value, doc.ValueBase64 = textOrBase64(k.body)
		doc.ContentType = optional("Content-Type")
	}

	for _, pair := range params {
		name, escaped, _ := strings.Cut(pair, "=")
		value, _ := url.QueryUnescape(escaped) // The client has escaped it.
		switch name {
		case "ttl":
			doc.TTL = &value
		case "initial_ttl":
			doc.InitialTTL = &value
		default:
			doc.ExpiresAt = &value
		}
	}

	// The body is inserted as it is, because the ID of a patch depends on its exact text.
	b, _ := json.Marshal(&doc) // It cannot fail for these fields.
	switch open := b[:len(b)-1]; k.method {
	case http.MethodPatch:
		return append(append(append(open, `,"patch":`...), k.body...), '}')
	case http.MethodPost:
		return append(append(open, ','), k.body[1:]...)
	}
	return b
}

// asResponse returns the response that a single request with the given method would have received.
// line is the encoding of r, and shared is the header of the response that carried it.
func (r *ResultDocument) asResponse(method string, line []byte, shared http.Header) (*response, error) {
	a := &response{status: r.Status, header: make(http.Header, 8)}
	set := func(name, value string) {
		if value != "" {
			a.header[name] = []string{value}
		}
	}

	set(headerContext, r.Context)
	set("Etag", r.ETag)
	set(headerReplicas, r.Replicas)
	set(headerPartialRead, r.PartialRead)
	set(headerCoordinator, cmp.Or(r.Coordinator, shared.Get(headerCoordinator)))
	set(headerNoQuorum, shared.Get(headerNoQuorum))
	if r.Fence != 0 {
		set(headerFence, strconv.FormatUint(r.Fence, 10))
	}

	switch {
	case r.Problem != nil:
		set("Content-Type", "application/problem+json")
		set("Etag", r.Problem.ETag)
		set("Keep-Alive", shared.Get("Keep-Alive"))
		a.body, _ = json.Marshal(r.Problem) // It has just been decoded.
		return a, nil
	case r.Status == http.StatusMultipleChoices:
		a.body = bytes.Clone(line)
		return a, nil
	case r.Status != http.StatusOK:
		return a, nil
	}

	s, err := r.sibling()
	a.body = s.Data
	set("Content-Type", s.ContentType)

	switch method {
	case http.MethodPost:
		a.body = fmt.Appendf(nil, `{"value":%s}`, s.Data)
	case http.MethodGet:
		set("Last-Modified", s.Modified.Format(time.RFC3339))
		if !s.Expires.IsZero() {
			set(headerExpires, Time{s.Expires}.String())
		}
		for name, value := range s.Meta {
			a.header.Set(headerMeta+name, value)
		}
	}

	return a, err
}
