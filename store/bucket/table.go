package bucket

import (
	"fmt"

	"starling/store/datatype"
	"starling/store/index"
	"starling/store/table"
)

// This file holds the rules for the buckets that are tables of the DynamoDB API.

// maxAllDefinitionsBytes limits the definitions of all tables together, which must fit into the
// cluster map.
const maxAllDefinitionsBytes = 8 << 20

// schemas is shared, because every layer that handles a table's request needs its schema.
var schemas table.Cache

// IsTable reports whether the bucket is a table.
func (p *Properties) IsTable() bool { return p.Table != "" }

// Schema returns the schema of a table. It returns nil for any other bucket.
func (p *Properties) Schema() *table.Schema {
	if !p.IsTable() {
		return nil
	}

	s, _ := schemas.Schema(p.Table) // CheckTransition has validated it.
	return s
}

// CheckDroppable returns an error wrapping [ErrInvalid] if r is a table with deletion protection.
func (r *Record) CheckDroppable() error {
	if s := r.Properties.Schema(); s == nil || !s.DeletionProtectionEnabled {
		return nil
	}
	return fmt.Errorf("%w: the table %s cannot be deleted as it is currently protected against deletion. "+
		"Disable deletion protection first", ErrInvalid, r.Name)
}

// TableProperties returns the properties of a new table with an encoded definition.
func TableProperties(definition string) Properties {
	return Properties{Mode: datatype.Linearizable, PartitionDelimiter: table.Delimiter, Table: definition}
}

// validateTable checks the other properties of a table. It does not parse the definition.
func (p *Properties) validateTable() error {
	switch {
	case !p.IsTable():
	case len(p.Table) > table.MaxDefinitionBytes:
		return fmt.Errorf("%w: table: must have at most %d bytes", ErrInvalid, table.MaxDefinitionBytes)
	case p.Mode != datatype.Linearizable || p.PartitionDelimiter != table.Delimiter:
		return fmt.Errorf("%w: a table must have conflicts=linearizable and partition_delimiter=%s",
			ErrInvalid, table.Delimiter)
	case p.Indexes != "" || p.TTL != 0:
		return fmt.Errorf("%w: a table gets its indexes from UpdateTable, and its ttl from UpdateTimeToLive",
			ErrInvalid)
	}
	return nil
}

// checkTables returns an error if next gives a table a definition that is invalid, that has another
// key than its items, or that does not fit.
func (reg Registry) checkTables(next Registry) error {
	size, hasGrown := 0, false
	for i := range next {
		r := &next[i]
		if size += len(r.Properties.Table); !r.Properties.IsTable() {
			continue
		}

		old := reg.Find(r.Name)
		if r.Properties.Table == old.Properties.Table {
			continue
		}

		s, err := schemas.Schema(r.Properties.Table)
		if err != nil {
			return fmt.Errorf("%w: table: %w", ErrInvalid, err)
		}
		before := old.Properties.Schema()
		if before != nil && old.Incarnation == r.Incarnation && !s.Key.Equal(before.Key) {
			return fmt.Errorf("%w: the key of the table %s cannot change", ErrInvalid, r.Name)
		}
		hasGrown = hasGrown || len(r.Properties.Table) > len(old.Properties.Table)
	}

	if hasGrown && size > maxAllDefinitionsBytes {
		return fmt.Errorf("%w: the definitions of all tables may have %d bytes together",
			ErrInvalid, maxAllDefinitionsBytes)
	}
	return nil
}

// tableIndexes returns the indexes of a table by name.
func tableIndexes(s *table.Schema) map[string]index.Fields {
	indexes := map[string]index.Fields{}
	for _, ix := range s.Indexes {
		indexes[ix.Name] = ix.Key.Fields()
	}
	if key, isEnabled := s.ExpiryKey(); isEnabled {
		indexes[table.ExpiryIndex] = key.Fields()
	}
	return indexes
}
