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
		return "", refuse("the pattern is %d bytes long; the limit is %d", len(arg), client.MaxKeyBytes).
			remediedBy(longPatternRemedy)
	}
	return glob(arg), nil
}

// prefix returns the literal prefix that all matching strings share.
func (g glob) prefix() string {
	var literal []byte
	for g != "" && !strings.ContainsRune("*?[", rune(g[0])) {
		var b byte
		b, g = g.literal()
		literal = append(literal, b)
	}
	return string(literal)
}

// matches reports whether s matches g. It takes at most len(g)·len(s) steps, because it backtracks
// only to the most recent star.
func (g glob) matches(s string) bool {
	var afterStar glob
	// The input that remains after the last star. Backtracking consumes one more byte of it.
	var starInput string
	for g != "" || s != "" {
		if g != "" && g[0] == '*' {
			g = g[1:]
			afterStar, starInput = g, s
			continue
		}

		if g != "" && s != "" {
			if rest, ok := g.accept(s[0]); ok {
				g, s = rest, s[1:]
				continue
			}
		}
		if starInput == "" {
			return false
		}

		starInput = starInput[1:]
		g, s = afterStar, starInput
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
		high = low
		if len(g) > 1 && g[0] == '-' {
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

const longPatternRemedy = "No setting allows a pattern of this length. Use a shorter one."
