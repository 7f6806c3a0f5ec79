package httpapi

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"starling/client"
	"starling/coordinator/listing"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
	"starling/store/document"
	"starling/store/index"
	"starling/store/strictjson"
)

// indexRoute is the beginning of the routes that query an index.
const indexRoute = "/v1/buckets/{bucket}/indexes/{index}"

// maxQueryBytes limits the body of a query, which may have 200 values and a cursor.
const maxQueryBytes = 256 << 10

// queryRequest holds the state of a request that queries an index.
type queryRequest struct {
	listRequest
	indexName string
	query     listing.QueryRequest
}

// countBody is the body of a count, and the part of a query's body that selects documents.
type countBody struct {
	Equal   []jsontext.Value `json:"equal"`
	GT      jsontext.Value   `json:"gt"`
	GTE     jsontext.Value   `json:"gte"`
	LT      jsontext.Value   `json:"lt"`
	LTE     jsontext.Value   `json:"lte"`
	Prefix  jsontext.Value   `json:"prefix"`
	Where   jsontext.Value   `json:"where"`
	Partial bool             `json:"partial"`
}

// queryBody is the body of a query.
type queryBody struct {
	countBody
	Reverse bool           `json:"reverse"`
	Limit   int            `json:"limit"`
	Cursor  string         `json:"cursor"`
	Values  *bool          `json:"values"`
	Fields  jsontext.Value `json:"fields"`
}

// indexHandler returns the handler for a query or a count, whose path ends with the name of o.
func (s *Server) indexHandler(o op.Kind, respond func(*queryRequest) *problem.Problem) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var query queryRequest
		admit := func(q *keyRequest) *problem.Problem {
			query.keyRequest = q
			return s.admitQuery(&query)
		}

		s.valueHandler(o, admit, func(*keyRequest) *problem.Problem { return respond(&query) })(w, r)
	}
}

// admitQuery authorizes and validates a query or a count, and assigns it to its tenant.
func (s *Server) admitQuery(q *queryRequest) (p *problem.Problem) {
	if q.bucket.Name, q.indexName, p = wire.ParseIndexPath(q.r.URL); p != nil {
		return p
	}
	if err := s.opts.Guard.CheckIndexes(&q.caller, q.bucket.Name); err != nil {
		return gate.AuthProblem(err)
	}
	if s.opts.Cluster.View() == nil {
		return s.gate.NotReady(q.op)
	}
	if p = q.enter(); p != nil {
		return p
	}

	s.resolveBucket(q.keyRequest)
	if p = s.parseParams(q.keyRequest, nil); p != nil {
		return p
	}

	indexes := q.bucket.ActiveIndexes()
	q.query = listing.QueryRequest{Bucket: q.bucket.Stored, Mode: q.bucket.Mode}
	if q.query.Query.Fields = indexes[q.indexName]; q.query.Query.Fields == nil {
		return noSuchIndex(q.bucket.Name, q.indexName, slices.Sorted(maps.Keys(indexes)))
	}

	if q.r.ContentLength > maxQueryBytes {
		return queryTooLarge(maxQueryBytes)
	}
	body, p := q.Receive(maxQueryBytes, 1, queryTooLarge, "Send the query again.")
	if p != nil {
		return p
	}

	if err := q.parseBody(body); err != nil {
		return problem.KindBody.Newf("The %s is not valid: %s.", q.op, err)
	}
	return q.want.checkSelection(q.params.typed)
}

func noSuchIndex(bucket, name string, known []string) *problem.Problem {
	has := "It has no indexes."
	if len(known) > 0 {
		has = "Its indexes are " + strings.Join(known, ", ") + "."
	}

	return problem.KindNoIndex.Newf(`The bucket %s has no index %s. %s `+
		`To add one, run "starling bucket update %[1]s --index %[2]s=/FIELD".`, bucket, name, has)
}

func queryTooLarge(limit int) *problem.Problem {
	return problem.KindBody.Newf("The query exceeds the limit of %d bytes.", limit)
}

// parseBody sets q.query and q.want from the body of the request, which may be empty.
func (q *queryRequest) parseBody(text []byte) error {
	body := queryBody{Limit: defaultListLimit}

	var target any = &body
	if q.op == op.CountEntries {
		target = &body.countBody
	}
	if len(text) > 0 {
		if err := strictjson.Unmarshal(text, target); err != nil {
			return err
		}
	}

	if body.Limit < 1 || body.Limit > listing.MaxLimit {
		return fmt.Errorf("limit is %d, but must be from 1 to %d", body.Limit, listing.MaxLimit)
	}
	if err := q.want.parseSelection(&body); err != nil {
		return err
	}

	query := &q.query.Query
	query.Reverse, query.Filter = body.Reverse, q.want.filter
	q.want.limit, q.want.allowsPartial, q.want.since = body.Limit, body.Partial, body.Cursor
	return body.parseBounds(query)
}

// parseSelection sets the parts of p that say what a query returns.
func (p *listParams) parseSelection(body *queryBody) error {
	p.values, p.hasValuesFlag = body.Values == nil || *body.Values, body.Values != nil

	if body.Fields != nil {
		if err := p.setFields(body.Fields); err != nil {
			return fmt.Errorf("fields: %w", err)
		}
	}
	if body.Where != nil {
		if err := p.setWhere(body.Where); err != nil {
			return fmt.Errorf("where: %w", err)
		}
	}
	return nil
}

