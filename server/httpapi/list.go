package httpapi

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"starling/client"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/ring"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/conns"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/document"
	"starling/store/object"
)

// listRoute is the route that lists a bucket's keys, or deletes them by prefix.
const listRoute = "/v1/buckets/{bucket}/keys"

const (
	// listBytes is the memory reserved for one page of keys, and listValueBytes is the memory
	// reserved if the page includes values. The reservation counts towards max_inflight_bytes until
	// the page has been sent.
	listBytes      = 512 << 10
	listValueBytes = 2 * listing.MaxBytes
	// smallPageBytes is the size of a page that a range read expects at first.
	smallPageBytes = 128 << 10
)

// listRequest holds the state of a request that lists keys.
type listRequest struct {
	*keyRequest
	want listParams
	form responseFormat
}

// listKeys handles a GET request for a bucket's keys.
func (s *Server) listKeys(w http.ResponseWriter, r *http.Request) {
	var l listRequest
	admit := func(q *keyRequest) *problem.Problem {
		l.keyRequest = q
		return s.admitListing(&l, "/keys")
	}

	execute := func(*keyRequest) *problem.Problem {
		if l.form == formatOther {
			return s.streamKeys(&l)
		}
		return s.respondKeys(&l)
	}
	s.valueHandler(op.List, admit, execute)(w, r)
}

