package importer

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/importer/source"
	"starling/store/bucket"
	"starling/store/datatype"
)

// Options configures a [Copy]. Only Client is required.
type Options struct {
	Client *client.Client
	Batch  client.BatchOptions
	// Concurrency is the number of batches in flight at once. The default is 1.
	Concurrency int
	// Rename maps bucket names proposed by the source to the names to use instead.
	Rename map[string]string
	DryRun bool
	// KeepValues leaves out a record whose key holds another value, with the reason [KeptReason].
	KeepValues bool
	// MaxValueBytes and MaxObjectBytes are the nodes' size limits. A dry run needs both to predict
	// which values the nodes would reject. A real run leaves the check to the nodes.
	MaxValueBytes, MaxObjectBytes int
	// Done is called with each record once its notes are complete. Calls are serialized. If Done
	// returns an error, the import stops.
	Done func(source.Record) error
}

// KeptReason is the reason of the note for a key that [Options.KeepValues] has protected.
const KeptReason = "the key has another value or expiry, which only --overwrite replaces"

// Report summarizes the outcome of an import or, for a dry run, the predicted outcome.
type Report struct {
	// Buckets are sorted by name, and Notes by outcome and reason.
	Buckets []*BucketReport `json:"buckets"`
	Notes   []*NoteCount    `json:"notes"`
	// Indexes are in the order of the source. An index that was left out has a note instead.
	Indexes []IndexReport `json:"indexes,omitempty"`
}

// BucketReport counts the imported keys of one bucket.
type BucketReport struct {
	Name   string `json:"name"`
	Origin string `json:"origin"`
	Mode   string `json:"conflicts"`
	// TTLAttribute names the attribute that holds the expiry times of a table's items.
	IsTable      bool   `json:"table,omitempty"`
	TTLAttribute string `json:"ttl_attribute,omitempty"`
	// Written counts the keys that were absent or different. Equal counts the keys that needed no
	// write.
	Written int64 `json:"written"`
	Equal   int64 `json:"equal"`
}

// NoteCount counts the notes that have the same reason, and lists the first few records as
// examples.
type NoteCount struct {
	Outcome  source.Outcome `json:"outcome"`
	Reason   string         `json:"reason"`
	Count    int64          `json:"count"`
	Examples []string       `json:"examples"`
}

const (
	maxExamples = 5
	// Limits on the buffered records, and therefore on the size of a batch.
	batchRecords = 500
	batchBytes   = 1 << 20
)

// copier holds the state of one call to Copy.
type copier struct {
	Options
	writers *errgroup.Group

	// These fields are accessed only from the source's emit callback, whose calls are serialized.
	targets       map[string]*target
	buffered      map[*target][]source.Record
	records, size int
	unmatched     map[string]string // entries of Rename that have not matched a bucket yet

	mu     sync.Mutex
	report Report
}

// Copy writes the records of a source to the cluster and declares their buckets and indexes. If it
// returns an error, the report shows the progress so far, but more keys may have been written.
func Copy(ctx context.Context, from source.Source, o Options) (Report, error) {
	c := &copier{
		Options:  o,
		targets:  map[string]*target{},
		buffered: map[*target][]source.Record{},
		report:   Report{Buckets: []*BucketReport{}, Notes: []*NoteCount{}},
	}

	c.unmatched = maps.Clone(o.Rename)
	c.writers, ctx = errgroup.WithContext(ctx)
	c.writers.SetLimit(max(1, o.Concurrency))
	err := from.Read(ctx, func(r source.Record) error { return c.addRecord(ctx, r) })
	if err == nil {
		c.flush(ctx)
	}

	err = cmp.Or(c.writers.Wait(), err)
	if err == nil && len(c.unmatched) > 0 {
		err = fmt.Errorf("--rename had no effect for %s: the source has no keys for a bucket with that name",
			strings.Join(slices.Sorted(maps.Keys(c.unmatched)), ", "))
	}

	slices.SortFunc(c.report.Buckets, func(a, b *BucketReport) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(c.report.Notes, func(a, b *NoteCount) int {
		return cmp.Or(cmp.Compare(a.Outcome, b.Outcome), strings.Compare(a.Reason, b.Reason))
	})

	return c.report, err
}

func (c *copier) addRecord(ctx context.Context, r source.Record) error {
	delete(c.unmatched, r.Bucket.Name)
	r.Bucket.Name = cmp.Or(c.Rename[r.Bucket.Name], r.Bucket.Name)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case r.Bucket.Table != "" && r.Key == "":
		return c.declareTable(ctx, r)
	case r.Values == nil && r.Indexes == nil:
	case !bucket.ValidName(r.Bucket.Name):
		r.Drop(source.LeftOut, fmt.Sprintf(
			"a bucket name must be 1 to %d characters from A-Z a-z 0-9 . _ -; use --rename", bucket.MaxNameBytes),
			r.Bucket.Name)
	case r.Indexes != nil:
		return c.declareIndexes(ctx, r)
	case r.Key == "" || len(r.Key) > client.MaxKeyBytes:
		r.Drop(source.LeftOut, source.BadKey, "")
	default:
		return c.buffer(ctx, r)
	}

	return c.addToReport(r, nil)
}

