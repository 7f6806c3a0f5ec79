package script

import (
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

const (
	// MaxSourceBytes limits the size of a script.
	MaxSourceBytes = 64 << 10
	// maxNesting limits the depth of the syntax tree, because the compiler is recursive.
	maxNesting = 400
	// maxSearches limits the comparisons with which the compiler looks up variables and constants;
	// see [rewriter.search].
	maxSearches = 8 << 20
	// maxFolds limits the sum of the nesting depths of all arithmetic operators, because the
	// compiler folds the constants in an operand again for each operator that encloses it.
	maxFolds = 16 << 10
	// maxFunctions limits the functions of a script, because the compiler allocates
	// compilerBytesPerFunction for even the smallest one.
	maxFunctions             = 200
	compilerBytesPerFunction = 20 << 10
	// compilerBytesPerByte estimates the size of the syntax tree for each byte of dense source.
	compilerBytesPerByte = 256
	// chunkName is the file name in error messages, as in Redis.
	chunkName = "user_script"
)

// ErrFlags is the error of [Compile] for a script that starts with "#!".
var ErrFlags = errors.New("script flags are not supported; remove the #! line, and use EVAL_RO instead of no-writes")

// A Script is a compiled script. It is immutable, and may be run concurrently.
type Script struct {
	// Source is the script's text, and SHA is its [Digest].
	Source, SHA string
	// Bytes estimates the memory that the Script occupies.
	Bytes int
	proto *lua.FunctionProto
}

// Digest returns the name by which clients refer to a script: its SHA-1 in lower-case hexadecimal.
func Digest(source string) string {
	sum := sha1.Sum([]byte(source))
	return hex.EncodeToString(sum[:])
}

// Compile compiles a script. It first calls hold with the number of bytes that compilation needs,
// and returns any error from hold unchanged. Any other error is a [LimitError], [ErrFlags] or a
// syntax error.
//
// The compiler cannot be interrupted, so its work is bounded in advance. Parsing and rewriting are
// linear in the size of the source. Code generation is linear too, except that it searches lists of
// variables and constants, and folds constants repeatedly. The rewriter counts both, and rejects an
// expensive script.
func Compile(source string, hold func(bytes int) error) (_ *Script, err error) {
	switch {
	case len(source) > MaxSourceBytes:
		return nil, limitError("%d bytes of source", MaxSourceBytes)
	case strings.HasPrefix(source, "#!"):
		return nil, ErrFlags
	}

	functions := 1 + min(strings.Count(source, "function"), maxFunctions)
	if err := hold(len(source)*compilerBytesPerByte + functions*compilerBytesPerFunction); err != nil {
		return nil, err
	}

	defer func() { // The rewriter reports errors by panicking, as parts of the compiler do.
		switch v := recover().(type) {
		case nil:
		case LimitError:
			err = v
		default:
			err = fmt.Errorf("%s: %v", chunkName, v)
		}
	}()

	tree, err := parse.Parse(strings.NewReader(source), chunkName)
	if err != nil {
		return nil, err
	}

	proto, err := lua.Compile((&rewriter{names: map[string]bool{}}).block(tree), chunkName)
	if err != nil {
		return nil, err
	}
	return &Script{Source: source, SHA: Digest(source), Bytes: 2*len(source) + shrink(proto), proto: proto}, nil
}

// shrink frees the spare capacity of a compiled function, and returns an estimate of its size in
// bytes.
func shrink(p *lua.FunctionProto) int {
	p.Code = slices.Clone(p.Code)
	p.DbgSourcePositions = slices.Clone(p.DbgSourcePositions)
	p.DbgCalls = nil
	p.DbgLocals = nil

	size := 2048 + 12*len(p.Code) + 80*len(p.Constants) + 16*len(p.DbgUpvalues)
	for _, inner := range p.FunctionPrototypes {
		size += shrink(inner)
	}
	return size
}

// rewriter replaces the operations that allocate with calls of the functions in operators.go.
type rewriter struct {
	depth, functions, breaks int
	arithmeticDepth, folds   int
	// locals is the number of variables in scope in this function and its enclosing functions.
	// constants is at least the number of constants of any one function. names holds the literals
	// and identifiers among them.
	locals, constants, searches int
	names                       map[string]bool
}

// search counts the worst case of n lookups, each of which visits all enclosing blocks, all
// variables in scope and all constants. Each node of the syntax tree causes only a few lookups.
func (r *rewriter) search(n int) {
	r.searches += n * (r.depth + r.locals + r.constants)
	if r.searches > maxSearches {
		panic(limitError("%d steps of compilation; use fewer variables and constants", maxSearches))
	}
}

// addConstant counts a literal or an identifier, which is a constant if it names a global variable.
func (r *rewriter) addConstant(name string) {
	if !r.names[name] {
		r.names[name] = true
		r.constants++
	}
}

// declare adds n variables to the scope, and returns a function that restores the previous scope.
func (r *rewriter) declare(n int) (restore func()) {
	before := r.locals
	r.locals += n
	return func() { r.locals = before }
}

func (r *rewriter) descend() (ascend func()) {
	r.depth++
	if r.depth > maxNesting {
		panic(limitError("%d nested blocks and expressions", maxNesting))
	}
	r.search(1)
	return func() { r.depth-- }
}

func (r *rewriter) block(stmts []ast.Stmt) (rewritten []ast.Stmt) {
	defer r.descend()()
	defer r.declare(0)()

	for _, s := range stmts {
		r.search(1)
		if local, ok := s.(*ast.LocalAssignStmt); ok {
			r.locals += len(local.Names)
		}

		// A "local function" can refer to itself. The parser sets the last line only for that form.
		if local, ok := s.(*ast.LocalAssignStmt); ok && local.LastLine() != 0 {
			rewritten = append(rewritten, at(s, &ast.LocalAssignStmt{Names: local.Names}))
			s = at(s, &ast.AssignStmt{Lhs: []ast.Expr{variable(s, local.Names[0])}, Rhs: local.Exprs})
		}
		rewritten = append(rewritten, r.statement(s))
	}

	return rewritten
}

func (r *rewriter) statement(s ast.Stmt) ast.Stmt {
	switch s := s.(type) {
	case *ast.AssignStmt:
		return r.assignment(s, s.Lhs, s.Rhs)
	case *ast.FuncDefStmt:
		target := s.Name.Func
		if target == nil {
			target = at(s, &ast.AttrGetExpr{
				Object: s.Name.Receiver,
				Key:    at(s, &ast.StringExpr{Value: s.Name.Method}),
			})
			s.Func.ParList.Names = slices.Insert(s.Func.ParList.Names, 0, "self")
		}
		return r.assignment(s, []ast.Expr{target}, []ast.Expr{s.Func})
	case *ast.LocalAssignStmt:
		r.list(s.Exprs)
	case *ast.ReturnStmt:
		r.list(s.Exprs)
	case *ast.FuncCallStmt:
		s.Expr = r.expression(s.Expr)
	case *ast.DoBlockStmt:
		s.Stmts = r.block(s.Stmts)
	case *ast.WhileStmt: // The condition moves into the body, because it may start with a jump; see loopBody.
		body := at(s, &ast.IfStmt{Condition: s.Condition, Then: s.Stmts, Else: []ast.Stmt{&ast.BreakStmt{}}})
		s.Condition, s.Stmts = &ast.TrueExpr{}, r.loopBody(s, []ast.Stmt{body})
	case *ast.RepeatStmt:
		for _, inner := range s.Stmts { // The variables of the body are in scope in the condition.
			if local, ok := inner.(*ast.LocalAssignStmt); ok {
				defer r.declare(len(local.Names))()
			}
		}
		s.Condition, s.Stmts = r.expression(s.Condition), r.loopBody(s, s.Stmts)
	case *ast.IfStmt:
		s.Condition = r.expression(s.Condition)
		s.Then = r.block(s.Then)
		s.Else = r.block(s.Else)
	case *ast.NumberForStmt:
		for _, bound := range []*ast.Expr{&s.Init, &s.Limit, &s.Step} {
			if *bound != nil {
				*bound = callOperator(s, opNumber, r.expression(*bound))
			}
		}
		s.Stmts = r.loopBody(s, s.Stmts)
	case *ast.GenericForStmt:
		defer r.declare(len(s.Names))()
		// The compiler leaves stale values in the loop's state if it gets fewer than three
		// expressions.
		names := []string{"(iterator)", "(state)", "(control)"}
		first := at(s, &ast.LocalAssignStmt{Names: names, Exprs: r.list(s.Exprs)})
		s.Exprs, s.Stmts = []ast.Expr{
			variable(s, names[0]), variable(s, names[1]), variable(s, names[2]),
		}, r.loopBody(s, s.Stmts)
		return at(s, &ast.DoBlockStmt{Stmts: []ast.Stmt{first, s}})
	case *ast.BreakStmt:
		r.breaks++
	default:
		panic(fmt.Sprintf("line %d: Lua 5.1 has no goto or labels", s.Line()))
	}

	return s
}

// loopVariables is the most variables that the rewriter and the compiler add to a loop.
const loopVariables = 8

// loopBody rewrites the body of a loop, and starts it with a new variable. The compiler would
// misdirect the jump back to the start if the first instruction were also a jump. In addition, a
// break closes the upvalues of inner blocks only if the body itself has a captured variable.
func (r *rewriter) loopBody(loop ast.Stmt, body []ast.Stmt) []ast.Stmt {
	defer r.declare(loopVariables)()
	before := *r
	names := []string{"(loop)"}
	start := []ast.Stmt{&ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{&ast.TrueExpr{}}}}
	body = r.block(body)

	if r.functions > before.functions && r.breaks > before.breaks {
		closure := &ast.FunctionExpr{
			ParList: &ast.ParList{},
			Stmts:   []ast.Stmt{&ast.ReturnStmt{Exprs: []ast.Expr{variable(loop, names[0])}}},
		}
		start = append(start, &ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{r.expression(closure)}})
	}
	return append(start, body...)
}

