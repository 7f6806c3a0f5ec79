package script

import (
	"math"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// The rewriter inserts calls of these globals. Their names are not identifiers, so a script cannot
// shadow them.
const (
	opConcat  = "(concat)"
	opSet     = "(set)"
	opTable   = "(table)"
	opKey     = "(key)"
	opClosure = "(closure)"
	opNumber  = "(number)"
)

var operators = map[string]function{
	opConcat: concat,
	opSet:    setField,
	opNumber: func(c call) int { return c.results(lua.LNumber(c.number(1))) },
	opTable: func(c call) int {
		t := c.CheckTable(1)
		items := max(0, c.integer(2))
		c.allocate(tableBytes + (items+c.GetTop())*slotBytes)
		for i := 3; i <= c.GetTop(); i++ {
			t.RawSetInt(items+i-2, c.Get(i))
		}
		return c.results(t)
	},
	opKey: func(c call) int {
		c.allocateEntry(new(lua.LTable), c.Get(1))
		return c.results(c.Get(1))
	},
	opClosure: func(c call) int {
		c.allocate((1 + len(c.CheckFunction(1).Upvalues)) * upvalueBytes)
		return c.results(c.Get(1))
	},
}

// concat implements a chain of .. operators, which associate to the right.
func concat(c call) int {
	for top := c.GetTop(); top > 1; top = c.GetTop() {
		first := top + 1
		for first > 1 && lua.LVCanConvToString(c.Get(first-1)) {
			first--
		}

		if first >= top {
			first = top - 1
			c.Replace(first, c.metamethod("__concat", "concatenate", c.Get(first), c.Get(top)))
		} else {
			var joined strings.Builder
			for i := first; i <= top; i++ {
				c.write(&joined, c.text(i))
			}
			c.Replace(first, lua.LString(joined.String()))
		}
		c.SetTop(first)
	}

	return c.GetTop()
}

// metamethod applies a binary operator that one of the operands defines in its metatable.
func (c call) metamethod(event, verb string, a, b lua.LValue) lua.LValue {
	for _, operand := range []lua.LValue{a, b} {
		if handler := c.GetMetaField(operand, event); handler != lua.LNil && operand.Type() == lua.LTTable {
			return c.invoke(handler, a, b)
		}
	}
	c.failf("attempt to %s a %s and a %s value", verb, a.Type(), b.Type())
	return nil
}

// setField implements target[key] = value.
func setField(c call) int {
	target, key, value := c.Get(1), c.Get(2), c.Get(3)
	for range lua.MaxTableGetLoop {
		handler := c.GetMetaField(target, "__newindex")
		switch t, isTable := target.(*lua.LTable); {
		case isTable && (handler == lua.LNil || t.RawGet(key) != lua.LNil):
			c.store(t, key, value)
			return 0
		case handler == lua.LNil:
			return c.failf("attempt to index a %s value", target.Type())
		case handler.Type() == lua.LTFunction:
			c.invoke(handler, target, key, value)
			return 0
		}
		target = handler
	}

	return c.failf("loop in settable")
}

// store sets an entry of a table without calling metamethods.
func (c call) store(t *lua.LTable, key, value lua.LValue) {
	if t.RawGet(key) == lua.LNil {
		c.allocateEntry(t, key)
	}
	c.RawSet(t, key, value)
}

// allocateEntry charges for adding a key to t.
func (r *run) allocateEntry(t *lua.LTable, key lua.LValue) {
	if n, ok := key.(lua.LNumber); ok && n >= 1 && n < lua.LNumber(lua.MaxArrayIndex) && n == lua.LNumber(int(n)) {
		r.allocate(max(1, int(n)-t.Len()) * slotBytes)
	} else {
		r.allocate(entryBytes)
	}
}

// stringArithmetic replaces the interpreter's conversion of strings to numbers, which uses Go's
// syntax.
var stringArithmetic = func() map[string]function {
	operators := map[string]func(a, b float64) float64{
		"__add": func(a, b float64) float64 { return a + b },
		"__sub": func(a, b float64) float64 { return a - b },
		"__mul": func(a, b float64) float64 { return a * b },
		"__div": func(a, b float64) float64 { return a / b },
		"__mod": func(a, b float64) float64 { return a - math.Floor(a/b)*b },
		"__pow": math.Pow,
	}

	events := map[string]function{"__unm": unary(func(a float64) float64 { return -a })}
	for event, apply := range operators {
		events[event] = func(c call) int {
			a, isNumberA := toNumber(c.Get(1))
			b, isNumberB := toNumber(c.Get(2))
			if isNumberA && isNumberB {
				return c.results(lua.LNumber(apply(a, b)))
			}
			return c.results(c.metamethod(event, "perform arithmetic on", c.Get(1), c.Get(2)))
		}
	}

	return events
}()