func (c *copier) buffer(ctx context.Context, r source.Record) error {
	t, err := c.target(ctx, r.Bucket)
	if err != nil {
		return err
	}

	c.buffered[t] = append(c.buffered[t], r)
	for _, v := range r.Values {
		c.size += len(v.Data)
	}

	c.records++
	if c.records == batchRecords || c.size >= batchBytes {
		c.flush(ctx)
	}
	return nil
}

// flush hands the buffered records to the writers. It blocks while all writers are busy, which
// applies backpressure to the source.
func (c *copier) flush(ctx context.Context) {
	for t, records := range c.buffered {
		c.writers.Go(func() error { return c.write(ctx, t, records) })
	}
	clear(c.buffered)
	c.records, c.size = 0, 0
}

// addToReport adds a record's notes to the report, and increments count unless it is nil.
func (c *copier) addToReport(r source.Record, count *int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if count != nil {
		*count++
	}

	for _, note := range r.Notes {
		i := slices.IndexFunc(c.report.Notes, func(n *NoteCount) bool {
			return n.Outcome == note.Outcome && n.Reason == note.Reason
		})
		if i < 0 {
			i = len(c.report.Notes)
			c.report.Notes = append(c.report.Notes, &NoteCount{Outcome: note.Outcome, Reason: note.Reason})
		}

		n := c.report.Notes[i]
		n.Count++
		if n.Count <= maxExamples {
			n.Examples = append(n.Examples, example(r, note))
		}
	}

	if c.Done == nil {
		return nil
	}
	return c.Done(r)
}

func example(r source.Record, note source.Note) string {
	text := r.Bucket.Origin
	if r.Key != "" || note.Reason == source.BadKey {
		text += fmt.Sprintf(" %.80q", r.Key)
	}
	if note.Detail != "" {
		text += ": " + note.Detail
	}
	return text
}

// target is a destination bucket that is ready to receive records.
type target struct {
	BucketReport
	properties client.BucketProperties
	// isKnownEmpty is set if a dry run need not read the keys.
	isKnownEmpty bool
}

func (c *copier) target(ctx context.Context, want source.Bucket) (*target, error) {
	if t := c.targets[want.Name]; t != nil {
		if t.Origin != want.Origin {
			return nil, fmt.Errorf(
				"both %s and %s map to bucket %s: import one of them separately with --rename",
				t.Origin, want.Origin, want.Name)
		}
		return t, nil
	}

	b, err := c.Client.ShowBucket(ctx, want.Name)
	if err != nil {
		return nil, err
	}
	if b.RefusesWrites {
		return nil, bucket.DroppedError(b.Name)
	}
	if b.Properties.Table != nil {
		return nil, fmt.Errorf("bucket %s is a table, which holds only items of DynamoDB: import into another bucket",
			b.Name)
	}
	if !b.Declared && want.Mode != b.Properties.Conflicts {
		if err := c.declare(ctx, b, want); err != nil {
			return nil, fmt.Errorf("declare bucket %s with --conflicts %s: %w",
				b.Name, propertiesFor(want).Conflicts, err)
		}
	}

	mode := b.Properties.Conflicts
	if !suits(mode, want) && (!preservesValues(mode) || want.Mode == "counter" || want.Mode == "redis") {
		return nil, fmt.Errorf(
			"bucket %s is in use with conflicts=%s, but %s needs %s: import into another bucket (see --rename), "+
				"or drop this one",
			b.Name, mode, want.Origin, propertiesFor(want).Conflicts)
	}

	if !c.DryRun {
		if err := AwaitLinks(ctx, c.Client, b); err != nil {
			return nil, err
		}
	}

	t := c.addTarget(ctx, b, want.Origin)
	if notes := missingProperties(want, b.Properties); len(notes) > 0 {
		return t, c.addToReport(source.Record{Bucket: want, Notes: notes}, nil)
	}
	return t, nil
}

