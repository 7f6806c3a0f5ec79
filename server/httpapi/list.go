package httpapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/coordinator"
	"starling/store/datatype/register"
	"starling/store/object"
)

// listRoute is the path of the keys of a bucket.
const listRoute = "/v1/buckets/{bucket}/keys"

// Lists gives pages of the keys of a bucket; [coordinator.Lister] is one.
type Lists interface {
	// List must end when its context does.
	List(ctx context.Context, req coordinator.ListRequest) (coordinator.ListPage, error)
}

const (
	// maxListings bounds the pages that are gathered at once; the requests for
	// further ones wait.
	maxListings = 32
	// What a page counts for among MaxInflightBytes, from before it is gathered
	// until it was sent.
	listBytes      = 512 << 10
	listValueBytes = 2 * coordinator.MaxListBytes
)

// listing is a request for keys while it is served.
type listing struct {
	*keyRequest
	want listParams
	form form
}

// listKeys answers GET of the keys of a bucket.
func (s *Server) listKeys(w http.ResponseWriter, r *http.Request) {
	var l listing
	admit := func(q *keyRequest) *problem {
		l.keyRequest = q
		return s.admitListing(&l)
	}
	carryOut := func(*keyRequest) *problem {
		if l.form == formOther {
			return s.streamKeys(&l)
		}
		return s.answerKeys(&l)
	}
	s.valueHandler(opList, admit, carryOut)(w, r)
}

// admitListing decides all that can be decided before anything is read.
func (s *Server) admitListing(q *listing) (p *problem) {
	if q.bucket, p = parseBucketPath(q.r.URL, "/v1/buckets/", "/keys"); p != nil {
		return p
	}
	if _, err := s.opts.Guard.Listable(&q.caller, q.bucket, "", false); err != nil {
		return refused(err)
	}
	switch {
	case s.opts.Cluster.View() == nil:
		return s.notReady(q.op)
	case s.opts.Lists == nil:
		return notOffered()
	}
	if p = s.enter(q.keyRequest); p != nil {
		return p
	}
	s.lookUp(q.keyRequest)
	if q.form = negotiate(q.r.Header["Accept"], linesForm); q.form == formNone {
		return &problem{kind: &kindNoAccepted, detail: "Keys come as application/json or application/x-ndjson; Accept allows neither."}
	}
	q.params.timeout, q.want.limit = s.opts.DefaultTimeout, defaultListLimit
	most := coordinator.MaxListLimit
	if q.form == formOther {
		q.want.limit, most = 0, maxStreamLimit
	}
	scope := listScope{
		paramScope: paramScope{op: opList, replicas: int(q.cluster.Settings.Replicas), maxTimeout: s.opts.MaxTimeout},
		maxLimit:   most, common: &q.params,
	}
	if p = scope.parse(q.r.URL.RawQuery, &q.want); p != nil {
		return p
	}
	if q.hasBody() {
		return &problem{kind: &kindBody, detail: "Only a PUT has a body, and a GET came with one."}
	}
	return nil
}

// parseBucketPath takes the bucket from prefix{bucket}suffix; see [parseKeyPath].
func parseBucketPath(u *url.URL, prefix, suffix string) (string, *problem) {
	raw := strings.TrimSuffix(strings.TrimPrefix(rawPath(u), prefix), suffix)
	bucket, err := url.PathUnescape(raw)
	if err != nil || !validBucket(bucket) {
		return "", &problem{kind: &kindBucket,
			detail: fmt.Sprintf("The bucket %q is not 1 to %d of the characters A-Z a-z 0-9 . _ -", clip(raw), client.MaxBucketBytes)}
	}
	return bucket, nil
}

