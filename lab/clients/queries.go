package clients

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/lab/oracle"
	"starling/lab/scenario"
)

// RunQuerier runs the querier with the index i at a site, until the given time or until ctx is
// done. It selects a new node for each page.
func (d *Documents) RunQuerier(ctx context.Context, site, i int, until time.Duration, node func() int) {
	rng := rand.New(rand.NewPCG(d.s.Seed, uint64(5200+site*SiteStride+i)))
	indexes := []oracle.Index{scenario.ByGroup, scenario.ByTag, scenario.ByLabel}
	if len(d.s.Indexing.Changes) > 0 {
		indexes = append(indexes, scenario.ByRank)
	}

	for d.pause(ctx, rng, d.s.Indexing.Queriers[i], until) {
		q, level := scenario.RandomQuery(rng, indexes[rng.IntN(len(indexes))]), oracle.Strict
		if rng.IntN(6) == 0 {
			level = d.weakestLevel()
		}
		_, _ = d.iterate(ctx, q, level, maxPages, node) // A fault may make a query fail.
	}
}

// weakestLevel returns the level at which a query reads as few owners as the bucket's mode allows.
func (d *Documents) weakestLevel() oracle.Level {
	if d.history.Mode == oracle.LinearizableMode {
		return oracle.Strict
	}
	return oracle.One
}

// iterate requests the pages of q, up to a limit on the requests. After a failure, it continues
// with the same cursor at another node. It returns an error unless it has reached the end.
func (d *Documents) iterate(
	ctx context.Context, q oracle.Query, level oracle.Level, limit int, node func() int,
) (it *oracle.Iteration, failure error) {
	it = &oracle.Iteration{Query: q}
	d.mu.Lock()
	d.history.Iterations = append(d.history.Iterations, it)
	d.mu.Unlock()

	cursor := ""
	for range limit {
		page, next, err := d.readPage(ctx, q, level, cursor, node())
		if err != nil && failure != nil {
			return it, err
		} else if failure = err; err != nil {
			continue
		}

		it.Pages, cursor = append(it.Pages, page), next
		if page.IsComplete {
			d.ledger.Recorder.Count("queries completed", 1)
			return it, nil
		}
	}

	return it, cmp.Or(failure, fmt.Errorf("%v has more than %d pages", q, limit))
}

// readPage requests one page from a node, and returns it with the cursor of the next page.
func (d *Documents) readPage(
	ctx context.Context, q oracle.Query, level oracle.Level, cursor string, at int,
) (_ oracle.Page, next string, _ error) {
	var doc client.QueryDocument
	c := d.beginRead(q.String(), level)
	if err := d.read(ctx, c, at, "POST", "/indexes/"+q.Index.Name+"/query?", encodeQuery(q, cursor), &doc); err != nil {
		return oracle.Page{}, "", err
	}

	page := oracle.Page{Call: c, Rows: decodeRows(doc.Keys), IsComplete: doc.Complete, IsPartial: doc.Partial}
	c.Tries[0].Response = fmt.Sprintf("%v, complete %t, partial %t", page.Rows, page.IsComplete, page.IsPartial)
	d.ledger.Recorder.End(c, oracle.Acknowledged)
	if doc.Complete != (doc.Cursor == "") {
		d.ledger.Recorder.Violatef(oracle.Failed, "%v has the cursor %q", c, doc.Cursor)
	}

	d.ledger.Recorder.Count("query pages checked", 1)
	if page.IsPartial {
		d.ledger.Recorder.Count("query pages partial", 1)
	}
	return page, doc.Cursor, nil
}

func (d *Documents) beginRead(description string, level oracle.Level) *oracle.Call {
	d.mu.Lock()
	defer d.mu.Unlock()

	c := oracle.Call{Client: "querier", Kind: oracle.Search, Level: level, Bucket: scenario.Documents, Key: description}
	return d.history.Begin(c, d.ledger.Recorder.Now())
}

// read sends the request of c, and decodes the response. It ends c only if the request fails.
func (d *Documents) read(ctx context.Context, c *oracle.Call, at int, method, path, body string, into any) error {
	consistency := "consistency=quorum"
	if c.Level == oracle.One {
		consistency = "consistency=one"
	}

	a := d.send(ctx, c, at, Request{Method: method, URL: path + consistency, Body: body})
	if a.Status == http.StatusOK && json.Unmarshal(a.Body, into) == nil {
		return nil
	}

	d.ledger.Recorder.End(c, oracle.Rejected)
	switch problem := a.parseBody().Type; {
	case problem == "/problems/index-not-ready":
		d.ledger.Recorder.Count("query pages refused during a build", 1)
	case problem == "/problems/index-not-found" && strings.Contains(path, scenario.ByRank.Name):
	case isSuccess(c, a):
		d.ledger.Recorder.Violatef(oracle.Failed, "n%d responded to %s with status %d: %s", at, c.Key, a.Status, a.Body)
	default:
		d.ledger.Recorder.Count("query pages failed", 1)
	}
	return errors.New(c.String())
}

