package table

import (
	"encoding/json/v2"
	"slices"
	"strings"
)

// Limits on a [Definition].
const (
	MaxNameBytes = 255
	// MaxDefinitionBytes limits its JSON, which every node holds and exchanges.
	MaxDefinitionBytes = 64 << 10

	maxLocalIndexes, maxGlobalIndexes = 5, 20
	// MaxIndexes includes the [ExpiryIndex].
	MaxIndexes = maxLocalIndexes + maxGlobalIndexes + 1
	// maxKeyElements is the number of attributes that each half of a global index's key can have.
	maxKeyElements = 4
	// maxProjectedAttributes limits the NonKeyAttributes of all indexes together.
	maxProjectedAttributes, maxProjectedPerIndex = 100, 20
	maxTags                                      = 50
)

// A Definition holds the settings of a table. Most fields have their names and their meanings from
// the request CreateTable. Its JSON is stored in the record of the table's bucket.
type Definition struct {
	TableID        string `json:"TableId,omitempty"`
	CreationTimeMS int64  `json:",omitzero"`

	AttributeDefinitions   []AttributeDefinition
	KeySchema              []KeyElement
	LocalSecondaryIndexes  []IndexDefinition `json:",omitempty"`
	GlobalSecondaryIndexes []IndexDefinition `json:",omitempty"`
	// TimeToLiveAttribute is empty while time to live is disabled.
	TimeToLiveAttribute       string            `json:",omitempty"`
	DeletionProtectionEnabled bool              `json:",omitzero"`
	Tags                      map[string]string `json:",omitempty"`

	// The remaining settings are only kept and returned.
	BillingMode string `json:",omitempty"`
	TableClass  string `json:",omitempty"`
	Capacity
}

// An AttributeDefinition gives the type of an attribute that is part of a key.
type AttributeDefinition struct {
	AttributeName string
	AttributeType Type
}

// A KeyElement names an attribute of a key. Its KeyType is [Hash] or [Range].
type KeyElement struct{ AttributeName, KeyType string }

// The values of [KeyElement.KeyType], for the partition key and the sort key.
const Hash, Range = "HASH", "RANGE"

// An IndexDefinition defines a secondary index. A local index has no Capacity.
type IndexDefinition struct {
	IndexName  string
	KeySchema  []KeyElement
	Projection Projection
	Capacity
}

// A Projection selects the attributes that an index returns besides the keys.
type Projection struct {
	ProjectionType   string
	NonKeyAttributes []string `json:",omitempty"`
}

// The values of [Projection.ProjectionType].
const ProjectsAll, ProjectsKeys, ProjectsListed = "ALL", "KEYS_ONLY", "INCLUDE"

// Capacity holds the settings for throughput, which limit nothing.
type Capacity struct {
	ProvisionedThroughput *ProvisionedThroughput `json:",omitempty"`
	OnDemandThroughput    *OnDemandThroughput    `json:",omitempty"`
	WarmThroughput        *WarmThroughput        `json:",omitempty"`
}

// The parts of [Capacity].
type (
	ProvisionedThroughput struct{ ReadCapacityUnits, WriteCapacityUnits int64 }
	OnDemandThroughput    struct {
		MaxReadRequestUnits, MaxWriteRequestUnits int64 `json:",omitzero"`
	}
	WarmThroughput struct {
		ReadUnitsPerSecond, WriteUnitsPerSecond int64 `json:",omitzero"`
	}
)

// ParseDefinition is the inverse of [Definition.Encode]. It does not validate the result.
func ParseDefinition(text string) (*Definition, error) {
	d := new(Definition)
	return d, json.Unmarshal([]byte(text), d, json.RejectUnknownMembers(true))
}

