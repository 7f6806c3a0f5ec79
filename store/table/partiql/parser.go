package partiql

import (
	"slices"
	"strconv"
	"strings"

	"starling/store/table"
	"starling/store/table/expression"
)

// This file parses conditions, operands and literals.

type parser struct {
	scanner
	// parameters holds the values that no question mark has taken yet.
	parameters []table.Value
	depth      int
}

// maxNesting limits parentheses, calls and literals that enclose each other.
const maxNesting = 100

// nest counts a level of recursion until the result is called.
func (p *parser) nest() (leave func()) {
	if p.depth++; p.depth > maxNesting {
		p.failf("The statement is nested more than %d levels deep", maxNesting)
	}
	return func() { p.depth-- }
}

func (p *parser) apply(op expression.Op, args ...*expression.Node) *expression.Node {
	n := expression.Apply(op, args...)
	if p.err == nil {
		p.fail(n.Check())
	}
	return n
}

// joined parses the conditions that AND or OR joins.
func (p *parser) joined(op expression.Op, rule func() *expression.Node) *expression.Node {
	args := []*expression.Node{rule()}
	for p.accept(string(op)) {
		args = append(args, rule())
	}

	if len(args) == 1 {
		return args[0]
	}
	return p.apply(op, args...)
}

func (p *parser) condition() *expression.Node {
	return p.joined(expression.Or, func() *expression.Node { return p.joined(expression.And, p.negation) })
}

var predicates = []expression.Op{
	expression.BeginsWith, expression.Contains, expression.HasType, expression.Exists, expression.NotExists,
}

func (p *parser) negation() *expression.Node {
	defer p.nest()()

	switch function := expression.Op(strings.ToLower(p.token)); {
	case p.accept("NOT"):
		return p.apply(expression.Not, p.negation())
	case p.accept("("):
		defer p.expect(")")
		return p.condition()
	case slices.Contains(predicates, function) && p.following() == "(":
		p.next()
		return p.apply(function, p.list("(", ")", p.operand)...)
	}
	return p.comparison()
}

func (p *parser) comparison() *expression.Node {
	left := p.operand()
	if op := expression.Op(strings.Replace(p.token, "!=", "<>", 1)); slices.Contains(expression.Comparators, op) {
		p.next()
		return p.apply(op, left, p.operand())
	}

	var n *expression.Node
	isTest := p.accept("IS")
	isNegated := p.accept("NOT")

	switch {
	case isTest && p.accept("MISSING"):
		n = p.apply(expression.NotExists, left)
	case isTest && p.accept("NULL"):
		n = p.apply(expression.Equal, left, expression.Literal(null))
	case !isTest && p.accept("BETWEEN"):
		low := p.operand()
		p.expect("AND")
		n = p.apply(expression.Between, left, low, p.operand())
	case !isTest && p.accept("IN"):
		n = p.apply(expression.In, append([]*expression.Node{left}, p.choices()...)...)
	default:
		p.failSyntax("a comparison")
	}

	if isNegated {
		return p.apply(expression.Not, n)
	}
	return n
}

// choices parses the list of an IN.
func (p *parser) choices() []*expression.Node {
	if p.token == "(" {
		return p.list("(", ")", p.operand)
	}
	return p.list("[", "]", p.operand)
}

// each calls parse for every element of a list that may be empty.
func (p *parser) each(opener, closer string, parse func()) {
	defer p.nest()()

	p.expect(opener)
	for ok := p.token != closer; ok; ok = p.accept(",") {
		parse()
	}
	p.expect(closer)
}

func (p *parser) list(opener, closer string, rule func() *expression.Node) (nodes []*expression.Node) {
	p.each(opener, closer, func() { nodes = append(nodes, rule()) })
	return nodes
}

// operand parses an operand of a condition.
func (p *parser) operand() *expression.Node { return p.term(p.operand, expression.Size) }

// sum parses the value that a SET assigns.
func (p *parser) sum() *expression.Node {
	term := func() *expression.Node { return p.term(p.sum, expression.ListAppend, expression.IfNotExists) }

	n := term()
	for length := 1; p.token == "+" || p.token == "-"; length++ {
		if length == maxNesting {
			p.failf("A sum can have at most %d terms", maxNesting)
		}
		n = p.apply(expression.Op(p.next()), n, term())
	}
	return n
}

