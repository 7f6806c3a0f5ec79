package listing

import (
	"container/heap"
	"context"
	"slices"

	"starling/store/datatype"
	"starling/store/object"
)

// maxChunk limits the rows read from one partition at a time. If a partition is read repeatedly, as
// happens when most keys are deleted, its chunk size doubles up to grownChunk, or up to maxChunk if
// it is the only one. Both are small because rows that are read but not returned are wasted work.
const (
	maxChunk   = 64
	grownChunk = 8
)

// maxKeptBytes is the size of the largest object that a scan takes from its reader. It fetches
// larger objects one at a time, so that a chunk needs little memory.
const maxKeptBytes = 4 << 10

// A merger is a k-way merge over some of this node's partitions. It reads each partition in chunks,
// because a seek costs as much as ten or more rows. It always consumes the first key of all
// partitions next, so whenever it stops, every partition has been covered up to the last key
// consumed.
type merger struct {
	req    scanRequest
	reader Reader
	// fetch loads the full object of a row. It is nil if values were not requested.
	fetch func(object.Ref) (object.Object, error)
	mode  datatype.Mode
	// hasher is nil if the request has several partitions.
	hasher *rowHasher

	heads        heads
	largestChunk int
	budget       int // rows that may still be read
	read         int // rows read so far
	reply        scanReply
	liveRows     uint32 // number of live rows in reply
	bytes        int
}

// head holds the rows of a partition that have been read but not consumed. It has at least one.
type head struct {
	partition uint32
	rows      []object.ListedEntry
	rest      object.Span // the keys that have not been read
	chunk     int         // rows to read next time
	ended     bool        // the partition has nothing after rows
}

// heads is a min-heap ordered by each partition's next key.
type heads []*head

// Len, Less, Swap and Push implement [heap.Interface].
func (h heads) Len() int { return len(h) }
func (h heads) Less(i, j int) bool {
	return h[i].rest.Compare(h[i].rows[0].Ref.Key, h[j].rows[0].Ref.Key) < 0
}
func (h heads) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *heads) Push(x any)   { *h = append(*h, x.(*head)) }

// Pop implements [heap.Interface].
func (h *heads) Pop() any {
	last := len(*h) - 1
	x := (*h)[last]
	*h = (*h)[:last]
	return x
}

// run merges the partitions until the reply is full, the budget is spent, or no rows are left. It
// reads at least one row per partition, and consumes at least one row if any exists.
func (m *merger) run(ctx context.Context, partitions []uint32) (scanReply, error) {
	if err := m.merge(ctx, partitions); err != nil {
		return scanReply{}, err
	}

	if m.hasher != nil && (len(m.reply.Rows) > 0 || m.reply.Dead > 0 || !m.reply.Done) {
		m.reply.Hash = m.hasher.sum(m.reply.Done, m.reply.UpTo)
	}
	return m.reply, nil
}

func (m *merger) merge(ctx context.Context, partitions []uint32) error {
	m.budget = max(int(m.req.MaxRows), len(partitions))
	if err := m.begin(ctx, partitions); err != nil {
		return err
	}

	m.reply.Rows = slices.Grow(m.reply.Rows, min(m.read, int(m.req.Limit)))
	for len(m.heads) > 0 {
		top := m.heads[0]
		row := top.rows[0]
		top.rows = top.rows[1:]
		if err := m.addRow(row); err != nil {
			return err
		}
		if m.isFull() {
			m.reply.UpTo = row.Ref.Key
			return nil
		}

		if len(top.rows) == 0 && !top.ended {
			if m.budget == 0 {
				m.reply.UpTo = row.Ref.Key
				return nil
			}
			if err := m.refill(ctx, top, m.budget); err != nil {
				return err
			}
		}

		if len(top.rows) == 0 {
			heap.Pop(&m.heads)
		} else {
			heap.Fix(&m.heads, 0)
		}
	}

	m.reply.Done = true
	return nil
}