func encodeQuery(q oracle.Query, cursor string) string {
	body := selectionOf(q)
	body["reverse"], body["limit"], body["partial"], body["cursor"] = q.Reverse, q.Limit, q.AllowsPartial, cursor
	return encodeJSON(body)
}

// selectionOf returns the members that the bodies of a query and of its count share.
func selectionOf(q oracle.Query) map[string]any {
	operand := func(field oracle.Field, term int) any {
		if field == oracle.Labels {
			return oracle.NewLabel(term).Name
		}
		return term
	}

	equal := make([][]any, len(q.Equal))
	for i, terms := range q.Equal {
		for _, term := range terms {
			equal[i] = append(equal[i], operand(q.Index.Fields[i], term))
		}
	}

	where := [][]any{}
	for _, c := range q.Where {
		value := operand(c.Field, c.Value)
		if c.Operator == "exists" {
			value = c.Value == 1
		}
		where = append(where, []any{c.Field, c.Operator, value})
	}

	body := map[string]any{"equal": equal, "where": where}
	names := map[string]string{">": "gt", ">=": "gte", "<": "lt", "<=": "lte", "prefix": "prefix"}
	for _, c := range q.Bounds {
		body[names[c.Operator]] = operand(c.Field, c.Value)
	}
	return body
}

func decodeRows(keys []client.KeyDocument) (rows []oracle.Row) {
	for _, key := range keys {
		siblings := key.Siblings
		if key.SiblingDocument != nil {
			siblings = append(siblings, *key.SiblingDocument)
		}

		row := oracle.Row{Key: key.Key, Values: make([]oracle.Document, len(siblings))}
		for i, s := range siblings {
			_ = json.Unmarshal([]byte(s.Value), &row.Values[i]) // The oracle reports a malformed value.
		}
		rows = append(rows, row)
	}

	return rows
}

// CompareWithScan queries and counts the given indexes of a healed site, and reports a violation if
// a result differs from a scan. It returns an error if a request fails or the bucket changes in the
// meantime, for example because a document expires. The caller should then try again.
func (d *Documents) CompareWithScan(ctx context.Context, indexes []oracle.Index, nodes []int) error {
	rng := rand.New(rand.NewPCG(d.s.Seed, 5001))
	anyNode := func() int { return nodes[rng.IntN(len(nodes))] }

	scan, err := d.scan(ctx, anyNode())
	if err != nil {
		return err
	}

	var violations []*oracle.Violation
	compare := func(q oracle.Query, level oracle.Level, node func() int) {
		it, failure := d.iterate(ctx, q, level, 2*len(scan)+maxPages, node)
		violations, err = append(violations, d.history.CompareWithScan(it, scan)), cmp.Or(err, failure)
	}

	for _, index := range indexes {
		q := scenario.RandomQuery(rng, index)
		q.Limit = max(q.Limit, len(scan)/8)
		compare(q, oracle.Strict, anyNode)

		v, failure := d.checkCount(ctx, oracle.Query{Index: index}, scan, anyNode())
		violations, err = append(violations, v), cmp.Or(err, failure)

		v, failure = d.checkCount(ctx, q, scan, anyNode())
		violations, err = append(violations, v), cmp.Or(err, failure)
	}

	// In a quorum, another owner would make up for a missing entry.
	for i, at := range nodes {
		compare(oracle.Query{Index: indexes[i%len(indexes)], Limit: 1000}, d.weakestLevel(), func() int { return at })
	}

	if again, failure := d.scan(ctx, anyNode()); err != nil || failure != nil || !reflect.DeepEqual(scan, again) {
		return cmp.Or(err, failure, errors.New("the documents have changed between two scans"))
	}

	if i := slices.IndexFunc(violations, func(v *oracle.Violation) bool { return v != nil }); i >= 0 {
		d.ledger.Recorder.Report(*violations[i])
	}
	d.ledger.Recorder.Count("queries and counts compared with a scan", len(violations))
	return nil
}

// scan returns all documents, without using an index.
func (d *Documents) scan(ctx context.Context, at int) (rows []oracle.Row, _ error) {
	for page := (client.KeysDocument{}); !page.Complete; {
		path := "/keys?values=true&limit=1000&after=" + page.Next + "&"
		c := d.beginRead("*", oracle.Strict)

		page = client.KeysDocument{}
		if err := d.read(ctx, c, at, "GET", path, "", &page); err != nil {
			return nil, err
		}

		d.ledger.Recorder.End(c, oracle.Acknowledged)
		rows = append(rows, decodeRows(page.Keys)...)
	}

	return rows, nil
}

func (d *Documents) checkCount(
	ctx context.Context, q oracle.Query, scan []oracle.Row, at int,
) (*oracle.Violation, error) {
	var doc client.IndexCount
	c, body := d.beginRead("the count of "+q.String(), oracle.Strict), encodeJSON(selectionOf(q))
	if err := d.read(ctx, c, at, "POST", "/indexes/"+q.Index.Name+"/count?", body, &doc); err != nil {
		return nil, err
	}

	d.ledger.Recorder.End(c, oracle.Acknowledged)
	return d.history.CheckCount(c, q, int(doc.Count), doc.Estimated, scan), nil
}
