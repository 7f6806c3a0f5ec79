package source

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/text/encoding"

	"starling/store/datatype/jsontree"
	"starling/store/strictjson"
	"starling/store/table"
)

// DynamoTable is the description of a DynamoDB table, which no dump includes.
type DynamoTable struct {
	KeySchema            keySchema
	AttributeDefinitions []table.AttributeDefinition

	LocalSecondaryIndexes, GlobalSecondaryIndexes, VectorIndexes []dynamoIndex

	DeletionProtectionEnabled bool
	BillingModeSummary        struct{ BillingMode string }
	TableClassSummary         struct{ TableClass string }
	table.Capacity

	// Starling lacks these features.
	StreamSpecification struct{ StreamEnabled bool }
	SSEDescription      struct{ Status string }
	Replicas            []struct{}
}

type dynamoIndex struct {
	IndexName, IndexStatus string
	KeySchema              keySchema
	Projection             table.Projection
	table.Capacity
}

// keySchema lists the attributes of a key. A global index can have several of each type.
type keySchema []table.KeyElement

// attributes returns the names of the attributes of one type, in their order.
func (s keySchema) attributes(keyType string) (names []string) {
	for _, a := range s {
		if a.KeyType == keyType {
			names = append(names, a.AttributeName)
		}
	}
	return names
}

// all returns the attributes of the partition key, followed by the attributes of the sort key.
func (s keySchema) all() []string {
	return append(s.attributes(table.Hash), s.attributes(table.Range)...)
}

// ReadDynamoTable reads a file with the output of "aws dynamodb describe-table".
func ReadDynamoTable(path string, e encoding.Encoding) (DynamoTable, error) {
	text, err := readJSONFile(path, e)
	if err != nil {
		return DynamoTable{}, err
	}

	var output struct{ Table DynamoTable }
	err = strictjson.Explain(json.Unmarshal(text, &output, anyCase))
	if len(output.Table.KeySchema.attributes(table.Hash)) != 1 {
		err = cmp.Or(err, errors.New("Table.KeySchema must have one partition key"))
	}
	if err != nil {
		return DynamoTable{}, fmt.Errorf("%s is not the JSON output of aws dynamodb describe-table: %w", path, err)
	}
	return output.Table, nil
}

// Key returns the value for [DynamoDB.Key].
func (t DynamoTable) Key() []string { return t.KeySchema.all() }

// indexes returns the local and the global indexes. An ordinary bucket has only one kind.
func (t DynamoTable) indexes() []dynamoIndex {
	return slices.Concat(t.LocalSecondaryIndexes, t.GlobalSecondaryIndexes)
}

func (t DynamoTable) isBinary(name string) bool {
	d := table.Definition{AttributeDefinitions: t.AttributeDefinitions}
	return d.TypeOf(name) == table.Binary
}

// addIndexes adds each index of the table to r, or a note with the reason why it is omitted.
func (t DynamoTable) addIndexes(r *Record) {
	for _, ix := range t.indexes() {
		switch {
		case ix.isDeleting():
		case slices.ContainsFunc(ix.KeySchema.attributes(table.Range), t.isBinary):
			r.Note(LeftOut, "the index has a binary sort key, whose order base64 does not keep", ix.IndexName)
		default:
			r.Indexes = append(r.Indexes, Index{ix.IndexName, t.pointers(ix.KeySchema.all())})
		}
	}
	t.noteOmissions(r)
}

func (ix dynamoIndex) isDeleting() bool { return ix.IndexStatus == "DELETING" }

// noteOmissions adds a note to r for each part of the description that no import reproduces.
func (t DynamoTable) noteOmissions(r *Record) {
	for _, ix := range slices.Concat(t.indexes(), t.VectorIndexes) {
		if ix.isDeleting() {
			r.Note(Skipped, "the index was being deleted", ix.IndexName)
		}
	}
	for _, ix := range t.VectorIndexes {
		if !ix.isDeleting() {
			r.Note(LeftOut, "the index is a vector index, which Starling does not support", ix.IndexName)
		}
	}

	if t.StreamSpecification.StreamEnabled {
		r.Note(Changed, "the table had a stream, which Starling does not support; use a change feed", "")
	}
	if len(t.Replicas) > 0 {
		r.Note(Changed, "the table was a global table, which Starling does not support", "")
	}
	if status := t.SSEDescription.Status; status != "" && status != "DISABLED" {
		r.Note(Changed, "the table had a KMS key, which Starling does not support; encrypt the nodes' disks", "")
	}
}

// definition returns the definition of a new table with the described settings.
func (t DynamoTable) definition() *table.Definition {
	d := &table.Definition{
		KeySchema:                 t.KeySchema,
		LocalSecondaryIndexes:     defineIndexes(t.LocalSecondaryIndexes),
		GlobalSecondaryIndexes:    defineIndexes(t.GlobalSecondaryIndexes),
		DeletionProtectionEnabled: t.DeletionProtectionEnabled,
		BillingMode:               t.BillingModeSummary.BillingMode,
		TableClass:                t.TableClassSummary.TableClass,
		Capacity:                  withoutZeroThroughput(t.Capacity),
	}

	// The description of a table that has always been provisioned does not name its billing mode.
	if d.ProvisionedThroughput != nil {
		d.BillingMode = cmp.Or(d.BillingMode, "PROVISIONED")
	}
	d.BillingMode = cmp.Or(d.BillingMode, "PAY_PER_REQUEST")

	for _, a := range t.AttributeDefinitions {
		if d.Uses(a.AttributeName) { // Some may belong to the omitted indexes.
			d.AttributeDefinitions = append(d.AttributeDefinitions, a)
		}
	}
	return d
}

func defineIndexes(described []dynamoIndex) (defined []table.IndexDefinition) {
	for _, ix := range described {
		if !ix.isDeleting() {
			defined = append(defined, table.IndexDefinition{
				IndexName:  ix.IndexName,
				KeySchema:  ix.KeySchema,
				Projection: ix.Projection,
				Capacity:   withoutZeroThroughput(ix.Capacity),
			})
		}
	}
	return defined
}

// withoutZeroThroughput removes the provisioned throughput of 0 that describes an on-demand table.
// UpdateTable rejects a table that has both.
func withoutZeroThroughput(c table.Capacity) table.Capacity {
	if p := c.ProvisionedThroughput; p != nil && *p == (table.ProvisionedThroughput{}) {
		c.ProvisionedThroughput = nil
	}
	return c
}

// pointers returns the places at which [attribute.toJSON] stores the values of key attributes.
func (t DynamoTable) pointers(names []string) (pointers []string) {
	for _, name := range names {
		pointer := jsontree.ChildPointer("", name)
		if t.isBinary(name) {
			pointer += "/base64" // An index ignores the enclosing object; see jsonBinary.
		}
		pointers = append(pointers, pointer)
	}
	return pointers
}

// noteIncompleteKeys adds a note to r for each index that omits the item only in DynamoDB. DynamoDB
// indexes an item if it has all attributes of the index's key, but a bucket needs only the first.
func (t DynamoTable) noteIncompleteKeys(r *Record, it item) {
	isMissing := func(name string) bool {
		_, ok := it[name]
		return !ok
	}

	for _, ix := range t.indexes() {
		if slices.IndexFunc(ix.KeySchema.all(), isMissing) > 0 {
			r.Note(Changed, "it lacks the sort key of an index, but a query without a range now returns it",
				ix.IndexName)
		}
	}
}
