package listing

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/coordinator"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/document"
	"starling/store/index"
	"starling/store/object"
)

// queryCluster is a cluster whose bucket has one index.
type queryCluster struct {
	*listCluster
	mode   datatype.Mode
	fields index.Fields
}

func newQueryCluster(t *testing.T, n int, mode datatype.Mode, pointers ...string) *queryCluster {
	t.Helper()
	c := &queryCluster{listCluster: newListCluster(t, n), mode: mode}
	c.declareIndex(pointers...)
	c.build(c.IDs...)
	return c
}

func (c *queryCluster) declareIndex(pointers ...string) {
	c.fields, _ = index.ParseFields(pointers)
	set, _ := index.NewSet(map[string]index.Fields{"i": c.fields})
	c.inMode(bucket.Properties{Mode: c.mode, Indexes: set})
}

func (c *queryCluster) build(at ...ring.NodeID) {
	for _, id := range at {
		if err := c.Stores[id].Indexes().Build(func() error { return nil }); err != nil {
			c.T.Fatal(err)
		}
	}
}

func termOf(value any) document.Term {
	text, _ := json.Marshal(value)
	term, _ := document.ParseTerm(text)
	return term
}

func conditionOn(field, operator string, value any) document.Condition {
	pointer, _ := document.ParsePointer(field)
	c, _ := document.NewCondition(pointer, operator, termOf(value))
	return c
}

func equalTo(values ...any) (q index.Query) {
	for _, v := range values {
		q.Equal = append(q.Equal, []document.Term{termOf(v)})
	}
	return q
}

func (c *queryCluster) complete(req QueryRequest) QueryRequest {
	req.Bucket, req.Mode, req.Query.Fields = c.stored, c.mode, c.fields
	req.Limit = cmp.Or(req.Limit, MaxLimit)
	req.Consistency = req.Consistency.WithBucketDefaults(bucket.Properties{Mode: c.mode})
	return req
}

func (c *queryCluster) query(at ring.NodeID, req QueryRequest) (Page, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return c.listers[at].Query(ctx, c.complete(req))
}

// queryAll reads each page at another node, and calls between, unless it is nil, after each page.
func (c *queryCluster) queryAll(req QueryRequest, between func()) (entries []object.Entry) {
	c.T.Helper()
	for n := 0; ; n++ {
		page, err := c.query(c.IDs[n%len(c.IDs)], req)
		if err != nil || len(page.Entries) > c.complete(req).Limit || page.More && page.Next == req.After {
			c.T.Fatalf("page %d has %d keys, the cursor %q and the error %v", n, len(page.Entries), page.Next, err)
		}

		if entries = append(entries, page.Entries...); !page.More {
			return entries
		}
		if req.After = page.Next; between != nil {
			between()
		}
	}
}

func (c *queryCluster) wantKeys(q index.Query, want ...string) {
	c.T.Helper()
	if got := names(c.queryAll(QueryRequest{Query: q, Limit: 10}, nil)); !slices.Equal(got, want) {
		c.T.Errorf("the query returned %.200q, want %.200q", got, want)
	}
}

// A modelDoc is a document of the model, which shares no code with package index. Its fields hold
// nil, a bool, a float64, a string, or a slice of those.
type modelDoc map[string]any

// Strings of 2,048 bytes sort in full. Those that begin with longText share an entry.
var mediumText, longText = strings.Repeat("x", 2047), strings.Repeat("x", index.MaxTermBytes)

// modelValues lists the values of the model in ascending order.
var modelValues = []any{
	nil, false, true, -2.0, -1.5, 0.0, 1.0, 2.0, 10.0,
	"", "1", "a", mediumText + "a", mediumText + "b", longText + "a", longText + "b",
}

// rankOf returns the place of v in the order of values.
func rankOf(v any) int { return slices.Index(modelValues, v) }

func isSameType(a, b any) bool { return fmt.Sprintf("%T", a) == fmt.Sprintf("%T", b) }

func randomValue(rng *rand.Rand) any { return modelValues[rng.IntN(len(modelValues))] }

