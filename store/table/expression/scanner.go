package expression

import (
	"strings"
	"unicode/utf8"

	"starling/store/table"
)

// A scanner splits an expression into tokens. After its first error, it returns only the end.
type scanner struct {
	text string
	// The current token is text[start:end], and is empty at the end. previous is the start of the
	// token before it.
	previous, start, end int
	err                  error
}

func isWordByte(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '_'
}

// tokenAt returns the bounds of the first token from position i on.
func (s *scanner) tokenAt(i int) (start, end int) {
	start = len(s.text) - len(strings.TrimLeft(s.text[i:], " \t\r\n"))
	rest := s.text[start:]

	switch {
	case rest == "":
		return start, start
	case strings.HasPrefix(rest, "<>"), strings.HasPrefix(rest, "<="), strings.HasPrefix(rest, ">="):
		return start, start + 2
	case !isWordByte(rest[0]) && rest[0] != '#' && rest[0] != ':':
		_, size := utf8.DecodeRuneInString(rest)
		return start, start + size
	}

	for end = start + 1; end < len(s.text) && isWordByte(s.text[end]); {
		end++
	}
	return start, end
}

func (s *scanner) token() string { return s.text[s.start:s.end] }

// following returns the token after the current one.
func (s *scanner) following() string {
	start, end := s.tokenAt(s.end)
	return s.text[start:end]
}

// next returns the current token, and moves past it.
func (s *scanner) next() string {
	token := s.token()
	s.previous = s.start
	s.start, s.end = s.tokenAt(s.end)
	return token
}

// accept moves past the current token if it is the given one, in any case.
func (s *scanner) accept(token string) bool {
	ok := strings.EqualFold(s.token(), token)
	if ok {
		s.next()
	}
	return ok
}

func (s *scanner) expect(token string) {
	if !s.accept(token) {
		s.failSyntax()
	}
}

// fail records err unless it is nil, or follows another error.
func (s *scanner) fail(err error) {
	if err != nil && s.err == nil {
		s.err, s.start, s.end = err, len(s.text), len(s.text)
	}
}

func (s *scanner) failf(format string, args ...any) { s.fail(table.Invalidf(format, args...)) }

// failSyntax reports the current token, with its two neighbors.
func (s *scanner) failSyntax() {
	token := s.token()
	if token == "" {
		token = "<EOF>"
	}

	_, end := s.tokenAt(s.end)
	s.failf(`Syntax error; token: "%s", near: "%s"`, token, strings.TrimSpace(s.text[s.previous:end]))
}
