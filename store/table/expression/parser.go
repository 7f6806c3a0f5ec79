package expression

import (
	_ "embed" // the reserved words
	"slices"
	"strconv"
	"strings"

	"starling/store/table"
)

// Limits on an expression. Its length also bounds the depth of the parser's recursion.
const (
	maxExpressionBytes = 4 << 10
	maxOperators       = 300
	// maxNamesBytes limits the names that its placeholders stand for, counted once for each use.
	// An encoded [Change] spells out every use.
	maxNamesBytes = 256 << 10
)

// Limits on a [Scope].
const (
	maxPlaceholderBytes = 255
	maxScopeBytes       = 2 << 20
)

//go:embed reserved.txt
var reservedText string

// reservedWords lists the names that an expression must not spell out, in order.
var reservedWords = strings.Fields(reservedText)

// A Scope holds the placeholders that the expressions of one request share, and parses those.
type Scope struct {
	Names  map[string]string      `json:"ExpressionAttributeNames"`
	Values map[string]table.Value `json:"ExpressionAttributeValues"`

	// used has the placeholders that the expressions have used, and the literal for each value.
	used map[string]*table.Value
}

// CheckUsed returns an error if the scope has a placeholder that no expression has used, or is too
// large.
func (s *Scope) CheckUsed() error {
	size := table.Item(s.Values).Size()
	for placeholder, name := range s.Names {
		size += len(placeholder) + len(name)
	}
	if size > maxScopeBytes {
		return table.Invalidf("ExpressionAttributeNames and ExpressionAttributeValues have %d bytes together, "+
			"but the limit is %d", size, maxScopeBytes)
	}

	if err := checkUsed("ExpressionAttributeNames", "#", s.Names, s.used); err != nil {
		return err
	}
	return checkUsed("ExpressionAttributeValues", ":", s.Values, s.used)
}

func checkUsed[T any](parameter, prefix string, given map[string]T, used map[string]*table.Value) error {
	if given != nil && len(given) == 0 {
		return table.Invalidf("%s must not be empty", parameter)
	}

	var unused []string
	for placeholder := range given {
		if len(placeholder) > maxPlaceholderBytes {
			return table.Invalidf("%s contains invalid key: A placeholder can have at most %d bytes",
				parameter, maxPlaceholderBytes)
		}
		if _, isUsed := used[placeholder]; !isUsed || !strings.HasPrefix(placeholder, prefix) {
			unused = append(unused, placeholder)
		}
	}

	if slices.Sort(unused); len(unused) > 0 {
		return table.Invalidf("Value provided in %s unused in expressions: keys: {%.1000s}",
			parameter, strings.Join(unused, ", "))
	}
	return nil
}

// Condition parses the condition in the named parameter. It returns nil if text is nil.
func (s *Scope) Condition(parameter string, text *string) (*Node, error) {
	return parse(s, parameter, text, (*parser).condition)
}

// Update parses an UpdateExpression. It returns nil if text is nil.
func (s *Scope) Update(text *string) (Update, error) {
	return parse(s, "UpdateExpression", text, (*parser).update)
}

// Projection parses a ProjectionExpression. It returns nil if text is nil.
func (s *Scope) Projection(text *string) (Projection, error) {
	return parse(s, "ProjectionExpression", text, (*parser).projection)
}

func parse[T any](s *Scope, parameter string, text *string, rule func(*parser) T) (result T, _ error) {
	if text == nil {
		return result, nil
	}
	if s.used == nil {
		s.used = map[string]*table.Value{}
	}

	p := &parser{scanner: scanner{text: *text}, scope: s}
	switch p.next(); {
	case len(*text) > maxExpressionBytes:
		p.failf("Expression size has exceeded the maximum allowed size; expression size: %d", len(*text))
	case p.token() == "":
		p.failf("The expression can not be empty;")
	}

	parsed := rule(p)
	if p.token() != "" {
		p.failSyntax()
	}
	if p.fail(p.misuse); p.err != nil {
		return result, table.Invalidf("Invalid %s: %v", parameter, p.err)
	}
	return parsed, nil
}

type parser struct {
	scanner
	scope        *Scope
	isUpdate     bool
	numOperators int
	namesBytes   int
	// misuse is the first error other than a syntax error, which takes precedence.
	misuse error
	// enclosed is the last node that stood in parentheses.
	enclosed *Node
	// groupEnds holds the result of [findGroupEnds] once the parser has needed it.
	groupEnds map[int]int
}

