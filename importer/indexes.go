package importer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"starling/client"
	"starling/importer/source"
	"starling/store/bucket"
	"starling/store/index"
)

// IndexReport describes an index of the source that a bucket has after the import.
type IndexReport struct {
	Bucket string `json:"bucket"`
	Name   string `json:"name"`
	// Fields holds JSON Pointers or, for a table, the names of the key's attributes.
	Fields []string `json:"fields"`
	// Existed reports whether the bucket had the index before the import.
	Existed bool `json:"existed"`
}

// declareIndexes adds the indexes of r to its bucket, and reports those that are left out.
// It need not check the conflict mode: every mode that preserves JSON values supports indexes.
func (c *copier) declareIndexes(ctx context.Context, r source.Record) error {
	t, err := c.target(ctx, r.Bucket)
	if err != nil {
		return err
	}

	existing := t.properties.Indexes
	added, err := addIndexes(ctx, c.Client, t.Name, existing, &r, c.DryRun)
	if err != nil {
		return err
	}

	for _, ix := range r.Indexes {
		if existed := slices.Equal(existing[ix.Name], ix.Fields); existed || added[ix.Name] != nil {
			c.report.Indexes = append(c.report.Indexes, IndexReport{t.Name, ix.Name, ix.Fields, existed})
		}
	}
	return c.addToReport(r, nil)
}

// addIndexes adds the indexes of r to the existing indexes of a bucket, and returns those that it
// has added. It adds a note to r for each index that is left out.
func addIndexes(
	ctx context.Context, c *client.Client, name string, existing map[string][]string, r *source.Record, isDryRun bool,
) (added map[string][]string, err error) {
	added = planIndexes(r, existing)
	if len(added) > 0 && !isDryRun {
		_, err = c.UpdateBucket(ctx, name, client.BucketProperties{Indexes: added})
	}

	var p *client.Problem
	if errors.As(err, &p) && p.Status == http.StatusForbidden { // The keys need only read and write.
		for _, index := range slices.Sorted(maps.Keys(added)) {
			r.Note(source.LeftOut, "declaring the index requires the admin permission", index)
		}
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("declare the indexes of bucket %s: %w", name, err)
	}
	return added, nil
}

// planIndexes returns the indexes of r that can be added to the existing indexes of a bucket. It
// adds a note to r for each index that is left out. If not all indexes fit, the first are kept.
func planIndexes(r *source.Record, existing map[string][]string) (added map[string][]string) {
	all := map[string]index.Fields{}
	for name, pointers := range existing {
		all[name], _ = index.ParseFields(pointers) // The node has validated them.
	}

	added = map[string][]string{}
	for _, ix := range r.Indexes {
		if slices.Equal(existing[ix.Name], ix.Fields) {
			continue
		}

		if reason, err := addIndex(all, ix); err != nil {
			r.Note(source.LeftOut, reason, fmt.Sprintf("%s: %v", ix.Name, err))
		} else {
			added[ix.Name] = ix.Fields
		}
	}

	return added
}

// addIndex adds ix to all, if a node would accept the result. Otherwise it returns the reason for a
// [source.Note], and an error with the details.
func addIndex(all map[string]index.Fields, ix source.Index) (reason string, _ error) {
	if !bucket.ValidName(ix.Name) {
		return "the index has an invalid name",
			fmt.Errorf("a name must be 1 to %d characters from A-Z a-z 0-9 . _ -", bucket.MaxNameBytes)
	}
	if other, ok := all[ix.Name]; ok {
		return "the bucket has another index with that name", fmt.Errorf("its fields are %s", other)
	}

	fields, err := index.ParseFields(ix.Fields)
	if err != nil {
		return "the key of the index is not supported", err
	}

	all[ix.Name] = fields
	if _, err := index.NewSet(all); err != nil {
		delete(all, ix.Name)
		return "the bucket has no room for the index", err
	}
	return "", nil
}
