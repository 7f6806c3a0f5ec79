// Package partiql parses the subset of PartiQL that DynamoDB supports, into the trees of package
// expression. It is pure, and its errors are of the type [*table.InvalidError].
package partiql

import (
	"slices"
	"strings"

	"starling/store/table"
	"starling/store/table/expression"
)

// MaxStatementBytes limits a statement.
const MaxStatementBytes = 8192

// A Verb is the kind of a statement.
type Verb string

// The verbs. Exists is a SELECT that serves as a condition of a transaction.
const (
	Select Verb = "SELECT"
	Insert Verb = "INSERT"
	Update Verb = "UPDATE"
	Delete Verb = "DELETE"
	Exists Verb = "EXISTS"
)

// A Statement is a parsed statement, whose parameters have been replaced by their values.
type Statement struct {
	Verb         Verb
	Table, Index string
	// Where is nil if the statement has no condition.
	Where *expression.Node

	// Columns is nil for SELECT *.
	Columns []expression.Path
	OrderBy []Order
	// Item is the value of an INSERT.
	Item    table.Item
	Update  expression.Update
	Returns expression.Returns
}

// An Order sorts the results by an attribute.
type Order struct {
	Name         string
	IsDescending bool
}

// Parse parses a statement. parameters holds the value of each question mark.
func Parse(text string, parameters []table.Value) (*Statement, error) {
	if text == "" || len(text) > MaxStatementBytes {
		return nil, table.Invalidf("The statement has %d bytes, but must have 1 to %d", len(text), MaxStatementBytes)
	}

	p := &parser{scanner: scanner{rest: text}, parameters: parameters}
	p.next()
	s := p.statement()

	if p.accept(";"); p.token != "" {
		p.failSyntax("the end")
	}
	if len(p.parameters) > 0 {
		p.fail(errParameters)
	}
	return s, p.err
}

var errParameters = table.Invalidf("Number of parameters in request and statement don't match.")

func (p *parser) statement() *Statement {
	s := &Statement{Verb: Verb(strings.ToUpper(p.token))}
	if !slices.Contains([]Verb{Select, Insert, Update, Delete, Exists}, s.Verb) {
		p.failSyntax("SELECT, INSERT, UPDATE, DELETE or EXISTS")
	}

	switch p.next(); s.Verb {
	case Select:
		p.selection(s)
	case Exists:
		p.expect("(")
		p.expect("SELECT")
		p.selection(s)
		p.expect(")")
	case Insert:
		p.insertion(s)
	case Update:
		p.tableOrIndex(s)
		s.Update = p.update()
		p.target(s)
	case Delete:
		p.expect("FROM")
		p.tableOrIndex(s)
		p.target(s)
	}
	return s
}

func (p *parser) tableOrIndex(s *Statement) {
	if s.Table = p.name(); p.accept(".") {
		s.Index = p.name()
	}
}

func (p *parser) selection(s *Statement) {
	for ok := !p.accept("*"); ok; ok = p.accept(",") {
		s.Columns = append(s.Columns, p.path())
	}

	p.expect("FROM")
	if p.tableOrIndex(s); p.accept("WHERE") {
		s.Where = p.condition()
	}
	if !p.accept("ORDER") {
		return
	}

	p.expect("BY")
	for ok := true; ok; ok = p.accept(",") {
		s.OrderBy = append(s.OrderBy, Order{p.name(), !p.accept("ASC") && p.accept("DESC")})
	}
}

func (p *parser) insertion(s *Statement) {
	p.expect("INTO")
	s.Table = p.name()
	p.expect("VALUE")

	v := p.literal()
	if s.Item = v.Map; v.Type != table.Map {
		p.failf("Unsupported operation: The value of an INSERT must be a map")
	}
}

// target parses the clauses that end an UPDATE or a DELETE.
func (p *parser) target(s *Statement) {
	if !p.accept("WHERE") {
		p.failf("Where clause does not contain a mandatory equality on all key attributes")
	}
	if s.Where = p.condition(); !p.accept("RETURNING") {
		return
	}

	s.Returns = map[string]expression.Returns{
		"ALL OLD": expression.ReturnsOld, "MODIFIED OLD": expression.ReturnsUpdatedOld,
		"ALL NEW": expression.ReturnsNew, "MODIFIED NEW": expression.ReturnsUpdatedNew,
	}[strings.ToUpper(p.next()+" "+p.next())]

	if p.expect("*"); s.Returns == "" || s.Verb == Delete && s.Returns != expression.ReturnsOld {
		p.failf("Invalid returning clause: An UPDATE takes ALL or MODIFIED, and OLD or NEW. A DELETE takes ALL OLD *")
	}
}

func (p *parser) update() expression.Update {
	var actions []expression.Action
	for {
		isSet := p.accept("SET")
		if !isSet && !p.accept("REMOVE") {
			break
		}

		for ok := true; ok; ok = p.accept(",") {
			a := expression.Action{Verb: expression.Remove, Path: p.path()}
			if isSet {
				p.expect("=")
				p.assignment(&a)
			}
			actions = append(actions, a)
		}
	}

	if actions == nil {
		p.failSyntax("SET or REMOVE")
	}
	if p.err != nil {
		return nil
	}

	u, err := expression.NewUpdate(actions)
	p.fail(err)
	return u
}

// assignment parses what follows the equals sign of a SET.
func (p *parser) assignment(a *expression.Action) {
	function := strings.ToLower(p.token)
	if function != "set_add" && function != "set_delete" || p.following() != "(" {
		a.Verb, a.Operand = expression.Set, p.sum()
		return
	}

	if a.Verb = expression.Add; function == "set_delete" {
		a.Verb = expression.Delete
	}

	p.next()
	p.expect("(")
	isOwnPath := slices.Equal(p.path(), a.Path)
	p.expect(",")
	a.Operand = p.literalOperand()

	if p.expect(")"); !isOwnPath || !a.Operand.Value.Type.IsSet() {
		p.failf("The function %s takes the attribute that it sets, and a set", function)
	}
}