func randomDoc(rng *rand.Rand) modelDoc {
	doc := modelDoc{}
	for _, name := range []string{"a", "b", "c"} {
		switch {
		case rng.IntN(8) == 0:
		case rng.IntN(3) == 0:
			doc[name] = []any{randomValue(rng), randomValue(rng), randomValue(rng)}[:rng.IntN(4)]
		default:
			doc[name] = randomValue(rng)
		}
	}
	return doc
}

// json returns the text of d, in which b is the field of an object, or of each object in a list.
func (d modelDoc) json() []byte {
	nested := maps.Clone(d)
	if values, isArray := d["b"].([]any); isArray {
		items := []any{map[string]any{}}
		for _, v := range values {
			items = append(items, map[string]any{"b": v})
		}
		nested["in"] = items
	} else if v, exists := d["b"]; exists {
		nested["in"] = map[string]any{"b": v}
	}

	text, _ := json.Marshal(nested)
	return text
}

// ranks returns the ranks of the values of a field, or -1 for a missing field.
func (d modelDoc) ranks(name string) (ranks []int) {
	values, isArray := d[name].([]any)
	if v, exists := d[name]; exists && !isArray {
		values = []any{v}
	}

	for _, v := range values {
		ranks = append(ranks, rankOf(v))
	}
	if len(ranks) == 0 {
		return []int{-1}
	}
	return ranks
}

// A modelQuery is a query on the fields a and b, with a filter that rejects one value of c.
type modelQuery struct {
	equal [][]any
	// low and high are nil if the range lacks that bound.
	low, high                 any
	includesLow, includesHigh bool
	reverse, isFiltered       bool
	rejected                  any
	// lacksC requires that c is missing, and prefix, unless nil, replaces the bounds.
	lacksC bool
	prefix any
}

func randomQuery(rng *rand.Rand) (q modelQuery) {
	flip := func() bool { return rng.IntN(2) == 0 }
	q = modelQuery{includesLow: flip(), includesHigh: flip(), reverse: flip(), isFiltered: flip()}
	q.rejected = randomValue(rng)

	for i := range rng.IntN(3) {
		q.equal = append(q.equal, []any{randomValue(rng)})
		for i == 0 && rng.IntN(4) > 0 {
			q.equal[0] = append(q.equal[0], randomValue(rng))
		}
	}

	for _, bound := range []*any{&q.low, &q.high} {
		v := randomValue(rng)
		if len(q.equal) < 2 && rankOf(v) > rankOf(true) && (q.low == nil || isSameType(q.low, v)) {
			*bound = v
		}
	}

	if q.lacksC = rng.IntN(8) == 0; len(q.equal) < 2 && rng.IntN(5) == 0 {
		q.low, q.high, q.prefix = nil, nil, []string{"", "a", "x", mediumText + "b", longText + "a"}[rng.IntN(5)]
	}
	return q
}

func (m modelQuery) query() (q index.Query) {
	for _, values := range m.equal {
		var terms []document.Term
		for _, v := range values {
			terms = append(terms, termOf(v))
		}
		slices.Sort(terms)
		q.Equal = append(q.Equal, slices.Compact(terms))
	}

	if m.low != nil {
		q.Range.Low = document.Bound{Term: termOf(m.low), IsInclusive: m.includesLow}
	}
	if m.high != nil {
		q.Range.High = document.Bound{Term: termOf(m.high), IsInclusive: m.includesHigh}
	}
	if m.isFiltered {
		condition := conditionOn("/c", "!=", m.rejected)
		q.Filter = document.Filter{condition}
	}
	if m.lacksC {
		q.Filter = append(q.Filter, conditionOn("/c", "exists", false))
	}
	if m.prefix != nil {
		q.Range, _ = document.PrefixRange(termOf(m.prefix))
	}

	q.Reverse = m.reverse
	return q
}

func (m modelQuery) matches(ranks []int) bool {
	for i, values := range m.equal {
		if ranks[i] < 0 || !slices.Contains(values, modelValues[ranks[i]]) {
			return false
		}
	}
	if m.low == nil && m.high == nil && m.prefix == nil {
		return true
	}

	r := ranks[len(m.equal)]
	if prefix, hasPrefix := m.prefix.(string); hasPrefix {
		return r >= rankOf("") && strings.HasPrefix(modelValues[r].(string), prefix)
	}
	return r >= 0 && isSameType(modelValues[r], cmp.Or(m.low, m.high)) &&
		(m.low == nil || r > rankOf(m.low) || r == rankOf(m.low) && m.includesLow) &&
		(m.high == nil || r < rankOf(m.high) || r == rankOf(m.high) && m.includesHigh)
}

