package resptest

import (
	"bufio"
	"io"
	"strconv"
	"strings"
)

// An Element is a scalar reply, or the header of an array, a set or a map.
type Element struct {
	// Line is the first line on the wire, without its line break. It starts with the type.
	Line string
	// Text is the content of a bulk or verbatim string, and nil for all other types.
	Text []byte
}

// ReadReply reads one RESP2 or RESP3 reply. It formats each element, and joins the results with
// spaces.
func ReadReply(in *bufio.Reader, format func(Element) string) (string, error) {
	var parts []string
	for remaining := 1; remaining > 0; remaining-- {
		line, err := in.ReadString('\n')
		if err != nil {
			return "", err
		}

		e := Element{Line: strings.TrimSuffix(line, "\r\n")}
		n, _ := strconv.Atoi(e.Line[1:]) // Only the types below have a length.
		switch kind := line[0]; {
		case n < 0:
		case kind == '$' || kind == '=':
			b := make([]byte, n+len("\r\n"))
			if _, err := io.ReadFull(in, b); err != nil {
				return "", err
			}
			e.Text = b[:n]
		case kind == '*' || kind == '~':
			remaining += n
		case kind == '%':
			remaining += 2 * n
		}
		parts = append(parts, format(e))
	}

	return strings.Join(parts, " "), nil
}