// begin reads the first chunk of every partition. The chunk is about twice the number of rows that
// a partition contributes when few keys are deleted. In total begin spends at most half of the
// budget, but it reads at least one row per partition.
func (m *merger) begin(ctx context.Context, partitions []uint32) error {
	if len(partitions) == 0 {
		return nil
	}

	limit := int(m.req.Limit)
	chunk := max(1, min(limit, 1+2*limit/len(partitions), m.budget/(2*len(partitions)), maxChunk))
	m.largestChunk = max(chunk, grownChunk, maxChunk/len(partitions))
	if m.fetch != nil && !m.req.HashOnly { // The rows that wait in the heads must not outgrow a page.
		m.reader.KeepValues(min(maxKeptBytes, MaxBytes/(m.largestChunk*len(partitions))))
	}

	all := make([]head, len(partitions))
	for i, p := range partitions {
		h := &all[i]
		*h = head{partition: p, rest: m.req.Span, chunk: chunk}
		remaining := len(partitions) - i - 1 // Reserve one row for each remaining partition.
		if err := m.refill(ctx, h, m.budget-remaining); err != nil {
			return err
		}
		if len(h.rows) > 0 {
			m.heads = append(m.heads, h)
		}
	}

	heap.Init(&m.heads)
	return nil
}

// refill reads the next chunk of a partition, up to limit rows.
func (m *merger) refill(ctx context.Context, h *head, limit int) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	n := min(h.chunk, limit)
	rows, err := m.reader.Read(h.partition, h.rest, n)
	if err != nil {
		return err
	}

	m.budget -= len(rows)
	m.read += len(rows)
	if len(rows) > 0 {
		h.rest = h.rest.Past(rows[len(rows)-1].Ref.Key)
	}

	h.rows = rows
	h.ended = len(rows) < n
	h.chunk = min(2*h.chunk, m.largestChunk)
	return nil
}

// addRow appends row to the reply, unless the request omits it, or its object has been purged since
// it was read.
func (m *merger) addRow(row object.ListedEntry) error {
	isVisible, isDead := m.classify(row.Object)
	isOmitted := isDead && m.req.OmitDead

	lacksContent := slices.ContainsFunc(row.Object.Siblings, mayLackContent) && !isComplete(row.Object)
	switch {
	case m.fetch == nil || isOmitted:
	case m.req.HashOnly && !row.Object.IsRegister():
		// The hash does not cover the values, but the reply must end where one with values would.
		m.bytes += row.OmittedBytes
	case lacksContent:
		o, err := m.fetch(row.Ref)
		if err != nil {
			return err
		}

		row.Object = o
		isVisible, isDead = m.classify(o)
	}

	if row.Object.Absent() {
		return nil
	}
	if m.hasher != nil {
		m.hasher.add(row.Entry, isDead, m.req.NowMS)
	}

	if isDead {
		m.reply.Dead++
	} else if isVisible {
		m.liveRows++
	}

	if !isOmitted {
		row.Ref = object.Ref{Key: row.Ref.Key}
		m.reply.Rows = append(m.reply.Rows, row.Entry)
		m.bytes += rowBytes(row.Entry)
	}
	return nil
}

// classify reports whether o probably has a live value, and whether it certainly has none.
func (m *merger) classify(o object.Object) (isVisible, isDead bool) {
	isVisible, isCertain := m.mode.Type().Visible(o, m.req.NowMS)
	return isVisible, !isVisible && isCertain && (!o.IsRegister() || isSettled(o))
}

// isComplete reports whether o was read with its values. A register is fetched even then, because
// that waits until its state is durable.
func isComplete(o object.Object) bool {
	return !o.IsRegister() && slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return len(s.Value) > 0 })
}

// mayLackContent reports whether the reader may have omitted content of s that a merge needs.
// Another owner may still consider an expired value live, and the state in a tombstone removes data
// from the concurrent values of other owners.
func mayLackContent(s object.Sibling) bool {
	return !s.Tombstone || s.ContentType == object.OmittedStateType
}

func (m *merger) isFull() bool { return m.liveRows >= m.req.Limit || m.bytes >= int(m.req.MaxBytes) }
