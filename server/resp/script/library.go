package script

import (
	"math"

	lua "github.com/yuin/gopher-lua"
)

// call is one call of a library function. Its arguments are numbered from 1.
type call struct {
	*lua.LState
	*run
}

// A function pushes its results and returns their number.
type function func(c call) int

func (f function) value() lua.LValue {
	return &lua.LFunction{
		IsG:       true,
		GFunction: func(state *lua.LState) int { return f(call{state, state.Context().(*run)}) },
	}
}

// All runs share these values. They are never modified after initialization.
var (
	globals         *lua.LUserData
	stringMetatable *lua.LTable
)

func init() {
	all := newLibrary(baseFunctions, operators)
	all.Metatable = newLibrary(map[string]function{"__index": runGlobal})
	globals = readOnly(all)
	mathLibrary := newLibrary(mathFunctions)
	redisLibrary := newLibrary(redisFunctions)
	stringLibrary := newLibrary(stringFunctions)
	mathLibrary.RawSetString("pi", lua.LNumber(math.Pi))
	mathLibrary.RawSetString("huge", lua.LNumber(math.Inf(1)))

	jsonLibrary := newLibrary(jsonFunctions)
	jsonLibrary.RawSetString("null", jsonNull)
	tableLibrary := newLibrary(tableFunctions)
	reportMissing(redisLibrary, "redis", "set_repl", "acl_check_cmd", "breakpoint", "debug")
	reportMissing(stringLibrary, "string", "gfind", "dump")
	reportMissing(tableLibrary, "table", "foreach", "foreachi")
	reportMissing(jsonLibrary, "cjson", "new", "encode_sparse_array", "encode_max_depth", "decode_max_depth",
		"encode_number_precision", "encode_keep_buffer", "encode_invalid_numbers", "decode_invalid_numbers")

	for name, value := range redisConstants {
		redisLibrary.RawSetString(name, value)
	}

	predefined := map[string]lua.LValue{
		"_G":       globals,
		"_VERSION": lua.LString("Lua 5.1"),
		"redis":    readOnly(redisLibrary),
		"server":   readOnly(redisLibrary),
		"math":     readOnly(mathLibrary),
		"string":   readOnly(stringLibrary),
		"cjson":    readOnly(jsonLibrary),
		"table":    readOnly(tableLibrary),
		"bit":      readOnly(newLibrary(bitFunctions)),
	}
	for name, value := range predefined {
		all.RawSetString(name, value)
	}

	stringMetatable = newLibrary(stringArithmetic)
	stringMetatable.RawSetString("__index", stringLibrary)
}

func newLibrary(groups ...map[string]function) *lua.LTable {
	t := &lua.LTable{Metatable: lua.LNil}
	for _, functions := range groups {
		for name, f := range functions {
			t.RawSetString(name, f.value())
		}
	}
	return t
}

// reportMissing adds functions that Redis has to a library. Calling one aborts the run with a
// [MissingError].
func reportMissing(library *lua.LTable, libraryName string, names ...string) {
	for _, name := range names {
		library.RawSetString(name, function(func(c call) int {
			c.abort(MissingError(libraryName + "." + name))
			return 0
		}).value())
	}
}

// readOnly returns a proxy for t. The proxy is not a table, so functions such as rawset reject it.
func readOnly(t *lua.LTable) *lua.LUserData {
	meta := newLibrary(map[string]function{
		"__newindex": func(c call) int { return c.failf("Attempt to modify a readonly table") },
	})
	meta.RawSetString("__index", t)
	return &lua.LUserData{Metatable: meta}
}

// runGlobal returns a global variable that is not shared between runs.
func runGlobal(c call) int {
	switch name := c.text(2); name {
	case "KEYS":
		return c.results(c.keys)
	case "ARGV":
		return c.results(c.args)
	case "cmsgpack", "struct", "coroutine", "loadstring", "load", "getfenv", "setfenv", "collectgarbage", "gcinfo":
		c.abort(MissingError(name))
	}

	return c.failf("Script attempted to access nonexistent global variable '%.64s'", c.text(2))
}

func (c call) results(values ...lua.LValue) int {
	for _, v := range values {
		c.Push(v)
	}
	return len(values)
}

// failf throws an error that the script can catch. It does not return.
func (c call) failf(format string, args ...any) int {
	c.RaiseError(format, args...)
	return 0
}

func (c call) argsFrom(first int) (args []lua.LValue) {
	for i := first; i <= c.GetTop(); i++ {
		args = append(args, c.Get(i))
	}
	return args
}

// invoke calls fn and returns its first result.
func (c call) invoke(fn lua.LValue, args ...lua.LValue) lua.LValue {
	c.step(1)
	c.Push(fn)
	c.LState.Call(c.results(args...), 1)
	result := c.Get(-1)
	c.Pop(1)
	return result
}

// text returns an argument that must be a string or a number.
func (c call) text(i int) string {
	s, ok := toString(c.Get(i))
	if !ok {
		c.failf("bad argument #%d (string expected, got %s)", i, c.Get(i).Type())
	}
	return s
}

// number returns an argument that must be a number or a numeric string.
func (c call) number(i int) float64 {
	n, ok := toNumber(c.Get(i))
	if !ok {
		c.failf("bad argument #%d (number expected, got %s)", i, c.Get(i).Type())
	}
	return n
}

// integer is like number, but truncates the result to ±2^29, so that sums of positions cannot
// overflow.
func (c call) integer(i int) int { return int(max(-1<<29, min(toInteger(c.number(i)), 1<<29))) }

func (c call) integerOr(i, fallback int) int {
	if c.Get(i) == lua.LNil {
		return fallback
	}
	return c.integer(i)
}

// field returns v[name] without calling metamethods, or nil if v is not a table.
func field(v lua.LValue, name string) lua.LValue {
	if t, ok := v.(*lua.LTable); ok {
		return t.RawGetString(name)
	}
	return lua.LNil
}

func stringField(v lua.LValue, name string) (string, bool) {
	s, ok := field(v, name).(lua.LString)
	return string(s), ok
}