// term parses a path, a literal, or a call of one of the functions, whose arguments follow rule.
func (p *parser) term(rule func() *expression.Node, functions ...expression.Op) *expression.Node {
	switch word := strings.ToLower(p.token); {
	case p.isWord() && p.following() == "(":
		if !slices.Contains(functions, expression.Op(word)) {
			p.failf("Unsupported function in this place: %.64s", p.token)
		}
		p.next()
		return p.apply(expression.Op(word), p.list("(", ")", rule)...)
	case p.isQuoted('"'), p.isWord() && word != "true" && word != "false" && word != "null":
		return &expression.Node{Path: p.path()}
	}
	return p.literalOperand()
}

// literalOperand parses a literal that could be an attribute of an item. The owner of the item
// could not decode a deeper or larger one.
func (p *parser) literalOperand() *expression.Node {
	v := p.literal()
	if v.Type == table.Map || v.Type == table.List || v.Type.IsSet() {
		p.fail(table.Item{"v": v}.CheckLimits())
	}
	return expression.Literal(v)
}

func (p *parser) name() string {
	switch {
	case p.isQuoted('"') && p.token != `""`:
		return p.unquote()
	case !p.isWord():
		p.failSyntax("a name")
	}
	return p.next()
}

func (p *parser) path() expression.Path {
	path := expression.Attribute(p.name())
	for {
		switch {
		case len(path) > table.MaxDepth:
			p.failf("The path has more than %d levels", table.MaxDepth)
			return path
		case p.accept("."):
			path = append(path, expression.Step{Name: p.name()})
		case p.accept("["):
			path = append(path, p.subscript())
			p.expect("]")
		default:
			return path
		}
	}
}

func (p *parser) subscript() expression.Step {
	v := p.literal()
	index, err := strconv.ParseUint(v.Text, 10, 31)

	switch {
	case v.Type == table.String:
		p.fail(table.CheckAttributeName(v.Text))
		return expression.Step{Name: v.Text}
	case v.Type != table.Number || err != nil:
		p.failf("A subscript must be a name in single quotes, or an index that is not negative")
	}
	return expression.Step{Index: int(index), IsIndex: true}
}

var null = table.Value{Type: table.Null, Text: "true"}

func (p *parser) literal() (v table.Value) {
	switch word := strings.ToLower(p.token); {
	case p.accept("?"):
		if len(p.parameters) == 0 || !p.parameters[0].Exists() {
			p.fail(errParameters)
			return v
		}
		v, p.parameters = p.parameters[0], p.parameters[1:]
	case p.isQuoted('\''):
		v = table.Value{Type: table.String, Text: p.unquote()}
	case p.accept("true"), p.accept("false"):
		v = table.Value{Type: table.Bool, Text: word}
	case p.accept("null"):
		v = null
	case word == "[":
		v.Type = table.List
		p.each("[", "]", func() { v.List = append(v.List, p.literal()) })
	case word == "{":
		v = p.mapLiteral()
	case word == "<<":
		v = p.setLiteral()
	default:
		v = p.number()
	}
	return v
}

func (p *parser) number() table.Value {
	sign := ""
	if p.token == "-" || p.token == "+" {
		sign = p.next()
	}
	if !p.isNumber() {
		p.failSyntax("a value")
	}

	v, err := table.ParseNumber(sign + p.next())
	p.fail(err)
	return v
}

func (p *parser) mapLiteral() table.Value {
	v := table.Value{Type: table.Map, Map: table.Item{}}
	p.each("{", "}", func() {
		name := p.literal()
		if name.Type != table.String || v.Map[name.Text].Exists() {
			p.failf("The names in a map must be distinct strings in single quotes")
		}

		p.expect(":")
		v.Map[name.Text] = p.literal()
	})
	return v
}

func (p *parser) setLiteral() table.Value {
	memberType := table.String
	var members []string

	p.each("<<", ">>", func() {
		member := p.literal()
		if !member.Type.IsScalar() || members != nil && member.Type != memberType {
			p.failf("The members of a set must all be strings, all be numbers, or all be binary")
		}
		memberType, members = member.Type, append(members, member.Text)
	})

	v, err := table.NewSet(memberType+"S", members)
	p.fail(err)
	return v
}
