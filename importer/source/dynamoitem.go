package source

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"time"

	"starling/store/table"
)

// This file converts a dump of DynamoDB to the items of a table.

// beginTable emits the record that describes the table, and returns the converter for its items.
// first is the first item of the dump, or nil.
func (dd DynamoDB) beginTable(first item, emit func(Record) error) (itemConverter, error) {
	d := dd.Table.definition()
	if d.KeySchema == nil {
		if err := dd.inferKey(d, first); err != nil {
			return nil, err
		}
	}

	d.TimeToLiveAttribute = dd.TTLAttribute
	definition, err := d.Encode()
	if err != nil {
		return nil, fmt.Errorf("the definition of the table is not valid: %w", err)
	}
	schema, err := table.NewSchema(definition)
	if err != nil {
		return nil, err
	}

	head := Record{Bucket: dd.bucket()}
	head.Bucket.PartitionDelimiter, head.Bucket.Table = table.Delimiter, definition
	dd.Table.noteOmissions(&head)
	return func(it item) (Record, error) { return dd.itemRecord(head.Bucket, schema, it) }, emit(head)
}

// inferKey gives d the key that dd.Key names, with the types that the first item has.
func (dd DynamoDB) inferKey(d *table.Definition, first item) error {
	if first == nil {
		return errors.New("the dump has no item that shows the types of the key: pass --description")
	}

	keyType := table.Hash
	for _, name := range dd.Key {
		v, _ := first[name].toValue() // An invalid number has no type.
		if !v.Type.IsScalar() {
			return missingKeyError(name)
		}

		d.AttributeDefinitions = append(d.AttributeDefinitions,
			table.AttributeDefinition{AttributeName: name, AttributeType: v.Type})
		d.KeySchema = append(d.KeySchema, table.KeyElement{AttributeName: name, KeyType: keyType})
		keyType = table.Range
	}
	return nil
}

// itemRecord does not check the keys of the indexes. An item that is older than an index can have
// other types in those attributes. The table keeps such an item, and the index omits it.
func (dd DynamoDB) itemRecord(b Bucket, schema *table.Schema, it item) (r Record, err error) {
	v, invalid := attribute{M: it}.toValue()
	if r.Key, err = schema.KeyOfItem(v.Map); err != nil {
		return r, fmt.Errorf("an item does not have the table's key: check --key or --description: %w",
			errors.Join(err, invalid))
	}

	r.Bucket = b
	switch invalid, expires := cmp.Or(invalid, v.Map.CheckLimits()), dd.expiry(it); {
	case invalid != nil:
		r.Drop(LeftOut, "the item is not valid in DynamoDB", invalid.Error())
	case !expires.IsZero() && !expires.After(time.Now()):
		// The table would soon delete the item, and a verification would then find it missing.
		r.Drop(Skipped, Expired, "")
	default: // The key has no expiry of its own, because the application can change the attribute.
		r.Values = []Value{{Data: v.Map.JSON(), ContentType: "application/json"}}
	}
	return r, nil
}

// toValue returns the attribute as a table holds it. With an error, a map still has its valid
// attributes.
func (a attribute) toValue() (v table.Value, err error) {
	switch {
	case a.S != nil:
		return table.Value{Type: table.String, Text: *a.S}, nil
	case a.N != "":
		return table.ParseNumber(string(a.N))
	case a.B != nil:
		return table.Value{Type: table.Binary, Text: string(a.B)}, nil
	case a.BOOL != nil:
		return table.Value{Type: table.Bool, Text: strconv.FormatBool(*a.BOOL)}, nil
	case a.NULL != nil:
		return table.Value{Type: table.Null, Text: "true"}, nil
	case a.SS != nil:
		return table.NewSet(table.StringSet, a.SS)
	case a.NS != nil:
		for _, n := range a.NS {
			member, err := table.ParseNumber(string(n))
			if err != nil {
				return table.Value{}, err
			}
			v.Set = append(v.Set, member.Text)
		}
		return table.NewSet(table.NumberSet, v.Set)
	case a.BS != nil:
		for _, b := range a.BS {
			v.Set = append(v.Set, string(b))
		}
		return table.NewSet(table.BinarySet, v.Set)
	case a.L != nil:
		v.Type = table.List
		for _, inner := range a.L {
			element, invalid := inner.toValue()
			v.List, err = append(v.List, element), cmp.Or(err, invalid)
		}
	case a.M != nil:
		v.Type, v.Map = table.Map, make(table.Item, len(a.M))
		for name, inner := range a.M {
			element, invalid := inner.toValue()
			v.Map[name], err = element, cmp.Or(err, invalid)
		}
	default:
		err = errors.New("an attribute has an unknown type")
	}
	return v, err
}