func (p *parser) reject(err error) {
	if p.misuse == nil {
		p.misuse = err
	}
}

func (p *parser) rejectf(format string, args ...any) { p.reject(table.Invalidf(format, args...)) }

func (p *parser) apply(op Op, args ...*Node) *Node {
	n := Apply(op, args...)
	if p.numOperators++; p.numOperators > maxOperators {
		p.failf("The expression has too many operators; the limit is %d", maxOperators)
	}
	if p.err != nil || p.misuse != nil { // An operand may be incomplete.
		return n
	}

	p.reject(n.Check())
	isComparison := slices.Contains(Comparators, op) || op == Contains || op == BeginsWith
	if isComparison && len(args) == 2 && args[0].Path != nil && slices.Equal(args[0].Path, args[1].Path) {
		p.rejectf("The first operand must be distinct from the remaining operands for this operator or function; "+
			"operator: %s, first operand: %v", op, args[0].Path)
	}
	return n
}

func (p *parser) condition() *Node {
	n := p.conjunction()
	for p.accept("OR") {
		n = p.apply(Or, n, p.conjunction())
	}
	return n
}

func (p *parser) conjunction() *Node {
	n := p.negation()
	for p.accept("AND") {
		n = p.apply(And, n, p.negation())
	}
	return n
}

func (p *parser) negation() *Node {
	if p.accept("NOT") {
		return p.apply(Not, p.negation())
	}
	if p.token() == "(" && !p.enclosesOperand() {
		return p.parenthesized(p.condition)
	}
	return p.comparison()
}

// enclosesOperand reports whether a comparator follows the parentheses that begin here.
func (p *parser) enclosesOperand() bool {
	if p.groupEnds == nil {
		p.groupEnds = findGroupEnds(p.text)
	}

	groupEnd, isClosed := p.groupEnds[p.start]
	start, end := p.tokenAt(groupEnd)
	op := Op(strings.ToUpper(p.text[start:end]))
	return isClosed && (slices.Contains(Comparators, op) || op == Between || op == In)
}

// findGroupEnds maps the position of each opening parenthesis to the position after its closing
// one. A separate search for each parenthesis would take quadratic time.
func findGroupEnds(text string) map[int]int {
	ends := map[int]int{}
	var open []int
	for i, c := range text {
		if last := len(open) - 1; c == '(' {
			open = append(open, i)
		} else if c == ')' && last >= 0 {
			ends[open[last]], open = i+1, open[:last]
		}
	}
	return ends
}

func (p *parser) parenthesized(rule func() *Node) *Node {
	p.expect("(")
	n := rule()
	if p.expect(")"); n == p.enclosed {
		p.rejectf("The expression has redundant parentheses;")
	}
	p.enclosed = n
	return n
}

func isPredicate(op Op) bool { return arity[op] > 0 && op != Size && !isUpdateFunction(op) }

func isUpdateFunction(op Op) bool { return op == IfNotExists || op == ListAppend }

func (p *parser) comparison() *Node {
	left := p.term()

	switch op := Op(p.token()); {
	case slices.Contains(Comparators, op):
		p.next()
		return p.apply(op, p.asOperand(left), p.operand())
	case p.accept("BETWEEN"):
		low := p.operand()
		p.expect("AND")
		return p.apply(Between, p.asOperand(left), low, p.operand())
	case p.accept("IN"):
		return p.apply(In, append([]*Node{p.asOperand(left)}, p.operands()...)...)
	case left.Op == Size:
		p.rejectUse(Size)
	case !isPredicate(left.Op):
		p.failSyntax()
	}
	return left
}

func (p *parser) rejectUse(function Op) {
	p.rejectf("The function is not allowed to be used this way in an expression; function: %s", function)
}

func (p *parser) operand() *Node { return p.asOperand(p.term()) }

func (p *parser) asOperand(n *Node) *Node {
	if isPredicate(n.Op) {
		p.rejectUse(n.Op)
	}
	return n
}

// operands parses a list in parentheses.
func (p *parser) operands() (list []*Node) {
	p.expect("(")
	for ok := true; ok; ok = p.accept(",") {
		list = append(list, p.operand())
	}
	p.expect(")")
	return list
}

