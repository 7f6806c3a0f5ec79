package importer

import (
	"context"
	"fmt"
	"slices"

	"starling/client"
	"starling/importer/source"
	"starling/store/table"
)

// This file holds the rules for imports into the tables of the DynamoDB API. An import creates a
// table, but never changes the definition of an existing one.

// checkTableName returns an error if the DynamoDB API could not address a table with this name.
func checkTableName(name string) error {
	if table.IsValidName(name) {
		return nil
	}
	return fmt.Errorf("invalid table name %.300q: must be 3 to %d characters from A-Z a-z 0-9 . _ -",
		name, table.MaxNameBytes)
}

// A tableComparison compares the table that an import needs with the destination.
type tableComparison struct{ want, have *table.Schema }

// compareTables returns an error if b cannot hold the items of a table with the given definition.
func compareTables(definition string, b *client.Bucket) (c tableComparison, err error) {
	if b.Properties.Table == nil {
		return c, fmt.Errorf("bucket %s is in use, and is not a table: import into a new bucket, or drop this one",
			b.Name)
	}

	if c.want, err = table.NewSchema(definition); err != nil {
		return c, fmt.Errorf("the definition of the imported table is not valid: %w", err)
	}
	if c.have, err = table.NewSchema(string(b.Properties.Table)); err != nil {
		return c, fmt.Errorf("read the definition of table %s: %w", b.Name, err)
	}

	if !c.have.Key.Equal(c.want.Key) {
		return c, fmt.Errorf("table %s has the key %s, but the imported items have the key %s: "+
			"import into a new table, or delete this one", b.Name, formatKey(c.have.Key), formatKey(c.want.Key))
	}
	return c, nil
}

// formatKey returns a text such as [customer (S) placed (N)].
func formatKey(k table.Key) string {
	var parts []string
	for _, a := range k.Attributes {
		parts = append(parts, fmt.Sprintf("%s (%s)", a.Name, a.Type))
	}
	return fmt.Sprint(parts)
}

// hasIndex reports whether the destination has an index that behaves like want.
func (c tableComparison) hasIndex(want table.Index) bool {
	sorted := func(names []string) []string { return slices.Sorted(slices.Values(names)) }
	have := c.have.Index(want.Name)
	return have != nil && have.IsLocal == want.IsLocal && have.Key.Equal(want.Key) &&
		slices.Equal(sorted(have.Projected), sorted(want.Projected))
}

// noteDifferences adds a note to r for each index or time to live that the destination lacks.
func (c tableComparison) noteDifferences(r *source.Record) {
	for _, ix := range c.want.Indexes {
		if !c.hasIndex(ix) {
			r.Note(source.LeftOut, "the existing table lacks the index, or defines it differently", ix.Name)
		}
	}

	if name := c.want.TimeToLiveAttribute; name != "" && name != c.have.TimeToLiveAttribute {
		r.Note(source.Changed,
			"the existing table has no time to live on the attribute; enable it with UpdateTimeToLive", name)
	}
}

// declareTable makes the table that r describes a target, and reports it with its indexes.
func (c *copier) declareTable(ctx context.Context, r source.Record) error {
	if err := checkTableName(r.Bucket.Name); err != nil {
		return err
	}

	b, err := c.Client.ShowBucket(ctx, r.Bucket.Name)
	if err != nil {
		return err
	}

	existed := b.Declared
	if !existed {
		if err := c.declare(ctx, b, r.Bucket); err != nil {
			return fmt.Errorf("create table %s: %w", b.Name, err)
		}
	}

	tables, err := compareTables(r.Bucket.Table, b)
	if err != nil {
		return err
	}

	t := c.addTarget(ctx, b, r.Bucket.Origin)
	t.IsTable, t.TTLAttribute = true, tables.have.TimeToLiveAttribute
	for _, ix := range tables.want.Indexes {
		if !tables.hasIndex(ix) {
			continue
		}

		report := IndexReport{Bucket: t.Name, Name: ix.Name, Existed: existed}
		for _, a := range ix.Key.Attributes {
			report.Fields = append(report.Fields, a.Name)
		}
		c.report.Indexes = append(c.report.Indexes, report)
	}

	tables.noteDifferences(&r)
	return c.addToReport(r, nil)
}
