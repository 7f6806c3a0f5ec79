package importer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"starling/client"
	"starling/importer/source"
	"starling/store/bucket"
)

// A Reproduction gives a bucket the properties of an exported bucket. A bucket that is already
// declared only gains indexes, because an export and its import are the way to change a mode or a
// delimiter. An existing table keeps its definition.
type Reproduction struct {
	Client *client.Client
	// Bucket is the destination, as it was before the import.
	Bucket *client.Bucket
	// Exported holds the properties of the exported bucket. Its mode is empty if they are unknown.
	Exported client.BucketProperties
}

// DeclaresBucket reports whether the import has to declare the bucket. It fails if the bucket
// cannot hold the exported keys.
func (r *Reproduction) DeclaresBucket(ctx context.Context) (bool, error) {
	b, mode := r.Bucket, r.Exported.Conflicts
	switch {
	case r.Exported.Table != nil:
		return r.declaresTable(ctx)
	case b.RefusesWrites:
		return false, bucket.DroppedError(b.Name)
	case b.Declared || mode == "":
		return false, nil
	case isBucketEmpty(ctx, r.Client, b.Name, client.BatchOptions{}):
		return true, nil
	case mode == b.Properties.Conflicts:
		return false, nil
	}

	return false, fmt.Errorf(
		"the export needs a bucket with conflicts=%s, but bucket %s is not declared, and was not found to be empty: "+
			"import into a new bucket, or choose a mode with starling bucket create %[2]s --conflicts MODE",
		mode, b.Name)
}

// declaresTable is DeclaresBucket for the export of a table. Like CreateTable, it accepts the name
// of a dropped bucket, because nothing else could make that bucket the exported table.
func (r *Reproduction) declaresTable(ctx context.Context) (bool, error) {
	b := r.Bucket
	if !b.Declared && (b.RefusesWrites || isBucketEmpty(ctx, r.Client, b.Name, client.BatchOptions{})) {
		return true, checkTableName(b.Name)
	}

	_, err := compareTables(string(r.Exported.Table), b)
	return false, err
}

// InitialProperties returns the properties with which the bucket is declared. They lack the TTL and
// the size limits, which do not apply to the keys that were older than them.
func (r *Reproduction) InitialProperties() client.BucketProperties {
	p := r.Exported
	p.TTL, p.MaxBytes, p.MaxValueBytes = 0, 0, 0
	return p
}

// Declare declares the bucket with its initial properties.
func (r *Reproduction) Declare(ctx context.Context) error {
	if err := declareBucket(ctx, r.Client, r.Bucket.Name, r.InitialProperties()); err != nil {
		return fmt.Errorf("declare bucket %s with --conflicts %s: %w", r.Bucket.Name, r.Exported.Conflicts, err)
	}
	return nil
}

// Complete sets the properties that Declare has omitted. Call it once all keys have been written.
func (r *Reproduction) Complete(ctx context.Context) error {
	p := r.Exported
	if p.TTL == 0 && p.MaxBytes == 0 && p.MaxValueBytes == 0 {
		return nil
	}

	rest := client.BucketProperties{TTL: p.TTL, MaxBytes: p.MaxBytes, MaxValueBytes: p.MaxValueBytes}
	if _, err := r.Client.UpdateBucket(ctx, r.Bucket.Name, rest); err != nil {
		return fmt.Errorf("set the ttl and the limits of bucket %s: %w", r.Bucket.Name, err)
	}
	return nil
}

// AddIndexes adds the exported indexes to a bucket that the import does not declare. It returns a
// note for each index that is left out, and for other properties in which the buckets differ.
func (r *Reproduction) AddIndexes(ctx context.Context, isDryRun bool) ([]source.Note, error) {
	want, have := r.Exported, r.Bucket.Properties
	if want.Conflicts == "" {
		return nil, nil
	}

	if want.Table != nil {
		tables, err := compareTables(string(want.Table), r.Bucket)
		if err != nil {
			return nil, err
		}

		var record source.Record
		tables.noteDifferences(&record)
		return record.Notes, nil
	}

	wanted := source.Bucket{Mode: want.Conflicts, PartitionDelimiter: want.PartitionDelimiter}
	record := source.Record{Notes: missingProperties(wanted, have)}
	if want.TTL > 0 && have.TTL == 0 {
		ttl := client.FormatDuration(want.TTL)
		record.Note(source.Changed, "the bucket lacks --ttl "+ttl+", so new values will not expire", "")
	}

	for _, name := range slices.Sorted(maps.Keys(want.Indexes)) {
		if have.Conflicts == "counter" || have.Conflicts == "redis" || have.Table != nil {
			record.Note(source.LeftOut, "the bucket's mode does not support the index", name)
		} else {
			record.Indexes = append(record.Indexes, source.Index{Name: name, Fields: want.Indexes[name]})
		}
	}

	_, err := addIndexes(ctx, r.Client, r.Bucket.Name, have.Indexes, &record, isDryRun)
	return record.Notes, err
}