// Encode validates d, and returns its canonical JSON. Its error is for users.
func (d *Definition) Encode() (string, error) {
	if err := d.validate(); err != nil {
		return "", err
	}

	text, err := json.Marshal(d, json.Deterministic(true))
	if len(text) > MaxDefinitionBytes {
		return "", Invalidf("The definition of the table has %d bytes, but the limit is %d",
			len(text), MaxDefinitionBytes)
	}
	return string(text), err
}

// TypeOf returns the type of a defined attribute, or "".
func (d *Definition) TypeOf(name string) Type {
	for _, a := range d.AttributeDefinitions {
		if a.AttributeName == name {
			return a.AttributeType
		}
	}
	return ""
}

// AllIndexes returns the local indexes, and then the global ones.
func (d *Definition) AllIndexes() []IndexDefinition {
	return slices.Concat(d.LocalSecondaryIndexes, d.GlobalSecondaryIndexes)
}

// Uses reports whether an attribute is part of the key of the table or of an index.
func (d *Definition) Uses(name string) bool {
	return slices.ContainsFunc(append(d.AllIndexes(), IndexDefinition{KeySchema: d.KeySchema}),
		func(ix IndexDefinition) bool { return slices.Contains(namesOf(ix.KeySchema), name) })
}

func namesOf(key []KeyElement) (names []string) {
	for _, e := range key {
		names = append(names, e.AttributeName)
	}
	return names
}

func hasDuplicates(names []string) bool {
	return len(slices.Compact(slices.Sorted(slices.Values(names)))) < len(names)
}

// isBadAttributeName reports whether a definition must not mention an attribute with this name.
func isBadAttributeName(name string) bool { return name == "" || len(name) > MaxNameBytes }

func (d *Definition) validate() error {
	if len(d.KeySchema) > len(d.AttributeDefinitions) {
		return Invalidf("Invalid KeySchema: Some index key attribute have no definition")
	}
	if err := d.validateKey(d.KeySchema, 1); err != nil {
		return err
	}
	if err := d.validateIndexes(); err != nil {
		return err
	}

	var names []string
	for _, a := range d.AttributeDefinitions {
		switch names = append(names, a.AttributeName); {
		case !a.AttributeType.IsScalar(), isBadAttributeName(a.AttributeName):
			return BadParameterf("The attribute %.300q must have a name of 1 to %d bytes, and the type B, N or S",
				a.AttributeName, MaxNameBytes)
		case !d.Uses(a.AttributeName):
			return BadParameterf("Number of attributes in KeySchema does not exactly match number of attributes " +
				"defined in AttributeDefinitions")
		case hasDuplicates(names):
			return Invalidf("Cannot have two attributes with the same name")
		}
	}

	switch {
	case len(d.TimeToLiveAttribute) > MaxNameBytes:
		return BadParameterf("The name of the TimeToLive attribute exceeds %d bytes", MaxNameBytes)
	case len(d.Tags) > maxTags:
		return BadParameterf("A table can have at most %d tags", maxTags)
	}
	return nil
}

// validateKey checks a key whose partition key and sort key may each have up to limit attributes.
func (d *Definition) validateKey(key []KeyElement, limit int) error {
	numPartition := numPartition(key)
	isNoRange := func(e KeyElement) bool { return e.KeyType != Range }

	switch names := namesOf(key); {
	case numPartition == 0:
		return Invalidf("Invalid KeySchema: The first KeySchemaElement is not a HASH key type")
	case limit == 1 && numPartition > 1, slices.ContainsFunc(key[numPartition:], isNoRange):
		return Invalidf("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type")
	case numPartition > limit, len(key)-numPartition > limit:
		return Invalidf("Invalid KeySchema: A key can have at most %d HASH and %[1]d RANGE elements", limit)
	case hasDuplicates(names):
		return Invalidf("Both the Hash Key and the Range Key element in the KeySchema have the same name")
	case slices.ContainsFunc(names, func(name string) bool { return d.TypeOf(name) == "" }):
		return BadParameterf("Some index key attributes are not defined in AttributeDefinitions. Keys: [%.2100s]",
			strings.Join(names, ", "))
	}
	return nil
}

