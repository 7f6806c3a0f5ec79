package httpapi

import (
	"bytes"
	"encoding/json"

	"starling/client"
)

// Most of a batch's body consists of values, and encoding/json passes over each byte several times. This
// file parses the common form of a batch directly. It accepts only input that encoding/json accepts with
// the same result, and leaves everything else to that package, including all error messages.

// jsonCursor holds the unread part of a JSON document, which must be valid UTF-8.
type jsonCursor []byte

// skip skips white space, and then the given text if it follows. It reports whether the text followed.
func (c *jsonCursor) skip(text string) (ok bool) {
	for len(*c) > 0 && ((*c)[0] == ' ' || (*c)[0] == '\n' || (*c)[0] == '\t' || (*c)[0] == '\r') {
		*c = (*c)[1:]
	}
	if ok = len(*c) >= len(text) && string((*c)[:len(text)]) == text; ok {
		*c = (*c)[len(text):]
	}
	return ok
}

// plainString reads a string that has no escape sequences.
func (c *jsonCursor) plainString() (s []byte, ok bool) {
	if !c.skip(`"`) {
		return nil, false
	}
	if s, *c, ok = bytes.Cut(*c, []byte(`"`)); !ok || bytes.IndexByte(s, '\\') >= 0 {
		return nil, false
	}
	for _, b := range s {
		if b < ' ' {
			return nil, false
		}
	}
	return s, true
}

// plainObject reads a non-empty object of plain strings, and calls visit for each field until it returns
// false. If plainObject returns false, the position of the cursor is undefined.
func (c *jsonCursor) plainObject(visit func(name, value []byte) bool) bool {
	for more := c.skip("{"); more; more = c.skip(",") {
		name, ok := c.plainString()
		if !ok || !c.skip(":") {
			return false
		}
		if value, ok := c.plainString(); !ok || !visit(name, value) {
			return false
		}
		if c.skip("}") {
			return true
		}
	}
	return false
}

// splitPlainBatch returns the operations of a batch, which alias body. ok is false unless the body has
// the common form.
func splitPlainBatch(body []byte) (raws []json.RawMessage, ok bool) {
	c := jsonCursor(body)
	if !c.skip("{") || !c.skip(`"operations"`) || !c.skip(":") || !c.skip("[") {
		return nil, false
	}
	for more := true; more; more = c.skip(",") {
		c.skip("")
		start := c
		if len(raws) == client.MaxBatch {
			return nil, false
		}
		if !c.plainObject(func(_, _ []byte) bool { return true }) {
			d := json.NewDecoder(bytes.NewReader(start))
			if d.Decode(new(json.RawMessage)) != nil {
				return nil, false
			}
			c = start[d.InputOffset():]
		}
		raws = append(raws, json.RawMessage(start[:len(start)-len(c)]))
	}
	return raws, c.skip("]") && c.skip("}") && c.skip("") && len(c) == 0
}

// decodePlainOp decodes an operation, which must be valid JSON. ok is false unless all its fields are
// known and are plain strings.
func decodePlainOp(raw json.RawMessage) (doc opDocument, ok bool) {
	c := jsonCursor(raw)
	ok = c.plainObject(func(name, value []byte) bool {
		text := string(value)
		switch string(name) {
		case "op":
			doc.Op = client.OpKind(text)
		case "key":
			doc.Key = &text
		case "key_base64":
			doc.KeyBase64 = &text
		case "value":
			doc.Value = &text
		case "value_base64":
			doc.ValueBase64 = &text
		case "content_type":
			doc.ContentType = &text
		case "ttl":
			doc.TTL = &text
		case "context":
			doc.Context = &text
		case "idempotency_key":
			doc.IdempotencyKey = &text
		default:
			return false
		}
		return true
	})
	return doc, ok
}
