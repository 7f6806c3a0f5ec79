package oracle

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"
)

// This file holds the rules for index queries. Every write replaces or deletes a whole document, so
// the rules need only the set of writes that a read of a key may reflect; see possibleWrites.

// Mode is the property conflicts of a bucket.
type Mode string

// The modes that support indexes.
const (
	SiblingsMode     Mode = "siblings"
	LWWMode          Mode = "lww"
	MapMode          Mode = "map"
	LinearizableMode Mode = "linearizable"
)

// A QueryHistory records the writes and the queries of one bucket with indexes. Its calls are
// separate from those of the other buckets.
type QueryHistory struct {
	History
	Mode       Mode
	Iterations []*Iteration

	writes    map[string][]*Call // by key
	documents map[*Call]Document
}

// An Iteration is a query with the pages that a client has received, which may not be all.
type Iteration struct {
	Query
	Pages []Page
}

// A Page is a successful response to a query.
type Page struct {
	*Call
	Rows                  []Row
	IsComplete, IsPartial bool
}

// isStrict reports whether the page must reflect every acknowledged strict write.
func (p Page) isStrict() bool { return p.Level == Strict && !p.IsPartial }

// NewQueryHistory returns a history without calls, which has the settings of h.
func NewQueryHistory(h History, mode Mode) *QueryHistory {
	h.Calls = nil
	return &QueryHistory{History: h, Mode: mode, writes: map[string][]*Call{}, documents: map[*Call]Document{}}
}

// BeginWrite is like [History.Begin] for a delete, or for a put of d. It returns d with its ID.
func (h *QueryHistory) BeginWrite(c Call, d Document, now time.Duration) (*Call, Document) {
	w := h.Begin(c, now)
	h.writes[w.Key] = append(h.writes[w.Key], w)

	d.ID = w.ID
	if w.Kind != Delete {
		h.documents[w] = d
	}
	return w, d
}

// Check returns the first violation of each iteration, and the calls that have missed their
// deadlines. All calls must have ended.
func (h *QueryHistory) Check() (found []Violation) {
	for _, c := range h.Calls {
		if v := h.checkDeadline(c); v != nil {
			found = append(found, *v)
		}
	}

	for _, it := range h.Iterations {
		if v := firstViolation(it, h.checkPages, h.checkValues, h.checkCompleteness); v != nil {
			found = append(found, *v)
		}
	}

	return found
}

// keyViolation returns a violation that lists the pages of an iteration and the writes of a key.
func (h *QueryHistory) keyViolation(rule Rule, it *Iteration, key, format string, args ...any) *Violation {
	var calls []anyCall
	for _, w := range h.writes[key] {
		calls = append(calls, w)
	}
	for _, p := range it.Pages {
		calls = append(calls, p.Call)
	}
	return h.violation(rule, fmt.Sprintf(format, args...), calls...)
}

// checkPages applies the rules that do not depend on the writes: the limit, the partial mark, and
// that every row matches and follows the previous row, even across pages.
func (h *QueryHistory) checkPages(it *Iteration) *Violation {
	var previous *position
	for i, p := range it.Pages {
		switch {
		case len(p.Rows) > it.Limit:
			return h.keyViolation(Mislisted, it, "", "#%d has more than %d rows", p.ID, it.Limit)
		case p.IsPartial && !it.AllowsPartial:
			return h.keyViolation(Mislisted, it, "", "#%d is partial, which the query does not allow", p.ID)
		case i > 0 && it.Pages[i-1].IsPartial && !p.IsPartial:
			return h.keyViolation(Mislisted, it, "", "#%d has lost the partial mark of its cursor", p.ID)
		}

		for _, row := range p.Rows {
			at, ok := it.firstPosition(row)
			switch {
			case !ok:
				return h.keyViolation(Mislisted, it, row.Key, "#%d returned %v, which does not match", p.ID, row)
			case previous != nil && it.compare(*previous, at) >= 0:
				return h.keyViolation(Mislisted, it, row.Key, "#%d returned %v twice or out of order", p.ID, row)
			}
			previous = &at
		}
	}

	return nil
}

