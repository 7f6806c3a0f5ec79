package store

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// Writes change a meter's sums from the moment that the meter exists. A count therefore needs no
// locks while it reads a partition. It finds the partition's rows and its sum in one snapshot, and
// then adds their difference to the sum. That difference is still right after later writes, because
// each of them changes the rows and the sum by the same amount.

// A count calls its onStep function after this many rows, or this many bytes.
const (
	countStepRows  = 1024
	countStepBytes = 1 << 20
)

// A count saves its progress once in this many partitions, because a header can be large. Counting
// a partition again does no harm.
const savedPartitions = 32

// Uncounted returns a channel that receives a value whenever [Meters.Count] may have new work.
func (ms *Meters) Uncounted() <-chan struct{} { return ms.uncounted }

// Count reads the rows that the meters do not include yet, until all meters are counted. The meters
// take turns by partition, so a small bucket does not wait for a large one. Count regularly calls
// onStep with no locks held. If onStep returns an error, Count stops and returns that error. It
// must not run concurrently with itself.
//
// A count can fail with [ErrDiskFull], [ErrStalled], [ErrCorrupt] or [ErrClosed]. Count then
// finishes the others, and returns the error. The next call resumes the count, even after a crash.
func (ms *Meters) Count(onStep func() error) error {
	var stopErr error
	step := func() error {
		stopErr = cmp.Or(stopErr, onStep())
		return stopErr
	}

	uncounted := func() []*Meter { return slices.DeleteFunc(ms.List(), (*Meter).isExact) }
	return takeTurns(uncounted, func(m *Meter) error {
		if err := ms.countNextPartition(m, step); err != nil {
			return fmt.Errorf("counting the bytes of %s: %w", m.describe(), err)
		}
		return nil
	}, step)
}

func (m *Meter) describe() string {
	if m.Bucket() == Undeclared {
		return "the undeclared buckets"
	}
	return "bucket " + m.Bucket()
}

// countNextPartition corrects the sum of the first partition that m has not counted.
func (ms *Meters) countNextPartition(m *Meter, onStep func() error) error {
	e := ms.engine
	if !e.gate.enter() {
		return ErrClosed
	}
	defer e.gate.leave()

	c, err := ms.startCount(m, onStep)
	if err != nil {
		return base.Wrap("listing partitions", err)
	}
	if err := cmp.Or(c.run(), c.it.Close()); err != nil {
		return e.losses.partitionError("reading a partition", c.partition, err)
	}
	if err := e.admitDelete(); err != nil {
		return err
	}

	defer ms.excludeBulkChanges()()
	if ms.Named(m.name) != m || ms.dropsOf(c.partition) != c.drops {
		return nil
	}

	b := e.db.NewBatch()
	m.add(b, c.partition, c.missing)

	next := min(c.partition+1, MaxPartitions)
	m.countTime.Store(int64(time.Since(m.began)))
	if previous := m.next.Swap(next); previous/savedPartitions != next/savedPartitions {
		m.setHeader(b)
	}

	if b.Empty() {
		return b.Close()
	}
	e.applyNoSync(b)
	return nil
}

// excludeBulkChanges locks one stripe. That suffices to exclude a repair, the drop of a partition
// and the replacement of a meter, which lock all stripes.
func (ms *Meters) excludeBulkChanges() (unlock func()) {
	mu := &ms.store.stripes[0].mu
	mu.Lock()
	return mu.Unlock
}

// dropsOf returns the number of times that a partition was dropped. It accepts MaxPartitions.
func (ms *Meters) dropsOf(partition uint32) uint64 {
	if partition >= MaxPartitions {
		return 0
	}
	return ms.store.states.get(partition).drops.Load()
}

// startCount takes a snapshot, and chooses the first partition that m has not counted and that has
// rows or a sum. If there is none, the partition is MaxPartitions, which is always empty.
func (ms *Meters) startCount(m *Meter, onStep func() error) (*partitionCount, error) {
	defer ms.excludeBulkChanges()()

	it, err := ms.engine.db.NewIter(nil)
	if err != nil {
		return nil, err
	}

	c := &partitionCount{meter: m, partition: MaxPartitions, it: it, onStep: onStep}
	for _, prefix := range [][]byte{{keys.KindData}, {keys.KindRecord}, keys.AppendMeter(nil, m.name)} {
		it.SetBounds(binary.BigEndian.AppendUint32(slices.Clip(prefix), m.next.Load()), object.PrefixEnd(prefix))
		if it.First() {
			c.partition = min(c.partition, binary.BigEndian.Uint32(it.Key()[len(prefix):]))
		}
		if err := it.Error(); err != nil {
			return nil, cmp.Or(err, it.Close())
		}
	}

	c.drops = ms.dropsOf(c.partition)
	return c, nil
}

// A partitionCount compares a meter's sum of one partition with the rows in the same snapshot.
type partitionCount struct {
	meter     *Meter
	partition uint32
	it        *pebble.Iterator
	onStep    func() error
	// drops is the result of dropsOf at the time of the snapshot.
	drops uint64

	// missing is the size of the rows minus the sum.
	missing int64
	// stepRows and stepBytes measure the work since the last call of onStep.
	stepRows, stepBytes int
}

func (c *partitionCount) run() error {
	sumRow := keyRange(keys.AppendMeterSum(nil, c.meter.name, c.partition))
	c.it.SetBounds(sumRow.start, sumRow.end)

	err := visitRows(c.it, func(_, value []byte) error {
		sum, err := decodeLeaf(value)
		c.missing -= int64(sum.Sum)
		return err
	})
	if err == nil {
		err = c.addRows(keys.KindData)
	}
	if err == nil && c.meter.Measure == RowBytes {
		err = c.addRows(keys.KindRecord)
	}
	return err
}

// addRows adds the sizes of the rows of one kind, and skips the buckets of other meters.
func (c *partitionCount) addRows(kind byte) error {
	if c.meter.Bucket() == Undeclared {
		c.it.SetBounds(keys.PartitionRange(kind, c.partition))
	} else {
		c.it.SetBounds(keys.BucketRange(kind, c.partition, c.meter.Bucket()))
	}

	for ok := c.it.First(); ok; {
		ref, err := keys.ParseName(c.it.Key(), keys.PartitionBytes)
		if err != nil {
			return err
		}

		if !c.meter.covers(ref.Bucket) {
			_, end := keys.BucketRange(kind, c.partition, ref.Bucket)
			ok = c.it.SeekGE(end)
			continue
		}

		if err := c.addRow(ref); err != nil {
			return err
		}
		ok = c.it.Next()
	}

	return c.it.Error()
}

// addRow adds the size of the row at the iterator.
func (c *partitionCount) addRow(ref object.Ref) error {
	key := c.it.Key()
	value, err := c.it.ValueAndErr()
	if err != nil {
		return err
	}

	if key[0] == keys.KindRecord {
		c.missing += recordBytes(key, value)
	} else {
		o, err := decode(value)
		if err != nil {
			return err
		}

		row := measuredRow{Ref: ref, Object: o}
		c.missing += c.meter.measure(&row)
		c.meter.noteExpiry(&row)
	}

	c.stepRows++
	c.stepBytes += len(value)
	if c.stepRows < countStepRows && c.stepBytes < countStepBytes {
		return nil
	}

	c.stepRows, c.stepBytes = 0, 0
	return c.onStep()
}
