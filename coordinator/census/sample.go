package census

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/merkle"
	"starling/store/object"
)

const (
	// A partition is heavy if a bucket takes more disk space in it than minHeavyBytes plus twice
	// the median of all partitions.
	minHeavyBytes = 1 << 20
	// maxSeparateSamples limits the heavy partitions that get a sample of their own.
	maxSeparateSamples = 3
)

// sample accumulates the rows that a node has read from one bucket.
type sample struct {
	BucketCount
	stored     string // the bucket's stored name
	rows       int    // including deleted rows
	partitions int    // number of partitions that the sample covers
	// records counts the idempotency records and the journal. It covers all requested partitions,
	// because one busy key can cause most of the records.
	records BucketCount
}

func (s *sample) isDelimited() bool {
	_, delimiter := ring.CutDelimiter(s.stored)
	return delimiter != ""
}

// places returns the number of places that the bucket takes on a page.
func (s *sample) places() int {
	if s.Largest != nil {
		return rankedPlaces
	}
	return 1
}

// extrapolate scales a sample of covered partitions or leaves to their total number.
func (s *sample) extrapolate(covered, total int) BucketCount {
	count := s.BucketCount
	count.Keys = scaleCount(s.Keys, covered, total)
	count.Bytes = scaleCount(s.Bytes, covered, total)
	count.LiveBytes = scaleCount(s.LiveBytes, covered, total)
	return count
}

// scaleCount returns n*to/from, rounded to the nearest integer.
func scaleCount(n int64, from, to int) int64 {
	return int64(math.Round(float64(n) * float64(to) / float64(from)))
}

func (c *Census) isFull(b *sample) bool {
	return b.rows >= c.sampleRows || b.Bytes >= int64(c.sampleBytes)
}

// localCount is the state of one countRequest on an owner.
type localCount struct {
	*Census
	req     countRequest
	samples map[string]*sample // by bucket name
	next    string             // see Page.Next
	places  int                // the places on the page that samples take
}

func (c *Census) countLocal(ctx context.Context, req countRequest) (page Page, _ error) {
	l := localCount{Census: c, req: req, samples: map[string]*sample{}}
	for i, partition := range req.Partitions {
		if err := l.countKeys(ctx, i); err != nil {
			return page, err
		}
		if err := l.countRecords(ctx, partition); err != nil {
			return page, err
		}
	}
	l.countJournals()

	for _, name := range l.trim() {
		count, err := l.total(ctx, l.samples[name])
		if err != nil {
			return page, err
		}

		count.add(l.samples[name].records)
		if count.Bytes > 0 || count.Estimated {
			page.Buckets = append(page.Buckets, count)
		}
	}

	page.Next = l.next
	return page, nil
}

// trim discards the buckets that do not fit on the page, and returns the remaining names in order.
func (l *localCount) trim() []string {
	names := slices.Sorted(maps.Keys(l.samples))

	l.places = 0
	for i, name := range names {
		if l.places >= l.pageSize {
			l.next = names[i-1]
			maps.DeleteFunc(l.samples, func(name string, _ *sample) bool { return name > l.next })
			return names[:i]
		}
		l.places += l.samples[name].places()
	}

	return names
}

// sampleOf returns the sample of a bucket, or nil if the bucket does not belong on the page.
func (l *localCount) sampleOf(stored string) *sample {
	if l.places > 2*l.pageSize {
		l.trim()
	}

	name, _, _ := bucket.ParseStoredName(stored)
	if stored == bucket.Tokens || !l.req.matches(name) || l.next != "" && name > l.next ||
		l.c.Replica.IsDropped(stored) {
		return nil
	}

	if l.samples[name] == nil {
		b := &sample{BucketCount: BucketCount{Name: name}, stored: stored}
		if l.req.Exact && b.isDelimited() {
			b.Largest = &Largest{}
		}

		l.samples[name] = b
		l.places += b.places()
	}
	return l.samples[name]
}

// countKeys adds the keys in the i-th requested partition to the samples that are not full.
func (l *localCount) countKeys(ctx context.Context, i int) error {
	partition := l.req.Partitions[i]
	for stored, err := range l.store.Buckets(partition) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}

		b := l.sampleOf(stored)
		if b == nil {
			continue
		}

		b.stored = stored
		b.Estimated = !l.req.Exact && l.isFull(b)
		if b.Estimated {
			continue
		}

		b.partitions = i + 1
		if err := l.read(ctx, partition, b); err != nil {
			return err
		}
	}

	return nil
}

