package backupcmd

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/text/encoding"

	"starling/importer/source"
)

// maxLineBytes is the maximum length of a JSON object. It fits a 16 MiB value in base64.
const maxLineBytes = 24 << 20

// A lineInput is a file of JSON objects that can be read more than once.
type lineInput struct {
	file     *io.SectionReader
	encoding encoding.Encoding
	// keyFields is set if the objects are plain documents; see parseDocument.
	keyFields []string
}

// importLine is one JSON object of the input, however many lines of text it takes.
type importLine struct {
	record
	// number is the line on which the object starts, or its position if the input is an array.
	number int64
	bytes  int
	// hash covers the key and the text of the object.
	hash uint64
	end  inputPosition
	// index counts the lines that this run sends.
	index int64
}

// An inputPosition follows an object of the input.
type inputPosition struct {
	// Lines is the number of that object, and Offset counts bytes of UTF-8.
	Lines  int64 `json:"lines"`
	Offset int64 `json:"offset"`
	// Digest covers all objects so far. It detects that the input has been replaced or edited.
	Digest uint64 `json:"digest"`
}

// lineReader reads the objects of an input.
type lineReader struct {
	objects   objectScanner
	keyFields []string
	position  inputPosition
	// ahead is a line that has been read, but does not belong to the last key.
	ahead *importLine
}

func (in *lineInput) open() (*lineReader, error) {
	text, err := source.JSONText(io.NewSectionReader(in.file, 0, in.file.Size()), in.encoding)
	if err != nil {
		return nil, err
	}
	return &lineReader{objects: objectScanner{r: bufio.NewReaderSize(text, 256<<10)}, keyFields: in.keyFields}, nil
}

// nextKey returns the next line together with its siblings, or io.EOF at the end of the input.
func (r *lineReader) nextKey() ([]importLine, error) {
	first, err := r.next()
	if err != nil {
		return nil, err
	}

	lines := []importLine{first}
	for len(lines) < first.siblings {
		line, err := r.next()
		switch {
		case err == io.EOF:
			return lines, nil
		case err != nil:
			return nil, err
		case line.siblings < 2 || line.op.Key != first.op.Key: // The user has removed a sibling.
			r.ahead = &line
			return lines, nil
		}
		lines = append(lines, line)
	}

	return lines, nil
}

func (r *lineReader) next() (line importLine, err error) {
	if ahead := r.ahead; ahead != nil {
		r.ahead = nil
		return *ahead, nil
	}

	text, err := r.objects.next()
	switch {
	case err == io.EOF:
		return line, err
	case err != nil:
	case r.keyFields != nil:
		line.record, err = parseDocument(text, r.keyFields)
	default:
		line.record, err = parseRecord(text)
	}
	if err != nil {
		return line, fmt.Errorf("%s %d: %w", r.objects.unit(), r.objects.number, err)
	}

	line.number = r.objects.number
	line.bytes = int(r.objects.offset - r.position.Offset)
	line.hash = chainHash(xxhash.Sum64String(line.op.Key), xxhash.Sum64(text))
	line.end = inputPosition{line.number, r.objects.offset, chainHash(r.position.Digest, line.hash)}
	r.position = line.end
	return line, nil
}

// chainHash extends the hash of a sequence by the hash of one more element.
func chainHash(sequence, element uint64) uint64 { return sequence*0x9e3779b97f4a7c15 + element }

// An objectScanner splits a sequence or an array of JSON objects, but does not validate them. A
// [jsontext.Decoder] would neither count lines, nor limit the size of an object, nor accept the
// byte order marks of concatenated files.
type objectScanner struct {
	r *bufio.Reader
	// offset and lineBreaks count what has been read. previous is the last byte of it.
	offset, lineBreaks int64
	previous           byte
	// number is as in [importLine], for the last object or error.
	number int64
	// isArray is true if the input has started with an array, and isInArray until that array ends.
	isArray, isInArray bool
	text               []byte
}

// unit returns the name of what number counts.
func (s *objectScanner) unit() string {
	if s.isArray {
		return "element"
	}
	return "line"
}

func (s *objectScanner) readByte() (byte, error) {
	c, err := s.r.ReadByte()
	if err != nil {
		return 0, err
	}

	if c == '\r' || c == '\n' && s.previous != '\r' {
		s.lineBreaks++
	}
	s.offset++
	s.previous = c
	return c, nil
}

// next returns the next object, which is valid until the next call, or io.EOF.
func (s *objectScanner) next() ([]byte, error) {
	before := s.number
	err := s.skipToObject()
	if s.number = s.lineBreaks + 1; s.isArray {
		s.number = before + 1
	}

	if err == nil && s.number == before {
		err = errors.New("a line must have only one object, unless the file is an array")
	}
	if err != nil {
		return nil, err
	}
	return s.readObject()
}

// skipToObject reads up to and including the opening brace of the next object.
func (s *objectScanner) skipToObject() error {
	// Some Windows programs end a text file with endOfFile.
	const byteOrderMark, endOfFile = "\ufeff", 0x1a

	for {
		if next, _ := s.r.Peek(len(byteOrderMark)); string(next) == byteOrderMark {
			_, _ = s.r.Discard(len(next)) // These bytes are buffered.
			s.offset += int64(len(next))
			continue
		}

		switch c, err := s.readByte(); {
		case err == io.EOF && s.isInArray:
			return errors.New("the array is truncated")
		case err != nil:
			return err
		case c == '{':
			return nil
		case c == '[' && !s.isInArray && (s.isArray || s.number == 0):
			s.isArray, s.isInArray = true, true
		case c == ']' && s.isInArray:
			s.isInArray = false
		case c != ' ' && c != '\t' && c != '\r' && c != '\n' && c != ',' && c != endOfFile:
			rest, _ := s.r.Peek(40)
			rest, _, _ = bytes.Cut(rest, []byte("\n"))
			found := append([]byte{c}, rest...)
			return explainZeroBytes(found,
				fmt.Errorf(`expected a JSON object, such as {"key":"k","value":"text"}, but found %q`, found))
		}
	}
}

// readObject reads the rest of an object. It ends early if the object is certainly invalid.
func (s *objectScanner) readObject() ([]byte, error) {
	s.text = append(s.text[:0], '{')
	isInString, isEscaped := false, false

	for depth := 1; depth > 0; {
		if isInString && !isEscaped {
			s.readPlainText()
		}

		c, err := s.readByte()
		switch {
		case err == io.EOF, isInString && c == '\n':
			return s.text, nil
		case err != nil:
			return nil, err
		case len(s.text) == maxLineBytes:
			return nil, fmt.Errorf("the object is longer than %d bytes, or lacks its closing brace", maxLineBytes)
		case isEscaped:
			isEscaped = false
		case c == '"':
			isInString = !isInString
		case isInString:
			isEscaped = c == '\\'
		case c == '{':
			depth++
		case c == '}':
			depth--
		}
		s.text = append(s.text, c)
	}

	return s.text, nil
}

// readPlainText adds to s.text the buffered part of a string up to its next special character.
func (s *objectScanner) readPlainText() {
	plain, _ := s.r.Peek(min(s.r.Buffered(), maxLineBytes-len(s.text)))
	if end := bytes.IndexAny(plain, "\"\\\r\n"); end >= 0 {
		plain = plain[:end]
	}

	if len(plain) > 0 {
		s.text = append(s.text, plain...)
		s.offset, s.previous = s.offset+int64(len(plain)), plain[len(plain)-1]
		_, _ = s.r.Discard(len(plain)) // These bytes are buffered.
	}
}
