package dynamodb

import (
	"context"
	"time"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/store/object"
	"starling/store/table"
	"starling/store/table/expression"
)

// maxPageBytes is the size of the items after which a page ends. Like the limit of a request, it
// counts them before the filter.
const maxPageBytes = 1 << 20

// A read describes the items that a query, a scan or a SELECT examines, in their order.
type read struct {
	table *target
	// index is nil for the table itself.
	index *table.Index
	// keys is zero for a scan.
	keys         expression.KeyCondition
	isReverse    bool
	segment      listing.Segment
	isConsistent bool
	// after, unless nil, has the key attributes of the item after which the read continues.
	after table.Item
}

func (r *read) isScan() bool { return len(r.keys.Equal) == 0 }

// key returns the key of the table or the index.
func (r *read) key() table.Key {
	if r.index != nil {
		return r.index.Key
	}
	return r.table.Key
}

// prefix returns the common beginning of the bucket's keys that r can examine.
func (r *read) prefix() string {
	if r.isScan() || r.index != nil && !r.index.IsLocal {
		return ""
	}

	prefix := table.EncodePartitionKey(r.keys.Equal[0])
	if len(r.table.Key.Attributes) > 1 {
		prefix += table.Delimiter
	}
	return prefix
}

// endsAt reports whether the given key is the last one that r can select. It returns false for an
// index, in which several items can have the same key.
func (r *read) endsAt(key table.Item) bool {
	attributes := r.table.Key.Attributes
	switch {
	case r.index != nil:
		return false
	case len(r.keys.Equal) == len(attributes):
		return true
	}

	low, end, _ := r.keys.Ends()
	if r.isReverse {
		end = low
	}
	return end.Equal(key[attributes[len(attributes)-1].Name])
}

// A source returns up to limit further items of a read. It may return none although more follow.
type source func(ctx context.Context, limit int) (listing.Page, error)

// A page collects the results of one or more reads.
type page struct {
	// limit is the number of items to examine, or 0 for no limit.
	limit  int
	filter *expression.Node
	// project returns the attributes to send. If it is nil, those are all that the index has.
	project func(table.Item) table.Item
	// onlyCounts omits the items.
	onlyCounts bool

	items                  []rawItem
	numMatched, numScanned int
	// last is the last item that was examined, if the page has ended before its read.
	last rawItem
	// bytes is the size of the examined items. Until it may exceed the limit, it has the larger
	// size of the JSON of those in unmeasured, which spares most pages the parsing of their items.
	bytes      int
	unmeasured []rawItem
}

func (p *page) isFull() bool {
	if p.bytes >= maxPageBytes {
		for _, stored := range p.unmeasured {
			item, _ := table.ParseItem(stored) // A stored item is valid.
			p.bytes += item.Size() - len(stored)
		}
		p.unmeasured = nil
	}
	return p.bytes >= maxPageBytes || p.numScanned == p.limit && p.limit > 0
}

// add examines an item of r. If measures is false, it may leave the item unmeasured.
func (p *page) add(r *read, stored rawItem, measures bool) error {
	p.numScanned++
	isWhole := p.project == nil && (r.index == nil || r.index.Projected == nil)

	if isWhole && p.filter == nil && !measures {
		p.bytes, p.unmeasured = p.bytes+len(stored), append(p.unmeasured, stored)
		p.keep(stored)
		return nil
	}

	item, err := table.ParseItem(stored)
	indexed := item
	if r.index != nil {
		indexed = r.index.Project(item)
	}

	// A local index fetches the attributes that it lacks from the table.
	if p.bytes += indexed.Size(); r.index != nil && !r.index.IsLocal {
		item = indexed
	}

	switch {
	case !p.filter.Holds(item):
	case isWhole, p.onlyCounts:
		p.keep(stored)
	case p.project != nil:
		p.keep(p.project(item).JSON())
	default:
		p.keep(indexed.JSON())
	}
	return err
}

func (p *page) keep(item rawItem) {
	if p.numMatched++; !p.onlyCounts {
		p.items = append(p.items, item)
	}
}

// lastKey returns the key attributes of p.last, or nil.
func (p *page) lastKey(r *read) table.Item {
	item, _ := table.ParseItem(p.last) // A stored item is valid.
	if item == nil {
		return nil
	}
	return item.Select(r.table.KeyNames(r.index)...)
}

// fill adds the items of r to p until either ends, or half of the call's time has passed.
func (c *call) fill(p *page, r *read) error {
	if err := c.authorize(r.table, r.prefix(), admin.RightList, admin.RightRead); err != nil {
		return err
	}

	fetch, kind, err := c.open(r)
	if err != nil {
		return err
	}

	before := p.bytes
	defer func() { c.capacity.addRead(r.table, r.index, p.bytes-before, r.isConsistent) }()

	var last rawItem
	for more := fetch != nil; more; {
		var entries []object.Entry
		if entries, more, err = c.fetch(p, fetch, kind); err != nil {
			return err
		}

		for _, e := range entries {
			if r.index != nil && !r.index.Key.Admits(storedIn(e.Object)) {
				continue
			}

			last = storedIn(e.Object)
			if err := p.add(r, last, c.capacity.isWanted); err != nil || p.isFull() || time.Now().After(c.deadline) {
				p.last = last
				return err
			}
		}

		if more && last != nil && time.Until(c.deadline) < c.api.gate.DefaultTimeout/2 {
			p.last = last
			return nil
		}
	}
	return nil
}

// fetch admits and executes one call of a source, for about as many items as p can take.
func (c *call) fetch(p *page, fetch source, kind admit.Kind) (_ []object.Entry, more bool, _ error) {
	limit := int(min(1+maxPageBytes/max(1, c.rowBytes(1)), listing.MaxLimit))
	if p.limit > 0 {
		limit = min(limit, p.limit-p.numScanned)
	}

	c.Ticket.Release() // A further fetch takes turns with other requests.
	ctx, cancel, err := c.admit(admit.Work{Kind: kind, Keys: limit, Bytes: c.rowBytes(limit + listing.ScanRows)})
	if err != nil {
		return nil, false, err
	}
	defer cancel()

	fetched, err := fetch(ctx, limit)
	c.Ticket.EndScan(fetched.DeadRows)
	return fetched.Entries, fetched.More, err
}
