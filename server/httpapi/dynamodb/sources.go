package dynamodb

import (
	"context"
	"errors"
	"slices"
	"strings"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/ring"
	"starling/store"
	"starling/store/datatype/register"
	"starling/store/document"
	"starling/store/index"
	"starling/store/object"
	"starling/store/table"
	"starling/store/table/expression"
)

// This file finds the items of a read in its table's bucket. The order of each source follows from
// the key attributes alone, so that a client can continue after any key, at any node.

var errStartOutOfRange = table.Invalidf(
	"The provided starting key is outside query boundaries based on provided conditions")

// open returns the source of r, which is nil if r selects nothing, and the kind of its work.
func (c *call) open(r *read) (_ source, _ admit.Kind, err error) {
	var after string
	if r.after != nil {
		if names := r.table.KeyNames(r.index); len(r.after) != len(names) || !r.table.Key.Covers(r.after) ||
			!r.key().Covers(r.after) {
			return nil, 0, table.Invalidf("The provided starting key is invalid: %v", table.ErrKeyMismatch)
		}
		if after, err = r.table.KeyOfItem(r.after); err != nil {
			return nil, 0, table.Invalidf("The provided starting key is invalid: %v", err)
		}
	}

	var s source
	kind := admit.RangeRead
	switch {
	case r.isScan() && (r.index == nil || r.isConsistent):
		kind = admit.Listing
		s, err = c.scanTable(r, after)
	case r.index == nil:
		s, err = c.readRange(r, after)
	default:
		kind = admit.Query
		s, err = c.readIndex(r, after)
	}
	return s, kind, err
}

func (c *call) partitions() int { return c.api.gate.Cluster.View().Ring().Config().Partitions }

// partitionsOf returns the partitions [from, to) that r reads. after is the key after which it
// continues, or "".
func (c *call) partitionsOf(r *read, after string) (from, to int, _ error) {
	from, to = r.segment.Range(c.partitions())
	if prefix := r.prefix(); prefix != "" {
		from = ring.Partition(r.table.Stored, prefix, c.partitions())
		return from, from + 1, nil
	}

	if p := ring.Partition(r.table.Stored, after, c.partitions()); after != "" && (p < from || p >= to) {
		return 0, 0, table.Invalidf("The provided Exclusive start key does not map to the provided " +
			"Segment and TotalSegments values.")
	}
	return from, to, nil
}

func (r *read) listing(limit int) listing.Request {
	return listing.Request{Bucket: r.table.Stored, Limit: limit, Values: true, Consistency: r.table.consistency()}
}

// list returns a page whose entries have only their items, and not the states of their registers.
func (c *call) list(ctx context.Context, req listing.Request) (listing.Page, error) {
	page, err := c.api.gate.Lists.List(ctx, req)
	for i := range page.Entries {
		page.Entries[i].Object = register.VisibleValue(page.Entries[i].Object)
	}
	return page, err
}

// scanTable also serves the consistent scan of a local index.
func (c *call) scanTable(r *read, after string) (source, error) {
	if _, _, err := c.partitionsOf(r, after); err != nil {
		return nil, err
	}

	scan := listing.Scan{List: c.list, Prefixes: []string{""}, Partitions: c.partitions(), Segment: r.segment}
	var at listing.Position
	if after != "" {
		at = listing.Position{Partition: ring.Partition(r.table.Stored, after, scan.Partitions), After: after}
	}

	return func(ctx context.Context, limit int) (page listing.Page, err error) {
		page, at, err = scan.Next(ctx, r.listing(limit), at)
		return page, err
	}, nil
}

// readRange reads the items of one partition key.
func (c *call) readRange(r *read, after string) (source, error) {
	prefix, span := r.prefix(), object.Span{Reverse: r.isReverse}
	keyOf := func(v table.Value) string { return prefix + table.EncodeSortKey(v) }

	switch low, high, isInclusive := r.keys.Ends(); {
	case len(r.keys.Equal) == len(r.table.Key.Attributes):
		if len(r.keys.Equal) > 1 {
			prefix = keyOf(r.keys.Equal[1])
		}
		return c.readOne(r, prefix, after)
	case r.keys.Op == expression.BeginsWith:
		prefix = keyOf(r.keys.Bounds[0])
	default:
		if low.Exists() {
			if span.After = keyOf(low); isInclusive {
				span.After = keyBefore(span.After)
			}
		}
		if high.Exists() {
			if span.Before = keyOf(high); isInclusive {
				span.Before += "\x00"
			}
		}
	}

	if after != "" {
		if !strings.HasPrefix(after, prefix) || !span.Contains(after) {
			return nil, errStartOutOfRange
		}
		span = span.Past(after)
	}

	return func(ctx context.Context, limit int) (listing.Page, error) {
		req := r.listing(limit)
		req.Prefix, req.After, req.Before, req.Reverse = prefix, span.After, span.Before, span.Reverse

		page, err := c.list(ctx, req)
		span = span.Past(page.Next)
		return page, err
	}, nil
}