// parseBounds sets the equalities and the range of query, and validates it.
func (b *countBody) parseBounds(query *index.Query) (err error) {
	for i, text := range b.Equal {
		values := []jsontext.Value{text}
		if text.Kind() == '[' {
			values = nil
			_ = strictjson.Unmarshal(text, &values) // The body is valid JSON.
		}

		terms := make([]document.Term, len(values))
		for j := range values {
			if terms[j], err = document.ParseTerm(values[j]); err != nil {
				return fmt.Errorf("equal[%d] has %s, but a value %w", i, problem.Truncate(string(values[j])), err)
			}
		}

		slices.Sort(terms)
		query.Equal = append(query.Equal, slices.Compact(terms))
	}

	if query.Range.Low, err = parseBound("gt", b.GT, b.GTE); err != nil {
		return err
	}
	if query.Range.High, err = parseBound("lt", b.LT, b.LTE); err != nil {
		return err
	}

	if b.Prefix != nil {
		prefix, err := document.ParseTerm(b.Prefix)
		if err != nil || b.Prefix.Kind() != '"' || query.Range != (document.Range{}) {
			return errors.New("prefix must be a string, and cannot be used with gt, gte, lt or lte")
		}
		query.Range, _ = document.PrefixRange(prefix) // It is a string.
	}
	return query.Validate()
}

// parseBound parses one end of a range. name is the name of its exclusive form.
func parseBound(name string, exclusive, inclusive jsontext.Value) (b document.Bound, err error) {
	text := exclusive
	switch {
	case exclusive != nil && inclusive != nil:
		return b, fmt.Errorf("%s and %[1]se cannot be used together", name)
	case inclusive != nil:
		name, text, b.IsInclusive = name+"e", inclusive, true
	case exclusive == nil:
		return b, nil
	}

	if b.Term, err = document.ParseTerm(text); err != nil {
		err = fmt.Errorf("%s is %s, but must be a number or a string", name, problem.Truncate(string(text)))
	}
	return b, err
}

// respondQuery responds with one page of a query.
func (s *Server) respondQuery(q *queryRequest) *problem.Problem {
	at, ok := q.openCursor(q.want.since)
	if !ok {
		return problem.KindCursor.New("The cursor has been changed, or belongs to another query, index or cluster, " +
			"or the bucket has been dropped since it was issued. " +
			"Repeat equal, the range, reverse and where of the original query, or start again without a cursor.")
	}

	ctx, cancel := context.WithTimeout(q.r.Context(), q.params.timeout)
	defer cancel()

	q.query.After, q.query.KeysOnly = at.position, !q.want.values
	fetch := func(_ []string, req listing.Request) (listing.Page, error) {
		return s.opts.Queries.Query(ctx, q.withPaging(req))
	}

	page, release, p := s.fetchSmallFirst(&q.listRequest, listing.Request{Limit: q.want.limit, Values: true}, fetch)
	if p != nil {
		return p
	}
	defer release()

	at = queryCursor{position: page.Next, isPartial: at.isPartial || page.IsPartial}
	doc := client.QueryDocument{Bucket: q.bucket.Name, Index: q.indexName, Complete: !page.More, Partial: at.isPartial}
	if page.More {
		doc.Cursor = q.sealCursor(at)
	}

	s.sendPage(&q.listRequest, doc, page.Entries)
	return nil
}

// withPaging returns the query with the limits and the consistency of req.
func (q *queryRequest) withPaging(req listing.Request) listing.QueryRequest {
	query := q.query
	query.Limit, query.MaxBytes = req.Limit, req.MaxBytes
	query.Consistency, query.AllowPartial = req.Consistency, req.AllowPartial
	return query
}

// respondCount responds with the number of documents that a query selects.
func (s *Server) respondCount(q *queryRequest) *problem.Problem {
	ctx, cancel := context.WithTimeout(q.r.Context(), q.params.timeout)
	defer cancel()

	var count listing.Count
	fetch := func(_ []string, req listing.Request) (_ listing.Page, err error) {
		count, err = s.opts.Queries.Count(ctx, q.withPaging(req))
		return listing.Page{DeadRows: count.DeadRows}, err
	}

	_, release, p := s.fetchReserved(&q.listRequest, listing.Request{Limit: 1, MaxBytes: smallPageBytes}, fetch)
	if p != nil {
		return p
	}
	defer release()

	s.setListHeaders(q.keyRequest)
	wire.WriteJSON(q, http.StatusOK, client.IndexCount{
		Count:     int64(count.Documents),
		Estimated: count.IsEstimated,
		Partial:   count.IsPartial,
	})
	return nil
}

// A queryCursor is the progress of a query, as clients store it. It is encrypted, because its
// position may hold fields of a document that was filtered out, and applications pass cursors on to
// their users.
type queryCursor struct {
	position string
	// isPartial is true if an earlier page was partial.
	isPartial bool
}

// cursorScope returns the arguments that bind a sealed cursor to everything that gives a position
// its meaning. The first is not the name of any bucket, so a cursor is never a valid context.
func (q *queryRequest) cursorScope() (bucket, key string) {
	return q.query.Bucket + "?query", q.query.Query.Fingerprint()
}

func (q *queryRequest) sealCursor(c queryCursor) string {
	s := takeSealer(q.cluster.Settings.Secret[:])
	defer sealers.Put(s)

	content := append([]byte{0}, c.position...)
	if c.isPartial {
		content[0] = 1
	}

	bucket, key := q.cursorScope()
	return s.Seal(bucket, key, nil, content...)
}

// openCursor is the inverse of sealCursor. An empty text is the start of the query.
func (q *queryRequest) openCursor(text string) (_ queryCursor, ok bool) {
	if text == "" {
		return queryCursor{}, true
	}

	s := takeSealer(q.cluster.Settings.Secret[:])
	defer sealers.Put(s)

	bucket, key := q.cursorScope()
	_, content, err := s.Open(bucket, key, text)
	if err != nil || len(content) == 0 {
		return queryCursor{}, false
	}
	return queryCursor{position: string(content[1:]), isPartial: content[0] == 1}, true
}
