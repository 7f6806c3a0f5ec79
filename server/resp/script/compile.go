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
	// maxFields limits the fields of all table constructors, because compiling them takes quadratic time.
	maxFields = 4096
	// maxFolds limits the sum of the nesting depths of all arithmetic operators, because the compiler
	// folds the constants in an operand again for each operator that encloses it.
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

// Compile compiles a script. It first calls hold with the number of bytes that compilation needs, and
// returns any error from hold unchanged. Other errors describe a syntax error or an exceeded limit.
func Compile(source string, hold func(bytes int) error) (_ *Script, err error) {
	switch {
	case len(source) > MaxSourceBytes:
		return nil, fmt.Errorf("the script is %d bytes long; the limit is %d", len(source), MaxSourceBytes)
	case strings.HasPrefix(source, "#!"):
		return nil, ErrFlags
	}
	functions := 1 + min(strings.Count(source, "function"), maxFunctions)
	if err := hold(len(source)*compilerBytesPerByte + functions*compilerBytesPerFunction); err != nil {
		return nil, err
	}
	defer func() { // The rewriter reports errors by panicking, as parts of the compiler do.
		if v := recover(); v != nil {
			err = fmt.Errorf("%s: %v", chunkName, v)
		}
	}()
	tree, err := parse.Parse(strings.NewReader(source), chunkName)
	if err != nil {
		return nil, err
	}
	proto, err := lua.Compile(new(rewriter).block(tree), chunkName)
	if err != nil {
		return nil, err
	}
	return &Script{Source: source, SHA: Digest(source), Bytes: 2*len(source) + shrink(proto), proto: proto}, nil
}

// shrink frees the spare capacity of a compiled function, and returns an estimate of its size in bytes.
func shrink(p *lua.FunctionProto) int {
	p.Code, p.DbgSourcePositions, p.DbgCalls, p.DbgLocals = slices.Clone(p.Code), slices.Clone(p.DbgSourcePositions), nil, nil
	size := 2048 + 12*len(p.Code) + 80*len(p.Constants) + 16*len(p.DbgUpvalues)
	for _, inner := range p.FunctionPrototypes {
		size += shrink(inner)
	}
	return size
}

// rewriter replaces the operations that allocate with calls of the functions in operators.go.
type rewriter struct {
	depth, functions, fields, breaks int
	arithmeticDepth, folds           int
}

func (w *rewriter) descend() (ascend func()) {
	if w.depth++; w.depth > maxNesting {
		panic(fmt.Sprintf("blocks and expressions are nested more than %d deep", maxNesting))
	}
	return func() { w.depth-- }
}

func (w *rewriter) block(stmts []ast.Stmt) (rewritten []ast.Stmt) {
	defer w.descend()()
	for _, s := range stmts {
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
			target = at(s, &ast.AttrGetExpr{Object: s.Name.Receiver, Key: at(s, &ast.StringExpr{Value: s.Name.Method})})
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
		s.Condition, s.Stmts = w.expression(s.Condition), w.loopBody(s, s.Stmts)
	case *ast.IfStmt:
		s.Condition, s.Then, s.Else = w.expression(s.Condition), w.block(s.Then), w.block(s.Else)
	case *ast.NumberForStmt:
		for _, bound := range []*ast.Expr{&s.Init, &s.Limit, &s.Step} {
			if *bound != nil {
				*bound = callOperator(s, opNumber, w.expression(*bound))
			}
		}
		s.Stmts = w.loopBody(s, s.Stmts)
	case *ast.GenericForStmt:
		// The compiler leaves stale values in the loop's state if it gets fewer than three expressions.
		names := []string{"(iterator)", "(state)", "(control)"}
		first := at(s, &ast.LocalAssignStmt{Names: names, Exprs: w.list(s.Exprs)})
		s.Exprs, s.Stmts = []ast.Expr{variable(s, names[0]), variable(s, names[1]), variable(s, names[2])}, w.loopBody(s, s.Stmts)
		return at(s, &ast.DoBlockStmt{Stmts: []ast.Stmt{first, s}})
	case *ast.BreakStmt:
		w.breaks++
	default:
		panic(fmt.Sprintf("line %d: Lua 5.1 has no goto or labels", s.Line()))
	}
	return s
}

