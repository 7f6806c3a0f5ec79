package expression

import (
	"bytes"
	"encoding/binary"
	"encoding/json/v2"
	"errors"

	"starling/store/table"
	"starling/store/varint"
)

// A Kind says what a [Change] does once its condition holds.
type Kind uint8

// The kinds. Their values are part of the wire format.
const (
	CheckItem Kind = iota
	PutItem
	UpdateItem
	DeleteItem
)

// Returns selects the attributes that a change returns, as the parameter ReturnValues does.
type Returns string

// The values of Returns. The empty value is like ReturnsNone.
const (
	ReturnsNone       Returns = "NONE"
	ReturnsOld        Returns = "ALL_OLD"
	ReturnsUpdatedOld Returns = "UPDATED_OLD"
	ReturnsNew        Returns = "ALL_NEW"
	ReturnsUpdatedNew Returns = "UPDATED_NEW"
)

// A Change is one write of an item, with all that an owner needs to evaluate it.
type Change struct {
	Kind      Kind  `json:",omitzero"`
	Condition *Node `json:",omitempty"`
	// Item is the JSON of the item to put, or of the key with which an update creates its item. An
	// update without it creates none.
	Item   []byte `json:"-"`
	Update Update `json:",omitempty"`
	// IndexKeys lists the key attributes of indexes that the update changes.
	IndexKeys []table.KeyAttribute `json:",omitempty"`

	Returns Returns `json:",omitempty"`
	// ReturnsFailed asks for the item on which the condition has failed, and ReportsItems for
	// [Outcome.Old] and [Outcome.New].
	ReturnsFailed, ReportsItems bool `json:",omitzero"`
}

// ReadsItem reports whether the result of c depends on the stored item.
func (c *Change) ReadsItem() bool {
	return c.Condition != nil || c.Kind == UpdateItem || c.ReturnsAttributes()
}

// ReturnsAttributes reports whether c returns any attributes if it succeeds.
func (c *Change) ReturnsAttributes() bool { return c.Returns != "" && c.Returns != ReturnsNone }

// encodedChange is the first line of an encoded change. The second is its Item.
type encodedChange struct {
	*Change
	Values []*table.Value `json:",omitempty"`
}

func (c *Change) visitNodes(visit func(*Node)) {
	for n := range c.Condition.All() {
		visit(n)
	}
	for _, a := range c.Update {
		for n := range a.Operand.All() {
			visit(n)
		}
	}
}

// LiteralBytes returns the size of the values in c's condition and update.
func (c *Change) LiteralBytes() (size int) {
	seen := map[*table.Value]bool{nil: true}
	c.visitNodes(func(n *Node) {
		if !seen[n.Value] {
			seen[n.Value] = true
			size += n.Value.Size()
		}
	})
	return size
}

// Encode returns the form in which c travels to an owner. It sets the Ref of each literal.
func (c *Change) Encode() []byte {
	e, refs := encodedChange{Change: c}, map[*table.Value]int{}
	c.visitNodes(func(n *Node) {
		if n.Value != nil && refs[n.Value] == 0 {
			e.Values = append(e.Values, n.Value)
			refs[n.Value] = len(e.Values)
		}
		n.Ref = refs[n.Value]
	})

	text, _ := json.Marshal(e, table.JSONOptions) // Every string is valid UTF-8.
	return append(append(text, '\n'), c.Item...)
}

// DecodeChange is the inverse of [Change.Encode]. The result shares its Item with b. A field or an
// operator of a later release is an error, because to ignore it would change the result.
func DecodeChange(b []byte) (*Change, error) {
	text, item, _ := bytes.Cut(b, []byte("\n"))
	e := encodedChange{Change: &Change{Item: item}}
	if err := json.Unmarshal(text, &e, table.JSONOptions, json.RejectUnknownMembers(true)); err != nil {
		return nil, err
	}
	if e.Change == nil {
		return nil, errMalformedChange
	}

	e.visitNodes(func(n *Node) {
		if n.Ref > 0 && n.Ref <= len(e.Values) {
			n.Value = e.Values[n.Ref-1]
		}
	})
	if !e.isWellFormed() {
		return nil, errMalformedChange
	}
	return e.Change, nil
}

// A Status says how a change has ended. The values are stored in the history of a register.
type Status uint8

