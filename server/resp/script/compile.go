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
func (w *rewriter) search(n int) {
	w.searches += n * (w.depth + w.locals + w.constants)
	if w.searches > maxSearches {
		panic(limitError("%d steps of compilation; use fewer variables and constants", maxSearches))
	}
}

// addConstant counts a literal or an identifier, which is a constant if it names a global variable.
func (w *rewriter) addConstant(name string) {
	if !w.names[name] {
		w.names[name] = true
		w.constants++
	}
}

// declare adds n variables to the scope, and returns a function that restores the previous scope.
func (w *rewriter) declare(n int) (restore func()) {
	before := w.locals
	w.locals += n
	return func() { w.locals = before }
}

func (w *rewriter) descend() (ascend func()) {
	w.depth++
	if w.depth > maxNesting {
		panic(limitError("%d nested blocks and expressions", maxNesting))
	}
	w.search(1)
	return func() { w.depth-- }
}

func (w *rewriter) block(stmts []ast.Stmt) (rewritten []ast.Stmt) {
	defer w.descend()()
	defer w.declare(0)()

	for _, s := range stmts {
		w.search(1)
		if local, ok := s.(*ast.LocalAssignStmt); ok {
			w.locals += len(local.Names)
		}

		// A "local function" can refer to itself. The parser sets the last line only for that form.
		if local, ok := s.(*ast.LocalAssignStmt); ok && local.LastLine() != 0 {
			rewritten = append(rewritten, at(s, &ast.LocalAssignStmt{Names: local.Names}))
			s = at(s, &ast.AssignStmt{Lhs: []ast.Expr{variable(s, local.Names[0])}, Rhs: local.Exprs})
		}
		rewritten = append(rewritten, w.statement(s))
	}

	return rewritten
}

func (w *rewriter) statement(s ast.Stmt) ast.Stmt {
	switch s := s.(type) {
	case *ast.AssignStmt:
		return w.assignment(s, s.Lhs, s.Rhs)
	case *ast.FuncDefStmt:
		target := s.Name.Func
		if target == nil {
			target = at(s, &ast.AttrGetExpr{
				Object: s.Name.Receiver,
				Key:    at(s, &ast.StringExpr{Value: s.Name.Method}),
			})
			s.Func.ParList.Names = slices.Insert(s.Func.ParList.Names, 0, "self")
		}
		return w.assignment(s, []ast.Expr{target}, []ast.Expr{s.Func})
	case *ast.LocalAssignStmt:
		w.list(s.Exprs)
	case *ast.ReturnStmt:
		w.list(s.Exprs)
	case *ast.FuncCallStmt:
		s.Expr = w.expression(s.Expr)
	case *ast.DoBlockStmt:
		s.Stmts = w.block(s.Stmts)
	case *ast.WhileStmt: // The condition moves into the body, because it may start with a jump; see loopBody.
		body := at(s, &ast.IfStmt{Condition: s.Condition, Then: s.Stmts, Else: []ast.Stmt{&ast.BreakStmt{}}})
		s.Condition, s.Stmts = &ast.TrueExpr{}, w.loopBody(s, []ast.Stmt{body})
	case *ast.RepeatStmt:
		for _, inner := range s.Stmts { // The variables of the body are in scope in the condition.
			if local, ok := inner.(*ast.LocalAssignStmt); ok {
				defer w.declare(len(local.Names))()
			}
		}
		s.Condition, s.Stmts = w.expression(s.Condition), w.loopBody(s, s.Stmts)
	case *ast.IfStmt:
		s.Condition = w.expression(s.Condition)
		s.Then = w.block(s.Then)
		s.Else = w.block(s.Else)
	case *ast.NumberForStmt:
		for _, bound := range []*ast.Expr{&s.Init, &s.Limit, &s.Step} {
			if *bound != nil {
				*bound = callOperator(s, opNumber, w.expression(*bound))
			}
		}
		s.Stmts = w.loopBody(s, s.Stmts)
	case *ast.GenericForStmt:
		defer w.declare(len(s.Names))()
		// The compiler leaves stale values in the loop's state if it gets fewer than three
		// expressions.
		names := []string{"(iterator)", "(state)", "(control)"}
		first := at(s, &ast.LocalAssignStmt{Names: names, Exprs: w.list(s.Exprs)})
		s.Exprs, s.Stmts = []ast.Expr{
			variable(s, names[0]), variable(s, names[1]), variable(s, names[2]),
		}, w.loopBody(s, s.Stmts)
		return at(s, &ast.DoBlockStmt{Stmts: []ast.Stmt{first, s}})
	case *ast.BreakStmt:
		w.breaks++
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
func (w *rewriter) loopBody(loop ast.Stmt, body []ast.Stmt) []ast.Stmt {
	defer w.declare(loopVariables)()
	before := *w
	names := []string{"(loop)"}
	start := []ast.Stmt{&ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{&ast.TrueExpr{}}}}
	body = w.block(body)

	if w.functions > before.functions && w.breaks > before.breaks {
		closure := &ast.FunctionExpr{
			ParList: &ast.ParList{},
			Stmts:   []ast.Stmt{&ast.ReturnStmt{Exprs: []ast.Expr{variable(loop, names[0])}}},
		}
		start = append(start, &ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{w.expression(closure)}})
	}
	return append(start, body...)
}