// keyBefore returns the last possible key of a table that precedes key.
func keyBefore(key string) string {
	start, last := key[:len(key)-1], key[len(key)-1]
	if last == 0 {
		return start
	}
	return start + string([]byte{last - 1}) + strings.Repeat("\xff", table.MaxKeyBytes-len(key))
}

// readOne serves a query that gives the whole key.
func (c *call) readOne(r *read, key, after string) (source, error) {
	switch after {
	case "":
	case key:
		return nil, nil
	default:
		return nil, errStartOutOfRange
	}

	return func(ctx context.Context, _ int) (page listing.Page, _ error) {
		res, err := c.api.Items.Get(ctx,
			coordinator.GetRequest{Bucket: r.table.Stored, Key: key, Consistency: r.table.consistency()})
		if storedIn(res.Object) != nil {
			page.Entries = []object.Entry{{Object: res.Object}}
		}
		return page, err
	}, nil
}

// indexQuery returns the query that selects the entries of r.
func (r *read) indexQuery() index.Query {
	q := index.Query{Layout: index.Layout{Fields: r.index.Key.Fields()}, Reverse: r.isReverse}
	for _, v := range r.keys.Equal {
		q.Equal = append(q.Equal, []document.Term{v.Term()})
	}

	low, high, isInclusive := r.keys.Ends()
	if low.Exists() {
		q.Range.Low = document.Bound{Term: low.Term(), IsInclusive: isInclusive}
	}
	if high.Exists() {
		q.Range.High = document.Bound{Term: high.Term(), IsInclusive: isInclusive}
	}
	if r.keys.Op == expression.BeginsWith {
		q.Range, _ = document.PrefixRange(r.keys.Bounds[0].Term()) // The parser has refused a number.
	}
	return q
}

func (c *call) readIndex(r *read, after string) (_ source, err error) {
	req := listing.QueryRequest{Bucket: r.table.Stored, Mode: r.table.Mode, Query: r.indexQuery()}
	req.Consistency = r.table.consistency()
	if req.From, req.To, err = c.partitionsOf(r, after); err != nil || req.From == req.To {
		return nil, err
	}

	if after != "" {
		var isSelected bool
		req.After, isSelected = req.Query.FirstPosition(after, []object.Sibling{{Value: r.after.JSON()}})
		if !isSelected {
			return nil, errStartOutOfRange
		}
	}
	if r.isConsistent {
		return c.sortCollection(r, req), nil
	}

	return func(ctx context.Context, limit int) (listing.Page, error) {
		req.Limit = limit
		page, err := c.api.Indexes.Query(ctx, req)
		if req.After = page.Next; errors.Is(err, store.ErrIndexNotReady) && c.isBackfilling(ctx, r) {
			err = table.Invalidf("Cannot read from backfilling global secondary index: %s", r.index.Name)
		}
		return page, err
	}, nil
}

// isBackfilling distinguishes a new index, for which the client must wait, from one that too many
// owners are rebuilding or still opening, which is a failure of the cluster.
func (c *call) isBackfilling(ctx context.Context, r *read) bool {
	return !r.index.IsLocal && !stateOf(c.api.Catalog.IndexStates(ctx, r.table.Handle), r.index.Key.Fields()).IsReady
}

// sortCollection serves the consistent query of a local index without its entries, which a write
// that never takes effect can remove. Each call reads all items of the partition key, and keeps the
// first ones.
func (c *call) sortCollection(r *read, req listing.QueryRequest) source {
	type match struct {
		position string
		entry    object.Entry
	}

	return func(ctx context.Context, limit int) (result listing.Page, _ error) {
		var first []match
		span := object.Span{Reverse: r.isReverse}.Past(req.After)

		list := r.listing(listing.MaxLimit)
		list.Prefix = r.prefix()
		for more := true; more; {
			page, err := c.list(ctx, list)
			if err != nil {
				return result, err
			}

			for _, e := range page.Entries {
				position, ok := req.Query.FirstPosition(e.Ref.Key, e.Object.Siblings)
				if ok && span.Contains(position) {
					first = append(first, match{position, e})
				}
			}

			slices.SortFunc(first, func(a, b match) int { return span.Compare(a.position, b.position) })
			n, size := 0, 0
			for ; n < min(len(first), limit) && size < listing.MaxBytes; n++ {
				size += len(storedIn(first[n].entry.Object))
			}

			if n < len(first) { // A later item must precede the first one that was dropped.
				span, first, result.More = narrow(span, first[n].position), slices.Delete(first, n, len(first)), true
			}
			list.After, more, result.DeadRows = page.Next, page.More, result.DeadRows+page.DeadRows+len(page.Entries)
		}

		for _, m := range first {
			result.Entries, req.After = append(result.Entries, m.entry), m.position
		}
		return result, nil
	}
}

// narrow returns the part of span that precedes a position in its order.
func narrow(span object.Span, position string) object.Span {
	if span.Reverse {
		span.After = position
	} else {
		span.Before = position
	}
	return span
}
