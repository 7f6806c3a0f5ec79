package listing

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/varint"
)

const (
	// widthFactor is the factor by which a window shrinks if its keys do not fit on a page, and the
	// largest factor by which it grows.
	widthFactor = 16
	// targetFill is the share of a page that a window is sized to fill. The rest allows for chance.
	targetFill = 0.75
	// maxWindows limits the windows that are read for one page.
	maxWindows = 8
)

// A Position is the progress of a [Scan]. It depends neither on the members nor on the node that
// returned it. The zero Position is the start.
type Position struct {
	// The scan has covered the partitions before Partition, and the keys of Partition up to and
	// including After.
	Partition int
	After     string
	// Width is the number of partitions that are expected to fill most of a page, or 0 if that is
	// not known. It affects only the speed.
	Width int
}

// Past returns the position after an entry of a page, given the position after the whole page.
func (p Position) Past(e object.Ref) Position {
	return Position{Partition: int(e.Partition), After: e.Key, Width: p.Width}
}

// Append appends the position's encoding to dst: Partition, Width and the length of After as
// varints, and then After.
func (p Position) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(p.Partition))
	dst = binary.AppendUvarint(dst, uint64(p.Width))
	dst = binary.AppendUvarint(dst, uint64(len(p.After)))
	return append(dst, p.After...)
}

// ReadPosition is the inverse of [Position.Append]. Any input yields a position that is safe to
// use. The caller must check r for errors.
func ReadPosition(r *varint.Reader) (p Position) {
	p.Partition = int(min(r.Uvarint(), ring.MaxPartitions))
	p.Width = int(min(r.Uvarint(), ring.MaxPartitions))
	p.After = string(r.Bytes(int(min(r.Uvarint(), store.MaxKeyBytes))))
	return p
}

// A Segment is the part with the given index, if the partitions are divided into Count consecutive
// ranges. It is empty if the ranges outnumber the partitions. The zero Segment has all partitions.
type Segment struct{ Index, Count int }

// Range returns the partitions [from, to) of the segment, out of total.
func (s Segment) Range(total int) (from, to int) {
	count := max(s.Count, 1)
	return s.Index * total / count, (s.Index + 1) * total / count
}

// A Scan walks the keys of a bucket partition by partition, like the Scan operation of DynamoDB. A
// page of a listing seeks in every partition, whereas a scan seeks in each partition about once.
//
// A scan lists a window of consecutive partitions at a time, which it sizes to fill most of a page.
// A small bucket thus takes few rounds, and in a large bucket each window is a range read of one
// partition. A scan has the same quorum as a listing, and keeps two invariants:
//
//  1. Keys are ordered by partition, and then by their bytes. This order never changes, so a key
//     that exists throughout is returned exactly once, whichever nodes own or coordinate it.
//  2. A window of several partitions is either returned whole, or discarded. A [Position] therefore
//     never lies within more than one partition.
type Scan struct {
	// List is [Lister.List].
	List func(context.Context, Request) (Page, error)
	// Prefixes selects the keys, as in [Within].
	Prefixes []string
	// Partitions is the number of partitions in the ring.
	Partitions int
	Segment    Segment
}

