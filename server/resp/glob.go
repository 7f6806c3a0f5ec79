package resp

import (
	"strings"

	"starling/client"
)

// glob is a pattern over bytes, with *, ?, [a-c], [^a] and backslash escapes. Unlike in
// package path, a slash is an ordinary byte and no pattern is malformed.
type glob string

func parseGlob(arg []byte) (glob, error) {
	if len(arg) > client.MaxKeyBytes {
		return "", reject("ERR the pattern has %d bytes; at most %d are allowed", len(arg), client.MaxKeyBytes)
	}
	return glob(arg), nil
}

// prefix is what every match begins with.
func (g glob) prefix() string {
	var literal []byte
	for g != "" && !strings.ContainsRune("*?[", rune(g[0])) {
		var b byte
		b, g = g.literal()
		literal = append(literal, b)
	}
	return string(literal)
}

// matches takes len(g)·len(s) steps at most: it only ever backtracks to the latest star.
func (g glob) matches(s string) bool {
	var afterStar glob
	var starTakes string // the star's next try is to take one byte of this
	for g != "" || s != "" {
		if g != "" && g[0] == '*' {
			g = g[1:]
			afterStar, starTakes = g, s
			continue
		}
		if g != "" && s != "" {
			if rest, ok := g.accept(s[0]); ok {
				g, s = rest, s[1:]
				continue
			}
		}
		if starTakes == "" {
			return false
		}
		starTakes = starTakes[1:]
		g, s = afterStar, starTakes
	}
	return true
}

// accept matches one byte against the first element of g.
func (g glob) accept(b byte) (rest glob, ok bool) {
	if g[0] == '?' {
		return g[1:], true
	}
	if g[0] != '[' {
		want, rest := g.literal()
		return rest, b == want
	}
	class, negated := strings.CutPrefix(string(g[1:]), "^")
	for g = glob(class); g != "" && g[0] != ']'; {
		var low, high byte
		low, g = g.literal()
		if high = low; len(g) > 1 && g[0] == '-' {
			high, g = g[1:].literal()
		}
		ok = ok || min(low, high) <= b && b <= max(low, high)
	}
	return g[min(1, len(g)):], ok != negated
}

// literal splits off the first byte, which may be escaped.
func (g glob) literal() (byte, glob) {
	if g[0] == '\\' && len(g) > 1 {
		g = g[1:]
	}
	return g[0], g[1:]
}