// loopBody rewrites the body of a loop, and starts it with a new variable. The compiler would misdirect
// the jump back to the start if the first instruction were also a jump. In addition, a break closes the
// upvalues of inner blocks only if the body itself has a captured variable.
func (w *rewriter) loopBody(loop ast.Stmt, body []ast.Stmt) []ast.Stmt {
	before, names := *w, []string{"(loop)"}
	start := []ast.Stmt{&ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{&ast.TrueExpr{}}}}
	if body = w.block(body); w.functions > before.functions && w.breaks > before.breaks {
		closure := &ast.FunctionExpr{ParList: &ast.ParList{}, Stmts: []ast.Stmt{&ast.ReturnStmt{Exprs: []ast.Expr{variable(loop, names[0])}}}}
		start = append(start, &ast.LocalAssignStmt{Names: names, Exprs: []ast.Expr{w.expression(closure)}})
	}
	return append(start, body...)
}

// assignment evaluates all operands into new local variables before it assigns any of them. gopher-lua
// would otherwise compile "a, b = b, a" and "v = f() and x" incorrectly.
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
		}
	}
	operands.Exprs = w.list(append(operands.Exprs, values...))
	stmts := []ast.Stmt{operands}
	for _, target := range targets {
		if field, ok := target.(*ast.AttrGetExpr); ok {
			stmts = append(stmts, at(s, &ast.FuncCallStmt{Expr: callOperator(s, opSet, field.Object, field.Key, newLocal())}))
		} else {
			stmts = append(stmts, at(s, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: []ast.Expr{newLocal()}}))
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
	case *ast.NumberExpr: // The compiler would read 010 as an octal number.
		n, ok := parseNumber(e.Value)
		if !ok {
			panic(fmt.Sprintf("line %d: malformed number %.32s", e.Line(), e.Value))
		}
		e.Value = strconv.FormatFloat(n, 'e', -1, 64)
	case *ast.StringConcatOpExpr:
		operands := []ast.Expr{e.Lhs, e.Rhs}
		for rest, ok := e.Rhs.(*ast.StringConcatOpExpr); ok; rest, ok = rest.Rhs.(*ast.StringConcatOpExpr) {
			operands = append(operands[:len(operands)-1], rest.Lhs, rest.Rhs)
		}
		return callOperator(e, opConcat, w.list(operands)...)
	case *ast.TableExpr:
		return w.table(e)
	case *ast.FunctionExpr:
		if w.functions++; w.functions > maxFunctions {
			panic(fmt.Sprintf("the script defines more than %d functions", maxFunctions))
		}
		e.Stmts = w.block(e.Stmts)
		return callOperator(e, opClosure, e)
	case *ast.FuncCallExpr:
		e.Func, e.Receiver, e.Args = w.expression(e.Func), w.expression(e.Receiver), w.list(e.Args)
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
	if w.folds += w.arithmeticDepth; w.folds > maxFolds {
		panic("the script's arithmetic expressions are too long; split them with local variables")
	}
	for _, operand := range operands {
		*operand = w.expression(*operand)
	}
	w.arithmeticDepth--
}

// table rewrites a table constructor. The compiler stores list items in groups of lua.FieldsPerFlush, and
// overwrites a full group if a named field or a call follows it. Later items therefore get explicit
// keys, and opTable appends the last item, which may expand to any number of values.
func (w *rewriter) table(e *ast.TableExpr) ast.Expr {
	if w.fields += len(e.Fields); w.fields > maxFields {
		panic(fmt.Sprintf("the script's table constructors have more than %d fields", maxFields))
	}
	var last []ast.Expr
	if n := len(e.Fields); n > 0 && e.Fields[n-1].Key == nil {
		e.Fields, last = e.Fields[:n-1], []ast.Expr{w.expression(e.Fields[n-1].Value)}
	}
	items := 0
	itemCount := func() ast.Expr { return at(e, &ast.NumberExpr{Value: strconv.Itoa(items)}) }
	for _, f := range e.Fields {
		if f.Value = firstValue(w.expression(f.Value)); f.Key != nil {
			f.Key = callOperator(e, opKey, w.expression(f.Key))
		} else if items++; items >= lua.FieldsPerFlush {
			f.Key = itemCount()
		}
	}
	return at(e, &ast.FuncCallExpr{Func: variable(e, opTable), Args: append([]ast.Expr{e, itemCount()}, last...), AdjustRet: true})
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