// position returns a text that sorts like the first position of doc, or "" if doc does not match.
func (m modelQuery) position(key string, doc modelDoc) (first string) {
	_, hasC := doc["c"]
	if m.lacksC && hasC || m.isFiltered && slices.Contains(doc.ranks("c"), rankOf(m.rejected)) {
		return ""
	}

	for _, a := range doc.ranks("a") {
		for _, b := range doc.ranks("b") {
			if a < 0 || !m.matches([]int{a, b}) {
				continue
			}

			var position []byte
			for _, rank := range []int{a, b}[len(m.equal):] {
				position = append(position, byte(1+min(rank, len(modelValues)-2))) // The long strings tie.
			}
			if text := string(position) + key; first == "" || text < first != m.reverse {
				first = text
			}
		}
	}
	return first
}

func (m modelQuery) results(docs map[string]modelDoc) []string {
	isExcluded := func(k string) bool { return m.position(k, docs[k]) == "" }
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(docs)), isExcluded)
	slices.SortFunc(keys, func(a, b string) int { return cmp.Compare(m.position(a, docs[a]), m.position(b, docs[b])) })
	if m.reverse {
		slices.Reverse(keys)
	}
	return keys
}

// An indexModel holds the latest document of each key.
type indexModel struct {
	c      *queryCluster
	rng    *rand.Rand
	docs   map[string]modelDoc
	writes uint64
	// writesToAll keeps the replicas equal.
	writesToAll bool
}

// write replaces, deletes or expires a random key at two or three of its owners, and returns the
// key. An owner that misses the write keeps the entries of an older one.
func (m *indexModel) write() string {
	key, doc := fmt.Sprint("k", m.rng.IntN(120)), randomDoc(m.rng)

	m.writes++
	o := written(m.writes, string(doc.json()), m.rng.IntN(8) == 0)
	o.Siblings[0].Op = object.OpID{}
	if !o.Siblings[0].Tombstone && m.rng.IntN(8) == 0 {
		o.Siblings[0].ExpiresMS = time.Now().UnixMilli() + m.rng.Int64N(2)*time.Hour.Milliseconds()
	}

	if m.docs[key] = doc; o.DeadAtMS() <= time.Now().UnixMilli() {
		delete(m.docs, key)
	}
	if m.writesToAll {
		m.c.store(key, o, 0, 1, 2)
	} else {
		m.c.store(key, o, m.rng.Perm(3)[:2+m.rng.IntN(2)]...)
	}
	return key
}

// checkQuery pages through a random query. If hasWrites is true, it writes between the pages, and
// checks the order and presence of only the other keys.
func (m *indexModel) checkQuery(hasWrites bool) {
	t, q := m.c.T, randomQuery(m.rng)
	req := QueryRequest{Query: q.query(), Limit: []int{1, 2, 7, MaxLimit}[m.rng.IntN(4)]}

	// A count is exact unless it says otherwise, which it must not if all owners agree.
	count, err := m.c.listers[m.c.IDs[0]].Count(t.Context(), m.c.complete(req))
	want := len(q.results(m.docs))
	if err != nil || count.IsEstimated && m.writesToAll || !count.IsEstimated && int(count.Documents) != want {
		t.Fatalf("%+.20v has the count %+v and %v, want %d", q, count, err, want)
	}

	isChanged := map[string]bool{}
	entries := m.c.queryAll(req, func() {
		for hasWrites && m.rng.IntN(3) > 0 {
			isChanged[m.write()] = true
		}
	})

	for _, e := range entries {
		var doc modelDoc
		if err := json.Unmarshal(e.Object.Siblings[0].Value, &doc); err != nil || q.position(e.Ref.Key, doc) == "" {
			t.Fatalf("%+v returned %s, which does not match", q, e.Object.Siblings[0].Value)
		}
	}

	unchanged := func(keys []string) []string {
		return slices.DeleteFunc(keys, func(key string) bool { return isChanged[key] })
	}
	if got, want := unchanged(names(entries)), unchanged(q.results(m.docs)); !slices.Equal(got, want) {
		t.Fatalf("%+v with the limit %d returned\n%q, want\n%q", q, req.Limit, got, want)
	}
}

