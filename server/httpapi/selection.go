package httpapi

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"

	"starling/client"
	"starling/server/httpapi/internal/problem"
	"starling/store/document"
	"starling/store/object"
	"starling/store/strictjson"
)

// Queries, listings and scans can filter their documents, and return only some of their fields.
// Both options are the same JSON in the body of a query and in the parameters of the others.

// setFields parses a list of JSON Pointers.
func (p *listParams) setFields(text []byte) (err error) {
	var pointers []string
	if strictjson.Unmarshal(text, &pointers) != nil {
		return errors.New(`must be a JSON array of JSON Pointers, such as ["/title","/author/name"]`)
	}

	p.fields, err = document.ParseProjection(pointers)
	return err
}

var errWhere = errors.New(
	`must be a JSON array of conditions, each with a field, an operator and a value, such as [["/price","<",10]]`)

// setWhere parses a list of conditions.
func (p *listParams) setWhere(text []byte) error {
	var conditions [][]jsontext.Value
	if strictjson.Unmarshal(text, &conditions) != nil || conditions == nil {
		return errWhere
	}
	if len(conditions) > document.MaxConditions {
		return fmt.Errorf("there are %d conditions, but the limit is %d", len(conditions), document.MaxConditions)
	}

	for _, parts := range conditions {
		var field, operator string
		if len(parts) != 3 ||
			strictjson.Unmarshal(parts[0], &field) != nil || strictjson.Unmarshal(parts[1], &operator) != nil {
			return errWhere
		}

		value, err := document.ParseTerm(parts[2])
		if err != nil {
			return fmt.Errorf("the value %s %w", problem.Truncate(string(parts[2])), err)
		}

		pointer, err := document.ParsePointer(field)
		if err != nil {
			return err
		}

		condition, err := document.NewCondition(pointer, operator, value)
		if err != nil {
			return err
		}
		p.filter = append(p.filter, condition)
	}

	return nil
}

// checkSelection rejects options that contradict the chosen fields, and otherwise makes those imply
// values.
func (p *listParams) checkSelection(isTyped bool) *problem.Problem {
	switch {
	case p.fields == nil:
		return nil
	case p.hasValuesFlag && !p.values:
		return problem.BadParameter("values", "Chosen fields are values, so omit either fields or values.")
	case isTyped:
		return problem.BadParameter("typed",
			"The typed form exists to be written back, and chosen fields cannot be. Omit either fields or typed.")
	}

	p.values = true
	return nil
}

// readsValues reports whether the result depends on the values of the keys.
func (p *listParams) readsValues() bool { return p.values || len(p.filter) > 0 }

// newProjectedDocument returns the JSON representation of a key with chosen fields. It has neither
// a context nor dots, so a client cannot replace the whole document with it by mistake.
func newProjectedDocument(key string, live []object.Sibling, fields document.Projection) client.KeyDocument {
	projected := make([]object.Sibling, len(live))
	for i, s := range live {
		s.ContentType, s.Value = "application/json", fields.Apply(s.Value)
		projected[i] = s
	}

	doc := newKeyDocument(key, "", projected)
	if doc.SiblingDocument != nil {
		doc.Dot = ""
	}
	for i := range doc.Siblings {
		doc.Siblings[i].Dot = ""
	}
	return doc
}