// assignment evaluates all operands into new local variables before it assigns any of them.
// gopher-lua would otherwise compile "a, b = b, a" and "v = f() and x" incorrectly.
func (r *rewriter) assignment(s ast.Stmt, targets, values []ast.Expr) ast.Stmt {
	operands := at(s, &ast.LocalAssignStmt{})
	newLocal := func() ast.Expr {
		name := fmt.Sprintf("(%d)", len(operands.Names))
		operands.Names = append(operands.Names, name)
		return variable(s, name)
	}

	for _, target := range targets {
		if field, ok := target.(*ast.AttrGetExpr); ok {
			operands.Exprs = append(operands.Exprs, field.Object, field.Key)
			field.Object, field.Key = newLocal(), newLocal()
		} else {
			r.expression(target)
		}
	}

	operands.Exprs = r.list(append(operands.Exprs, values...))
	stmts := []ast.Stmt{operands}
	for _, target := range targets {
		if field, ok := target.(*ast.AttrGetExpr); ok {
			stmts = append(stmts, at(s, &ast.FuncCallStmt{
				Expr: callOperator(s, opSet, field.Object, field.Key, newLocal()),
			}))
		} else {
			stmts = append(stmts, at(s, &ast.AssignStmt{
				Lhs: []ast.Expr{target},
				Rhs: []ast.Expr{newLocal()},
			}))
		}
	}

	slices.Reverse(stmts[1:]) // Lua assigns from right to left.
	return at(s, &ast.DoBlockStmt{Stmts: stmts})
}