// admitListing authorizes and validates a listing or a scan, and assigns it to its tenant. suffix
// is the end of its path.
func (s *Server) admitListing(q *listRequest, suffix string) (p *problem.Problem) {
	if q.bucket.Name, p = wire.ParseBucketPath(q.r.URL, "/v1/buckets/", suffix); p != nil {
		return p
	}
	if _, err := s.opts.Guard.AuthorizeList(&q.caller, q.bucket.Name, "", false); err != nil {
		return gate.AuthProblem(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.gate.NotReady(q.op)
	}
	if p = q.enter(); p != nil {
		return p
	}

	s.resolveBucket(q.keyRequest)
	q.want.limit = defaultListLimit
	q.want.maxLimit = listing.MaxLimit
	q.form = negotiate(q.r.Header["Accept"], ndjsonMedia)

	switch {
	case q.op == op.Scan: // A scan is meant to read many keys, and is never streamed.
		q.want.limit = listing.MaxLimit
	case q.form == formatNone:
		return problem.KindNotAcceptable.New(
			"The Accept header must allow application/json or application/x-ndjson.")
	case q.form == formatOther:
		q.want.limit, q.want.maxLimit = 0, maxStreamLimit
	}

	if p = s.parseParams(q.keyRequest, &q.want); p != nil {
		return p
	}
	if q.hasBody() {
		return problem.KindBody.New("A GET request must not have a body.")
	}
	if q.op == op.List && q.form == formatOther && (q.want.allowsPartial || q.want.cursor.scope != 0) {
		return problem.KindNotAcceptable.New(
			"A stream of lines has neither cursors nor the mark of a partial result. " +
				"Accept application/json, or omit partial and cursor.")
	}
	return cmp.Or(q.want.checkSelection(q.params.typed), q.want.checkBounds())
}

// checkBounds rejects bounds that contradict each other or the prefix. A bound outside the prefix
// would exclude either no key or all keys, and the caller can have meant neither.
func (p *listParams) checkBounds() *problem.Problem {
	isOutside := func(bound string) bool { return bound != "" && !strings.HasPrefix(bound, p.prefix) }
	outsidePrefix := func(name, bound string) *problem.Problem {
		return problem.BadParameter(name, fmt.Sprintf(
			"The bounds are whole keys, so %s=%q must start with the prefix %q.",
			name, problem.Truncate(bound), problem.Truncate(p.prefix)))
	}

	switch after, before := p.span.After, p.span.Before; {
	case isOutside(after):
		return outsidePrefix("after", after)
	case isOutside(before):
		return outsidePrefix("before", before)
	case before != "" && after >= before:
		return problem.BadParameter("before", fmt.Sprintf(
			"No key sorts after %q and before %q. The parameter after must be less than before, "+
				"even in a reverse listing.", problem.Truncate(after), problem.Truncate(before)))
	}

	return nil
}

// fetchPage returns the next page of at most limit keys. On success, the caller must call release
// to free the bytes reserved for the page.
func (s *Server) fetchPage(
	q *listRequest, cursor string, limit int,
) (_ listing.Page, release func(), _ *problem.Problem) {
	ctx, cancel := context.WithTimeout(q.r.Context(), q.params.timeout-q.Ticket.Waited)
	defer cancel()

	span := q.want.span.Past(cursor)
	req := listing.Request{
		After:   span.After,
		Before:  span.Before,
		Reverse: span.Reverse,
		Limit:   limit,
		Values:  q.want.readsValues(),
	}
	list := func(prefixes []string, req listing.Request) (listing.Page, error) {
		return listing.Within(ctx, s.opts.Lists.List, prefixes, req)
	}

	// A filter may have to read far more values than it returns.
	_, isRange := ring.PartitionKey(q.bucket.Stored, q.want.prefix)
	if isRange && req.Values && len(q.want.filter) == 0 {
		return s.fetchSmallFirst(q, req, list)
	}
	return s.fetchReserved(q, req, list)
}

// A listFunc fetches a page of the keys that start with one of the prefixes.
type listFunc func(prefixes []string, req listing.Request) (listing.Page, error)

// fetchSmallFirst is like [Server.fetchReserved], but first tries a small page. Applications send
// many range reads and queries at once, and most are small. Reserving memory for a full page each
// time would leave none for other requests.
func (s *Server) fetchSmallFirst(
	q *listRequest, req listing.Request, list listFunc,
) (_ listing.Page, release func(), _ *problem.Problem) {
	if req.Limit <= defaultListLimit {
		small := req
		small.MaxBytes = smallPageBytes

		page, release, p := s.fetchReserved(q, small, list)
		if p != nil || !page.IsAbandoned {
			return page, release, p
		}
		release()
	}

	return s.fetchReserved(q, req, list)
}

// reservationFor returns the bytes to reserve for a page.
func reservationFor(req listing.Request) int64 {
	switch {
	case req.MaxBytes > 0:
		return 2 * int64(req.MaxBytes)
	case req.Values:
		return listValueBytes
	}
	return listBytes
}

// fetchReserved authorizes and admits one page, and reserves its memory. It then calls list with
// the prefixes that the caller may list.
func (s *Server) fetchReserved(
	q *listRequest, req listing.Request, list listFunc,
) (page listing.Page, release func(), _ *problem.Problem) {
	// Check permissions for every page, so that a revocation ends a running stream.
	prefixes, err := s.opts.Guard.AuthorizeList(&q.caller, q.bucket.Name, q.want.prefix, q.want.readsValues())
	if err == nil && q.op.UsesIndex() {
		err = s.opts.Guard.CheckIndexes(&q.caller, q.bucket.Name)
	}
	if err != nil {
		return listing.Page{}, nil, gate.AuthProblem(err)
	}

	q.key = q.want.prefix // Only an authorized prefix may appear in the statistics.
	held := reservationFor(req)
	work := admit.Work{
		Kind:  admit.Listing,
		Keys:  req.Limit,
		Bytes: held + s.opts.Admission.BucketRowBytes(q.bucket.Name, listing.ScanRows),
	}
	if _, isRange := ring.PartitionKey(q.bucket.Stored, q.want.prefix); isRange {
		work.Kind = admit.RangeRead
		q.isShortPage = q.op == op.List && q.form != formatOther // A stream may have any length.
	}
	if q.op.UsesIndex() {
		work.Kind, q.isShortPage = admit.Query, q.op == op.Query
	}
	if p := q.queue(work); p != nil {
		return listing.Page{}, nil, p
	}
	defer func() { q.Ticket.EndScan(page.DeadRows) }()

	if !q.Hold(held) {
		return listing.Page{}, nil, q.BytesOverloaded()
	}

	release = func() {
		q.Release(held)
		q.Ticket.Release()
	}

	req.Filter, req.AllowPartial = q.want.filter, q.want.allowsPartial
	for isFirst := true; isFirst || s.retryAfterDrop(q.keyRequest, err); isFirst = false {
		req.Bucket, req.Consistency = q.bucket.Stored, q.consistency()
		page, err = list(prefixes, req)
	}

	if err != nil {
		release()
		return listing.Page{}, nil, s.gate.ProblemOf(err, false)
	}
	return page, release, nil
}

// respondKeys responds with one page of keys.
func (s *Server) respondKeys(q *listRequest) *problem.Problem {
	page, release, p := s.fetchPage(q, cmp.Or(q.want.cursor.at.After, q.want.span.Cursor()), q.want.limit)
	if p != nil {
		return p
	}
	defer release()

	doc := client.KeysDocument{Bucket: q.bucket.Name, Complete: !page.More}
	doc.Next, doc.NextBase64 = splitTextOrBase64(page.Next)

	if q.want.allowsPartial || q.want.cursor.scope != 0 {
		if p := q.checkCursor(&page); p != nil {
			return p
		}

		q.want.cursor.at = listing.Position{After: page.Next}
		if doc.Partial = q.want.cursor.isPartial; page.More {
			doc.Cursor = q.want.cursor.encode()
		}
	}

	s.sendPage(q, doc, page.Entries)
	return nil
}

func (s *Server) setListHeaders(q *keyRequest) {
	h := q.Header()
	h["Cache-Control"] = wire.NoCache
	addVaryAccept(h)
	h["X-Content-Type-Options"] = wire.NoSniff
	h["Content-Security-Policy"] = sandbox
	h.Set(hCoordinator, s.opts.Name)
}

// streamKeys responds with one JSON line per key, fetching pages until it reaches the last key or
// the limit. An error that occurs after the response has started is sent as the last line.
func (s *Server) streamKeys(q *listRequest) *problem.Problem {
	conn := http.NewResponseController(q)
	cursor, remaining := q.want.span.Cursor(), q.want.limit
	started := false
	for {
		limit := listing.MaxLimit
		if q.want.limit > 0 {
			limit = min(limit, remaining)
		}

		// A stream may run for longer than a normal request, so extend the deadlines for each page.
		// These calls fail only if the writer has no connection.
		until := time.Now().Add(q.params.timeout + conns.WriteSlack)
		_, _ = conn.SetReadDeadline(until), conn.SetWriteDeadline(until)

		page, release, p := s.fetchPage(q, cursor, limit)
		switch {
		case p != nil && !started:
			return p
		case p != nil:
			_, _ = q.Write(errorLine(p)) // The client may have disconnected.
			return nil
		case !started:
			s.setListHeaders(q.keyRequest)
			q.Header().Set("Content-Type", wire.NDJSONType)
			q.WriteHeader(http.StatusOK)
			started = true
		}

		err := s.sendLines(q, &page)
		release()
		if err = errors.Join(err, conn.Flush()); err != nil {
			return nil // The client has disconnected.
		}

		cursor, remaining = page.Next, remaining-len(page.Entries)
		switch {
		case !page.More || q.want.limit > 0 && remaining <= 0:
			return nil
		case s.conns.Stopping().Err() != nil:
			_, _ = q.Write(errorLine(s.stoppingProblem()))
			return nil
		}
	}
}

func (s *Server) stoppingProblem() *problem.Problem {
	return problem.Rejection(problem.KindNotReady, op.List,
		"This node is stopping. Resume the listing on another node, starting from the last key received.")
}

// errorLine returns the last line of a stream that failed with p.
func errorLine(p *problem.Problem) []byte {
	return append(wire.MustJSON(struct {
		Error *client.Problem `json:"error"`
	}{p.Doc()}), '\n')
}

const (
	// defaultListLimit is the page size if the request has no limit parameter.
	defaultListLimit = 100
	// maxStreamLimit is the largest limit that a streamed listing accepts. Without a limit, a
	// stream returns all keys.
	maxStreamLimit = 1_000_000_000
)

// listParams holds the options that are specific to listings, scans, queries, deletes by prefix and
// change feeds.
type listParams struct {
	prefix string
	span   object.Span
	// limit is the maximum number of keys to return, or 0 for no limit.
	limit int
	// maxLimit is the largest limit that the request may specify.
	maxLimit       int
	values, dryRun bool
	segment        listing.Segment
	cursor         scanCursor
	// since is the position from which a change feed or a query starts.
	since string

	// hasValuesFlag is true if the request has set values explicitly.
	hasValuesFlag bool
	fields        document.Projection
	filter        document.Filter
	allowsPartial bool
}

func setValues(c *paramScope, _ *params, value string) error {
	c.list.hasValuesFlag = true
	return setBool(&c.list.values, value)
}

// setKey sets a parameter that holds a key or a key prefix. Any bytes are valid, up to the
// maximum key length.
func setKey(field *string, value string) error {
	if len(value) > client.MaxKeyBytes {
		return fmt.Errorf("it has %d bytes after percent-decoding, but the limit is %d",
			len(value), client.MaxKeyBytes)
	}
	*field = value
	return nil
}

// setBound sets the parameter after or before. An empty bound is most likely an unset variable, and
// ignoring it would widen a delete.
func (s *paramScope) setBound(field *string, value string) error {
	if value == "" && s.op == op.DeletePrefix {
		return errors.New("must be a whole key, or be omitted")
	}
	return setKey(field, value)
}

func setLimit(c *paramScope, _ *params, value string) error {
	return setInt(&c.list.limit, value, 1, c.list.maxLimit)
}

func setInt(field *int, value string, lowest, highest int) error {
	n, err := strconv.Atoi(value)
	if err != nil || n < lowest || n > highest || value[0] == '+' {
		return fmt.Errorf("must be an integer from %d to %d", lowest, highest)
	}
	*field = n
	return nil
}

func setBool(field *bool, value string) error {
	if value != "true" && value != "false" {
		return fmt.Errorf("must be true or false")
	}
	*field = value == "true"
	return nil
}

// splitTextOrBase64 returns s as text if it is valid UTF-8, and base64-encoded otherwise. The other
// result is empty.
func splitTextOrBase64(s string) (text, encoded string) {
	if utf8.ValidString(s) {
		return s, ""
	}
	return "", base64.StdEncoding.EncodeToString([]byte(s))
}
