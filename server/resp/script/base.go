package script

import (
	"sort"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var baseFunctions = map[string]function{
	"assert": assert, "error": throw, "pcall": pcall, "xpcall": xpcall, "select": selectArgs, "unpack": unpack,
	"tonumber": tonumber, "tostring": tostring, "next": next,
	"getmetatable": getmetatable, "setmetatable": setmetatable,
	"type":     func(c call) int { return c.results(lua.LString(typeName(c.CheckAny(1)))) },
	"pairs":    func(c call) int { return c.results(pairsIterator, c.iterable(), lua.LNil) },
	"ipairs":   func(c call) int { return c.results(ipairsIterator, c.iterable(), lua.LNumber(0)) },
	"rawequal": func(c call) int { return c.results(lua.LBool(c.CheckAny(1) == c.CheckAny(2))) },
	"rawget":   func(c call) int { return c.results(c.CheckTable(1).RawGet(c.CheckAny(2))) },
	"rawset": func(c call) int {
		c.store(c.CheckTable(1), c.CheckAny(2), c.CheckAny(3))
		return c.results(c.Get(1))
	},
}

var pairsIterator, ipairsIterator = function(next).value(), function(nextIndex).value()

// iterable returns the first argument as a table. Redis could also iterate over a library.
func (c call) iterable() *lua.LTable {
	if proxy, ok := c.Get(1).(*lua.LUserData); ok && proxy != jsonNull {
		c.abort(MissingError("iteration over a library"))
	}
	return c.CheckTable(1)
}

func next(c call) int {
	key, value := c.iterable().Next(c.Get(2))
	if key == lua.LNil {
		return c.results(key)
	}
	return c.results(key, value)
}

func nextIndex(c call) int {
	i := lua.LNumber(c.integer(2) + 1)
	if value := c.CheckTable(1).RawGet(i); value != lua.LNil {
		return c.results(i, value)
	}
	return 0
}

func assert(c call) int {
	switch {
	case lua.LVAsBool(c.CheckAny(1)):
		return c.GetTop()
	case c.Get(2) == lua.LNil:
		return c.failf("assertion failed!")
	}
	return c.failf("%s", c.text(2))
}

func throw(c call) int {
	value := c.Get(1)
	if text, ok := toString(value); ok && c.integerOr(2, 1) > 0 {
		if position := c.Where(c.integerOr(2, 1)); strings.HasPrefix(position, chunkName) {
			text = position + " " + text
		}
		value = lua.LString(text)
	}

	c.Error(value, 0)
	return 0
}

func pcall(c call) int {
	results, thrown := c.protectedCall(c.CheckAny(1), c.argsFrom(2)...)
	if thrown == nil {
		return c.results(lua.LTrue) + c.results(results...)
	}
	if text, ok := stringField(thrown, "err"); ok { // Redis unwraps the errors of commands.
		thrown = lua.LString(text)
	}
	return c.results(lua.LFalse, thrown)
}

func xpcall(c call) int {
	handler := c.CheckAny(2)
	results, thrown := c.protectedCall(c.Get(1))
	if thrown == nil {
		return c.results(lua.LTrue) + c.results(results...)
	}
	if results, thrown = c.protectedCall(handler, thrown); thrown != nil {
		return c.results(lua.LFalse, lua.LString("error in error handling"))
	}

	return c.results(lua.LFalse, append(results, lua.LNil)[0])
}

func selectArgs(c call) int {
	count := c.GetTop() - 1
	if c.Get(1) == lua.LString("#") {
		return c.results(lua.LNumber(count))
	}

	first := fromStart(c.integer(1), count)
	if first < 1 {
		return c.failf("bad argument #1 to 'select' (index out of range)")
	}
	return max(0, count-first+1)
}

func unpack(c call) int {
	t := c.CheckTable(1)
	first, last := c.integerOr(2, 1), c.integerOr(3, t.Len())
	c.reserveStack(last - first + 1)
	for i := first; i <= last; i++ {
		c.Push(t.RawGet(lua.LNumber(i)))
	}
	return max(0, last-first+1)
}

// reserveStack charges for n results.
func (r *run) reserveStack(n int) {
	if n > maxStackSlots {
		r.exceed("%d values on the stack", maxStackSlots)
	}
	r.step(max(0, n))
}

func tonumber(c call) int {
	n, ok := toNumber(c.CheckAny(1))
	if base := c.integerOr(2, 10); base != 10 {
		if base < 2 || base > 36 {
			return c.failf("bad argument #2 to 'tonumber' (base out of range)")
		}

		digits := strings.Trim(c.text(1), whitespace)
		if base == 16 {
			digits = strings.TrimPrefix(strings.TrimPrefix(digits, "0x"), "0X")
		}

		parsed, err := strconv.ParseUint(digits, base, 64)
		n = float64(parsed)
		ok = err == nil
	}

	if !ok {
		return c.results(lua.LNil)
	}
	return c.results(lua.LNumber(n))
}

func tostring(c call) int {
	if handler := c.GetMetaField(c.CheckAny(1), "__tostring"); handler != lua.LNil {
		return c.results(c.invoke(handler, c.Get(1)))
	}
	return c.results(lua.LString(describe(c.Get(1))))
}

// describe converts any value to a string. It does not reveal addresses.
func describe(v lua.LValue) string {
	if s, ok := toString(v); ok {
		return s
	}
	if v == lua.LNil || v.Type() == lua.LTBool {
		return v.String()
	}
	return typeName(v) + ": 0x0"
}

func typeName(v lua.LValue) string {
	if v.Type() == lua.LTUserData && v != jsonNull { // See readOnly.
		return "table"
	}
	return v.Type().String()
}

func getmetatable(c call) int {
	if c.CheckAny(1).Type() != lua.LTTable { // The metatables of other types are shared between runs.
		return c.results(lua.LNil)
	}
	return c.results(c.GetMetatable(c.Get(1)))
}

func setmetatable(c call) int {
	t := c.CheckTable(1)
	if field(t.Metatable, "__metatable") != lua.LNil {
		return c.failf("cannot change a protected metatable")
	}
	c.SetMetatable(t, c.CheckAny(2))
	return c.results(t)
}

var tableFunctions = map[string]function{
	"concat": tableConcat, "insert": tableInsert, "remove": tableRemove, "sort": tableSort, "maxn": tableMaxIndex,
	"getn": func(c call) int { return c.results(lua.LNumber(c.CheckTable(1).Len())) },
}

func tableConcat(c call) int {
	t := c.CheckTable(1)
	separator := ""
	if c.Get(2) != lua.LNil {
		separator = c.text(2)
	}

	var joined strings.Builder
	for i, last := c.integerOr(3, 1), c.integerOr(4, t.Len()); i <= last; i++ {
		c.step(1)
		item, ok := toString(t.RawGet(lua.LNumber(i)))
		if !ok {
			return c.failf("invalid value at index %d in table for 'concat'", i)
		}
		c.write(&joined, item)
		if i < last {
			c.write(&joined, separator)
		}
	}

	return c.results(lua.LString(joined.String()))
}

func tableInsert(c call) int {
	t := c.CheckTable(1)
	position := t.Len() + 1
	if c.GetTop() == 3 {
		position = c.integer(2)
	} else if c.GetTop() != 2 {
		return c.failf("wrong number of arguments to 'insert'")
	}

	for i := t.Len(); i >= position; i-- {
		c.step(1)
		c.store(t, lua.LNumber(i+1), t.RawGet(lua.LNumber(i)))
	}

	c.store(t, lua.LNumber(position), c.Get(-1))
	return 0
}

func tableRemove(c call) int {
	t := c.CheckTable(1)
	if position := c.integerOr(2, t.Len()); 1 <= position && position <= t.Len() {
		return c.results(t.Remove(position))
	}
	return 0
}

func tableSort(c call) int {
	t := c.CheckTable(1)
	less := c.Get(2)
	c.allocate(t.Len() * slotBytes)

	items := make([]lua.LValue, t.Len())
	for i := range items {
		items[i] = t.RawGetInt(i + 1)
	}

	sort.SliceStable(items, func(i, j int) bool {
		if less != lua.LNil {
			return lua.LVAsBool(c.invoke(less, items[i], items[j]))
		}
		c.step(1)
		return c.LessThan(items[i], items[j])
	})

	for i, item := range items {
		t.RawSetInt(i+1, item)
	}

	return 0
}

func tableMaxIndex(c call) int {
	var highest lua.LNumber
	c.CheckTable(1).ForEach(func(key, _ lua.LValue) {
		c.step(1)
		if n, ok := key.(lua.LNumber); ok {
			highest = max(highest, n)
		}
	})
	return c.results(highest)
}