// list rewrites expressions in place, and returns them.
func (r *rewriter) list(exprs []ast.Expr) []ast.Expr {
	for i, e := range exprs {
		exprs[i] = r.expression(e)
	}
	return exprs
}

func (r *rewriter) expression(e ast.Expr) ast.Expr {
	defer r.descend()()
	switch e := e.(type) {
	case *ast.IdentExpr:
		r.addConstant(e.Value)
	case *ast.StringExpr:
		r.addConstant(e.Value)
	case *ast.NumberExpr: // The compiler would read 010 as an octal number.
		n, ok := parseNumber(e.Value)
		if !ok {
			panic(fmt.Sprintf("line %d: malformed number %.32s", e.Line(), e.Value))
		}
		e.Value = strconv.FormatFloat(n, 'e', -1, 64)
		r.addConstant("#" + e.Value)
	case *ast.StringConcatOpExpr:
		operands := []ast.Expr{e.Lhs, e.Rhs}
		for rest, ok := e.Rhs.(*ast.StringConcatOpExpr); ok; rest, ok = rest.Rhs.(*ast.StringConcatOpExpr) {
			operands = append(operands[:len(operands)-1], rest.Lhs, rest.Rhs)
		}
		return callOperator(e, opConcat, r.list(operands)...)
	case *ast.TableExpr:
		return r.table(e)
	case *ast.FunctionExpr:
		r.functions++
		if r.functions > maxFunctions {
			panic(limitError("%d functions", maxFunctions))
		}
		r.search(r.locals) // The function may capture each variable in scope.
		defer r.declare(len(e.ParList.Names))()
		e.Stmts = r.block(e.Stmts)
		return callOperator(e, opClosure, e)
	case *ast.FuncCallExpr:
		r.addConstant(e.Method)
		e.Func = r.expression(e.Func)
		e.Receiver = r.expression(e.Receiver)
		e.Args = r.list(e.Args)
	case *ast.AttrGetExpr:
		e.Object, e.Key = r.expression(e.Object), r.expression(e.Key)
	case *ast.LogicalOpExpr:
		e.Lhs, e.Rhs = r.expression(e.Lhs), r.expression(e.Rhs)
	case *ast.RelationalOpExpr:
		e.Lhs, e.Rhs = r.expression(e.Lhs), r.expression(e.Rhs)
	case *ast.ArithmeticOpExpr:
		r.arithmetic(&e.Lhs, &e.Rhs)
	case *ast.UnaryMinusOpExpr:
		r.arithmetic(&e.Expr)
	case *ast.UnaryNotOpExpr:
		e.Expr = r.expression(e.Expr)
	case *ast.UnaryLenOpExpr:
		e.Expr = r.expression(e.Expr)
	}

	return e
}

