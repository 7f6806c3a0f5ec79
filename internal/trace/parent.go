package trace

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strings"
)

// ID identifies a trace. The zero value means no trace.
type ID [16]byte

// String returns the ID as 32 hex digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

func newID() (id ID) {
	binary.BigEndian.PutUint64(id[:8], uint64(newSpanID()))
	binary.BigEndian.PutUint64(id[8:], rand.Uint64())
	return id
}

// SpanID identifies a span within its trace. Zero means no span.
type SpanID uint64

// String returns the ID as 16 hex digits, or "" if it is zero.
func (id SpanID) String() string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(id))
}

func newSpanID() SpanID { return SpanID(max(1, rand.Uint64())) }

// Parent identifies the span in another process that caused a request. The zero value means that
// the request has no parent.
type Parent struct {
	Trace ID
	Span  SpanID
	// Sampled requests that the spans be exported. Keep requests that they be kept in memory for
	// the sender to fetch.
	Sampled, Keep bool
}

// ParseParent parses the values of a W3C traceparent header, whose format is
// version-trace-span-flags. It returns the zero Parent unless there is exactly one valid value. It
// does not allocate.
func ParseParent(values []string) Parent {
	const length = 55
	if len(values) != 1 || len(values[0]) < length {
		return Parent{}
	}
	s, rest := values[0][:length], values[0][length:]
	if s[2] != '-' || s[35] != '-' || s[52] != '-' || strings.ContainsAny(s, "ABCDEF") {
		return Parent{}
	}
	var (
		p              Parent
		span           [8]byte
		version, flags [1]byte
	)
	if !unhex(version[:], s[:2]) || !unhex(p.Trace[:], s[3:35]) || !unhex(span[:], s[36:52]) || !unhex(flags[:], s[53:]) {
		return Parent{}
	}
	if rest != "" && (version[0] == 0 || rest[0] != '-') { // only later versions may add fields
		return Parent{}
	}
	p.Span, p.Sampled = SpanID(binary.BigEndian.Uint64(span[:])), flags[0]&1 != 0
	if version[0] == 0xff || p.Trace == (ID{}) || p.Span == 0 {
		return Parent{}
	}
	return p
}

func unhex(dst []byte, s string) bool {
	_, err := hex.Decode(dst, []byte(s))
	return err == nil
}