// ElectroDB 3.9.3 skips untouched items if the last item of a page moves, and RxDB 17.6.0 returns 3
// for ">= 3.5". The model covers both, with writes between pages and bounds of every kind.
func TestQueriesMatchAModel(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newQueryCluster(t, 3+int(seed%4), datatype.Siblings, "/a", "/in/b")
				m := indexModel{c: c, rng: rand.New(rand.NewPCG(seed, 109)), docs: map[string]modelDoc{}}
				m.writesToAll = seed >= 6

				// Tight bounds end rounds and pages early.
				for _, l := range c.listers {
					if seed%2 == 1 {
						l.bounds = listBounds{rows: 1 + m.rng.IntN(20), bytes: 1 + m.rng.IntN(2000), rounds: 2}
					}
				}

				for range 300 {
					m.write()
				}
				for n := range 40 {
					m.checkQuery(n%2 == 1)
				}
			})
		})
	}
}

// pouchdb-find 9.0.0 finds nothing for "> 1" once more documents equal 1 than a page holds, and
// dynalite 4.0.0 loses 3 of 10,000 items with one index key.
func TestManyEqualTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 20_000
		c := newQueryCluster(t, 1, datatype.LWW, "/n")
		for i := range n {
			c.store(fmt.Sprint(i), written(1, `{"n":1}`, false), 0)
		}
		c.store("above", written(1, `{"n":1.5}`, false), 0)

		req := QueryRequest{Query: index.Query{Range: document.Range{Low: document.Bound{Term: termOf(1)}}}, Limit: 10}
		if page, err := c.query(c.IDs[0], req); err != nil || len(page.Entries) != 1 || page.DeadRows > 0 {
			t.Errorf("the exclusive bound returned %q and %v, and has passed %d rows",
				names(page.Entries), err, page.DeadRows)
		}

		req = QueryRequest{Query: equalTo(1)}
		if got := len(c.queryAll(req, nil)); got != n {
			t.Errorf("the query returned %d keys, want %d", got, n)
		}
		if count, err := c.listers[c.IDs[0]].Count(t.Context(), c.complete(req)); err != nil || count.Documents != n {
			t.Errorf("the count is %+v and %v, want %d", count, err, n)
		}
	})
}

// A build or a merge can find a document whose entries exceed the limit. It then has none that a
// query could seek, but must appear once, at its position.
func TestQueryFindsAnOversizedDocument(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/tags", "/n")
		tags := make([]int, 11_000)
		for i := range tags {
			tags[i] = i
		}

		large := strings.Repeat("k", 1000)
		value, _ := json.Marshal(map[string]any{"tags": tags, "n": 2})
		c.store(large, written(1, string(value), false), 0, 1)
		c.store("first", written(1, `{"tags":[7],"n":1}`, false), 0, 1, 2)
		c.store("last", written(1, `{"tags":[7],"n":3}`, false), 0, 1, 2)

		for _, tc := range []struct {
			query index.Query
			want  []string
		}{
			{equalTo(7), []string{"first", large, "last"}},
			{equalTo(11_000), nil},
			{index.Query{}, []string{large, "first", "last"}},
			{index.Query{Reverse: true}, []string{large, "last", "first"}},
		} {
			got := names(c.queryAll(QueryRequest{Query: tc.query, Limit: 1}, nil))
			if !slices.Equal(got, tc.want) {
				t.Errorf("the query %+v returned %.8q, want %.8q", tc.query, got, tc.want)
			}
		}
	})
}