func numPartition(key []KeyElement) (n int) {
	for n < len(key) && key[n].KeyType == Hash {
		n++
	}
	return n
}

func (d *Definition) validateIndexes() error {
	switch {
	case len(d.LocalSecondaryIndexes) > maxLocalIndexes:
		return BadParameterf("Number of LocalSecondaryIndexes exceeds per-table limit of %d", maxLocalIndexes)
	case len(d.GlobalSecondaryIndexes) > maxGlobalIndexes:
		return BadParameterf("GlobalSecondaryIndex count exceeds the per-table limit of %d", maxGlobalIndexes)
	}

	var names []string
	numProjected := 0
	for i, ix := range d.AllIndexes() {
		if err := d.validateIndex(ix, i < len(d.LocalSecondaryIndexes)); err != nil {
			return err
		}
		if names = append(names, ix.IndexName); hasDuplicates(names) {
			return BadParameterf("Duplicate index name: %s", ix.IndexName)
		}
		if numProjected += len(ix.Projection.NonKeyAttributes); numProjected > maxProjectedAttributes {
			return BadParameterf("Number of projected attributes in all indexes exceeds limit of %d",
				maxProjectedAttributes)
		}
	}
	return nil
}

// IsValidName reports whether name may be the name of a table or an index.
func IsValidName(name string) bool {
	return len(name) >= 3 && len(name) <= MaxNameBytes && HasNameCharacters(name)
}

// HasNameCharacters reports whether name has only letters, digits, underscores, dots and hyphens.
func HasNameCharacters(name string) bool {
	return strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-") == ""
}

func (d *Definition) validateIndex(ix IndexDefinition, isLocal bool) error {
	limit := maxKeyElements
	if isLocal {
		limit = 1
	}
	if isLocal && len(d.KeySchema) < 2 {
		return BadParameterf("Table KeySchema does not have a range key, which is required when specifying a " +
			"LocalSecondaryIndex")
	}
	if err := d.validateKey(ix.KeySchema, limit); err != nil {
		return err
	}

	switch p := ix.Projection; {
	case !IsValidName(ix.IndexName):
		return BadParameterf("The index name %.300q must be 3 to %d characters from A-Z a-z 0-9 _ . -",
			ix.IndexName, MaxNameBytes)
	case isLocal && len(ix.KeySchema) < 2:
		return BadParameterf("Index KeySchema does not have a range key for index: %s", ix.IndexName)
	case isLocal && ix.KeySchema[0] != d.KeySchema[0]:
		return BadParameterf("Index KeySchema does not have the same leading hash key as table KeySchema for index: "+
			"%s. index hash key: %.300s, table hash key: %.300s",
			ix.IndexName, ix.KeySchema[0].AttributeName, d.KeySchema[0].AttributeName)
	case p.ProjectionType != ProjectsAll && p.ProjectionType != ProjectsKeys && p.ProjectionType != ProjectsListed:
		return BadParameterf("Unknown ProjectionType: %.64q", p.ProjectionType)
	case p.ProjectionType != ProjectsListed && len(p.NonKeyAttributes) > 0:
		return BadParameterf("ProjectionType is %s, but NonKeyAttributes is specified", p.ProjectionType)
	case p.ProjectionType == ProjectsListed && len(p.NonKeyAttributes) == 0:
		return BadParameterf("ProjectionType is INCLUDE, but NonKeyAttributes is not specified")
	case len(p.NonKeyAttributes) > maxProjectedPerIndex, hasDuplicates(p.NonKeyAttributes),
		slices.ContainsFunc(p.NonKeyAttributes, isBadAttributeName):
		return BadParameterf("NonKeyAttributes of the index %s must have at most %d distinct names of 1 to %d bytes",
			ix.IndexName, maxProjectedPerIndex, MaxNameBytes)
	}
	return nil
}