// term parses a value, a path or a call.
func (p *parser) term() *Node {
	switch token := p.token(); {
	case token == "(" && p.isUpdate:
		return p.parenthesized(p.sum)
	case token == "(":
		return p.parenthesized(p.operand)
	case len(token) > 1 && token[0] == ':':
		return p.value()
	case p.following() != "(" || !isName(token):
		return &Node{Path: p.path()}
	}

	function := Op(p.next())
	switch {
	case arity[function] == 0:
		p.failf("Invalid function name; function: %s", function)
	case p.isUpdate && !isUpdateFunction(function):
		p.rejectf("The function is not allowed in an update expression; function: %s", function)
	case !p.isUpdate && isUpdateFunction(function):
		p.rejectf("The function is not allowed in a condition expression; function: %s", function)
	}
	return p.apply(function, p.operands()...)
}

func (p *parser) value() *Node {
	if token := p.token(); len(token) < 2 || token[0] != ':' {
		p.failSyntax()
	}

	placeholder := p.next()
	if p.scope.used[placeholder] == nil {
		p.scope.used[placeholder] = new(p.scope.Values[placeholder])
	}

	v := p.scope.used[placeholder]
	if !v.Exists() {
		p.rejectf("An expression attribute value used in expression is not defined; attribute value: %s", placeholder)
	}
	return &Node{Value: v}
}

// isName reports whether token is an attribute's name that is spelled out.
func isName(token string) bool {
	return token != "" && isWordByte(token[0]) && token[0] > '9' && token[0] != '_'
}

func (p *parser) name() string {
	token := p.token()
	switch _, isReserved := slices.BinarySearch(reservedWords, strings.ToUpper(token)); {
	case len(token) > 1 && token[0] == '#':
		return p.substituteName(p.next())
	case !isName(token):
		p.failSyntax()
	case isReserved:
		p.rejectf("Attribute name is a reserved keyword; reserved keyword: %s", token)
	}
	return p.next()
}

// substituteName returns the name that a placeholder stands for.
func (p *parser) substituteName(placeholder string) string {
	name, isDefined := p.scope.Names[placeholder]
	p.scope.used[placeholder] = nil

	switch p.namesBytes += len(name); {
	case !isDefined:
		p.rejectf("An expression attribute name used in the document path is not defined; attribute name: %s",
			placeholder)
	case name == "":
		p.rejectf("ExpressionAttributeNames contains invalid value: Empty attribute name for key %s", placeholder)
	default:
		p.reject(table.CheckAttributeName(name))
	}

	if p.misuse == nil && p.namesBytes > maxNamesBytes {
		p.rejectf("The attribute names in the expression exceed %d bytes together", maxNamesBytes)
	}
	return name
}

func (p *parser) path() Path {
	path := Attribute(p.name())
	for {
		switch {
		case len(path) > table.MaxDepth:
			p.failf("The document path has too many nesting levels; nesting levels: %d", len(path))
			return path
		case p.accept("."):
			path = append(path, Step{Name: p.name()})
		case p.accept("["):
			index, err := strconv.ParseUint(p.token(), 10, 31)
			if err != nil {
				p.failSyntax()
			}
			p.next()
			p.expect("]")
			path = append(path, Step{Index: int(index), IsIndex: true})
		default:
			return path
		}
	}
}

func (p *parser) projection() Projection {
	var paths []Path
	for ok := true; ok; ok = p.accept(",") {
		paths = append(paths, p.path())
	}
	if p.err != nil || p.misuse != nil {
		return nil
	}

	projection, err := NewProjection(paths)
	p.reject(err)
	return projection
}

func (p *parser) update() Update {
	p.isUpdate = true

	var actions []Action
	for p.token() != "" {
		verb := Verb(strings.ToUpper(p.token()))
		if !slices.Contains([]Verb{Set, Remove, Add, Delete}, verb) {
			p.failSyntax()
		}
		if p.next(); slices.ContainsFunc(actions, func(a Action) bool { return a.Verb == verb }) {
			p.rejectf(`The "%s" section can only be used once in an update expression;`, verb)
		}

		for ok := true; ok; ok = p.accept(",") {
			actions = append(actions, p.action(verb))
		}
	}

	if p.err != nil || p.misuse != nil {
		return nil
	}

	u, err := NewUpdate(actions)
	p.reject(err)
	return u
}

func (p *parser) action(verb Verb) Action {
	a := Action{Verb: verb, Path: p.path()}
	switch verb {
	case Set:
		p.expect("=")
		a.Operand = p.sum()
	case Add, Delete:
		a.Operand = p.value()
	}
	return a
}

func (p *parser) sum() *Node {
	left := p.operand()
	if op := Op(p.token()); op == Plus || op == Minus {
		p.next()
		return p.apply(op, left, p.operand())
	}
	return left
}