// assignment evaluates all operands into new local variables before it assigns any of them.
// gopher-lua would otherwise compile "a, b = b, a" and "v = f() and x" incorrectly.
func (w *rewriter) assignment(s ast.Stmt, targets, values []ast.Expr) ast.Stmt {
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
			w.expression(target)
		}
	}

	operands.Exprs = w.list(append(operands.Exprs, values...))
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
func (w *rewriter) list(exprs []ast.Expr) []ast.Expr {
	for i, e := range exprs {
		exprs[i] = w.expression(e)
	}
	return exprs
}

func (w *rewriter) expression(e ast.Expr) ast.Expr {
	defer w.descend()()
	switch e := e.(type) {
	case *ast.IdentExpr:
		w.addConstant(e.Value)
	case *ast.StringExpr:
		w.addConstant(e.Value)
	case *ast.NumberExpr: // The compiler would read 010 as an octal number.
		n, ok := parseNumber(e.Value)
		if !ok {
			panic(fmt.Sprintf("line %d: malformed number %.32s", e.Line(), e.Value))
		}
		e.Value = strconv.FormatFloat(n, 'e', -1, 64)
		w.addConstant("#" + e.Value)
	case *ast.StringConcatOpExpr:
		operands := []ast.Expr{e.Lhs, e.Rhs}
		for rest, ok := e.Rhs.(*ast.StringConcatOpExpr); ok; rest, ok = rest.Rhs.(*ast.StringConcatOpExpr) {
			operands = append(operands[:len(operands)-1], rest.Lhs, rest.Rhs)
		}
		return callOperator(e, opConcat, w.list(operands)...)
	case *ast.TableExpr:
		return w.table(e)
	case *ast.FunctionExpr:
		w.functions++
		if w.functions > maxFunctions {
			panic(limitError("%d functions", maxFunctions))
		}
		w.search(w.locals) // The function may capture each variable in scope.
		defer w.declare(len(e.ParList.Names))()
		e.Stmts = w.block(e.Stmts)
		return callOperator(e, opClosure, e)
	case *ast.FuncCallExpr:
		w.addConstant(e.Method)
		e.Func = w.expression(e.Func)
		e.Receiver = w.expression(e.Receiver)
		e.Args = w.list(e.Args)
	case *ast.AttrGetExpr:
		e.Object, e.Key = w.expression(e.Object), w.expression(e.Key)
	case *ast.LogicalOpExpr:
		e.Lhs, e.Rhs = w.expression(e.Lhs), w.expression(e.Rhs)
	case *ast.RelationalOpExpr:
		e.Lhs, e.Rhs = w.expression(e.Lhs), w.expression(e.Rhs)
	case *ast.ArithmeticOpExpr:
		w.arithmetic(&e.Lhs, &e.Rhs)
	case *ast.UnaryMinusOpExpr:
		w.arithmetic(&e.Expr)
	case *ast.UnaryNotOpExpr:
		e.Expr = w.expression(e.Expr)
	case *ast.UnaryLenOpExpr:
		e.Expr = w.expression(e.Expr)
	}

	return e
}

// arithmetic rewrites the operands of an arithmetic operator in place.
func (w *rewriter) arithmetic(operands ...*ast.Expr) {
	w.arithmeticDepth++
	w.constants++ // The result may be folded into a new constant.
	w.folds += w.arithmeticDepth
	if w.folds > maxFolds {
		panic(LimitError("nested arithmetic operators; split long expressions with local variables"))
	}

	for _, operand := range operands {
		*operand = w.expression(*operand)
	}
	w.arithmeticDepth--
}

// table rewrites a table constructor. The compiler stores list items in groups of
// lua.FieldsPerFlush, and overwrites a full group if a named field or a call follows it. Later
// items therefore get explicit keys, and opTable appends the last item, which may expand to any
// number of values.
func (w *rewriter) table(e *ast.TableExpr) ast.Expr {
	var last []ast.Expr
	if n := len(e.Fields); n > 0 && e.Fields[n-1].Key == nil {
		last = []ast.Expr{w.expression(e.Fields[n-1].Value)}
		e.Fields = e.Fields[:n-1]
	}

	items := 0
	itemCount := func() ast.Expr { return w.expression(at(e, &ast.NumberExpr{Value: strconv.Itoa(items)})) }
	for _, f := range e.Fields {
		f.Value = firstValue(w.expression(f.Value))
		if f.Key != nil {
			f.Key = callOperator(e, opKey, w.expression(f.Key))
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