func TestQueryChargesForTheBytesThatItDiscards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const docs, size = 20, 500_000
		c := newQueryCluster(t, 1, datatype.LWW, "/n")
		for i := range docs {
			c.store(fmt.Sprint(i), written(1, `{"n":1,"body":"`+strings.Repeat("x", size)+`"}`, false), 0)
		}

		page, err := c.query(c.IDs[0], QueryRequest{KeysOnly: true})
		if err != nil || len(page.Entries) != docs || page.DeadRows < docs*size/bytesPerDeadRow {
			t.Errorf("the page has %d keys, a charge of %d rows and the error %v",
				len(page.Entries), page.DeadRows, err)
		}

		// A page ends once it has read too much, even if it has room for more keys.
		c.listers[c.IDs[0]].bounds.bytes = size / maxReadRatio
		req := QueryRequest{KeysOnly: true, Limit: 2}
		rejectAll := conditionOn("/n", "=", 2)
		req.Query.Filter = document.Filter{rejectAll}

		if page, err := c.query(c.IDs[0], req); err != nil || !page.More || page.Next == "" {
			t.Errorf("a page that discards every document has the cursor %q and the error %v", page.Next, err)
		}
	})
}

// During writes, pouchdb-find 9.0.0 returns documents that no longer match, and holes for deleted
// ones.
func TestWriteBetweenTheScanAndTheRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/author", "/likes")
		for _, key := range []string{"deleted", "given away", "liked", "untouched"} {
			c.store(key, written(1, `{"author":"ada","likes":1}`, false), 0, 1, 2)
		}

		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			err := next(ctx, call)
			if call.Method.Name == "list" {
				synctest.Wait() // The local scan has finished too.
				c.store("deleted", written(2, "", true), 0, 1, 2)
				c.store("given away", written(2, `{"author":"bob","likes":1}`, false), 0, 1, 2)
				c.store("liked", written(2, `{"author":"ada","likes":2}`, false), 0, 1, 2)
			}
			return err
		})
		c.wantKeys(equalTo("ada"), "untouched", "liked")
	})
}

func TestOnlyPageHasADocumentThatMovesToTheFront(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/n")
		for i := range 20 {
			c.store(fmt.Sprint(i), written(1, fmt.Sprintf(`{"n":%d,"urgent":%t}`, i, i == 19), false), 0, 1, 2)
		}

		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			err := next(ctx, call)
			if call.Method.Name == "list" {
				synctest.Wait() // The local scan has finished too.
				c.store("19", written(2, `{"n":-1,"urgent":true}`, false), 0, 1, 2)
			}
			return err
		})
		c.wantKeys(index.Query{Filter: document.Filter{conditionOn("/urgent", "=", true)}}, "19")
	})
}

func numbers(n int) string {
	text, _ := json.Marshal(rand.Perm(n))
	return string(text)
}

// The combinations of two long arrays are too many to store, but each must find its document.
func TestQueryFindsADocumentWithTwoLongArrays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/a", "/b")
		c.store("wide", written(1, `{"a":`+numbers(300)+`,"b":`+numbers(300)+`}`, false), 0, 1, 2)
		c.store("narrow", written(1, `{"a":7,"b":[8,400]}`, false), 0, 1, 2)

		above := func(n int, isReverse bool) index.Query {
			q := equalTo(7)
			q.Range.Low.Term, q.Reverse = termOf(n), isReverse
			return q
		}
		c.wantKeys(equalTo(7, 8), "narrow", "wide")
		c.wantKeys(equalTo(7, 400), "narrow")
		c.wantKeys(above(200, false), "wide", "narrow")
		c.wantKeys(above(200, true), "narrow", "wide")
		c.wantKeys(above(300, false), "narrow")

		count, err := c.listers[c.IDs[0]].Count(t.Context(), c.complete(QueryRequest{Query: equalTo(7, 400)}))
		if err != nil || count.Documents != 1 || count.IsEstimated {
			t.Errorf("the count is %+v and %v", count, err)
		}
	})
}

func TestCountFromOneOwnerIsAnEstimate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/a")
		c.store("k", written(1, `{"a":7}`, false), 1, 2)

		req := QueryRequest{Query: equalTo(7), Consistency: coordinator.Consistency{Level: coordinator.LevelOne}}
		if count, err := c.listers[c.IDs[0]].Count(t.Context(), c.complete(req)); err != nil || !count.IsEstimated {
			t.Errorf("the count is %+v and %v", count, err)
		}
	})
}

func TestRangeOverArraysReadsEachDocumentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const docs = 20
		c := newQueryCluster(t, 3, datatype.LWW, "/prices", "/sizes")
		for i := range docs { // Half of them have too many combinations.
			value := `{"prices":` + numbers(300) + `,"sizes":` + numbers(1+i%2*300) + `}`
			c.store(fmt.Sprint(i), written(1, value, false), 0, 1, 2)
		}

		entries, reads := c.queryAll(QueryRequest{Limit: 5}, nil), 0.0
		for _, l := range c.listers {
			reads += testutil.ToFloat64(l.metrics.documentsRead)
		}
		if len(entries) != docs || reads != docs {
			t.Errorf("the query has returned %d documents, and read %v", len(entries), reads)
		}
	})
}

func TestQueriesContinueWhileTheLayoutChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/old")
		c.store("k", written(1, `{"n":1}`, false), 0, 1, 2)
		declare := func(isLegacy bool) {
			for _, s := range c.Stores {
				s.Indexes().PreferLegacy(isLegacy)
			}
			c.declareIndex("/n")
		}

		declare(true)
		c.build(c.IDs...)
		declare(false)

		for ready := range len(c.IDs) + 1 {
			c.build(c.IDs[:ready]...)
			for _, id := range c.IDs {
				if page, err := c.query(id, QueryRequest{Query: equalTo(1)}); err != nil || len(page.Entries) != 1 {
					t.Errorf("with %d rebuilt indexes, the query returned %+v and %v", ready, page, err)
				}
			}
		}
	})
}

func TestOnlyAFirstScanWaitsForTheNewsOfADowngrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/n")
		l, req := c.listers[c.IDs[0]], c.complete(QueryRequest{Query: equalTo(1)})
		scan := func(req QueryRequest) error {
			request, _ := req.scan(object.Span{}, 1, 1)
			_, err := l.scanIndex(t.Context(), request, []uint32{0})
			return err
		}

		wantDelay(t, 0, func() {
			fallback := req
			_ = l.inServedLayout(&fallback, func() error { return cmp.Or(scan(fallback), index.ErrTooManyEntries) })
		})

		scanned := make(chan error, 1)
		req.Query.IsLegacy = true
		go func() { scanned <- scan(req) }()
		synctest.Wait()

		c.Stores[c.IDs[0]].Indexes().PreferLegacy(true)
		c.declareIndex("/n")
		c.build(c.IDs[0])
		if err := <-scanned; err != nil {
			t.Errorf("the scan of a downgraded member has failed: %v", err)
		}
	})
}

// After an increment, ElectroDB 3.9.3 indexes the delta instead of the sum.
func TestIndexOfCountersAndSets(t *testing.T) {
	for _, mode := range []datatype.Mode{datatype.Map, datatype.Linearizable} {
		synctest.Test(t, func(t *testing.T) {
			c := newQueryCluster(t, 3, mode, "/tags", "/likes")
			for _, tag := range []string{"go", "db"} {
				req := patchReq(`[{"op":"increment","path":"/likes","delta":2},` +
					`{"op":"add-to-set","path":"/tags","value":"` + tag + `"}]`)
				req.Consistency = req.Consistency.WithBucketDefaults(bucket.Properties{Mode: mode})
				c.mustPut(c.IDs[0], req)
			}

			c.wantKeys(equalTo("go", 4), "k")
			c.wantKeys(equalTo("db"), "k")
			c.wantKeys(equalTo("go", 2))
		})
	}
}

func TestQueryFailsUntilEnoughOwnersAreReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.LWW, "/old")
		c.store("k", written(1, `{"new":1}`, false), 0, 1, 2)
		c.declareIndex("/new")

		for ready := range 3 {
			c.build(c.IDs[:ready]...)
			for _, isPartial := range []bool{false, true} {
				page, err := c.query(c.IDs[2], QueryRequest{AllowPartial: isPartial})
				if ready == 0 || ready == 1 && !isPartial {
					if !errors.Is(err, store.ErrIndexNotReady) {
						t.Errorf("with %d ready owners, the query returned %v", ready, err)
					}
				} else if err != nil || len(page.Entries) != 1 || page.IsPartial != (ready == 1) {
					t.Errorf("with %d ready owners, the query returned %+v and %v", ready, page, err)
				}
			}
		}
	})
}

