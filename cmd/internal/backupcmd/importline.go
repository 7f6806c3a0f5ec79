package backupcmd

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/words"
	"starling/store/strictjson"
)

const (
	// maxLineBytes is the maximum length of an input line. It fits a 16 MiB value in base64.
	maxLineBytes = 24 << 20
)

// recordDoc is one line of an import or export. Exactly one of Key and KeyBase64 is set, and
// exactly one of Value and ValueBase64.
type recordDoc struct {
	Key         *string           `json:"key,omitempty"`
	KeyBase64   *string           `json:"key_base64,omitempty"`
	Value       *string           `json:"value,omitempty"`
	ValueBase64 *string           `json:"value_base64,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Meta        map[string]string `json:"meta,omitempty"`
	// TTL is the lifetime of the value, measured from the time at which it is imported.
	TTL string `json:"ttl,omitempty"`
	// Siblings is the number of consecutive lines, including this one, that hold concurrent values
	// of the key. It is omitted if the key has one value.
	Siblings int `json:"siblings,omitempty"`
}

// defaultContentType is omitted from exported lines.
const defaultContentType = "application/octet-stream"

// byteOrderMark is the UTF-8 byte order mark, which some tools write at the start of a file.
var byteOrderMark = []byte("\ufeff")

// parseRecord parses one input line into a put operation, and returns its field "siblings".
func parseRecord(line []byte) (op client.Op, siblings int, err error) {
	if bytes.HasPrefix(line, []byte("\x1f\x8b")) {
		return op, 0, errors.New("input is compressed with gzip: decompress it first")
	}
	if bytes.IndexByte(line, 0) >= 0 { // never valid in JSON
		return op, 0, errors.New(
			"input contains zero bytes and may be UTF-16 or UTF-32: " +
				"convert it to UTF-8, for example with iconv -f UTF-16 -t UTF-8; " +
				"to import a dump of another store, use --from")
	}

	var doc recordDoc
	if err := strictjson.Unmarshal(line, &doc); err != nil {
		if !utf8.Valid(line) {
			return op, 0, fmt.Errorf("input is not UTF-8: %w; use key_base64 and value_base64 for binary data; "+
				"to import a dump of another store, use --from", err)
		}
		return op, 0, fmt.Errorf(`%w; each line must be one JSON object, such as {"key":"k","value":"text"}, `+
			"with key_base64 and value_base64 for binary data", err)
	}

	if doc.Siblings < 0 || doc.Siblings > client.MaxBatch {
		return op, 0, fmt.Errorf("invalid siblings %d: must be between 1 and %d", doc.Siblings, client.MaxBatch)
	}

	key, err := decodeField("key", doc.Key, doc.KeyBase64)
	if err == nil && (len(key) == 0 || len(key) > client.MaxKeyBytes) {
		err = fmt.Errorf("key is %d bytes long; must be between 1 and %d", len(key), client.MaxKeyBytes)
	}
	if err != nil {
		return op, doc.Siblings, err
	}

	op = client.Op{Kind: client.OpPut, Key: string(key), ContentType: doc.ContentType, Meta: doc.Meta}
	if op.Data, err = decodeField("value", doc.Value, doc.ValueBase64); err != nil || doc.TTL == "" {
		return op, doc.Siblings, err
	}

	op.TTL, err = words.ParseDuration(doc.TTL)
	if err == nil && op.TTL <= 0 {
		err = fmt.Errorf("invalid ttl %q: must be positive", doc.TTL)
	}
	return op, doc.Siblings, err
}

// decodeField returns the bytes of a field that is given either as text or in base64.
func decodeField(name string, text, encoded *string) ([]byte, error) {
	switch {
	case text != nil && encoded == nil:
		return []byte(*text), nil
	case text == nil && encoded != nil:
		return base64.StdEncoding.DecodeString(*encoded)
	default:
		return nil, fmt.Errorf("exactly one of %s and %s_base64 is required", name, name)
	}
}

// encodeField is the inverse of decodeField. It uses base64 only if b is not valid UTF-8.
func encodeField(b []byte) (text, encoded *string) {
	encoding, s := cli.EncodeText(b)
	if encoding == "utf-8" {
		return &s, nil
	}
	return nil, &s
}

// lineReader reads lines and tracks its position in the input.
type lineReader struct {
	r      *bufio.Reader
	offset int64 // byte offset just past the last line read
	lines  int64 // number of lines read so far
}

func newLineReader(r io.Reader, offset, lines int64) *lineReader {
	return &lineReader{r: bufio.NewReaderSize(r, 256<<10), offset: offset, lines: lines}
}

// next returns the next non-blank line, or io.EOF at the end of the input. It strips surrounding
// white space and a leading byte order mark, which can appear on any line if files were
// concatenated. The caller may retain the returned slice.
func (l *lineReader) next() ([]byte, error) {
	for {
		line, err := l.readLine()
		if len(line) > 0 {
			l.lines++
		}
		if trimmed := bytes.TrimSpace(bytes.TrimPrefix(line, byteOrderMark)); len(trimmed) > 0 {
			return trimmed, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

// nextRecord returns the next non-blank line, and the results of parseRecord for it.
func (l *lineReader) nextRecord() (op client.Op, siblings int, line []byte, err error) {
	if line, err = l.next(); err != nil {
		return op, 0, nil, err
	}
	if op, siblings, err = parseRecord(line); err != nil {
		err = fmt.Errorf("line %d: %v", l.lines, err) // not wrapped, because io.EOF would mean the end of the input
	}
	return op, siblings, line, err
}

// readLine returns the next line including its newline. The last line may have no newline.
func (l *lineReader) readLine() (line []byte, err error) {
	for {
		part, err := l.r.ReadSlice('\n')
		line = append(line, part...)
		l.offset += int64(len(part))
		if !errors.Is(err, bufio.ErrBufferFull) {
			return line, err
		}
		if len(line) > maxLineBytes {
			return nil, fmt.Errorf("line %d is longer than %d bytes", l.lines+1, maxLineBytes)
		}
	}
}