// arithmetic rewrites the operands of an arithmetic operator in place.
func (r *rewriter) arithmetic(operands ...*ast.Expr) {
	r.arithmeticDepth++
	r.constants++ // The result may be folded into a new constant.
	r.folds += r.arithmeticDepth
	if r.folds > maxFolds {
		panic(LimitError("nested arithmetic operators; split long expressions with local variables"))
	}

	for _, operand := range operands {
		*operand = r.expression(*operand)
	}
	r.arithmeticDepth--
}

// table rewrites a table constructor. The compiler stores list items in groups of
// lua.FieldsPerFlush, and overwrites a full group if a named field or a call follows it. Later
// items therefore get explicit keys, and opTable appends the last item, which may expand to any
// number of values.
func (r *rewriter) table(e *ast.TableExpr) ast.Expr {
	var last []ast.Expr
	if n := len(e.Fields); n > 0 && e.Fields[n-1].Key == nil {
		last = []ast.Expr{r.expression(e.Fields[n-1].Value)}
		e.Fields = e.Fields[:n-1]
	}

	items := 0
	itemCount := func() ast.Expr { return r.expression(at(e, &ast.NumberExpr{Value: strconv.Itoa(items)})) }
	for _, f := range e.Fields {
		f.Value = firstValue(r.expression(f.Value))
		if f.Key != nil {
			f.Key = callOperator(e, opKey, r.expression(f.Key))
		} else if items++; items >= lua.FieldsPerFlush {
			f.Key = itemCount()
		}
	}

	return at(e, &ast.FuncCallExpr{
		Func:      variable(e, opTable),
		Args:      append([]ast.Expr{e, itemCount()}, last...),
		AdjustRet: true,
	})
}

// callOperator returns a call that passes exactly one value for each argument, and has one result.
func callOperator(origin ast.PositionHolder, name string, args ...ast.Expr) ast.Expr {
	firstValue(args[len(args)-1])
	return at(origin, &ast.FuncCallExpr{Func: variable(origin, name), Args: args, AdjustRet: true})
}

// firstValue modifies e as if it were in parentheses, and returns it.
func firstValue(e ast.Expr) ast.Expr {
	switch e := e.(type) {
	case *ast.FuncCallExpr:
		e.AdjustRet = true
	case *ast.Comma3Expr:
		e.AdjustRet = true
	}
	return e
}

func variable(origin ast.PositionHolder, name string) ast.Expr {
	return at(origin, &ast.IdentExpr{Value: name})
}

// at gives a new node the line of origin, for error messages.
func at[T ast.PositionHolder](origin ast.PositionHolder, node T) T {
	node.SetLine(origin.Line())
	return node
}