// Next returns the page that follows at, and the position after that page. The entries' Refs have
// their Key and Partition set, and [Page.Next] is empty. A page may be short or empty although more
// keys follow. req is as for [Within], but must not set Reverse, From, To or MaxBytes.
//
// A page that starts within a partition does not extend beyond that partition. Next returns the
// errors of [Lister.List], unless it has already made progress.
func (s Scan) Next(ctx context.Context, req Request, at Position) (page Page, next Position, _ error) {
	from, to := s.partitionRange(req)
	if at.Partition < from {
		at = Position{Partition: from}
	}
	next = at

	for n := 0; next.Partition < to && n < maxWindows; n++ {
		// A window costs a seek in each partition, so a short page begins with a narrow one.
		end := min(next.Partition+cmp.Or(next.Width, 2*req.Limit), to)
		if next.After != "" {
			end = next.Partition + 1
		}

		rest := req
		rest.From, rest.To = next.Partition, end
		rest.After = max(req.After, next.After)
		rest.Limit -= len(page.Entries)

		window, err := s.listWindow(ctx, rest)
		page.DeadRows += window.DeadRows
		page.IsPartial = page.IsPartial || window.IsPartial
		if err != nil && (next == at || errors.Is(err, replica.ErrGone)) {
			return Page{}, at, err
		} else if err != nil {
			break
		}

		width := end - next.Partition
		if window.More && width > 1 {
			next.Width = max(1, width/widthFactor)
			continue
		}

		page.Entries = append(page.Entries, s.inScanOrder(rest, window.Entries)...)
		page.Unconfirmed = append(page.Unconfirmed, window.Unconfirmed...)
		if window.More {
			next.After, next.Width = window.Next, 1
			break
		}

		next = Position{Partition: end, Width: min(nextWidth(width, window.fill(req.Limit)), to-end)}
		if at.After != "" {
			next.Width = 1 // The rest of a partition says little about the next one.
			break
		}

		fill := page.fill(req.Limit)
		mayRestFit := fill < 1 && fill*float64(to-at.Partition) <= float64(end-at.Partition)
		if fill > 1-targetFill && !mayRestFit {
			break
		}
	}

	slices.Sort(page.Unconfirmed)
	page.More = next.Partition < to
	return page, next, nil
}

// Progress returns the share of the segment's partitions that precede at, from 0 to 1.
func (s Scan) Progress(at Position) float64 {
	from, to := s.Segment.Range(s.Partitions)
	if at.Partition >= to {
		return 1
	}
	return float64(max(at.Partition-from, 0)) / float64(to-from)
}

// partitionRange returns the partitions [from, to) that can hold keys of the scan.
func (s Scan) partitionRange(req Request) (from, to int) {
	req.From, req.To = s.Segment.Range(s.Partitions)
	if req.From == req.To || len(s.Prefixes) != 1 {
		return req.From, req.To
	}

	req.Prefix = s.Prefixes[0]
	return req.partitionRange(s.Partitions)
}

// listWindow is like [Within], but continues with the next prefix while the page has room.
func (s Scan) listWindow(ctx context.Context, req Request) (window Page, _ error) {
	for range s.Prefixes {
		page, err := Within(ctx, s.List, s.Prefixes, req)
		if err != nil {
			return window, err
		}

		page.Entries = append(window.Entries, page.Entries...)
		page.Unconfirmed = append(window.Unconfirmed, page.Unconfirmed...)
		page.DeadRows += window.DeadRows
		page.IsPartial = page.IsPartial || window.IsPartial
		req.Limit -= len(page.Entries) - len(window.Entries)
		req.After = page.Next

		window = page
		if !window.More || req.Limit == 0 || window.bytes() >= MaxBytes/2 {
			break
		}
	}

	return window, nil
}

// inScanOrder sets the partitions of the entries that req has listed, and sorts them by partition.
func (s Scan) inScanOrder(req Request, entries []object.Entry) []object.Entry {
	for i := range entries {
		ref := &entries[i].Ref
		ref.Partition = uint32(ring.Partition(req.Bucket, ref.Key, s.Partitions))
	}

	slices.SortStableFunc(entries, func(a, b object.Entry) int { return cmp.Compare(a.Ref.Partition, b.Ref.Partition) })
	return entries
}

// nextWidth returns the number of partitions that should fill most of a page, if the last width
// partitions have filled the given share of a page.
func nextWidth(width int, fill float64) int {
	return max(1, int(float64(width)/max(fill/targetFill, 1.0/widthFactor)))
}

// fill returns the share that the page uses of its tightest limit.
func (p *Page) fill(limit int) float64 {
	return max(float64(len(p.Entries))/float64(limit), float64(p.bytes())/MaxBytes, float64(p.DeadRows)/MaxRows)
}

func (p *Page) bytes() (n int) {
	for _, e := range p.Entries {
		n += rowBytes(e)
	}
	return n
}
