package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// matcher matches the patterns of section 5.4.1 of the Lua 5.1 manual by backtracking. It charges a
// step for each comparison, because backtracking can take exponential time.
type matcher struct {
	call
	subject, pattern string
	isAnchored       bool
	// start, end and captures describe the latest match.
	start, end int
	captures   []capture
}

// capture is a range of the subject. Its end may also be one of the constants below.
type capture struct{ start, end int }

const (
	openCapture     = -1
	positionCapture = -2
	maxCaptures     = 32
)

// newMatcher returns a matcher for the subject and the pattern in the first two arguments of c.
func newMatcher(c call) *matcher {
	pattern, isAnchored := strings.CutPrefix(c.text(2), "^")
	return &matcher{call: c, subject: c.text(1), pattern: pattern, isAnchored: isAnchored}
}

// search reports whether there is a match at or after an offset.
func (m *matcher) search(from int) bool {
	for m.start = from; m.start <= len(m.subject) && (m.start == from || !m.isAnchored); m.start++ {
		m.captures = m.captures[:0]
		if m.matches(m.start, m.pattern, 0) {
			return true
		}
	}
	return false
}

// values returns the captures, or the whole match if the pattern has none.
func (m *matcher) values() (values []lua.LValue) {
	for _, c := range m.captures {
		switch c.end {
		case openCapture:
			m.failf("unfinished capture")
		case positionCapture:
			values = append(values, lua.LNumber(c.start+1))
		default:
			values = append(values, lua.LString(m.subject[c.start:c.end]))
		}
	}

	if values == nil {
		return []lua.LValue{lua.LString(m.subject[m.start:m.end])}
	}
	return values
}

// matches reports whether the rest of the pattern, p, matches at offset i. If so, it sets m.end.
func (m *matcher) matches(i int, p string, depth int) bool {
	if depth > maxCallDepth {
		m.exceed("%d repetitions and captures in a pattern", maxCallDepth)
	}

	for ok := true; ok; {
		m.step(1)
		switch {
		case p == "" || p == "$":
			m.end = i
			return p == "" || i == len(m.subject)
		case p[0] == '(':
			return m.matchesAfterOpening(i, p[1:], depth+1)
		case p[0] == ')':
			return m.matchesAfterClosing(i, p[1:], depth+1)
		case len(p) > 1 && p[0] == '%' && strings.Contains("bf0123456789", p[1:2]):
			i, p, ok = m.skipSpecial(i, p[1], p[2:])
		default:
			class, rest := m.cutClass(p)
			if rest != "" && strings.Contains("?*+-", rest[:1]) {
				return m.matchesRepeated(i, class, rest[0], rest[1:], depth+1)
			}
			ok = m.hasClassAt(i, class)
			i, p = i+1, rest
		}
	}

	return false
}

func (m *matcher) matchesAfterOpening(i int, p string, depth int) bool {
	count := len(m.captures)
	c := capture{i, openCapture}
	if count == maxCaptures {
		m.failf("too many captures")
	}
	if strings.HasPrefix(p, ")") {
		p, c.end = p[1:], positionCapture
	}

	m.captures = append(m.captures, c)
	if m.matches(i, p, depth) {
		return true
	}

	m.captures = m.captures[:count]
	return false
}

func (m *matcher) matchesAfterClosing(i int, p string, depth int) bool {
	last := len(m.captures) - 1
	for last >= 0 && m.captures[last].end != openCapture {
		last--
	}

	if last < 0 {
		m.failf("invalid pattern capture")
	}

	m.captures[last].end = i
	if m.matches(i, p, depth) {
		return true
	}

	m.captures[last].end = openCapture
	return false
}