func (c *copier) addTarget(ctx context.Context, b *client.Bucket, origin string) *target {
	t := &target{
		BucketReport: BucketReport{Name: b.Name, Origin: origin, Mode: b.Properties.Conflicts},
		properties:   b.Properties,
		isKnownEmpty: c.DryRun && isBucketEmpty(ctx, c.Client, b.Name, client.BatchOptions{Timeout: c.Batch.Timeout}),
	}
	c.targets[b.Name], c.report.Buckets = t, append(c.report.Buckets, &t.BucketReport)
	return t
}

// missingProperties returns a note for each property that the source needs, and that an existing
// bucket lacks.
func missingProperties(want source.Bucket, have client.BucketProperties) (notes []source.Note) {
	add := func(format string, args ...any) {
		notes = append(notes, source.Note{Outcome: source.Changed, Reason: fmt.Sprintf(format, args...)})
	}

	if !suits(have.Conflicts, want) {
		add("the bucket has conflicts=%s instead of %s, so concurrent writes behave differently",
			have.Conflicts, want.Mode)
	}
	if want.PartitionDelimiter != "" && have.PartitionDelimiter != want.PartitionDelimiter {
		add("the bucket lacks --partition-delimiter %q, so the keys of a partition key are not kept together",
			want.PartitionDelimiter)
	}
	return notes
}

// declare gives a bucket the properties that want needs, unless the bucket contains keys.
func (c *copier) declare(ctx context.Context, b *client.Bucket, want source.Bucket) error {
	for _, err := range c.Client.Keys(ctx, b.Name, &client.KeysOptions{Limit: 1}) {
		return err
	}

	properties := propertiesFor(want)
	b.Properties.Conflicts, b.Properties.PartitionDelimiter = properties.Conflicts, properties.PartitionDelimiter
	b.Properties.Table = properties.Table
	if c.DryRun {
		return nil
	}

	return declareBucket(ctx, c.Client, b.Name, properties)
}

// declareBucket declares a bucket at all members.
func declareBucket(ctx context.Context, c *client.Client, name string, p client.BucketProperties) error {
	declared, err := c.CreateBucket(ctx, name, p)
	if err == nil && len(declared.Pending) > 0 { // the pending members would store values in the wrong form
		err = fmt.Errorf("%s did not confirm the declaration: check starling status, and run the import again",
			strings.Join(declared.Pending, ", "))
	}
	return err
}

// propertiesFor returns the properties of a new bucket for the data of want. The data of Redis gets
// the bucket that serves all commands, because a bucket's mode cannot be changed later.
func propertiesFor(want source.Bucket) client.BucketProperties {
	if want.Mode == "redis" {
		return client.BucketProperties{Conflicts: "linearizable"}
	}

	p := client.BucketProperties{Conflicts: want.Mode, PartitionDelimiter: want.PartitionDelimiter}
	if want.Table != "" {
		p.Table = []byte(want.Table)
	}
	return p
}

// suits reports whether the data of want keeps its meaning in a bucket of the given mode.
func suits(mode string, want source.Bucket) bool {
	return mode == want.Mode || want.Mode == "redis" && ServesRedis(mode)
}

// ServesRedis reports whether a bucket of the named mode holds the sets and hashes of Redis.
func ServesRedis(mode string) bool {
	m, err := datatype.ParseMode(mode)
	return err == nil && m.ServesRedis()
}

// preservesValues reports whether a conflict mode accepts any value and returns it unchanged.
func preservesValues(mode string) bool {
	return mode == "siblings" || mode == "lww" || mode == "linearizable"
}
