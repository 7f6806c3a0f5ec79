package script

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"unicode/utf8"

	lua "github.com/yuin/gopher-lua"
)

// jsonFunctions implement the library cjson with its default settings.
var jsonFunctions = map[string]function{
	"encode": func(c call) int {
		var out strings.Builder
		c.encodeJSON(&out, c.CheckAny(1), 0)
		return c.results(lua.LString(out.String()))
	},
	"decode": func(c call) int {
		text := c.text(1)
		c.allocate(3 * len(text))
		if !json.Valid([]byte(text)) {
			return c.failf("bad argument #1 to 'decode' (expected valid JSON)")
		}
		if !utf8.ValidString(text) { // Package json would silently replace the invalid bytes.
			c.abort(MissingError("decoding of JSON that is not UTF-8"))
		}

		d := json.NewDecoder(strings.NewReader(text))
		d.UseNumber()
		return c.results(c.decodeJSON(d, 0))
	},
}

// jsonNull is the value of cjson.null.
var jsonNull = &lua.LUserData{Metatable: lua.LNil}

var jsonEscaper = func() *strings.Replacer {
	pairs := []string{
		`"`, `\"`, `\`, `\\`, "/", `\/`, "\b", `\b`, "\t", `\t`, "\n", `\n`, "\f", `\f`, "\r", `\r`, "\x7f", `\u007f`,
	}
	for control := range ' ' {
		pairs = append(pairs, string(control), fmt.Sprintf(`\u%04x`, control))
	}
	return strings.NewReplacer(pairs...)
}()

func (c call) encodeJSON(out *strings.Builder, v lua.LValue, depth int) {
	c.visit(depth)
	switch v := v.(type) {
	case lua.LString:
		c.allocate(len(`\u0000`) * len(v))
		c.write(out, `"`+jsonEscaper.Replace(string(v))+`"`)
	case lua.LNumber:
		if math.IsInf(float64(v), 0) || math.IsNaN(float64(v)) {
			c.failf("Cannot serialise number: must not be NaN or Inf")
		}
		c.write(out, describe(v))
	case lua.LBool:
		c.write(out, v.String())
	case *lua.LTable:
		c.encodeJSONTable(out, v, depth+1)
	default:
		if v != lua.LNil && v != jsonNull {
			c.failf("Cannot serialise %s: type not supported", v.Type())
		}
		c.write(out, "null")
	}
}

func (c call) encodeJSONTable(out *strings.Builder, t *lua.LTable, depth int) {
	if length := c.jsonArrayLength(t); length > 0 {
		for i, separator := 1, "["; i <= length; i, separator = i+1, "," {
			c.write(out, separator)
			c.encodeJSON(out, t.RawGet(lua.LNumber(i)), depth)
		}
		c.write(out, "]")
		return
	}

	c.write(out, "{")
	separator := ""
	for key, value := t.Next(lua.LNil); key != lua.LNil; key, value = t.Next(key) {
		name, ok := toString(key)
		if !ok {
			c.failf("Cannot serialise %s: table key must be a number or string", key.Type())
		}
		c.write(out, separator)
		c.encodeJSON(out, lua.LString(name), depth)
		c.write(out, ":")
		c.encodeJSON(out, value, depth)
		separator = ","
	}
	c.write(out, "}")
}

// jsonArrayLength returns the highest key of t if all keys are positive integers, and otherwise 0.
func (c call) jsonArrayLength(t *lua.LTable) int {
	var highest, count lua.LNumber
	for key, _ := t.Next(lua.LNil); key != lua.LNil; key, _ = t.Next(key) {
		c.step(1)
		n, _ := key.(lua.LNumber)
		if n < 1 || float64(n) != math.Trunc(float64(n)) {
			return 0
		}
		highest = max(highest, n)
		count = count + 1
	}

	if highest > max(10, 2*count) {
		c.failf("Cannot serialise table: excessively sparse array")
	}
	return int(highest)
}

// decodeJSON reads the next value from d, whose input is valid.
func (c call) decodeJSON(d *json.Decoder, depth int) lua.LValue {
	c.visit(depth)
	token, _ := d.Token()
	switch token := token.(type) {
	case string:
		return lua.LString(token)
	case bool:
		return lua.LBool(token)
	case json.Number:
		n, _ := token.Float64() // A number out of range becomes infinite.
		return lua.LNumber(n)
	case json.Delim:
		t := c.newTable(0)
		for i := 1; d.More(); i++ {
			var key lua.LValue = lua.LNumber(i)
			if token == '{' {
				key = c.decodeJSON(d, depth)
			}
			c.store(t, key, c.decodeJSON(d, depth+1))
		}

		_, _ = d.Token() // Skip the closing bracket.
		return t
	}

	return jsonNull
}