// With two of five nodes down or frozen, some partitions have one owner left.
func TestPartialPages(t *testing.T) {
	const n = 40
	for _, mode := range []datatype.Mode{datatype.Map, datatype.Linearizable} {
		for _, fault := range []rpctest.Fault{rpctest.Down, rpctest.Hung} {
			synctest.Test(t, func(t *testing.T) {
				c := newQueryCluster(t, 5, mode, "/n")
				for i := range n {
					req := patchReq(`{"n":1}`)
					req.Key, req.Consistency = fmt.Sprint(i), all.WithBucketDefaults(bucket.Properties{Mode: mode})
					c.mustPut(c.IDs[0], req)
				}

				synctest.Wait()
				c.reportAllAlive.Store(true)
				c.Net.SetFault(fault, c.IDs[3:]...)

				want := n
				check := func(page Page, err error) {
					t.Helper()
					if err != nil || len(page.Entries) != want || !page.IsPartial {
						t.Errorf("mode %s, fault %d: got %d keys and %v, want %d",
							mode, fault, len(page.Entries), err, want)
					}
				}
				wantDelay(t, 500*time.Millisecond, func() {
					check(c.query(c.IDs[0], QueryRequest{AllowPartial: true}))
				})

				// One owner cannot tell whether a linearizable write has taken effect.
				for i := range n {
					owners := c.owners(fmt.Sprint(i))
					if mode == datatype.Linearizable && slices.Contains(owners, c.IDs[3]) &&
						slices.Contains(owners, c.IDs[4]) {
						want--
					}
				}
				wantDelay(t, 500*time.Millisecond, func() {
					check(c.list(c.IDs[0], Request{Limit: 100, AllowPartial: true}))
				})

				if _, err := c.query(c.IDs[0], QueryRequest{}); !errors.As(err, new(*route.QuorumError)) {
					t.Errorf("the strict query returned %v", err)
				}

				c.Net.SetFault(fault, c.IDs[1:]...)
				if _, err := c.query(c.IDs[0], QueryRequest{AllowPartial: true}); err == nil {
					t.Error("the query has succeeded, although some partitions have no owner")
				}
			})
		}
	}
}

// newUnfinishedWrite returns a cluster in which owners[stale] has missed the acknowledged value of
// the key "k". owners[0] has replaced that value with a write that no other owner has received, and
// that has failed unless isRunning is true.
func newUnfinishedWrite(t *testing.T, stale int, isRunning bool) (c *queryCluster, owners []ring.NodeID) {
	c = newQueryCluster(t, 3, datatype.Linearizable, "/n")
	c.reportAllAlive.Store(true)
	owners = c.owners("k")
	put := func(value string) error {
		req := plainReq("k", value)
		req.Consistency = agreed
		_, err := c.put(owners[0], req)
		return err
	}

	c.Net.SetFault(rpctest.Down, owners[stale])
	if err := put(`{"n":1}`); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()

	if isRunning {
		c.Net.SetFault(rpctest.Hung, owners[1:]...)
		done := make(chan error)
		go func() { done <- put(`{"n":2}`) }()
		t.Cleanup(func() { <-done })
	} else if c.Net.SetFault(rpctest.Down, owners[1:]...); put(`{"n":2}`) == nil {
		t.Fatal("a write succeeded with one owner")
	}

	synctest.Wait()
	return c, owners
}

// A read without the proposer still returns the acknowledged document. A query must therefore
// either return that document too, or make the unfinished write take effect.
func TestUnfinishedWriteHidesNoDocument(t *testing.T) {
	for at := range 3 {
		for stale := 1; stale <= 2; stale++ {
			for _, lacksOwner := range []bool{false, true} {
				if lacksOwner && at == 3-stale {
					continue
				}

				synctest.Test(t, func(t *testing.T) {
					c, owners := newUnfinishedWrite(t, stale, false)
					c.Net.SetFault(rpctest.Healthy, owners...)
					if lacksOwner {
						c.Net.SetFault(rpctest.Down, owners[3-stale])
					}

					first, err := c.query(owners[at], QueryRequest{Query: equalTo(1)})
					if err != nil {
						t.Fatal(err)
					}

					c.Net.SetFault(rpctest.Healthy, owners...)
					c.Net.SetFault(rpctest.Down, owners[0])
					second, err := c.query(owners[1], QueryRequest{Query: equalTo(1)})
					if err != nil || len(first.Entries) != len(second.Entries) {
						t.Errorf("owner %d has found %q, but a later query finds %q and %v",
							at, names(first.Entries), names(second.Entries), err)
					}
				})
			}
		}
	}
}

