package table

import "slices"

// A Schema is a valid [Definition] in the form that requests need. It must not be modified.
type Schema struct {
	Definition
	Key     Key
	Indexes []Index
}

// An Index is a secondary index of a table.
type Index struct {
	Name    string
	Key     Key
	IsLocal bool
	// Projected lists all attributes that the index returns. It is nil if that is every attribute.
	Projected []string
}

// Projects reports whether the index returns an attribute.
func (ix *Index) Projects(name string) bool {
	return ix.Projected == nil || slices.Contains(ix.Projected, name)
}

// Project returns the attributes of item that the index returns.
func (ix *Index) Project(item Item) Item {
	if ix.Projected == nil {
		return item
	}
	return item.Select(ix.Projected...)
}

// Select returns a copy of item that has only the named attributes.
func (item Item) Select(names ...string) Item {
	selected := make(Item, len(names))
	for _, name := range names {
		if v := item[name]; v.Exists() {
			selected[name] = v
		}
	}
	return selected
}

// Index returns the named index, or nil.
func (s *Schema) Index(name string) *Index {
	if i := slices.IndexFunc(s.Indexes, func(ix Index) bool { return ix.Name == name }); i >= 0 {
		return &s.Indexes[i]
	}
	return nil
}

// KeyNames returns the names of the attributes of the table's key and, unless it is nil, of ix.
func (s *Schema) KeyNames(ix *Index) []string {
	names := namesOf(s.KeySchema)
	if ix != nil {
		for _, a := range ix.Key.Attributes {
			if !s.Key.Has(a.Name) {
				names = append(names, a.Name)
			}
		}
	}
	return names
}

// ExpiryIndex is the name of the index that finds the expired items. No user can choose it.
const ExpiryIndex = "(ttl)"

// ExpiryKey returns the key of [ExpiryIndex], or false if time to live is disabled.
func (s *Schema) ExpiryKey() (Key, bool) {
	return Key{Attributes: []KeyAttribute{{Name: s.TimeToLiveAttribute, Type: Number}}}, s.TimeToLiveAttribute != ""
}

// CheckItem returns the bucket's key for an item that a client puts. Its error is for users.
func (s *Schema) CheckItem(item Item) (key string, err error) {
	if key, err = s.KeyOfItem(item); err != nil {
		return "", err
	}

	for _, ix := range s.Indexes {
		if err := ix.Key.Check(item); err != nil {
			return "", err
		}
	}
	return key, item.CheckLimits()
}

// NewSchema returns the schema of an encoded definition. Its error is for users.
func NewSchema(definition string) (*Schema, error) {
	d, err := ParseDefinition(definition)
	if err == nil {
		err = d.validate()
	}
	if err != nil {
		return nil, err
	}

	s := &Schema{Definition: *d, Key: d.keyOf(d.KeySchema, "")}
	for i, defined := range d.AllIndexes() {
		ix := Index{Name: defined.IndexName, IsLocal: i < len(d.LocalSecondaryIndexes)}
		ix.Key = d.keyOf(defined.KeySchema, ix.Name)
		if defined.Projection.ProjectionType != ProjectsAll {
			ix.Projected = append(s.KeyNames(&ix), defined.Projection.NonKeyAttributes...)
		}
		s.Indexes = append(s.Indexes, ix)
	}
	return s, nil
}

func (d *Definition) keyOf(elements []KeyElement, index string) Key {
	k := Key{NumPartition: numPartition(elements)}
	for _, e := range elements {
		a := KeyAttribute{e.AttributeName, d.TypeOf(e.AttributeName), MaxSortKeyBytes, index}
		if e.KeyType == Hash {
			a.MaxBytes = MaxPartitionKeyBytes
		}
		k.Attributes = append(k.Attributes, a)
	}
	return k
}
