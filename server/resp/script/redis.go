package script

import (
	"bytes"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var redisFunctions = map[string]function{
	"pcall": func(c call) int { return c.results(c.command()) },
	"call": func(c call) int {
		reply := c.command()
		if field(reply, "err") != lua.LNil {
			c.Error(reply, 0)
		}
		return c.results(reply)
	},
	"status_reply": func(c call) int { return c.results(c.newRecord("ok", lua.LString(c.text(1)))) },
	"error_reply": func(c call) int {
		text := strings.TrimPrefix(c.text(1), "-")
		if !strings.Contains(text, " ") {
			text = "ERR " + text
		}
		return c.results(c.newRecord("err", c.newString([]byte(text))))
	},
	"sha1hex": func(c call) int {
		c.allocate(len(c.text(1)))
		return c.results(lua.LString(Digest(c.text(1))))
	},
	"setresp": func(c call) int {
		version := c.integer(1)
		if version != 2 && version != 3 {
			return c.failf("RESP version must be 2 or 3.")
		}
		c.callsInRESP3 = version == 3
		return 0
	},
	"replicate_commands": func(c call) int { return c.results(lua.LTrue) },
	// A script may be evaluated several times, and must not be able to fill the node's log.
	"log": func(call) int { return 0 },
}

var redisConstants = map[string]lua.LValue{
	"LOG_DEBUG":         lua.LNumber(0),
	"LOG_VERBOSE":       lua.LNumber(1),
	"LOG_NOTICE":        lua.LNumber(2),
	"LOG_WARNING":       lua.LNumber(3),
	"REDIS_VERSION":     lua.LString("7.0.0"),
	"REDIS_VERSION_NUM": lua.LNumber(0x070000),
}

// command executes the command in the arguments of c, and returns its reply.
func (c call) command() lua.LValue {
	c.step(stepsPerClockCheck) // A command on a large value is slow, so check the deadline each time.
	args := make([][]byte, c.GetTop())
	if len(args) == 0 {
		return c.newRecord("err", lua.LString("ERR Please specify at least one argument for this redis lib call"))
	}

	for i := range args {
		switch arg := c.Get(i + 1).(type) {
		case lua.LString:
			c.allocate(len(arg))
			args[i] = []byte(arg)
		case lua.LNumber:
			args[i] = []byte(formatExactly(float64(arg)))
		default:
			return c.newRecord("err", lua.LString("ERR Lua redis lib command arguments must be strings or integers"))
		}
	}

	reply, err := c.run.Call(args, c.callsInRESP3)
	if err != nil {
		c.abort(err)
	}

	value, _ := c.cutReply(reply)
	return value
}

const crlf = "\r\n"

// cutReply converts the reply at the start of b to a Lua value.
func (r *run) cutReply(b []byte) (value lua.LValue, rest []byte) {
	line, rest, _ := bytes.Cut(b[1:], []byte(crlf))
	switch b[0] {
	case '+':
		return r.newRecord("ok", r.newString(line)), rest
	case '-':
		return r.newRecord("err", r.newString(line)), rest
	case '_':
		return lua.LNil, rest
	}

	n, _ := strconv.ParseInt(string(line), 10, 64) // The reply is well-formed.
	switch {
	case b[0] == ':':
		return lua.LNumber(n), rest
	case n < 0:
		return lua.LFalse, rest
	case b[0] == '$':
		return r.newString(rest[:n]), rest[int(n)+len(crlf):]
	}

	t := r.newTable(0)
	for i := range n {
		var key, item lua.LValue = lua.LNumber(i + 1), lua.LTrue
		if b[0] != '*' {
			key, rest = r.cutReply(rest)
		}
		if b[0] != '~' {
			item, rest = r.cutReply(rest)
		}
		r.allocateEntry(t, key)
		t.RawSet(key, item)
	}

	switch b[0] {
	case '%':
		return r.newRecord("map", t), rest
	case '~':
		return r.newRecord("set", t), rest
	}

	return t, rest
}

// appendReply converts a value that a script has returned, and appends it to b.
func (r *run) appendReply(b []byte, v lua.LValue, depth int) []byte {
	r.visit(depth)
	switch v := v.(type) {
	case lua.LString:
		return r.appendBulk(b, "$", string(v))
	case lua.LNumber:
		return r.appendLine(b, ":", strconv.FormatInt(toInteger(float64(v)), 10))
	case *lua.LTable:
		return r.appendTable(b, v, depth+1)
	case lua.LBool:
		switch {
		case r.callsInRESP3 && r.RESP3:
			return r.appendLine(b, "#", v.String()[:1])
		case bool(v):
			return r.appendLine(b, ":", "1")
		case r.callsInRESP3:
			return r.appendLine(b, ":", "0")
		}
	}

	if r.RESP3 {
		return r.appendLine(b, "_", "")
	}
	return r.appendLine(b, "$", "-1")
}

// oneLine keeps a script from injecting a second reply.
var oneLine = strings.NewReplacer("\r", " ", "\n", " ")

func (r *run) appendTable(b []byte, t *lua.LTable, depth int) []byte {
	if text, ok := stringField(t, "err"); ok {
		return r.appendLine(b, "-", oneLine.Replace(text))
	}
	if text, ok := stringField(t, "ok"); ok {
		return r.appendLine(b, "+", oneLine.Replace(text))
	}
	if n, ok := field(t, "double").(lua.LNumber); ok {
		return r.appendNumeral(b, ",", formatExactly(float64(n)))
	}
	if text, ok := stringField(t, "big_number"); ok {
		return r.appendNumeral(b, "(", oneLine.Replace(text))
	}

	verbatim := field(t, "verbatim_string")
	if text, ok := stringField(verbatim, "string"); ok {
		if kind, _ := stringField(verbatim, "format"); r.RESP3 {
			return r.appendBulk(b, "=", (substring(kind, 1, 3) + "   ")[:3]+":"+text)
		}
		return r.appendBulk(b, "$", text)
	}

	kind, items := aggregateOf(t)
	count := len(items)
	r.allocate(count * slotBytes)

	if !r.RESP3 {
		kind = "*"
	} else if kind == "%" {
		count /= 2
	}

	b = r.appendLine(b, kind, strconv.Itoa(count))
	for _, item := range items {
		b = r.appendReply(b, item, depth)
	}

	return b
}

// aggregateOf returns the RESP3 type and the elements of a table that represents a map, set or
// array.
func aggregateOf(t *lua.LTable) (kind string, items []lua.LValue) {
	if entries, ok := field(t, "map").(*lua.LTable); ok {
		for key, value := entries.Next(lua.LNil); key != lua.LNil; key, value = entries.Next(key) {
			items = append(items, key, value)
		}
		return "%", items
	}
	if members, ok := field(t, "set").(*lua.LTable); ok {
		for key, _ := members.Next(lua.LNil); key != lua.LNil; key, _ = members.Next(key) {
			items = append(items, key)
		}
		return "~", items
	}

	for i := 1; t.RawGetInt(i) != lua.LNil; i++ {
		items = append(items, t.RawGetInt(i))
	}

	return "*", items
}

// appendNumeral appends a number of a type that RESP2 represents as a string.
func (r *run) appendNumeral(b []byte, kind, text string) []byte {
	if r.RESP3 {
		return r.appendLine(b, kind, text)
	}
	return r.appendBulk(b, "$", text)
}

func (r *run) appendBulk(b []byte, kind, text string) []byte {
	return r.appendLine(r.appendLine(b, kind, strconv.Itoa(len(text))), "", text)
}

func (r *run) appendLine(b []byte, kind, text string) []byte {
	size := len(kind) + len(text) + len(crlf)
	if len(b)+size > MaxReplyBytes {
		r.exceed("%d bytes in a reply", MaxReplyBytes)
	}
	r.allocate(size)
	return append(append(append(b, kind...), text...), crlf...)
}