// The statuses.
const (
	Applied Status = iota + 1
	// AppliedEarlier means that a retry has found its write, but not the attributes that it
	// returned. The outcome has the whole new item instead.
	AppliedEarlier
	ConditionFailed
	// Invalid means that the change does not suit the item.
	Invalid
)

// An Outcome is the result of a change.
type Outcome struct {
	Status Status
	// Text is the JSON of the returned attributes, or the message for the status Invalid.
	Text []byte
	// Old and New are the JSON of the item before and after the change, if it ReportsItems.
	Old, New []byte
}

// Append appends the encoding of o, in which Old and New take no space if both are empty.
func (o Outcome) Append(dst []byte) []byte {
	dst = append(binary.AppendUvarint(append(dst, byte(o.Status)), uint64(len(o.Text))), o.Text...)
	if len(o.Old)+len(o.New) == 0 {
		return dst
	}
	return append(append(binary.AppendUvarint(dst, uint64(len(o.Old))), o.Old...), o.New...)
}

// DecodeOutcome is the inverse of [Outcome.Append]. It returns the zero Outcome if b is empty or
// malformed.
func DecodeOutcome(b []byte) (o Outcome) {
	if len(b) == 0 {
		return o
	}

	r := varint.NewReader(b[1:])
	field := func() []byte { return r.Bytes(r.Length(1)) }
	if o.Status, o.Text = Status(b[0]), field(); len(r.Rest()) > 0 {
		o.Old = field()
		o.New = r.Rest()
	}

	if r.Err() != nil {
		return Outcome{}
	}
	return o
}

// Apply evaluates c on the JSON of an item, which is empty if the item does not exist. If the
// outcome's status is Applied, next is the item to store, in the same form.
func (c *Change) Apply(stored []byte) (next []byte, o Outcome, _ error) {
	var old table.Item
	if c.Condition != nil || c.Kind == UpdateItem {
		var err error
		if old, err = table.ParseItem(stored); err != nil {
			return nil, o, err
		}
	}

	if !c.Condition.Holds(old) {
		if o.Status = ConditionFailed; c.ReturnsFailed {
			o.Text = stored
		}
		return nil, o, nil
	}

	o.Status = Applied
	switch c.Kind {
	case CheckItem:
		next = stored
	case PutItem:
		next = c.Item
	case UpdateItem:
		updated, err := c.update(old)
		if invalid, ok := errors.AsType[*table.InvalidError](err); ok {
			return nil, Outcome{Status: Invalid, Text: []byte(invalid.Message)}, nil
		} else if err != nil {
			return nil, o, err
		}

		if o.Text = c.updatedAttributes(old, updated); updated != nil {
			next = updated.JSON()
		}
	}

	switch c.Returns {
	case ReturnsOld:
		o.Text = stored
	case ReturnsNew:
		o.Text = next
	}
	if c.ReportsItems {
		o.Old, o.New = stored, next
	}
	return next, o, nil
}

// update returns nil if the item neither exists nor is created.
func (c *Change) update(old table.Item) (updated table.Item, err error) {
	if old == nil {
		if old, err = table.ParseItem(c.Item); old == nil || err != nil {
			return nil, err
		}
	}
	if updated, err = c.Update.Apply(old); err != nil {
		return nil, err
	}
	return updated, table.Key{Attributes: c.IndexKeys}.Check(updated)
}

// updatedAttributes returns the JSON for UPDATED_OLD or UPDATED_NEW. It is nil for other values of
// c.Returns, or if there is no such attribute.
func (c *Change) updatedAttributes(old, updated table.Item) []byte {
	var selected table.Item
	switch c.Returns {
	case ReturnsUpdatedOld:
		selected = c.Update.Paths().Of(old)
	case ReturnsUpdatedNew:
		selected = c.Update.Paths().Of(updated)
	}

	if len(selected) == 0 {
		return nil
	}
	return selected.JSON()
}

// Attributes returns the JSON of the attributes that a change returns after it has been applied,
// which may be none. It returns false if they are no longer known.
func (c *Change) Attributes(o Outcome) (attributes []byte, isKnown bool) {
	switch {
	case !c.ReturnsAttributes():
		return nil, true
	case o.Status == Applied, o.Status == AppliedEarlier && c.Returns == ReturnsNew:
		return o.Text, true
	case o.Status == AppliedEarlier && c.Returns == ReturnsUpdatedNew:
		updated, err := table.ParseItem(o.Text)
		return c.updatedAttributes(nil, updated), err == nil
	}
	return nil, false
}
