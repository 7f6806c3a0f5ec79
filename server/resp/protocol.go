package resp

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"starling/store/datatype/redisvalue"
)

const (
	// bufferBytes is the size of a connection's read and write buffers. It also limits the length
	// of an inline command.
	bufferBytes = 16 << 10
	// maxLength is the largest valid array count or bulk length, as in Redis.
	maxLength = 512 << 20
	// argBytes is the memory overhead charged for each argument, in addition to its content.
	argBytes = 32
)

// protocolError reports malformed input after which the start of the next command cannot be found.
// The connection must be closed.
type protocolError string

func (e protocolError) Error() string { return "ERR Protocol error: " + string(e) }

// reader reads commands.
type reader struct {
	*bufio.Reader
	// reserve is called before n bytes are allocated for argument i of a command with count
	// arguments.
	reserve func(i, count, n int) error
}

// command reads the next command and appends its name and arguments to args. An empty command
// appends nothing. If reserve fails, command skips the rest of the command and returns that error.
//
// Each argument is allocated separately, because a value may still be in transit to replicas after
// the reply to its SET has been sent.
func (r reader) command(args [][]byte) ([][]byte, error) {
	line, err := r.line()
	if err != nil {
		return nil, err
	}
	if len(line) == 0 || line[0] != '*' {
		return splitInline(args, string(line))
	}

	count, ok := redisvalue.ParseInt(line[1:])
	if !ok || count > maxLength {
		return nil, protocolError("invalid multibulk length")
	}

	var reserveErr error
	for i := range int(count) {
		n, err := r.bulkLength()
		if err != nil {
			return nil, err
		}
		if reserveErr == nil {
			reserveErr = r.reserve(i, int(count), n+argBytes)
		}

		if reserveErr == nil {
			args = append(args, make([]byte, n))
			_, err = io.ReadFull(r.Reader, args[len(args)-1])
		} else {
			_, err = r.Discard(n)
		}

		if err == nil {
			err = r.endArgument()
		}
		if err != nil {
			return nil, err
		}
	}

	return args, reserveErr
}

// endArgument reads the CRLF that follows an argument. If it accepted a bare LF, an argument that
// is one byte shorter than its declared length would be stored with the CR appended.
func (r reader) endArgument() error {
	for _, want := range []byte("\r\n") {
		got, err := r.ReadByte()
		if err != nil {
			return err
		}
		if got != want {
			return protocolError("an argument does not have its declared length")
		}
	}
	return nil
}

func (r reader) bulkLength() (int, error) {
	line, err := r.line()
	if err != nil {
		return 0, err
	}
	if len(line) == 0 || line[0] != '$' {
		return 0, protocolError(fmt.Sprintf("expected '$', got '%.1s'", line))
	}

	n, ok := redisvalue.ParseInt(line[1:])
	if !ok || n < 0 || n > maxLength {
		return 0, protocolError("invalid bulk length")
	}
	return int(n), nil
}

// line returns the next line without its terminator. The result is valid only until the next read.
func (r reader) line() ([]byte, error) {
	line, err := r.ReadSlice('\n')
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return nil, protocolError("too big inline request")
	case err != nil:
		return nil, err
	}
	return bytes.TrimSuffix(line[:len(line)-1], []byte("\r")), nil
}

// splitInline parses an inline command, as typed by people and sent by health checks. It supports
// bare words, "strings with escapes" and 'literal strings'.
func splitInline(args [][]byte, line string) ([][]byte, error) {
	// Reject HTTP requests. A malicious web page could make a browser POST to this port with
	// commands in the body.
	if strings.HasSuffix(line, " HTTP/1.1") || strings.HasSuffix(line, " HTTP/1.0") {
		return nil, protocolError("this port serves the Redis protocol, not HTTP")
	}

	for {
		line = strings.TrimLeft(line, " ")
		if line == "" {
			return args, nil
		}

		word, rest, ok := cutWord(line)
		if !ok || rest != "" && rest[0] != ' ' {
			return nil, protocolError("unbalanced quotes in request")
		}

		args = append(args, []byte(word))
		line = rest
	}
}

func cutWord(line string) (word, rest string, ok bool) {
	switch line[0] {
	case '\'':
		return strings.Cut(line[1:], "'")
	case '"':
		quoted, _ := strconv.QuotedPrefix(line) // If there is no valid quoted prefix, Unquote fails below.
		word, err := strconv.Unquote(quoted)
		return word, line[len(quoted):], err == nil
	}

	word, _, _ = strings.Cut(line, " ")
	return word, line[len(word):], true
}

// peekCommand parses the command at the start of buf without copying it, and appends its name and
// arguments to args. size is the command's length in buf. If buf ends within the command, size is 0
// and isPartial is true. For anything but a well-formed array of strings, size is 0 and isPartial
// is false.
func peekCommand(args [][]byte, buf []byte) (_ [][]byte, size int, isPartial bool) {
	count, rest, isPartial := cutLength(buf, '*')
	if count <= 0 {
		return nil, 0, isPartial
	}

	for range count {
		var n int
		n, rest, isPartial = cutLength(rest, '$')
		switch {
		case n < 0:
			return nil, 0, isPartial
		case len(rest) < n+2:
			return nil, 0, true
		case string(rest[n:n+2]) != "\r\n":
			return nil, 0, false
		}

		args = append(args, rest[:n])
		rest = rest[n+2:]
	}

	return args, len(buf) - len(rest), false
}

