package partiql

import (
	"regexp"
	"strings"

	"starling/store/table"
)

// tokenPattern matches the space and comments before a token, and then the token: a quoted name, a
// string, a number, a word, or an operator.
var tokenPattern = regexp.MustCompile(`^(?s)(?:\s|--[^\n]*|/\*.*?\*/)*(` +
	`"(?:[^"]|"")*"|'(?:[^']|'')*'|(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?|[A-Za-z_$][\w$]*|<>|!=|<=|>=|<<|>>|.|$)`)

// A scanner splits a statement into tokens. After its first error, it returns only the end.
type scanner struct {
	// token is the current token, which is empty at the end. rest follows it.
	token, rest string
	err         error
}

// next returns the current token, and moves past it.
func (s *scanner) next() string {
	token, bounds := s.token, tokenPattern.FindStringSubmatchIndex(s.rest)
	s.token, s.rest = s.rest[bounds[2]:bounds[3]], s.rest[bounds[3]:]
	return token
}

// following returns the token after the current one.
func (s *scanner) following() string {
	ahead := *s
	ahead.next()
	return ahead.token
}

// accept moves past the current token if it is the given one, in any case.
func (s *scanner) accept(token string) bool {
	ok := strings.EqualFold(s.token, token)
	if ok {
		s.next()
	}
	return ok
}

func (s *scanner) expect(token string) {
	if !s.accept(token) {
		s.failSyntax(token)
	}
}

// fail records err unless it is nil, or follows another error.
func (s *scanner) fail(err error) {
	if err != nil && s.err == nil {
		*s = scanner{err: err}
	}
}

func (s *scanner) failf(format string, args ...any) { s.fail(table.Invalidf(format, args...)) }

func (s *scanner) failSyntax(expected string) {
	found := s.token
	if found == "" {
		found = "the end"
	}
	s.failf("Statement wasn't well formed, can't be processed: Expected %s, but found %.64s", expected, found)
}

// isQuoted reports whether the current token stands between two of the given quotes.
func (s *scanner) isQuoted(quote byte) bool { return len(s.token) > 1 && s.token[0] == quote }

// unquote returns the content of the current token, which must be quoted, and moves past it.
func (s *scanner) unquote() string {
	token := s.next()
	quote := token[:1]
	return strings.ReplaceAll(token[1:len(token)-1], quote+quote, quote)
}

func (s *scanner) isWord() bool {
	if s.token == "" {
		return false
	}

	c := s.token[0]
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || c == '$'
}

func (s *scanner) isNumber() bool {
	digits := strings.TrimPrefix(s.token, ".")
	return digits != "" && '0' <= digits[0] && digits[0] <= '9'
}