// page gathers the next page of at most limit keys. What it holds of the bytes
// of all requests is given back by release.
func (s *Server) page(q *listing, after string, limit int) (_ coordinator.ListPage, release func(), _ *problem) {
	// Asked for each page, so that a revocation ends a stream.
	prefixes, err := s.opts.Guard.Listable(&q.caller, q.bucket, q.want.prefix, q.want.values)
	if err != nil {
		return coordinator.ListPage{}, nil, refused(err)
	}
	held := int64(listBytes)
	if q.want.values {
		held = listValueBytes
	}
	if p := s.queue(q.keyRequest, held+s.opts.Admission.RowBytes(coordinator.ScanRows)); p != nil {
		return coordinator.ListPage{}, nil, p
	}
	ctx, cancel := context.WithTimeout(q.r.Context(), q.params.timeout-q.ticket.Waited)
	defer cancel()
	select {
	case s.listings <- struct{}{}:
		defer func() { <-s.listings }()
	case <-ctx.Done():
		if q.r.Context().Err() != nil {
			return coordinator.ListPage{}, nil, s.problemOf(ctx.Err(), false, q.cluster) // the caller has gone
		}
		s.metrics.refuse(refusedRequests)
		return coordinator.ListPage{}, nil, refusal(&kindOverloaded, q.op, fmt.Sprintf("This node's limit of %d listings at once is reached.", maxListings))
	}
	if !s.admission.overdraw(held) {
		return coordinator.ListPage{}, nil, s.crowded(q.keyRequest)
	}
	q.reserved += held
	release = func() {
		s.admission.bytes.Add(-held)
		q.reserved -= held
		q.ticket.Release()
	}
	list := func() (coordinator.ListPage, error) {
		return coordinator.ListWithin(ctx, s.opts.Lists.List, prefixes, coordinator.ListRequest{
			Bucket: q.stored, After: after, Limit: limit,
			Consistency: q.consistency(), Values: q.want.values,
		})
	}
	page, err := list()
	for s.moved(q.keyRequest, err) {
		page, err = list()
	}
	if err != nil {
		release()
		return coordinator.ListPage{}, nil, s.problemOf(err, false, q.cluster)
	}
	return page, release, nil
}

// answerKeys answers with one page.
func (s *Server) answerKeys(q *listing) *problem {
	page, release, p := s.page(q, q.want.after, q.want.limit)
	if p != nil {
		return p
	}
	defer release()
	doc := client.KeysDocument{Bucket: q.bucket, Keys: make([]client.KeyDocument, 0, len(page.Entries)), Complete: !page.More}
	for i := range page.Entries {
		if key, ok := s.listedKey(q, &page.Entries[i]); ok {
			doc.Keys = append(doc.Keys, key)
		}
	}
	doc.Next, doc.NextBase64 = eitherText(page.Next)
	s.setListHeaders(q)
	writeJSON(q, http.StatusOK, doc)
	return nil
}

func (s *Server) setListHeaders(q *listing) {
	h := q.Header()
	h["Cache-Control"] = noCache
	h["Vary"] = varyAccept
	h["X-Content-Type-Options"] = noSniff
	h["Content-Security-Policy"] = sandbox
	h.Set(hCoordinator, s.opts.Name)
}

// streamKeys answers with a line for each key, page by page, until the last key
// or the limit. What fails after the first line is the last line.
func (s *Server) streamKeys(q *listing) *problem {
	conn := http.NewResponseController(q.ResponseWriter)
	after, left := q.want.after, q.want.limit
	begun := false
	for {
		limit := coordinator.MaxListLimit
		if q.want.limit > 0 {
			limit = min(limit, left)
		}
		// Between its pages a stream may take longer than a request may. Errors
		// mean that the writer has no connection.
		until := time.Now().Add(q.params.timeout + writeSlack)
		_, _ = conn.SetReadDeadline(until), conn.SetWriteDeadline(until)
		page, release, p := s.page(q, after, limit)
		switch {
		case p != nil && !begun:
			return p
		case p != nil:
			_, _ = q.Write(errorLine(p)) // the caller may have gone
			return nil
		case !begun:
			s.setListHeaders(q)
			q.Header().Set("Content-Type", ndjsonType)
			q.WriteHeader(http.StatusOK)
			begun = true
		}
		err := s.sendLines(q, &page)
		release()
		if err = errors.Join(err, conn.Flush()); err != nil {
			return nil // the caller has gone
		}
		after, left = page.Next, left-len(page.Entries)
		switch {
		case !page.More || q.want.limit > 0 && left <= 0:
			return nil
		case s.stopping.Load():
			_, _ = q.Write(errorLine(s.stoppingProblem()))
			return nil
		}
	}
}

func (s *Server) stoppingProblem() *problem {
	return refusal(&kindNotReady, opList, "This node is stopping. Go on behind the last key at another node.")
}

// sendLines writes a line for each key of a page.
func (s *Server) sendLines(q *listing, page *coordinator.ListPage) error {
	var b bytes.Buffer
	for i := range page.Entries {
		key, ok := s.listedKey(q, &page.Entries[i])
		if !ok {
			continue
		}
		b.Write(mustJSON(key))
		b.WriteByte('\n')
		if b.Len() >= lineBufferBytes {
			if _, err := q.Write(b.Bytes()); err != nil {
				return err
			}
			b.Reset()
		}
	}
	_, err := q.Write(b.Bytes())
	return err
}

// lineBufferBytes is how much of a page is encoded before it is written.
const lineBufferBytes = 64 << 10

// errorLine is the line by which a stream ends that failed.
func errorLine(p *problem) []byte {
	return append(mustJSON(struct {
		Error *client.Problem `json:"error"`
	}{p.doc()}), '\n')
}