// checkValues verifies that a get in the place of each page could have returned the page's values.
func (h *QueryHistory) checkValues(it *Iteration) *Violation {
	for _, p := range it.Pages {
		for _, row := range p.Rows {
			if rule, text := h.checkRow(p, row); rule != "" {
				return h.keyViolation(rule, it, row.Key, "#%d returned %v, %s", p.ID, row, text)
			}
		}
	}
	return nil
}

// checkRow returns the rule that a row of p violates, if there is one, and the reason.
func (h *QueryHistory) checkRow(p Page, row Row) (_ Rule, text string) {
	begun := h.begunWrites(row.Key, p.Call)
	unexpired := slices.DeleteFunc(slices.Clone(begun), func(w *Call) bool {
		return w.Kind == Delete || w.TTL > 0 && p.Began > h.lastEffect(w)+w.TTL+h.Skew
	})
	if h.Mode == MapMode && len(unexpired) > 0 { // A write renews the whole map.
		unexpired = begun
	}

	for _, d := range row.Values {
		switch {
		case !h.isMadeOf(d, begun):
			return Invented, "which no write has stored"
		case !h.isMadeOf(d, unexpired):
			return Expiry, "which has expired"
		case p.isStrict() && !h.isMadeOf(d, h.possibleWrites(row.Key, p.Call)):
			return Stale, "which an acknowledged write had replaced"
		}
	}

	return "", ""
}

// isMadeOf reports whether one of the writes has stored d. Concurrent writes of a map merge, so
// each field and each member of a map may come from a different write.
func (h *QueryHistory) isMadeOf(d Document, writes []*Call) bool {
	written := h.documentsOf(writes)
	if h.Mode != MapMode {
		return slices.ContainsFunc(written, func(w Document) bool { return reflect.DeepEqual(w, d) })
	}

	for _, f := range []Field{ID, Group, Rank, Color, Tags, Labels} {
		for _, term := range d.terms(f) {
			if !slices.ContainsFunc(written, func(w Document) bool { return slices.Contains(w.terms(f), term) }) {
				return false
			}
		}
	}
	return true
}

func (h *QueryHistory) documentsOf(writes []*Call) (documents []Document) {
	for _, w := range writes {
		if d, ok := h.documents[w]; ok {
			documents = append(documents, d)
		}
	}
	return documents
}

// begunWrites returns the writes of a key that may have had an effect before the read r ended.
func (h *QueryHistory) begunWrites(key string, r *Call) []*Call {
	return slices.DeleteFunc(slices.Clone(h.writes[key]), func(w *Call) bool {
		return w.Outcome == Rejected || w.Began > r.Ended
	})
}

// possibleWrites returns the writes of a key that the read r may reflect. A write that has failed
// remains possible forever. That covers both exceptions of a query: an unfinished write in a
// linearizable bucket, and concurrent edits of a map that match only in combination.
func (h *QueryHistory) possibleWrites(key string, r *Call) []*Call {
	return slices.DeleteFunc(h.begunWrites(key, r), func(v *Call) bool {
		return slices.ContainsFunc(h.writes[key], func(w *Call) bool { return precedes(w, r) && h.supersedes(w, v) })
	})
}

// supersedes reports whether the write w is guaranteed to replace v for good. Like mayReappear and
// replacesUnseen, it accepts that a retried write may be stored again, or may replace nothing.
func (h *QueryHistory) supersedes(w, v *Call) bool {
	switch {
	case !w.Blind || !precedes(v, w):
		return false
	case h.Mode == LinearizableMode:
		return true
	case h.Mode == LWWMode && v.Ended+h.Skew+time.Millisecond >= w.Began:
		return false
	}
	return !v.Retried && !w.Retried
}

