package dynamodb

import (
	"slices"

	"starling/store/table"
)

// This file computes the capacity units that DynamoDB would charge. They limit nothing here.

// The sizes that one unit pays for.
const readUnitBytes, writeUnitBytes = 4 << 10, 1 << 10

// A capacityRequest is the part of a request that asks for its consumed capacity.
type capacityRequest struct{ ReturnConsumedCapacity string }

// begin checks the parameter, and applies it to the call.
func (r capacityRequest) begin(c *call, v *constraints) {
	enum(v, "returnConsumedCapacity", r.ReturnConsumedCapacity, "INDEXES", "TOTAL", "NONE")
	c.capacity.listsIndexes = r.ReturnConsumedCapacity == "INDEXES"
	c.capacity.isWanted = c.capacity.listsIndexes || r.ReturnConsumedCapacity == "TOTAL"
}

// capacity adds up the units of a call.
type capacity struct {
	isWanted, listsIndexes bool
	// A transaction pays twice, and also reports its units by their kind.
	isTransaction bool
	byTable       []*consumedCapacity
}

type consumedCapacity struct {
	TableName string
	units
	Table                  *units            `json:",omitempty"`
	LocalSecondaryIndexes  map[string]*units `json:",omitempty"`
	GlobalSecondaryIndexes map[string]*units `json:",omitempty"`
}

type units struct {
	CapacityUnits                         float64
	ReadCapacityUnits, WriteCapacityUnits float64 `json:",omitzero"`
}

// only returns the capacity of a call on one table, or nil.
func (c *capacity) only() *consumedCapacity {
	if len(c.byTable) == 0 {
		return nil
	}
	return c.byTable[0]
}

// add charges n units to a table or, unless it is nil, to one of its indexes.
func (c *capacity) add(t *target, ix *table.Index, n float64, isWrite bool) {
	i := slices.IndexFunc(c.byTable, func(other *consumedCapacity) bool { return other.TableName == t.Name })
	if i < 0 {
		i, c.byTable = len(c.byTable), append(c.byTable, &consumedCapacity{TableName: t.Name})
	}

	charged := []*units{&c.byTable[i].units}
	if c.listsIndexes {
		charged = append(charged, c.byTable[i].partFor(ix))
	}

	for _, u := range charged {
		switch u.CapacityUnits += n; {
		case c.isTransaction && isWrite:
			u.CapacityUnits, u.WriteCapacityUnits = u.CapacityUnits+n, u.WriteCapacityUnits+2*n
		case c.isTransaction:
			u.CapacityUnits, u.ReadCapacityUnits = u.CapacityUnits+n, u.ReadCapacityUnits+2*n
		}
	}
}

func (c *consumedCapacity) partFor(ix *table.Index) *units {
	if c.Table == nil {
		c.Table = &units{}
	}
	if ix == nil {
		return c.Table
	}

	byName := &c.GlobalSecondaryIndexes
	if ix.IsLocal {
		byName = &c.LocalSecondaryIndexes
	}
	if *byName == nil {
		*byName = map[string]*units{}
	}
	if (*byName)[ix.Name] == nil {
		(*byName)[ix.Name] = &units{}
	}
	return (*byName)[ix.Name]
}

// unitsFor rounds up. Even an absent item costs one unit.
func unitsFor(bytes, unitBytes int) float64 { return float64(max(1, (bytes+unitBytes-1)/unitBytes)) }

// addRead charges a read of the given size. An eventually consistent read costs half.
func (c *capacity) addRead(t *target, ix *table.Index, bytes int, isConsistent bool) {
	if n := unitsFor(bytes, readUnitBytes); c.isWanted && isConsistent {
		c.add(t, ix, n, false)
	} else if c.isWanted {
		c.add(t, ix, n/2, false)
	}
}

// addWrite charges the write that has replaced old with next, either of which may be nil.
func (c *capacity) addWrite(t *target, old, next table.Item) {
	c.add(t, nil, unitsFor(max(old.Size(), next.Size()), writeUnitBytes), true)

	for i := range t.Schema.Indexes {
		ix := &t.Schema.Indexes[i]
		var entries []table.Item
		for _, item := range []table.Item{old, next} {
			if ix.Key.Covers(item) {
				entries = append(entries, ix.Project(item))
			}
		}

		// An entry that keeps its key is written once, and only if it changes.
		if names := t.KeyNames(ix); len(entries) == 2 && old.Select(names...).Equal(next.Select(names...)) {
			if !entries[0].Equal(entries[1]) {
				c.add(t, ix, unitsFor(max(entries[0].Size(), entries[1].Size()), writeUnitBytes), true)
			}
			continue
		}

		for _, entry := range entries {
			c.add(t, ix, unitsFor(entry.Size(), writeUnitBytes), true)
		}
	}
}