func TestProposerReportsAWriteUntilItIsFinished(t *testing.T) {
	for _, isRunning := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, owners := newUnfinishedWrite(t, 1, isRunning)
			unfinished := func() []string { return c.Coordinators[owners[0]].Unfinished("b", maxUnfinished) }

			for range 2 {
				if keys := unfinished(); !slices.Equal(keys, []string{"k"}) {
					t.Fatalf("the proposer reports %q while it has no quorum", keys)
				}
				time.Sleep(time.Minute)
			}

			c.Net.SetFault(rpctest.Healthy, owners[1])
			time.Sleep(time.Minute)
			if keys := unfinished(); len(keys) > 0 {
				t.Errorf("the proposer reports %q although it has a quorum", keys)
			}

			c.Net.SetFault(rpctest.Healthy, owners...)
			c.Net.SetFault(rpctest.Down, owners[0])
			page, err := c.query(owners[1], QueryRequest{Query: equalTo(2)})
			if err != nil || len(page.Entries) != 1 {
				t.Errorf("the other owners find %q and %v", names(page.Entries), err)
			}
		})
	}
}

func TestQueryWithoutAnOwnerFailsRatherThanSkipUnfinishedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQueryCluster(t, 3, datatype.Linearizable, "/n")
		c.reportAllAlive.Store(true)
		putAll := func(value string) {
			for i := range maxUnfinished + 1 {
				req := plainReq(fmt.Sprint(i), value)
				req.Consistency = agreed
				_, _ = c.put(c.IDs[0], req)
			}
			synctest.Wait()
		}

		putAll(`{"n":1}`)
		c.Net.SetFault(rpctest.Down, c.IDs[1:]...)
		putAll(`{"n":2}`)

		c.Net.SetFault(rpctest.Healthy, c.IDs[1])
		if _, err := c.query(c.IDs[1], QueryRequest{Query: equalTo(3)}); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("the query returns %v", err)
		}

		time.Sleep(time.Minute)
		if _, err := c.query(c.IDs[1], QueryRequest{Query: equalTo(3)}); err != nil {
			t.Errorf("the query returns %v after the writes have been finished", err)
		}
	})
}

func TestQueryBypassesASilentNode(t *testing.T) {
	for frozen := 1; frozen < 5; frozen++ {
		synctest.Test(t, func(t *testing.T) {
			c := newQueryCluster(t, 5, datatype.LWW, "/n")
			for _, key := range strings.Fields("a b c d e f") {
				c.store(key, written(1, `{"n":1}`, false), 0, 1, 2)
			}

			c.reportAllAlive.Store(true)
			c.Net.SetFault(rpctest.Hung, c.IDs[frozen])
			for range 200 { // This is more than the budget for hedges allows.
				wantDelay(t, 250*time.Millisecond, func() { c.wantKeys(equalTo(1), "a", "b", "c", "d", "e", "f") })
			}
		})
	}
}

// A stale owner has a value that passes the filter. The filter must see the merged value.
func TestFilterAppliesAfterMerging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		for i := range 500 {
			c.store(fmt.Sprint(i), written(1, `{"status":"open"}`, false), 0, 1, 2)
			if i%100 != 99 {
				c.store(fmt.Sprint(i), written(2, `{"status":"done"}`, false), i%3, (i+1)%3)
			}
		}

		isOpen := conditionOn("/status", "=", "open")
		entries, pages := c.listAll(c.IDs[0], Request{Limit: 10, Values: true, Filter: document.Filter{isOpen}})
		if got := names(entries); !slices.Equal(got, []string{"199", "299", "399", "499", "99"}) || pages > 2 {
			t.Errorf("the listing returned %q on %d pages", got, pages)
		}
	})
}