const (
	// defaultListLimit is how many keys a page has where the caller does not say.
	defaultListLimit = 100
	// maxStreamLimit bounds the keys of a stream of lines, which has all of them
	// where the caller does not say.
	maxStreamLimit = 1_000_000_000
)

// listParams are the query parameters that listings alone have.
type listParams struct {
	prefix, after string
	// limit is the most keys; 0: all.
	limit  int
	values bool
}

// listScope is what the bounds of the parameters depend on.
type listScope struct {
	paramScope
	maxLimit int
	// common are the parameters that other requests have too.
	common *params
}

// listSpecs are the parameters: those that a read of a key has too, of which
// fallbacks are no part, and those of listings alone.
var listSpecs = []struct {
	name string
	set  func(c *listScope, p *listParams, value string) error
}{
	{"prefix", func(_ *listScope, p *listParams, value string) error { return setListKey(&p.prefix, value) }},
	{"after", func(_ *listScope, p *listParams, value string) error { return setListKey(&p.after, value) }},
	{"limit", setLimit},
	{"values", setValues},
	{"consistency", setCommon(setConsistency)},
	{"r", setCommon(setReplicas(func(p *params) *int { return &p.consistency.R }))},
	{"timeout", setCommon(setTimeout)},
}

// setCommon sets a parameter that other requests have too.
func setCommon(set func(*paramScope, *params, string) error) func(*listScope, *listParams, string) error {
	return func(c *listScope, _ *listParams, value string) error { return set(&c.paramScope, c.common, value) }
}

// parse reads a query; common and p hold the defaults.
func (c *listScope) parse(query string, p *listParams) *problem {
	seen := 0
	for pair := range strings.SplitSeq(query, "&") {
		if pair == "" {
			continue
		}
		name, value, problem := splitPair(pair)
		if problem != nil {
			return problem
		}
		i := findListSpec(name)
		if i < 0 {
			return badParameter(name, fmt.Sprintf("There is no parameter %q here: keys are listed by %s.", name, listSpecNames()))
		}
		if seen&(1<<i) != 0 {
			return badParameter(name, fmt.Sprintf("The parameter %q is given twice.", name))
		}
		seen |= 1 << i
		if err := listSpecs[i].set(c, p, value); err != nil {
			return badParameter(name, fmt.Sprintf("%s=%q: %s.", name, clip(value), err))
		}
	}
	return nil
}

func findListSpec(name string) int {
	for i := range listSpecs {
		if listSpecs[i].name == name {
			return i
		}
	}
	return -1
}

func listSpecNames() string {
	names := make([]string, len(listSpecs))
	for i := range listSpecs {
		names[i] = listSpecs[i].name
	}
	return strings.Join(names, ", ")
}

// setListKey takes any bytes that a key may begin with, or be.
func setListKey(field *string, value string) error {
	if len(value) > client.MaxKeyBytes {
		return fmt.Errorf("it has %d bytes after percent-decoding, and a key has %d at most", len(value), client.MaxKeyBytes)
	}
	*field = value
	return nil
}

func setLimit(c *listScope, p *listParams, value string) error {
	n, err := strconv.Atoi(value)
	if err != nil || n < 1 || n > c.maxLimit || value[0] == '+' {
		return fmt.Errorf("a whole number from 1 to %d", c.maxLimit)
	}
	p.limit = n
	return nil
}

func setValues(_ *listScope, p *listParams, value string) error {
	if value != "true" && value != "false" {
		return fmt.Errorf("allowed are true and false")
	}
	p.values = value == "true"
	return nil
}

// ndjsonType is the type of a stream of lines.
const ndjsonType = "application/x-ndjson"

// listedKey describes a key of a page; not ok: its value has expired since the
// page was gathered.
func (s *Server) listedKey(q *listing, e *object.Entry) (doc client.KeyDocument, ok bool) {
	doc.Key, doc.KeyBase64 = eitherText(e.Ref.Key)
	if !q.want.values {
		return doc, true
	}
	o := e.Object
	if q.linearizable() {
		o = register.Shown(o)
	}
	doc.Context = q.sealToken(e.Ref.Key, o.Vector)
	live := siblingDocs(s.view(&q.inBucket, o).Live)
	if len(live) == 1 {
		doc.SiblingDocument = &live[0]
	} else {
		doc.Siblings = live
	}
	return doc, len(live) > 0
}

// eitherText is text where it is UTF-8, and else in base64.
func eitherText(s string) (text, encoded string) {
	if utf8.ValidString(s) {
		return s, ""
	}
	return "", base64.StdEncoding.EncodeToString([]byte(s))
}
