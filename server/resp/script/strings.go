package script

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var stringFunctions = map[string]function{
	"byte":    stringBytes,
	"char":    stringChars,
	"format":  format,
	"rep":     repeat,
	"find":    find,
	"match":   match,
	"gmatch":  gmatch,
	"gsub":    gsub,
	"lower":   transform(flipCase('A', 'Z')),
	"upper":   transform(flipCase('a', 'z')),
	"reverse": transform(slices.Reverse),
	"len":     func(c call) int { return c.results(lua.LNumber(len(c.text(1)))) },
	"sub": func(c call) int {
		return c.results(lua.LString(substring(c.text(1), c.integer(2), c.integerOr(3, -1))))
	},
}

// fromStart converts a position that counts from the end, if it is negative, to one that counts
// from 1.
func fromStart(position, length int) int {
	if position < 0 {
		return length + position + 1
	}
	return position
}

func substring(s string, first, last int) string {
	first = max(1, fromStart(first, len(s)))
	last = min(len(s), fromStart(last, len(s)))
	if first > last {
		return ""
	}
	return s[first-1 : last]
}

func transform(edit func([]byte)) function {
	return func(c call) int {
		b := []byte(c.text(1))
		edit(b)
		return c.results(c.newString(b))
	}
}

func flipCase(first, last byte) func([]byte) {
	return func(b []byte) {
		for i, letter := range b {
			if first <= letter && letter <= last {
				b[i] ^= 'a' - 'A'
			}
		}
	}
}

func stringBytes(c call) int {
	first := c.integerOr(2, 1)
	s := substring(c.text(1), first, c.integerOr(3, first))
	c.reserveStack(len(s))
	for i := range len(s) {
		c.Push(lua.LNumber(s[i]))
	}
	return len(s)
}

func stringChars(c call) int {
	b := make([]byte, c.GetTop())
	for i := range b {
		c.step(1)
		code := c.integer(i + 1)
		b[i] = byte(code)
		if int(b[i]) != code {
			return c.failf("bad argument #%d to 'char' (invalid value)", i+1)
		}
	}

	return c.results(c.newString(b))
}

func repeat(c call) int {
	s := c.text(1)
	count := max(0, c.integer(2))
	c.allocate(int(min(int64(len(s))*int64(count), maxBytes+1)))
	return c.results(lua.LString(strings.Repeat(s, count)))
}

// conversion matches the flags, width, precision and verb after a percent sign.
var conversion = regexp.MustCompile(`^([-+ #0]{0,5})(\d{0,2})(\.\d{0,2})?([cdiouxXeEfgGqs])`)

func format(c call) int {
	var out strings.Builder
	for rest, arg := c.text(1), 2; ; {
		c.step(1)
		literal, after, found := strings.Cut(rest, "%")
		c.write(&out, literal)
		if !found {
			return c.results(lua.LString(out.String()))
		}

		rest, found = strings.CutPrefix(after, "%")
		if found {
			c.write(&out, "%")
			continue
		}

		parts := conversion.FindStringSubmatch(after[:min(len(after), 16)])
		if parts == nil {
			return c.failf("invalid option '%%%.1s' to 'format'", after)
		}

		c.write(&out, c.formatArg(arg, parts[1], parts[2], parts[3], parts[4]))
		rest = after[len(parts[0]):]
		arg = arg + 1
	}
}