// read adds a bucket's rows in one partition to its sample.
func (l *localCount) read(ctx context.Context, partition uint32, b *sample) error {
	mode := l.c.Replica.Properties(b.stored).Mode
	nowMS := l.c.NowMS()
	mayStop := !l.req.Exact && b.isDelimited()
	_, delimiter := ring.CutDelimiter(b.stored)

	var current PartitionKeyCount
	for e, err := range l.store.Scan(partition, object.Ref{Partition: partition, Bucket: b.stored}) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if e.Ref.Bucket != b.stored {
			break
		}

		if mayStop && l.isFull(b) {
			b.Estimated = true
			break
		}

		row := l.countRow(e, mode, nowMS)
		b.addRow(row)
		if b.Largest == nil {
			continue
		}

		if prefix := ring.PartitionPrefix(e.Ref.Key, delimiter); prefix != current.Prefix {
			b.Largest.add(current)
			current = PartitionKeyCount{Prefix: prefix}
		}
		current.Keys += row.Keys
		current.Bytes += row.Bytes
	}

	if b.Largest != nil {
		b.Largest.add(current)
	}
	return nil
}

func (s *sample) addRow(row BucketCount) {
	s.rows++
	s.add(row)
}

func (l *localCount) countRow(e object.Entry, mode datatype.Mode, nowMS int64) BucketCount {
	b := BucketCount{Bytes: l.store.StoredBytes(e)}

	for i, value := range datatype.Read(mode, e.Object, nowMS).Live {
		if i == 0 {
			b.Keys++
			b.LiveBytes += int64(len(e.Ref.Key))
		}
		b.LiveBytes += int64(len(value.Value))
	}

	return b
}

// countRecords counts the idempotency records in a partition.
func (l *localCount) countRecords(ctx context.Context, partition uint32) error {
	for stored, err := range l.store.Records().Buckets(partition) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}

		if b := l.sampleOf(stored); b != nil {
			size, estimated, err := l.store.Records().Bytes(ctx, partition, stored, l.req.Exact)
			if err != nil {
				return err
			}
			b.records.add(BucketCount{Bytes: size, Estimated: estimated})
		}
	}

	return nil
}

// countJournals counts a share of each journal. A journal covers all partitions that this node
// owns, but other owners count the partitions that were not requested.
func (l *localCount) countJournals() {
	v := l.c.Replica.View()
	owned := 0
	for p := range v.Ring().Config().Partitions {
		if slices.Contains(v.Placement(p).Owners, l.c.Replica.Self()) {
			owned++
		}
	}

	for stored, size := range l.store.Journals().Bytes() {
		if b := l.sampleOf(stored); b != nil {
			b.records.Bytes += scaleCount(size, max(1, owned), len(l.req.Partitions))
		}
	}
}

// total returns the count of a bucket's keys in all requested partitions.
func (l *localCount) total(ctx context.Context, b *sample) (BucketCount, error) {
	if !b.Estimated {
		return b.BucketCount, nil
	}

	groups, err := l.groupPartitions(b.stored)
	if err != nil {
		return BucketCount{}, err
	}
	if len(groups) == 1 && !b.isDelimited() {
		return b.extrapolate(b.partitions, len(l.req.Partitions)), nil
	}

	sum := BucketCount{Name: b.Name, Estimated: true}
	for _, partitions := range groups {
		count, err := l.sampleLeaves(ctx, b.stored, partitions)
		if err != nil {
			return BucketCount{}, err
		}
		sum.add(count)
	}

	return sum, nil
}

// groupPartitions divides the requested partitions into groups that are sampled separately: each of
// the heaviest partitions, the other heavy partitions, and the rest. A single sample would fill up
// with small keys, and either miss or multiply a few large values.
func (l *localCount) groupPartitions(stored string) (groups [][]uint32, err error) {
	sizes := map[uint32]int64{}
	for _, p := range l.req.Partitions {
		if sizes[p], err = l.store.DiskBytes(p, stored); err != nil {
			return nil, err
		}
	}

	sorted := slices.Clone(l.req.Partitions)
	slices.SortStableFunc(sorted, func(a, b uint32) int { return cmp.Compare(sizes[b], sizes[a]) })

	limit := minHeavyBytes + 2*sizes[sorted[len(sorted)/2]]
	heavy := slices.IndexFunc(sorted, func(p uint32) bool { return sizes[p] <= limit })
	separate := min(heavy, maxSeparateSamples)

	groups = slices.Collect(slices.Chunk(sorted[:separate], 1))
	if heavy > separate {
		groups = append(groups, sorted[separate:heavy])
	}
	return append(groups, sorted[heavy:]), nil
}

// sampleLeaves estimates a bucket from the same Merkle leaves of all given partitions.
func (l *localCount) sampleLeaves(ctx context.Context, stored string, partitions []uint32) (BucketCount, error) {
	b := &sample{}
	mode := l.c.Replica.Properties(stored).Mode
	nowMS := l.c.NowMS()
	add := func(e object.Entry) bool {
		b.addRow(l.countRow(e, mode, nowMS))
		return ctx.Err() == nil
	}

	var leaves uint16
	for leaves < merkle.Leaves && !l.isFull(b) {
		// Each step opens every partition again, so the steps grow with the sample.
		next := min(leaves+leaves/4+1, merkle.Leaves)
		for _, p := range partitions {
			if err := cmp.Or(l.store.VisitLeaves(p, stored, leaves, next, add), ctx.Err()); err != nil {
				return BucketCount{}, err
			}
		}
		leaves = next
	}

	return b.extrapolate(int(leaves), merkle.Leaves), nil
}