// cutLength parses a line that consists of the byte kind and a length of up to bufferBytes. It
// returns -1 if buf does not start with such a line.
func cutLength(buf []byte, kind byte) (n int, rest []byte, isPartial bool) {
	if len(buf) > 0 && buf[0] != kind {
		return -1, nil, false
	}

	line, rest, found := bytes.Cut(buf, []byte("\r\n"))
	if !found {
		return -1, nil, true
	}
	if n, ok := redisvalue.ParseInt(line[1:]); ok && n >= 0 && n <= bufferBytes {
		return int(n), rest, false
	}
	return -1, nil, false
}

// replySink is the part of [bufio.Writer] that replies are written to. It keeps the first error,
// and Flush returns it.
type replySink interface {
	io.Writer
	io.StringWriter
	AvailableBuffer() []byte
	Flush() error
}

// writer writes replies.
type writer struct {
	replySink
	resp3 bool
}

func (w writer) line(kind byte, text string) {
	_, _ = w.Write(append(append(append(w.AvailableBuffer(), kind), text...), "\r\n"...))
}

func (w writer) number(kind byte, n int64) {
	_, _ = w.Write(append(strconv.AppendInt(append(w.AvailableBuffer(), kind), n, 10), "\r\n"...))
}

// oneLine removes line breaks from errors, so that quoted client input cannot inject a second
// reply.
var oneLine = strings.NewReplacer("\r", " ", "\n", " ")

func (w writer) error(err error)    { w.line('-', oneLine.Replace(err.Error())) }
func (w writer) status(text string) { w.line('+', text) }
func (w writer) ok()                { w.status("OK") }
func (w writer) int(n int64)        { w.number(':', n) }
func (w writer) array(n int)        { w.number('*', int64(n)) }
func (w writer) text(s string)      { w.bulk([]byte(s)) }

func (w writer) bool(b bool) {
	if b {
		w.int(1)
	} else {
		w.int(0)
	}
}

func (w writer) bulk(b []byte) {
	w.number('$', int64(len(b)))
	_, _ = w.Write(b)
	_, _ = w.WriteString("\r\n")
}

func (w writer) bulkOrNull(b []byte, present bool) {
	if present {
		w.bulk(b)
	} else {
		w.null()
	}
}

func (w writer) texts(list []string) {
	w.array(len(list))
	for _, s := range list {
		w.text(s)
	}
}

func (w writer) null() {
	if w.resp3 {
		w.line('_', "")
	} else {
		w.number('$', -1)
	}
}

// nullArray is like null for a command that otherwise replies with an array.
func (w writer) nullArray() {
	if w.resp3 {
		w.null()
	} else {
		w.number('*', -1)
	}
}

// set writes the header of a set with n members.
func (w writer) set(n int) {
	if w.resp3 {
		w.number('~', int64(n))
	} else {
		w.array(n)
	}
}

// pairs writes the header of a map with n entries. The caller then writes each name followed by its
// value.
func (w writer) pairs(n int) {
	if w.resp3 {
		w.number('%', int64(n))
	} else {
		w.array(2 * n)
	}
}

// commandCounter finds the ends of commands in a stream, without keeping any of its bytes. It
// agrees with [reader] on all input that is well-formed.
type commandCounter struct {
	args int // The number of arguments of the current command whose length has not been read.
	skip int // The number of remaining bytes of the current argument, including its terminator.

	// These describe the current line. kind is its first byte, and number the value of its digits.
	kind       byte
	number     int
	isNegative bool
	hasWord    bool
}

// count consumes b, and returns the number of commands that end in it.
func (c *commandCounter) count(b []byte) (commands int) {
	for len(b) > 0 {
		n, isComplete := 1, false
		switch {
		case c.skip > 0:
			n = min(c.skip, len(b))
			c.skip -= n
			isComplete = c.skip == 0 && c.args == 0
		case b[0] == '\n':
			isComplete = c.endLine()
		default:
			c.addToLine(b[0])
		}

		if b = b[n:]; isComplete {
			commands++
		}
	}

	return commands
}

func (c *commandCounter) addToLine(char byte) {
	switch {
	case c.kind == 0:
		c.kind = char
	case char == '-':
		c.isNegative = true
	case '0' <= char && char <= '9' && c.number <= maxLength/10:
		c.number = 10*c.number + int(char-'0')
	}
	c.hasWord = c.hasWord || char != ' ' && char != '\r'
}

// endLine reports whether the current line is an inline command.
func (c *commandCounter) endLine() (isCommand bool) {
	line := *c
	*c = commandCounter{}

	switch {
	case line.args > 0:
		c.args, c.skip = line.args-1, line.number+len("\r\n")
	case line.kind != '*':
		return line.hasWord
	case !line.isNegative:
		c.args = line.number
	}
	return false
}