func (m *matcher) matchesRepeated(i int, class string, quantifier byte, rest string, depth int) bool {
	if quantifier == '-' {
		for ; !m.matches(i, rest, depth); i++ {
			if !m.hasClassAt(i, class) {
				return false
			}
		}
		return true
	}

	count := 0
	for (count == 0 || quantifier != '?') && m.hasClassAt(i+count, class) {
		count++
	}

	for ; count > 0 || count == 0 && quantifier != '+'; count-- {
		if m.matches(i+count, rest, depth) {
			return true
		}
	}

	return false
}

// skipSpecial matches a balanced pair (%b), a frontier (%f) or a back reference at offset i. p is
// the pattern after the letter or digit kind. It returns the offset and the pattern after that
// item.
func (m *matcher) skipSpecial(i int, kind byte, p string) (next int, rest string, ok bool) {
	switch kind {
	case 'b':
		if len(p) < 2 {
			m.failf("unbalanced pattern")
		}
		if !strings.HasPrefix(m.subject[i:], p[:1]) {
			return 0, "", false
		}

		open := 1
		for i++; i < len(m.subject) && open > 0; i++ {
			m.step(1)
			switch m.subject[i] {
			case p[1]:
				open--
			case p[0]:
				open++
			}
		}

		return i, p[2:], open == 0
	case 'f':
		if !strings.HasPrefix(p, "[") {
			m.failf("missing '[' after '%%f' in pattern")
		}
		set, rest := m.cutClass(p)
		return i, rest, !inClass(m.byteAt(i-1), set) && inClass(m.byteAt(i), set)
	}

	n := int(kind - '1')
	if n >= len(m.captures) || m.captures[n].end == openCapture {
		m.failf("invalid capture index")
	}
	if m.captures[n].end == positionCapture {
		return 0, "", false
	}

	text := m.subject[m.captures[n].start:m.captures[n].end]
	return i + len(text), p, strings.HasPrefix(m.subject[i:], text)
}

// byteAt returns 0 for an offset outside the subject.
func (m *matcher) byteAt(i int) byte {
	if i < 0 || i >= len(m.subject) {
		return 0
	}
	return m.subject[i]
}

// cutClass splits a non-empty pattern after its first character class.
func (m *matcher) cutClass(p string) (class, rest string) {
	last := 0
	switch p[0] {
	case '%':
		last = 1
	case '[':
		first := len(p) - len(strings.TrimPrefix(p[1:], "^"))
		for last = first; last < len(p) && (last == first || p[last] != ']'); last++ {
			if p[last] == '%' {
				last++
			}
		}
	}

	if last >= len(p) {
		m.failf("malformed pattern (ends with '%%' or lacks ']')")
	}
	return p[:last+1], p[last+1:]
}

func (m *matcher) hasClassAt(i int, class string) bool {
	m.step(1 + len(class)/32)
	return i < len(m.subject) && inClass(m.subject[i], class)
}

// namedClasses maps the letter of a class such as %d to the equivalent set.
var namedClasses = [256]string{
	'a': "[A-Za-z]", 'c': "[\x00-\x1f\x7f]", 'd': "[0-9]", 'l': "[a-z]", 'p': "[!-/:-@[-`{-~]",
	's': "[\t-\r ]", 'u': "[A-Z]", 'w': "[0-9A-Za-z]", 'x': "[0-9A-Fa-f]", 'z': "[\x00]",
}

func inClass(b byte, class string) bool {
	switch class[0] {
	case '%':
		lower := class[1] | ('a' - 'A')
		if set := namedClasses[lower]; set != "" {
			return inClass(b, set) == (class[1] == lower)
		}
		return b == class[1]
	case '[':
		set, isNegated := strings.CutPrefix(class[1:len(class)-1], "^")
		found := false
		for set != "" && !found {
			switch {
			case len(set) > 1 && set[0] == '%':
				found = inClass(b, set[:2])
				set = set[2:]
			case len(set) > 2 && set[1] == '-':
				found, set = set[0] <= b && b <= set[2], set[3:]
			default:
				found, set = b == set[0], set[1:]
			}
		}

		return found != isNegated
	}

	return class == "." || b == class[0]
}