// checkCompleteness verifies that the strict pages of an iteration have every key whose position
// they cover, if that position cannot have changed in the meantime. The order of the rows already
// rules out that such a key appears twice.
func (h *QueryHistory) checkCompleteness(it *Iteration) *Violation {
	pages := it.Pages
	if i := slices.IndexFunc(pages, func(p Page) bool { return !p.isStrict() }); i >= 0 {
		pages = pages[:i]
	}
	if len(pages) == 0 {
		return nil
	}

	var end position // the position of the last row, because a cursor is opaque
	isReturned := map[string]bool{}
	for _, p := range pages {
		for _, row := range p.Rows {
			end, _ = it.firstPosition(row)
			isReturned[row.Key] = true
		}
	}

	first, last := pages[0], pages[len(pages)-1]
	whole := &Call{Level: Strict, Site: first.Site, Began: first.Began, Ended: last.Ended}
	for _, key := range slices.Sorted(maps.Keys(h.writes)) {
		if isReturned[key] {
			continue
		}

		at, ok := h.fixedPosition(it.Query, key, whole)
		if ok && (last.IsComplete || len(isReturned) > 0 && it.compare(at, end) < 0) {
			return h.keyViolation(Omitted, it, key, "the query of #%d is missing %s, which matches", first.ID, key)
		}
	}

	return nil
}

// fixedPosition returns the position of a key in q, provided that the key exists and has the same
// position throughout the read r.
func (h *QueryHistory) fixedPosition(q Query, key string, r *Call) (fixed position, ok bool) {
	writes := h.possibleWrites(key, r)
	if !slices.ContainsFunc(writes, func(w *Call) bool { return precedes(w, r) }) {
		return fixed, false
	}

	for i, w := range writes {
		at, matches := q.firstPosition(Row{key, h.documentsOf([]*Call{w})})
		mayExpire := w.TTL > 0 && w.Began+w.TTL-h.Skew-time.Millisecond <= r.Ended

		// See mayMissSuccessor for a write that is not strict.
		if !matches || mayExpire || w.Level != Strict || i > 0 && at != fixed {
			return fixed, false
		}
		fixed = at
	}

	return fixed, true
}

// CompareWithScan verifies that a complete iteration equals a scan of the healed cluster. No write
// may have been in progress, and no value may have expired between the two.
func (h *QueryHistory) CompareWithScan(it *Iteration, scan []Row) *Violation {
	var got []Row
	for _, p := range it.Pages {
		got = append(got, p.Rows...)
	}

	// Without anti-entropy, the owners may disagree for good about the writes that have failed.
	isUndecided := func(row Row) bool {
		return h.HintsOnly && slices.ContainsFunc(h.writes[row.Key], func(w *Call) bool { return w.Outcome == Unknown })
	}
	got, want := slices.DeleteFunc(got, isUndecided), slices.DeleteFunc(it.Select(scan), isUndecided)

	got, want = append(got, Row{}), append(want, Row{}) // An empty row marks the end of each list.
	for i := range min(len(got), len(want)) {
		if !reflect.DeepEqual(got[i], want[i]) {
			return h.keyViolation(Unindexed, it, cmp.Or(want[i].Key, got[i].Key),
				"row %d of a query is %v, but a scan yields %v", i+1, got[i], want[i])
		}
	}
	return nil
}

// CheckCount verifies the count of q, which the call r has returned, under the conditions of
// [QueryHistory.CompareWithScan]. A query reads each candidate, so only a count shows an entry that
// should have been deleted.
func (h *QueryHistory) CheckCount(r *Call, q Query, count int, isEstimated bool, scan []Row) *Violation {
	want := len(q.Select(scan))
	if h.HintsOnly || count == want && !isEstimated {
		return nil
	}

	text := fmt.Sprintf("#%d counted %d documents (estimated: %t), but a scan yields %d",
		r.ID, count, isEstimated, want)
	return h.violation(Unindexed, text, r)
}