var quoter = strings.NewReplacer(`"`, `\"`, `\`, `\\`, "\n", "\\\n", "\r", `\r`, "\x00", `\000`)

// formatArg formats an argument as C's printf does. precision is empty or starts with a dot.
func (c call) formatArg(arg int, flags, width, precision, verb string) (text string) {
	switch verb {
	case "d", "i":
		return fmt.Sprintf("%"+flags+width+precision+"d", toInteger(c.number(arg)))
	case "o", "u", "x", "X":
		return fmt.Sprintf(
			"%"+flags+width+precision+strings.Replace(verb, "u", "d", 1), uint64(toInteger(c.number(arg))),
		)
	case "q":
		c.allocate(len(`\000`) * len(c.text(arg)))
		return `"` + quoter.Replace(c.text(arg)) + `"`
	case "c":
		text = string([]byte{byte(c.integer(arg))})
	case "s":
		text = c.text(arg)
		if precision != "" {
			length, _ := strconv.Atoi(precision[1:]) // No digits mean 0.
			text = substring(text, 1, length)
		}
	default:
		n := c.number(arg)
		if !math.IsInf(n, 0) && !math.IsNaN(n) {
			return fmt.Sprintf("%"+flags+width+cmp.Or(precision, ".6")+verb, n)
		}
		text = formatNumber(n, -1)
	}

	// Package fmt would count characters instead of bytes.
	length, _ := strconv.Atoi(width) // No digits mean 0.
	padding := strings.Repeat(" ", max(0, length-len(text)))
	if strings.Contains(flags, "-") {
		return text + padding
	}
	return padding + text
}

// searchStart returns the offset at which find and match start.
func (c call) searchStart() int {
	length := len(c.text(1))
	return min(length, max(0, fromStart(c.integerOr(3, 1), length)-1))
}

func find(c call) int {
	from := c.searchStart()
	if wanted := c.text(2); c.ToBool(4) || !strings.ContainsAny(wanted, "^$*+?.([%-") {
		if i := c.index(c.text(1)[from:], wanted); i >= 0 {
			return c.results(lua.LNumber(from+i+1), lua.LNumber(from+i+len(wanted)))
		}
	} else if m := newMatcher(c); m.search(from) {
		return c.results(lua.LNumber(m.start+1), lua.LNumber(m.end)) + c.results(m.values()[:len(m.captures)]...)
	}

	return c.results(lua.LNil)
}

// index is like strings.Index, but charges for each candidate. A search for a long string can take
// quadratic time, so it must be possible to abort it.
func (r *run) index(s, wanted string) int {
	const prefixBytes, bytesPerStep = 32, 1024
	prefix := wanted[:min(len(wanted), prefixBytes)]
	for from := 0; from+len(wanted) <= len(s); from++ {
		skipped := strings.Index(s[from:], prefix)
		if skipped < 0 {
			break
		}
		r.step(1 + len(wanted)/bytesPerStep)
		from += skipped
		if strings.HasPrefix(s[from:], wanted) {
			return from
		}
	}

	return -1
}

func match(c call) int {
	if m := newMatcher(c); m.search(c.searchStart()) {
		return c.results(m.values()...)
	}
	return c.results(lua.LNil)
}

func gmatch(c call) int {
	c.allocate(entryBytes)
	subject := c.text(1)
	pattern := c.text(2)
	from := 0
	return c.results(function(func(c call) int {
		m := matcher{call: c, subject: subject, pattern: pattern}
		if !m.search(from) {
			return 0
		}
		from = max(m.end, m.start+1)
		return c.results(m.values()...)
	}).value())
}

func gsub(c call) int {
	c.CheckTypes(3, lua.LTString, lua.LTNumber, lua.LTTable, lua.LTFunction)
	m := newMatcher(c)
	limit := c.integerOr(4, math.MaxInt)
	if m.isAnchored {
		limit = min(limit, 1)
	}

	var out strings.Builder
	copied, count := 0, 0
	for from := 0; count < limit && m.search(from); count++ {
		c.write(&out, m.subject[copied:m.start])
		m.writeReplacement(&out, c.Get(3))
		copied = m.end
		from = max(m.end, m.start+1)
	}

	c.write(&out, m.subject[copied:])
	return c.results(lua.LString(out.String()), lua.LNumber(count))
}

// writeReplacement writes the text that gsub substitutes for the current match.
func (m *matcher) writeReplacement(out *strings.Builder, replacement lua.LValue) {
	switch replacement.Type() {
	case lua.LTTable:
		replacement = m.GetTable(replacement, m.values()[0])
	case lua.LTFunction:
		replacement = m.invoke(replacement, m.values()...)
	default:
		m.writeTemplate(out, describe(replacement))
		return
	}

	text, ok := toString(replacement)
	if lua.LVIsFalse(replacement) {
		text = m.subject[m.start:m.end]
	} else if !ok {
		m.failf("invalid replacement value (a %s)", replacement.Type())
	}
	m.write(out, text)
}

// writeTemplate writes a replacement string, in which %0 to %9 refer to the match and its captures.
func (m *matcher) writeTemplate(out *strings.Builder, template string) {
	for values := m.values(); ; {
		m.step(1)
		literal, rest, _ := strings.Cut(template, "%")
		m.write(out, literal)
		if rest == "" {
			return
		}

		switch n := int(rest[0] - '0'); {
		case n > 9:
			m.write(out, rest[:1])
		case n == 0:
			m.write(out, m.subject[m.start:m.end])
		case n <= len(values):
			m.write(out, describe(values[n-1]))
		default:
			m.failf("invalid capture index")
		}
		template = rest[1:]
	}
}
